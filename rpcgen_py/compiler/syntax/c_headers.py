"""Constants that only C headers define: `#define`s and `enum` members with integer values.

rpcgen copies `%#include <...>` into its output, and the C compiler finds the constants there. This
module reads the same headers, from the -I directories. It skips values with a cast or `?:`, and
those that a missing header or gcc's version could change. Users can set these constants with -D.
"""

import os
import re
import sysconfig
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from io import StringIO
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import pcpp

from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.source import Position, RawToken, SourceFile
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.expressions import EvaluationError, evaluate_in_c
from rpcgen_py.compiler.syntax.inputs import Sources
from rpcgen_py.compiler.syntax.passthrough import C_ENUM, END_MARK, USE_MARK, parse_c_expression
from rpcgen_py.compiler.syntax.predefined_macros import (
    COMPILER_MACRO,
    GCC_VERSION_MACROS,
    PLATFORM_MACROS,
    is_included_by_rpc,
    rpc_macros,
)
from rpcgen_py.compiler.syntax.preprocessor import SILENT_DIRECTIVES, PreprocessorRun

_FOREIGN_MACROS: Final = (
    "__cplusplus _KERNEL __KERNEL__ WIN32 _WIN32 _WIN64 _MSC_VER __CYGWIN__ __APPLE__ "
    "__FreeBSD__ __NetBSD__ __OpenBSD__ __sun _AIX __hpux"
)
"""Macros that no header defines for a C program on Linux."""

_GCC_HEADERS: Final = {
    "stdarg.h": ("va_arg", "va_copy", "va_end", "va_start"),
    "stdbool.h": ("bool", "false", "true"),
    "stddef.h": ("NULL", "offsetof"),
}
"""Headers that come with gcc and so are never found, with their macros."""

_SIZES: Final = {f"int{8 * size}_t": size for size in (1, 2, 4, 8)}
_SIZES.update({"char": 1, "short": 2, "int": 4, "long long": 8, "float": 4, "double": 8})

_UNKNOWN: Final = "#"
"""The definition of an uncertain macro."""

_GUARD: Final = (
    r"#\s*(?:ifndef|if\s*!\s*defined)[\s(]+({})\b[^#]{{0,200}}#\s*define\s+\1{}[ \t]*(?:/|$)"
)

_INCLUDE_GUARDS: Final = (
    re.compile(
        "(?im)" + _GUARD.format(r"\w+(?:_H|H_|__|INCLUDED|_DEFINED)", r"(?:[ \t]+(?:1|\1))?")
    ),
    re.compile(r"(?m)\A[^#]*" + _GUARD.format(r"\w+", "")),
)
"""`#ifndef NAME` and `#define NAME`, with a name such as `_STDIO_H` or at the start of a file."""

_DEFAULT: Final = re.compile(_GUARD.format(r"\w+", r"\b.*"), re.MULTILINE)
"""`#ifndef NAME` and `#define NAME`, with any name and value."""


@dataclass(frozen=True, slots=True)
class CDefinitions:
    """The result of preprocessing C code and its headers.

    `values` are the macros and enum members, with None if C alone gives them no number. `macros`
    are the expansions, and `code` is the remaining text. None of them has a part that depends on
    an undecided `#if`. `uncertain` names the macros that do. `redefined` names those that may not
    have the same definition in all the code that rpcgen writes. They have no value. `late`
    names the macros that may replace a constant of the `.x` file, as they follow a definition.
    `positions` says where the headers define each name.
    """

    values: Mapping[str, int | None]
    macros: Mapping[str, str]
    code: str
    uncertain: frozenset[str]
    redefined: frozenset[str]
    late: frozenset[str]
    missing_headers: Sequence[str]
    positions: Mapping[str, Position]

    def type_of(self, name: str) -> str | None:
        """Return the C type that a macro or a simple typedef stands for."""
        types = re.findall(rf"\btypedef ([\w ]+) {name} ;", self.code)
        return self.macros.get(name) or (types[-1] if types else None)


