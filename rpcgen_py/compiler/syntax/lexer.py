"""The lexer, which turns preprocessed text into tokens (RFC 4506 §6.2).

The parser reads the tokens through a `Cursor`, which can skip a definition after an error.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from typing import Final, Literal, NamedTuple

from _sunrpc_stdlib.pickling import PicklableError
from _sunrpc_stdlib.text_files import STRAY, STRAY_PROBLEM
from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.source import PercentLines, Position, RawToken

type Kind = Literal["word", "number", "string", "character", "sizeof", "punctuator", "end"]

MAX_DIGITS: Final = 100
"""Maximum number of digits in a number. A 128-bit integer needs 39."""

_NUMBER: Final = re.compile(r"0[xX][0-9a-fA-F]+|0[0-7]*|[1-9][0-9]*")
_PUNCTUATORS: Final = frozenset("{}()[]<>=,;:*+-/%&|^~")


class Token(NamedTuple):
    """One token of the language. The `text` of a string or character has no quotes.

    `macro` is the name of the macro that produced the token, if any.
    """

    kind: Kind
    text: str
    position: Position
    macro: str | None = None

    def __str__(self) -> str:
        return "the end of the file" if self.kind == "end" else f"'{self.text}'"


def percent_lines(raw: Sequence[RawToken]) -> Iterator[PercentLines | None]:
    """Yield the `%` lines in preprocessed text, and None for the definitions between them.

    Each of these lines appears there as a lone `%` token.
    """
    for is_percent, tokens in groupby(raw, _is_percent_line):
        lines = (token.position.source.percent_lines[token.position.line] for token in tokens)
        yield from lines if is_percent else [None]


def _is_percent_line(token: RawToken) -> bool:
    return token.text == "%" and token.position.line in token.position.source.percent_lines


def lex(raw: Sequence[RawToken], report: Report) -> list[Token]:
    """Return the tokens, minus `%` lines, followed by an `end` token. Report invalid text."""
    tokens: list[Token] = []
    for raw_token in raw:
        token = _convert(raw_token, tokens[-1] if tokens else None, report)
        if token is None:
            continue
        if token.text == "::":
            tokens.pop()  # the first of the two colons
        tokens.append(token)
    if raw:
        last = raw[-1].position
        end = Position(last.source, min(last.offset + len(raw[-1].text), len(last.source.text)))
        tokens.append(Token("end", "", end))
    return tokens


def _convert(raw: RawToken, previous: Token | None, report: Report) -> Token | None:
    if STRAY in raw.text:
        report.add(raw.position, STRAY_PROBLEM)
    if _is_percent_line(raw) or raw.text == STRAY:
        return None
    match raw.kind:
        case "CPP_ID":
            return Token("word", raw.text, raw.position, raw.macro)
        case "CPP_INTEGER":
            return _convert_number(raw, report)
        case "CPP_STRING" | "CPP_CHAR":
            kind: Kind = "string" if raw.kind == "CPP_STRING" else "character"
            return Token(kind, _unquote(raw), raw.position, raw.macro)
        case "CPP_FLOAT":
            report.add(raw.position, f"expected an integer, not '{raw.text}'")
            return Token("number", "0", raw.position)
        case _:
            return _convert_punctuator(raw, previous, report)


def _unquote(raw: RawToken) -> str:
    """Return the text between the quotes, as it is in the source."""
    text, start = raw.text, raw.position.offset
    original = raw.position.source.text[start : start + len(text)]
    if raw.macro is None and original.startswith(text[0]) and original.endswith(text[-1]):
        text = original
    quote = text[-1]  # the first character may be the prefix of L'a'
    _, _, rest = text.partition(quote)
    return rest.removesuffix(quote)


def _convert_punctuator(raw: RawToken, previous: Token | None, report: Report) -> Token | None:
    text = raw.text
    if previous is not None and previous.text == text == ":" and _is_adjacent(previous, raw):
        return Token("punctuator", "::", previous.position, raw.macro)
    if text == "." and raw.macro is None:
        # `SourceFile.prepared` has a dot in place of an escaped quote.
        text = raw.position.source.text[raw.position.offset]
    if text in {'"', "'"}:
        report.add(raw.position, f"this {text} has no closing {text} on its line")
        return None
    if text in _PUNCTUATORS or (raw.kind.startswith("CPP_") and text not in {"#", "##", "\\", "."}):
        return Token("punctuator", text, raw.position, raw.macro)
    character = f"'{text}'" if text.isprintable() else f"U+{ord(text[0]):04X}"
    report.add(raw.position, f"unexpected character {character}")
    return None


def _convert_number(raw: RawToken, report: Report) -> Token:
    digits = raw.text.rstrip("uUlL")
    if len(digits) > MAX_DIGITS:
        report.add(raw.position, f"a number has at most {MAX_DIGITS} digits")
        digits = "0"
    elif not _NUMBER.fullmatch(digits):
        message = f"'{raw.text}' is neither a number nor a name"
        octal_message = f"expected octal digits after the 0 of '{digits}'"
        report.add(raw.position, octal_message if digits.isdigit() else message)
        digits = "0"
    return Token("number", digits, raw.position, raw.macro)


def _is_adjacent(token: Token, raw: RawToken) -> bool:
    """Return whether two tokens are adjacent in the source."""
    return (
        token.macro is None
        and raw.macro is None
        and token.position.source is raw.position.source
        and token.position.offset + len(token.text) == raw.position.offset
    )


def source_tokens(tokens: Sequence[Token]) -> Iterator[str]:
    """Yield the source text of each token. For a macro expansion, yield the macro's name once."""
    previous_macro = None
    for token in tokens:
        if token.macro is None or token.macro != previous_macro:
            yield token.macro or token.text
        previous_macro = token.macro


