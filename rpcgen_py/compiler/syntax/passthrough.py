"""Constants and numeric types that are defined only in `%` lines.

rpcgen copies `%` lines into its header and lets the C compiler look names up. So
`string name<LM_MAXSTRLEN>` with a `%#define LM_MAXSTRLEN 1024` is common, and so is `u_quad size;`
with a `%#define u_quad unsigned long long`. `Scope` says when these constants and types are used.
"""

import re
from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.source import PercentLines, Position
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.expressions import parse_constant
from rpcgen_py.compiler.syntax.lexer import Token
from rpcgen_py.compiler.syntax.parser import TYPE_KEYWORDS

_DEFINE: Final = re.compile(r"\s*#\s*define\s+([A-Za-z_]\w*)\s+(.+)", re.DOTALL)

_TOKEN: Final = re.compile(
    r"sizeof\s*\(\s*(?P<sizeof>[A-Za-z_][\w\s]*?)\s*\)"
    r"|(?P<word>[A-Za-z_]\w*)|(?P<number>(?:0[xX][0-9a-fA-F]+|0[0-7]*|[1-9]\d*)[uUlL]*)"
    r"|(?P<punctuator><<|>>|[-+*/%&|^~()])"
)

_TYPE: Final = re.compile(
    r"\s*(?:#\s*define\s+(?P<defined>\w+)\s+(?P<meaning>[\w ]+?)"
    r"|typedef\s+(?P<type>[\w ]+?)\s+(?P<name>\w+)\s*;)\s*"
)

_MEMBER: Final = re.compile(r"([A-Za-z_]\w*)[^,=]*(?:=((?:\([^()]*\)|[^,])*))?")

USE_MARK: Final = "#rpcgen_py_use"
"""A line that stands for code from rpcgen, which may use any macro."""

END_MARK: Final = "#rpcgen_py_end"
"""The line after a file's own code. The code of other files may follow, but only adds names."""

C_ENUM: Final = re.compile(r"\benum\b[^;,={}]{0,200}\{([^}]*)\}")
"""An enum and its members. The limit keeps the search fast if `enum` occurs many times."""

MAX_PERCENT_LINE: Final = 500
"""Maximum length of a `%` line that is examined."""


def c_defines_in(lines: Iterable[PercentLines]) -> Iterator[tuple[str, str, Position]]:
    """Yield the name, text and position of each `%#define` that has a value and no parameters."""
    for line in lines:
        if match := _DEFINE.match(_strip_comments(line).rstrip()):
            yield match[1], " ".join(match[2].split()), line.position


def c_members_in(lines: Sequence[PercentLines]) -> Iterator[tuple[str, str, Position]]:
    """Yield the name, the value as C code, and the position of each member of a C enum."""
    texts = [" ".join(part.removesuffix("\\") for part in line.lines) + "\n" for line in lines]
    starts = list(accumulate(map(len, texts), initial=0))
    code = "".join(texts)
    for pattern in (r"(?s)/\*.*?(?:\*/|\Z)|//[^\n]*", r"(?m)^[ \t]*#.*"):  # comments, directives
        code = re.sub(pattern, lambda match: " " * len(match[0]), code)
    for enum in C_ENUM.finditer(code):
        base, offset = "0", 0
        for member in _MEMBER.finditer(code, *enum.span(1)):
            if member[2]:
                base, offset = " ".join(member[2].split()), 0
            position = lines[bisect(starts, member.start()) - 1].position
            yield member[1], f"{base} + {offset}" if offset else base, position
            offset += 1


def c_types_in(lines: Iterable[PercentLines]) -> Iterator[tuple[str, ast.BuiltinType | ast.Name]]:
    """Yield (name, type) for each type alias that a `%#define` or `%typedef` introduces.

    In C, the alias also needs an encoding function, `xdr_NAME`. That function is assumed to behave
    like the aliased type's.
    """
    for line in lines:
        match = _TYPE.fullmatch(_strip_comments(line))
        if match:
            type_ = parse_c_type(match["meaning"] or match["type"], line.position)
            if type_ is not None:
                yield match["defined"] or match["name"], type_


def has_condition(lines: Iterable[PercentLines]) -> bool:
    """Return whether there is a `%#if`, so that C may skip some of the lines."""
    return any(re.match(r"\s*#\s*if", _strip_comments(line)) for line in lines)


def c_directives_in(lines: Iterable[PercentLines]) -> tuple[str, ...]:
    """Return the directives other than `#define`. They decide which definitions C uses."""
    texts = (" ".join(_strip_comments(line).split()) for line in lines)
    return tuple(text for text in texts if re.match(r"#(?! ?define)", text))


def c_filters_in(lines: Iterable[PercentLines]) -> Iterator[str]:
    """Yield the types for which `lines` declare an encoding function, `xdr_TYPE(...)`."""
    for line in lines:
        yield from re.findall(r"\bxdr_(\w+)\s*\(", _strip_comments(line))


def parse_c_type(text: str, position: Position) -> ast.BuiltinType | ast.Name | None:
    """Return the XDR type that libtirpc uses for a C type: `long` has 32 bits, `long long` 64."""
    words = text.split()
    if text in {"bool", "float", "double"}:
        return ast.BuiltinType(TYPE_KEYWORDS[text], position)
    if {*words} <= {"unsigned", "signed", "char", "short", "int", "long"}:
        sizes = {"char": 8, "short": 16}
        longs = words.count("long")
        bits = next((sizes[word] for word in words if word in sizes), 64 if longs > 1 else 32)
        type_ = ir.Integer(bits, signed="unsigned" not in words, char="char" in words)
        return ast.BuiltinType(type_, position, is_long=longs == 1)
    keyword = words.pop(0) if words[0] in {"struct", "union", "enum"} else ""
    if len(words) != 1 or words[0][0].isdigit():
        return None
    return ast.Name((words[0],), position, keyword=keyword)


def _strip_comments(lines: PercentLines) -> str:
    """Return the text of a `%` line and its continuation lines, without comments."""
    text = " ".join(line.removesuffix("\\") for line in lines.lines)
    return re.sub(r"/\*.*?\*/|/[/*].*", "", text[:MAX_PERCENT_LINE])


def parse_c_expression(text: str, position: Position) -> ast.Expression | None:
    """Return the expression in `text`, or None if it is anything else."""
    tokens = _tokenize(text, position)
    try:
        value = parse_constant(tokens) if tokens else None
    except ValueError:  # more digits than Python converts
        return None
    return None if isinstance(value, str) else value


def _tokenize(text: str, position: Position) -> list[Token] | None:
    """Return the tokens of an expression, or None if there is anything else in `text`."""
    tokens: list[Token] = []
    text = text.strip()
    while text:
        match = _TOKEN.match(text)
        if match is None:
            return None
        kind = match.lastgroup or ""
        tokens.append(Token(kind, match[kind], position))  # type: ignore[arg-type]  # a group's name
        text = text[match.end() :].lstrip()
    return [*tokens, Token("end", "", position)]
