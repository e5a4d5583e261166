"""Line breaks for generated code, placed where `ruff format` would leave them.

A line that is too long is split at its loosest operators, or else inside one pair of brackets. Each
part is then split in the same way, until it fits or has no place left to break.

Only whitespace, redundant parentheses and trailing commas are added, so the syntax tree never
changes. The rules cover the statements that the generators write, not all of Python.
"""

import re
from itertools import pairwise
from typing import Final

WIDTH: Final = 100
INDENT: Final = "    "

_STRING_OR_BRACKET: Final = re.compile(r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|\(|\)|\[|]|{|}""")

# The other patterns apply to the result of `_outline`.
_BRACKETS: Final = re.compile(r"[(\[{]_+[)\]}]")
_STATEMENT: Final = re.compile(r"(?:return|if|elif|case _ if|[^=]+=|\w+:) (?P<value>.+?):?")
_TARGETS: Final = re.compile(r"(?:for )?(?P<names>\w+(?:, \w+)+) (?:=|in) [^(]*\(")
_COMMA: Final = re.compile(r"(?<=,) ")
_OPERATORS: Final = ("or", "and", "is|[<>=!]=|[<>]", "[|]", "[-+]", "[*]")
_BREAKS: Final = (
    re.compile(r" (?=for )"),
    _COMMA,
    *(re.compile(f" (?=(?:{operator}) )") for operator in _OPERATORS),
)
"""The spaces that can become line breaks, from the loosest operator to the tightest."""


def break_statement(text: str, indent: str) -> list[str]:
    """Return the lines of a simple statement, or of the header of a block."""
    if _fits(text, indent):
        return [indent + text]
    outline = _outline(text)
    # Outside of brackets, a line break would end the statement, so add the missing ones.
    if (targets := _TARGETS.match(outline)) and not _fits(targets[0], indent):
        text = _parenthesize(text, *targets.span("names"))
    elif (statement := _STATEMENT.fullmatch(outline)) and _needs_parentheses(statement, indent):
        text = _parenthesize(text, *statement.span("value"))
    return _break_brackets(text, indent)


def _needs_parentheses(statement: re.Match[str], indent: str) -> bool:
    """Return whether a statement's value is better broken in new parentheses than in its own."""
    value = statement["value"]
    spaces = _loosest_break(value)
    # A single operator stays on the first line if a call follows it: `head + pack(`.
    if spaces and (spaces is _COMMA or len(spaces.findall(value)) > 1 or value[-1] != ")"):
        return True
    # Otherwise, parentheses help only if the value's first line needs the room that they give it.
    brackets = _BRACKETS.search(value)
    head = value[: brackets.start() + 1] if brackets else value
    if brackets and _fits(statement.string[: statement.start("value")] + head, indent):
        return False
    return _fits(head, indent + INDENT) and value[0] not in "([{"


def _break_brackets(text: str, indent: str) -> list[str]:
    """Move the content of one pair of brackets to lines of its own, unless `text` fits.

    That pair holds the parameters of a function, or else is the last to open within the width.
    """
    if _fits(text, indent) or not (pairs := list(_BRACKETS.finditer(_outline(text)))):
        return [indent + text]
    is_def = text.startswith(("def ", "async def "))
    reachable = [pair for pair in pairs if len(indent) + pair.start() < WIDTH]
    start, end = (pairs[0] if is_def or not reachable else reachable[-1]).span()
    # Arguments may share a line, but the elements of a tuple or list never do.
    is_literal = start == 0 or text[start - 1] in " *="
    return [
        indent + text[: start + 1],
        *_break_expression(text[start + 1 : end - 1], indent + INDENT, is_literal=is_literal),
        *_break_brackets(text[end - 1 :], indent),
    ]


def _break_expression(text: str, indent: str, *, is_literal: bool = False) -> list[str]:
    """Return the lines of an expression, or of a list of them, that stands in brackets."""
    # Nothing can fit any more. Each level scans its text, so this also keeps the time linear.
    if len(indent) >= WIDTH:
        return [indent + text]
    if _fits(text, indent) and not is_literal:
        return [indent + text]
    outline = _outline(text)
    spaces = _loosest_break(outline)
    # The commas in `for a, b in c` don't separate elements.
    if not spaces or text.startswith("for ") or (spaces is not _COMMA and _fits(text, indent)):
        return _break_brackets(text, indent)
    positions = [-1, *(space.start() for space in spaces.finditer(outline)), len(text)]
    parts = [text[start + 1 : end] for start, end in pairwise(positions)]
    if spaces is _COMMA:
        parts[-1] += ","
    return [line for part in parts for line in _break_expression(part, indent)]


def _loosest_break(outline: str) -> re.Pattern[str] | None:
    return next((spaces for spaces in _BREAKS if spaces.search(outline)), None)


def _fits(text: str, indent: str) -> bool:
    return len(indent) + len(text) <= WIDTH


def _parenthesize(text: str, start: int, end: int) -> str:
    return f"{text[:start]}({text[start:end]}){text[end:]}"


def _outline(text: str) -> str:
    """Replace the content of strings and brackets with underscores.

    `f(a, b) or "cd"` becomes `f(____) or "__"`, so that a search finds only the outermost level.
    `text` may start with a closing bracket.
    """
    chars = list(text)
    depth = start = 0
    for token in _STRING_OR_BRACKET.finditer(text, int(text[0] in ")]}")):
        if depth == 0:
            start = token.start() + 1
        depth += (token[0] in "([{") - (token[0] in ")]}")
        if depth == 0:
            end = token.end() - 1
            chars[start:end] = "_" * (end - start)
    return "".join(chars)
