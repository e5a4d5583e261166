"""The differences on the wire between two versions of an interface, for `rpcgen-py diff`."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import UnionType
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.dynamic.names import QualifiedProcedure, format_type, procedures

_TYPES: Final = ir.Enum | ir.Struct | ir.Union | ir.Typedef


class Comparison:
    """The comparison of an old and a new version of an interface.

    They are equal on the wire if both accept the same bytes and decode them to the same values.

    A `path` identifies the part being compared: the names of the module, the definition, and the
    parts inside it. It begins with a key of `ir.Unit.positions`.
    """

    def __init__(self, old: ir.Unit, new: ir.Unit) -> None:
        self._old = old
        self._new = new
        self._differences: set[tuple[str, int, int, str]] = set()
        self._pairs: list[tuple[ir.Type, ir.Type, tuple[str, ...]]] = []  # types to compare
        self._compared: set[tuple[ir.Type, ir.Type]] = set()

    def differences(self) -> list[str]:
        """Return a line for each difference in the procedures, other types and constants."""
        self._compare_procedures()
        self._compare_stored_types()
        self._compare_constants()
        return [
            f"{name}:{line}:{column}: {text}"
            for name, line, column, text in sorted(self._differences)
        ]

    def _report(self, path: tuple[str, ...], change: str, unit: ir.Unit | None = None) -> None:
        """Report a change in the new version, or in `unit`."""
        positions = (unit or self._new).positions
        prefixes = (path[:end] for end in range(len(path), 0, -1))
        position = next(positions[prefix] for prefix in prefixes if prefix in positions)
        text = f"{'.'.join(path[1:])}: {change}"
        self._differences.add((position.source.name, position.line, position.column, text))

    def _compare_procedures(self) -> None:
        old_procedures = dict(_declarations(self._old))
        new_procedures = dict(_declarations(self._new))
        old_numbers = {str(old): numbers for numbers, old in old_procedures.items()}
        new_numbers = {
            (program, version, new.procedure.name): number
            for (program, version, number), new in new_procedures.items()
        }
        new_by_version = _numbers_by_version(new_procedures)
        for key, old_part in _numbers_by_version(old_procedures).items():
            new_part = new_by_version.get(key, {})
            renames = _renames(old_part, new_part)
            for name, new_name in renames.items():
                new_numbers[*key, name] = new_part[new_name]
            self._report_possible_swaps(
                [
                    (old_procedures[*key, old_part[name]], new_procedures[*key, old_part[name]])
                    for name, _ in _unclear_renames(old_part, new_part)
                    if name not in renames
                ]
            )
        new_versions = versions_of(self._new)
        # Two programs can have the same numbers, so prefer a procedure that also has the same name.
        unchanged = {(numbers, str(new)): new for numbers, new in _declarations(self._new)}
        for (program, version, number), old in _declarations(self._old):
            same = unchanged.get(((program, version, number), str(old)))
            new = same or new_procedures.get((program, version, number))
            path = _path(old)
            new_number = new_numbers.get((program, version, old.procedure.name), number)
            name = f"procedure {number} of version {version} of program {program:#x}"
            is_null = not number and not _arguments(old) and old.procedure.result == ir.Void()
            if new_number != number and not same:
                self._report(path, f"number {number} became {new_number}", self._old)
            elif new is not None:
                path = _path(new)
                if old_numbers.get(str(new), (program, version))[:2] != (program, version):
                    self._report(path, f"replaces {old} as {name}")
                self._compare_fields(_arguments(old), _arguments(new), path)
                results = old.procedure.result, new.procedure.result
                self._pairs.append((*results, (*path, "result")))
            elif not is_null or (program, version) not in new_versions:  # every version has NULL
                self._report(path, f"{name} removed", self._old)

    def _report_possible_swaps(
        self, renamed: Sequence[tuple[QualifiedProcedure, QualifiedProcedure]]
    ) -> None:
        """Report procedures with unrelated new names, if their types would not show a swap."""
        counts = Counter(_signature(self._old, old) for old, _ in renamed)
        for old, new in renamed:
            if counts[_signature(self._old, old)] > 1:
                change = f"has the number of {old.procedure.name}; check that it means the same"
                self._report(_path(new), change)

    def _compare_stored_types(self) -> None:
        """Compare types that no procedure uses, because they may describe file formats."""
        old_types, new_types = definitions_of(self._old, _TYPES), definitions_of(self._new, _TYPES)
        compared = ir.reachable(self._old, definitions_of(self._old, ir.Program))
        new_refs = {ref.name: ref for ref in reversed(new_types)}
        common = [ref for ref in old_types if ref not in compared and ref.name in new_refs]
        # `_compare_types` begins a new path at types of the same name, so these need none.
        kept = set(new_types)
        self._pairs += [(ref, ref if ref in kept else new_refs[ref.name], ()) for ref in common]
        self._compare_pairs()
        compared |= ir.reachable(self._old, common)
        # A type was renamed if a new one has its encoding, and stands for no other old type.
        old_names, paired = {ref.name for ref in old_types}, {new for _, new in self._compared}
        added = [ref for ref in new_types if ref.name not in old_names and ref not in paired]
        for ref in [ref for ref in old_types if ref not in compared]:
            if renamed := next((new for new in added if self._is_equal(ref, new)), None):
                added.remove(renamed)
                compared |= ir.reachable(self._old, [ref])
        for ref in set(old_types) - compared:
            self._report((ref.module, ref.name), "removed", self._old)

    def _is_equal(self, old: ir.Ref, new: ir.Ref) -> bool:
        comparison = Comparison(self._old, self._new)
        comparison._pairs.append((old, new, (new.module, new.name)))
        comparison._compare_pairs()
        return not comparison._differences

    def _compare_constants(self) -> None:
        """Compare constants by name, because any of them may be a code that programs send."""
        old_constants, new_constants = _constants(self._old), _constants(self._new)
        for name, (module, old) in old_constants.items():
            new_module, new = new_constants.get(name, (module, None))
            if new is None:  # a new name with its value could mean something else
                self._report((module, name), "removed", self._old)
            elif change := _describe_change(old, new):
                self._report((new_module, name), change)

    def _compare_pairs(self) -> None:
        for pair in self._pairs:  # the list grows during the loop
            self._compare_types(*pair)

    def _compare_types(self, old: ir.Type, new: ir.Type, path: tuple[str, ...]) -> None:
        if isinstance(old, ir.Ref) and isinstance(new, ir.Ref):
            if (old, new) in self._compared:
                return
            self._compared.add((old, new))
            if old.name == new.name:
                path = (new.module, new.name)
        old, new = self._old.follow_typedefs(old), self._new.follow_typedefs(new)
        match _encoding(self._old, old), _encoding(self._new, new):
            case ir.Struct(fields=old_fields), ir.Struct(fields=new_fields):
                self._compare_fields(old_fields, new_fields, path)
            case ir.Enum() as old_enum, ir.Enum() as new_enum:
                self._compare_enums(old_enum, new_enum, path)
            case ir.Union() as old_union, ir.Union() as new_union:
                self._compare_unions(old_union, new_union, path)
            case ir.FixedArray(old_type, size), ir.FixedArray(new_type, new_size) if (
                size == new_size
            ):
                self._pairs.append((old_type, new_type, path))
            case ir.Array(old_type, limit), ir.Array(new_type, new_limit) if limit == new_limit:
                self._pairs.append((old_type, new_type, path))
            case old_encoding, new_encoding if old_encoding != new_encoding:
                self._report(path, f"{format_type(old)} became {format_type(new)}")

    def _compare_fields(
        self, old: Sequence[ir.Field], new: Sequence[ir.Field], path: tuple[str, ...]
    ) -> None:
        """Compare fields or arguments. If they were only renamed, compare them by position."""
        old_indices = {field.name: index for index, field in enumerate(old)}
        new_indices = {field.name: index for index, field in enumerate(new)}
        has_moved = any(
            old_indices.get(name, index) != index for name, index in new_indices.items()
        )
        if len(old) != len(new) or has_moved:
            for name in {**old_indices, **new_indices}:
                if name not in old_indices or name not in new_indices:
                    self._report(path, f"{name} {'added' if name in new_indices else 'removed'}")
            old = [field for field in old if field.name in new_indices]
            common_names = [name for name in new_indices if name in old_indices]
            if [field.name for field in old] != common_names:
                self._report(path, f"order became {', '.join(new_indices)}")
            new = [new[new_indices[field.name]] for field in old]
        for old_field, new_field in zip(old, new, strict=True):
            self._pairs.append((old_field.type, new_field.type, (*path, new_field.name)))

    def _compare_enums(self, old: ir.Enum, new: ir.Enum, path: tuple[str, ...]) -> None:
        old_values, new_values = old.values, new.values
        for name, value in new_values.items():
            if old_values.get(name, value) != value:
                self._report((*path, name), f"value {old_values[name]} became {value}")
            elif value not in old_values.values() and not old.open:  # old programs reject it
                self._report((*path, name), f"value {value} added")
        for name, value in old_values.items():
            if name not in new_values and value not in new_values.values() and not new.open:
                self._report(path, f"{name} removed")
        for name, new_name in _unclear_renames(old_values, new_values):
            self._report(
                (*path, new_name), f"has the value of {name}; check that it means the same"
            )
        if old.open != new.open:
            self._report(path, f"unknown values {'accepted' if new.open else 'rejected'} now")

    def _compare_unions(self, old: ir.Union, new: ir.Union, path: tuple[str, ...]) -> None:
        discriminant_types = old.discriminant.type, new.discriminant.type
        self._pairs.append((*discriminant_types, (*path, new.discriminant.name)))
        old_cases, new_cases = _cases(old), _cases(new)
        old_names, new_names = _arm_names(old), _arm_names(new)
        kept = {*old_names.values()} & {*new_names.values()}  # these arms were not renamed
        old_values = _discriminant_values(self._old, old)
        new_values = _discriminant_values(self._new, new)
        # Compare the arms for the values that both versions have. `_compare_enums` reports the
        # others. If a discriminant can be any integer, its set is empty. Then take the values of
        # the other version or, if both are integers, those with a `case`.
        values = old_values & new_values or old_values | new_values
        for value in values or {**old_cases, **new_cases}:
            old_arm = old_cases.get(value, old_cases.get(None))
            new_arm = new_cases.get(value, new_cases.get(None))
            if old_arm and new_arm:
                old_name, new_name = old_names.get(value), new_names.get(value)
                if old_name != new_name and {old_name, new_name} <= kept:
                    self._report((*path, new_arm.name), f"{old_name} became {new_name}")
                self._pairs.append((old_arm.type, new_arm.type, (*path, new_arm.name)))
            elif arm := old_arm or new_arm:
                self._report(path, f"{arm.name} {'removed' if old_arm else 'added'}")


def definitions_of(unit: ir.Unit, kind: type | UnionType) -> list[ir.Ref]:
    """Return the definitions of this kind in a file and in the files that it includes."""
    return [
        ir.Ref(module, name)
        for (module, name), definition in unit.index.items()
        if isinstance(definition, kind) and not unit.modules[module].is_prebuilt
    ]


def _declarations(unit: ir.Unit) -> list[tuple[tuple[int, ...], QualifiedProcedure]]:
    """Return all procedures, also those of included files, each after its three numbers."""
    declarations = procedures(replace(unit, inputs=tuple(reversed(unit.modules))))
    return [(tuple(part.number for part in item.parts()), item) for item in declarations]


def _numbers_by_version(
    declarations: Mapping[tuple[int, ...], QualifiedProcedure],
) -> dict[tuple[int, int], dict[str, int]]:
    """Return the names and numbers of the procedures, for each program and version number."""
    versions: dict[tuple[int, int], dict[str, int]] = {}
    for (program, version, number), declaration in declarations.items():
        versions.setdefault((program, version), {})[declaration.procedure.name] = number
    return versions


def _path(declaration: QualifiedProcedure) -> tuple[str, ...]:
    return declaration.module, *(part.name for part in declaration.parts())


def versions_of(unit: ir.Unit) -> set[tuple[int, ...]]:
    """Return the numbers of the program and the version, for each version."""
    return {numbers[:2] for numbers, _ in _declarations(unit)}


def _constants(unit: ir.Unit) -> dict[str, tuple[str, ir.Const]]:
    """Return each constant after its module, by name."""
    return {
        name: (module, definition)
        for (module, name), definition in reversed(unit.index.items())
        if isinstance(definition, ir.Const) and not unit.modules[module].is_prebuilt
    }


def _describe_change(old: ir.Const, new: ir.Const) -> str | None:
    """Return how the value of a constant has changed, or None if it is the same."""
    if type(old) is type(new) and old.value != new.value:
        return f"value {old.value!r} became {new.value!r}"
    if replace(old, doc="") == replace(new, doc=""):
        return None
    return (
        f"cannot tell whether value {old.value!r} has changed, because only a C compiler can "
        f"compute it; add missing headers with -I DIR, or set it with -D {old.name}=VALUE"
    )


def _renames(old: Mapping[str, int], new: Mapping[str, int]) -> dict[str, str]:
    """Map each name that is gone to the added name that has probably replaced it.

    They differ in their case, or by the same words as another pair, such as a prefix. A name that
    alone gains or loses words counts only if its number has changed: `NOT_OK` need not mean `OK`.
    """
    gone = {name: name.casefold().split("_") for name in old if name not in new}
    added = {name: name.casefold().split("_") for name in new if name not in old}
    edits = {
        (name, new_name): edit
        for name, words in gone.items()
        for new_name, new_words in added.items()
        if (edit := _word_edit(words, new_words))
    }
    counts = Counter(edits.values())
    ranked = sorted(
        (not any(edit), counts[edit], old[name] == new[new_name], name, new_name)
        for (name, new_name), edit in edits.items()
        if counts[edit] > 1 or not all(edit)
    )
    best = {
        name: (new_name, is_equal or count > 1 or not has_same_number)
        for is_equal, count, has_same_number, name, new_name in ranked
    }
    return {name: new_name for name, (new_name, is_rename) in best.items() if is_rename}


def _word_edit(old: Sequence[str], new: Sequence[str]) -> tuple[str, str] | None:
    """Return the words that a name has lost and gained, or None if it kept none in their order."""
    kept = [word for word in old if word in new]
    if not kept or kept != [word for word in new if word in old]:
        return None
    lost, gained = ("_".join(word for word in words if word not in kept) for words in (old, new))
    return lost, gained


def _unclear_renames(old: Mapping[str, int], new: Mapping[str, int]) -> list[tuple[str, str]]:
    """Return the old and new name of each renamed code that may have changed its meaning."""
    renames = _renames(old, new)
    added = {value: name for name, value in new.items() if name not in old}
    pairs = [
        (name, added[value])
        for name, value in old.items()
        if name not in new and value in added and new.get(renames.get(name, "")) != value
    ]
    # A single code cannot have been swapped with another.
    return pairs if len(pairs) > 1 or any(name in renames for name, _ in pairs) else []


def _arguments(declaration: QualifiedProcedure) -> list[ir.Field]:
    return [
        ir.Field(parameter.name or f"argument {number}", parameter.type)
        for number, parameter in enumerate(declaration.procedure.parameters, 1)
    ]


def _signature(unit: ir.Unit, declaration: QualifiedProcedure) -> tuple[ir.Type, ...]:
    types = (*(field.type for field in _arguments(declaration)), declaration.procedure.result)
    return tuple(unit.follow_typedefs(type_) for type_ in types)


def _encoding(unit: ir.Unit, type_: ir.Type) -> ir.Type | ir.Definition:
    """Return the normal form of a type. Types with the same encoding have the same normal form.

    A reference becomes its definition, `string<8>` becomes `opaque<8>`, and a pointer becomes an
    array of at most one element (RFC 4506 §4.10, §4.11, §4.19).
    """
    match type_:
        case ir.Ref():
            return unit.lookup(type_)
        case ir.Quadruple():
            return ir.FixedOpaque(16)
        case ir.String(max_length=max_length):
            return ir.Opaque(max_length)
        case ir.Optional(element=element):
            return ir.Array(element, 1)
        case _:
            return type_


def _cases(union: ir.Union) -> dict[int | None, ir.Field]:
    """Return the field of each case, by the case's value. The key of the default arm is None."""

    def field_of(name: str, arm: ir.Arm) -> ir.Field:
        return ir.Field(name, arm.field.type if arm.field else ir.Void())

    cases: dict[int | None, ir.Field] = {
        case.value: field_of(f"case {case.spelling}", arm)
        for arm in union.arms
        for case in arm.cases
    }
    return cases | ({None: field_of("default", union.default)} if union.default else {})


def _arm_names(union: ir.Union) -> dict[int | None, str]:
    return {case.value: arm.field.name for arm in union.arms if arm.field for case in arm.cases}


def _discriminant_values(unit: ir.Unit, union: ir.Union) -> frozenset[int]:
    """Return the values that a union's discriminant can have, or none if it can be any integer."""
    match _encoding(unit, unit.follow_typedefs(union.discriminant.type)):
        case ir.Bool():
            return frozenset({0, 1})
        case ir.Enum(members=members, open=False):
            return frozenset(member.value for member in members)
        case _:
            return frozenset()
