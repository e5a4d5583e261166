"""The selection of definitions to generate, for `--only` and `--inline`."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import compress

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.ir import map_types, named_types, reachable


def select_definitions(unit: ir.Unit, names: Iterable[ir.Ref]) -> ir.Unit:
    """Reduce the unit to `names` (programs and types), the types they use, constants and enums.

    A type gets its own codecs if it is in `names`, or if other code needs to call them. Only the
    types in `names` get `from_xdr`.
    """
    selected = set(names)
    used = reachable(unit, selected)
    modules = {
        name: module if module.is_prebuilt else _filter_module(module, used)
        for name, module in unit.modules.items()
    }
    codecs = set(selected)
    for module in modules.values():
        if module.is_prebuilt:
            codecs.update(ir.Ref(module.name, definition.name) for definition in module.definitions)
        else:
            codecs.update(_types_with_called_codecs(unit, module))
    return replace(
        unit,
        modules=modules,
        codecs=frozenset(_with_typedef_targets(unit, codecs)),
        selected=frozenset(_with_typedef_targets(unit, selected)),
    )


def _with_typedef_targets(unit: ir.Unit, refs: Iterable[ir.Ref]) -> Iterator[ir.Ref]:
    """Yield each type and, for a typedef, its targets, whose codecs the typedef shares."""
    for ref in refs:
        yield ref
        definition = unit.lookup(ref)
        while isinstance(definition, ir.Typedef) and isinstance(definition.type, ir.Ref):
            yield definition.type
            definition = unit.lookup(definition.type)


def _filter_module(module: ir.Module, used: set[ir.Ref]) -> ir.Module:
    """Return a module with only its constants, enums, `used` definitions and their imports."""
    is_selected = [
        isinstance(definition, ir.Const | ir.Enum) or ir.Ref(module.name, definition.name) in used
        for definition in module.definitions
    ]
    used_modules = {ref.module for ref in used}
    return replace(
        module,
        definitions=tuple(compress(module.definitions, is_selected)),
        imports=tuple(name for name in module.imports if name in used_modules),
        pass_through=tuple(
            replace(lines, definition_index=sum(is_selected[: lines.definition_index]))
            for lines in module.pass_through
        ),
    )


def _types_with_called_codecs(unit: ir.Unit, module: ir.Module) -> Iterator[ir.Ref]:
    """Yield the types whose public codecs the module calls.

    These are the types that its procedures use, and those that other modules define.
    """
    for definition in module.definitions:
        for ref in named_types(definition):
            if isinstance(definition, ir.Program):
                yield ref
            targets = _with_typedef_targets(unit, [ref])
            yield from (target for target in targets if target.module != module.name)


def inline_imports(unit: ir.Unit) -> ir.Unit:
    """Reduce the unit to its inputs, and copy into each the types it uses from other modules.

    If a copy's name is taken, the name of its original module is appended. Prebuilt modules
    (libtirpc's) are still imported.
    """
    modules = {name: _with_copies(unit, unit.modules[name]) for name in unit.inputs}
    modules |= {name: module for name, module in unit.modules.items() if module.is_prebuilt}
    index = {
        (module.name, definition.name): definition
        for module in modules.values()
        for definition in module.definitions
    }
    return ir.Unit(modules, unit.inputs, index, unit.warnings)


def _with_copies(unit: ir.Unit, module: ir.Module) -> ir.Module:
    """Return a module that starts with copies of the definitions it uses from other modules."""
    used_names = {definition.name for definition in module.definitions}
    refs: dict[ir.Ref, ir.Ref] = {}
    for original in _imported_definitions(unit, module):
        name = original.name
        while name in used_names:
            name = f"{name}_{original.module}"
        used_names.add(name)
        refs[original] = ir.Ref(module.name, name)

    def rename(type_: ir.Type) -> ir.Type:
        return refs.get(type_, type_) if isinstance(type_, ir.Ref) else type_

    copies = [replace(map_types(unit.lookup(ref), rename), name=refs[ref].name) for ref in refs]
    definitions = [map_types(definition, rename) for definition in module.definitions]
    return replace(
        module,
        definitions=(*copies, *definitions),
        imports=tuple(name for name in module.imports if unit.modules[name].is_prebuilt),
        pass_through=tuple(
            replace(lines, definition_index=lines.definition_index + len(copies))
            for lines in module.pass_through
        ),
    )


def _imported_definitions(unit: ir.Unit, module: ir.Module) -> list[ir.Ref]:
    """Return the definitions that a module uses from other modules, and all included constants."""
    used = reachable(
        unit, [ir.Ref(module.name, definition.name) for definition in module.definitions]
    )
    return [
        ir.Ref(other.name, definition.name)
        for other in unit.modules.values()
        if not other.is_prebuilt and other.name != module.name
        for definition in other.definitions
        if ir.Ref(other.name, definition.name) in used
        or (isinstance(definition, ir.Const) and other.name in module.imports)
    ]