class CHeaders:
    """The C headers in some directories."""

    def __init__(
        self, sources: Sources, include_dirs: Sequence[Path], defines: Mapping[str, str]
    ) -> None:
        self._sources = sources
        # On Debian, /usr/include/sys is in /usr/include/x86_64-linux-gnu.
        multiarch = sysconfig.get_config_var("MULTIARCH") or "x86_64-linux-gnu"
        self._include_dirs = [*include_dirs, *(path / multiarch for path in include_dirs)]
        self._defines = {**PLATFORM_MACROS, **defines}

    def find(self, header: str, directories: Sequence[Path]) -> Path | None:
        """Return the path of a header in `directories`, or else in a -I directory, or None."""
        paths = (directory / header for directory in (*directories, *self._include_dirs))
        return next(filter(self._sources.has, paths), None)

    def read(self, code: str, other_macros: Iterable[str]) -> CDefinitions:
        """Preprocess C code. `other_macros` may be defined before any of its lines."""
        source = SourceFile(Path("headers.c").absolute(), "headers.c", code)
        run = _HeaderRun(source, self._sources, self._include_dirs, other_macros)
        headers = run.preprocess(self._defines)
        position = Position(source, 0)
        uncertain = frozenset(run.uncertain_macros - run.macros.keys())
        certain_code = " ".join(_certain_words(headers.tokens))
        members = _parse_enums(certain_code, position)
        members |= dict.fromkeys(uncertain & members.keys())
        macros = {define.name: define.text for define in headers.defines}
        values = {name: _evaluate(text, members, position) for name, text in macros.items()}
        # If a macro hides an enum member, code before the `#define` sees the member.
        hiding = {name for name, value in values.items() if members.get(name, value) != value}
        redefined = frozenset(run.redefined_macros | hiding)
        values = members | values | dict.fromkeys(redefined)
        macros = {name: text for name, text in macros.items() if name not in redefined}
        late = frozenset(run.late_macros)
        positions = {token.text: token.position for token in reversed(headers.tokens)}
        positions |= {define.name: define.position for define in headers.defines}
        positions = {name: at for name, at in positions.items() if at.source is not source}
        return CDefinitions(
            values, macros, certain_code, uncertain, redefined, late, run.missing_headers, positions
        )