KEYWORDS: Final = frozenset(
    {"bool", "case", "const", "default", "double", "quadruple", "enum", "float", "hyper", "int"}
    | {"opaque", "string", "struct", "switch", "typedef", "union", "unsigned", "void"}
    | {"char", "short", "long"}
)
"""The keywords of RFC 4506 §6.2 and those that rpcgen adds.

`program`, `version`, `namespace` and `pragma` are only keywords where a definition can begin, so a
field may have such a name.
"""

MAX_QUOTED: Final = 60
"""Maximum length of quoted source in a message."""


class ParseError(PicklableError):
    """A syntax error at `position`."""

    def __init__(self, position: Position, message: str) -> None:
        super().__init__(message)
        self.position = position
        self.message = message


class Cursor:
    """A position in a token sequence that ends with an `end` token."""

    def __init__(self, tokens: Sequence[Token]) -> None:
        self._tokens = tokens
        self.index = 0

    @property
    def current(self) -> Token:
        """Return the token at the cursor."""
        return self._tokens[self.index]

    @property
    def following(self) -> Token:
        """Return the token after the current one."""
        return self._tokens[min(self.index + 1, len(self._tokens) - 1)]

    @property
    def previous(self) -> Token:
        """Return the token before the current one."""
        return self._tokens[max(self.index - 1, 0)]

    def tokens_since(self, index: int) -> Sequence[Token]:
        """Return the tokens from `index` up to the cursor."""
        return self._tokens[index : self.index]

    def text_since(self, index: int, default: str) -> str:
        """Return the source from `index` up to the cursor, or `default` if it is long."""
        first, last = self._tokens[index], self.previous
        source = first.position.source
        start, end = first.position.offset, last.position.offset + len(last.macro or last.text)
        text = source.text[start:end]
        if last.position.source is not source or "\n" in text or not 0 < len(text) <= MAX_QUOTED:
            return default
        return text

    def advance(self) -> Token:
        """Consume the current token and return it."""
        token = self.current
        if token.kind != "end":
            self.index += 1
        return token

    def is_at(self, *texts: str) -> bool:
        """Return whether the current token is one of these words or punctuators."""
        token = self._tokens[self.index]
        return token.text in texts and token.kind in {"word", "punctuator"}

    def accept(self, text: str) -> bool:
        """Advance if the current token is `text`, and return whether it was."""
        if not self.is_at(text):
            return False
        self.advance()
        return True

    def expect(self, text: str, expected: str) -> Token:
        """Consume `text`, or raise `ParseError`. `expected` describes what is missing."""
        if not self.is_at(text):
            raise self.error(expected)
        return self.advance()

    def expect_name(self, expected: str) -> Token:
        """Consume a name, or raise `ParseError`. `expected` describes what is missing."""
        if self.current.kind != "word":
            raise self.error(expected)
        if self.current.text in KEYWORDS:
            raise self.error(expected, remark=", which is a keyword")
        return self.advance()

    def error(self, expected: str, remark: str = "") -> ParseError:
        """Return the error for a current token that the grammar does not allow."""
        token = self.current
        is_quoted = token.kind in {"string", "character"}
        actual = f"a {token.kind}" if is_quoted else f"{token}{remark}"
        return ParseError(token.position, f"expected {expected}, found {actual}")

    def recover(self, start: int, openers: Collection[str], *, nested: bool) -> Sequence[Token]:
        """Skip to where the next definition can begin, and return the tokens since `start`.

        Stops after the `;` that ends the definition, at one of the `openers` in the first column,
        or, if the definition is `nested` in a namespace, at the `}` that closes the namespace.
        """
        depth = sum({"{": 1, "}": -1}.get(token.text, 0) for token in self.tokens_since(start))
        while self.current.kind != "end":
            token = self.current
            if self.index > start and token.text in openers and token.position.column == 1:
                break
            if token.text == "}" and depth <= 0:
                if nested:
                    break
                depth = 1  # a stray brace: the definition ends after it
            self.advance()
            depth += {"{": 1, "}": -1}.get(token.text, 0)
            if token.text == ";" and depth <= 0:
                break
        return self.tokens_since(start)