class _HeaderRun(PreprocessorRun):
    """A run of pcpp that does not guess whether a macro is defined. It ignores errors.

    An `#if` is undecided if it tests a macro that could come from elsewhere: from a missing header,
    from gcc, or from the header that rpcgen writes. pcpp leaves it in the output. The macros that
    its branches change are removed, and are uncertain from then on.

    A macro is also removed if it has different definitions at two `USE_MARK`s.
    """

    def __init__(
        self,
        source: SourceFile,
        sources: Sources,
        include_dirs: Sequence[Path],
        other_macros: Iterable[str],
    ) -> None:
        super().__init__(source, sources, include_dirs, Report())
        self.missing_headers: list[str] = []
        self.uncertain_macros = set(other_macros)
        self.redefined_macros: set[str] = set()
        self.late_macros: set[str] = set()
        self._defaults: set[str] = set()
        self._used_definitions: dict[str, str] = {}
        self._changed: set[str] = set()  # since the last `USE_MARK`
        self._final: set[str] = set()
        self._is_after_use = False
        self._is_incomplete = False
        self._guards: set[str] = set()
        self._undecided: list[bool] = []  # for each open `#if`
        self._system_dirs = [
            path.absolute()
            for path in include_dirs
            if os.path.isfile(path / "features.h") and os.path.isdir(path / "netinet")  # noqa: PTH112, PTH113 (pathlib may raise OSError)
        ]

    def parsegen(self, text: str, *names: str | None) -> Iterator[pcpp.Token]:
        self._guards.update(name for guard in _INCLUDE_GUARDS for name in guard.findall(text))
        self._defaults.update(_DEFAULT.findall(text))
        for name in re.findall(r"\bpop_macro\W+(\w+)", text):  # `#pragma` or `_Pragma`
            self._mark_redefined(name)
        text = re.sub(r"\belifdef\b", "elif __GNUC__ >= 12 && defined", text)
        text = re.sub(r"\belifndef\b", "elif __GNUC__ >= 12 && !defined", text)
        return super().parsegen(text, *names)

    def _forget(self, name: str) -> None:
        self.uncertain_macros.add(name)
        self.macros.pop(name, None)

    def _mark_redefined(self, name: str) -> None:
        self.redefined_macros.add(name)
        self._forget(name)

    def _check_definitions(self) -> None:
        """Compare the macros that have changed with their definitions at earlier uses."""
        for name in self._changed:
            if macro := self.macros.get(name):
                words = [token.value for token in macro.value if token.value.strip()]
                text = repr((macro.arglist, words))
            elif name in self.uncertain_macros:
                text = _UNKNOWN
            else:
                continue
            if self._used_definitions.setdefault(name, text) != text:
                self._mark_redefined(name)
        self._changed.clear()
        self._is_after_use = True

    def _note_definition(self, name: str) -> None:
        if self._is_after_use:
            self.late_macros.add(name)

    def define(self, tokens: str | list[pcpp.Token]) -> None:
        if not isinstance(tokens, str):
            self._note_definition(tokens[0].value)
        super().define(tokens)

    def undef(self, tokens: list[pcpp.Token]) -> None:
        name = tokens[0].value
        if self._is_after_use and name not in self.macros and self._is_uncertain(name):
            self._used_definitions.setdefault(name, _UNKNOWN)
        super().undef(tokens)

    def _is_in_system_header(self) -> bool:
        return any(map(Path(self.source or "").is_relative_to, self._system_dirs))

    def _is_in_limits_header(self) -> bool:
        """Return whether this is the C library's <limits.h>.

        It leaves INT_MAX and the like to gcc, but has the same values for other compilers.
        """
        return Path(self.source or "").name == "limits.h" and self._is_in_system_header()

    def _is_uncertain(self, name: str) -> bool:
        """Return whether gcc could have a macro that is undefined here."""
        if name in GCC_VERSION_MACROS and self._is_in_limits_header():
            return False
        if name in self.uncertain_macros or COMPILER_MACRO.fullmatch(name):
            return True
        if name in self._guards or name in _FOREIGN_MACROS.split():
            return False
        if name.endswith("_H_RPCGEN"):  # the include guard of another `.x` file
            return True
        # The system's headers give the same values, whether or not <rpc/rpc.h> came first.
        return self._is_incomplete or (name in rpc_macros() and not self._is_in_system_header())

    def on_unknown_macro_in_expr(self, ident: str) -> int | None:
        self._undecided[-1] |= self._is_uncertain(ident)
        return None if self._undecided[-1] else 0

    def on_unknown_macro_in_defined_expr(self, tok: pcpp.Token) -> int | None:
        if tok.value in GCC_VERSION_MACROS:
            return not self._is_in_limits_header()
        return self.on_unknown_macro_in_expr(tok.value)

    def on_error(self, file: str, line: int, msg: str) -> None:
        if msg.startswith("Could not evaluate"):
            self._undecided[-1] = True

    def evalexpr(self, tokens: list[pcpp.Token]) -> tuple[int, list[pcpp.Token] | None]:
        value = None if self._undecided[-1] else self._decide(tokens)
        self._undecided[-1] = value is None
        return (0, tokens) if value is None else (value, None)

    def _decide(self, tokens: list[pcpp.Token]) -> bool | None:
        """Return whether a condition is true, or None if that is uncertain.

        One false operand of `&&` decides it, and so does one true operand of `||`.
        """
        self._undecided[-1] = False
        value = super().evalexpr([*map(copy, tokens)])[0]
        if not self._undecided[-1]:
            return bool(value)
        for operator, decisive in (("||", True), ("&&", False)):
            if len(operands := _split(tokens, operator)) > 1:
                is_decided = decisive in map(self._decide, operands)
                return decisive if is_decided and not self._could_regroup(tokens) else None
        return None

    def _could_regroup(self, tokens: list[pcpp.Token]) -> bool:
        """Return whether a condition has an operator that binds less than the ones in its text."""
        expanded = self.expand_macros([*map(copy, tokens)])
        has_choice = len(_split(expanded, "?")) > 1
        return has_choice or len(_split(expanded, "||")) != len(_split(tokens, "||"))

    def include(self, tokens: list[pcpp.Token], line: list[pcpp.Token]) -> Iterator[pcpp.Token]:
        if not any(self._undecided):
            return super().include(tokens, line)
        self._is_incomplete = True
        return iter(())

    def on_file_open(self, is_system_include: bool, includepath: str) -> StringIO:
        # Unlike gcc, pcpp also tries the current directory, to which a service may have no access.
        if Path(includepath).is_relative_to(cwd := Path.cwd()) and not os.path.lexists(f"{cwd}/."):
            raise FileNotFoundError(includepath)
        return super().on_file_open(is_system_include, includepath)

    def on_include_not_found(self, _bad: bool, _system: bool, _dir: str, name: str) -> str:
        if name in _GCC_HEADERS:
            self.uncertain_macros.update(_GCC_HEADERS[name])
        else:
            self.missing_headers.append(name)
            self._is_incomplete |= not is_included_by_rpc(name)
        raise pcpp.OutputDirective(pcpp.Action.IgnoreAndPassThrough)  # it may be inside an enum

    def on_directive_unknown(self, directive: pcpp.Token, *_: object) -> bool:
        if f"#{directive.value}" == USE_MARK:
            self._check_definitions()
        elif f"#{directive.value}" == END_MARK:
            self._final = self.macros.keys() | self.uncertain_macros
            self._is_after_use = False
        elif directive.value != "error" and not SILENT_DIRECTIVES.fullmatch(directive.value):
            self._is_incomplete = True  # `#include_next` and `#import` can define any macro
        return True

    def on_directive_handle(self, directive: pcpp.Token, toks: list[pcpp.Token], *_: Any) -> bool:
        super().on_directive_handle(directive, toks, *_)
        if directive.value in {"if", "ifdef", "ifndef"}:
            self._undecided.append(False)
        elif directive.value == "endif":
            del self._undecided[-1:]
        elif directive.value in {"define", "undef"}:
            if (name := toks[0].value) in self._final:
                raise pcpp.OutputDirective(pcpp.Action.IgnoreAndRemove)
            self._changed.add(name)
            if directive.value == "undef":
                self._defaults.discard(name)
            if any(self._undecided) or name in self.redefined_macros:
                if directive.value == "define" and name not in self._defaults:
                    self._note_definition(name)
                self._forget(name)
                raise pcpp.OutputDirective(pcpp.Action.IgnoreAndRemove)
            if self._is_incomplete and name in self._guards:
                del toks[1:]  # it may be no guard, but a default for what a missing header defines
        return True


def _split(tokens: list[pcpp.Token], operator: str) -> list[list[pcpp.Token]]:
    """Split an expression at an operator, but not inside parentheses."""
    operands: list[list[pcpp.Token]] = [[]]
    depth = 0
    for token in tokens:
        depth += (token.value == "(") - (token.value == ")")
        if token.value == operator and not depth:
            operands.append([])
        else:
            operands[-1].append(token)
    return operands


def _certain_words(tokens: Sequence[RawToken]) -> Iterator[str]:
    """Yield the text of the tokens, with a `#` in place of each undecided `#if` block."""
    depth = 0
    for previous, word in pairwise(["", *(token.text for token in tokens)]):
        if previous == "#" and word in {"if", "ifdef", "ifndef", "endif"}:
            depth += -1 if word == "endif" else 1
        elif not depth:
            yield word


def _parse_enums(text: str, position: Position) -> dict[str, int | None]:
    """Return the members of all enums with their values. A value is None if it is not a number."""
    members: dict[str, int | None] = {}
    for body in C_ENUM.findall(text):
        value: int | None = -1
        for member in filter(str.strip, body.split(",")):
            name, equals, expression = member.partition("=")
            if equals:
                value = _evaluate(expression, members, position)
            elif not name.partition("__attribute__")[0].strip().isidentifier():
                value = None  # a `#` or an unknown macro stands for any number of members
            elif value is not None:
                value += 1
            members.setdefault(name.strip(), value)
    return members


def _evaluate(text: str, members: Mapping[str, int | None], position: Position) -> int | None:
    """Return the value of an expression, or None if it is not a plain number in C."""

    def lookup(node: ast.Name | ast.SizeOf) -> int:
        if isinstance(node, ast.SizeOf):
            return _SIZES[re.sub("^((un)?signed ?|u_?)| int$", "", node.type) or "int"]
        if (member := members[str(node)]) is None:
            raise KeyError(node)
        return member

    expression = parse_c_expression(text, position)
    try:
        return None if expression is None else evaluate_in_c(expression, lookup)
    except EvaluationError, KeyError:
        return None
