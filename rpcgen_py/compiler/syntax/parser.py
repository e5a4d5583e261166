"""The parser. Each method's docstring is the grammar rule that it parses.

The grammar is that of RFC 4506 §6.3 and RFC 5531 §12, with the extensions of other tools. The
module `expressions` parses values.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.source import Position, comment_above, trailing_comment
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.expressions import parse_expression, parse_name, unescape
from rpcgen_py.compiler.syntax.lexer import KEYWORDS, Cursor, ParseError, Token, source_tokens

MAX_NAMESPACES: Final = 32

_OPENERS: Final = frozenset(
    {"const", "enum", "struct", "union", "typedef", "program", "namespace", "pragma"}
)
"""The words that can begin a definition."""


@dataclass(slots=True)
class ParseResult:
    """The definitions in a list of tokens, in order.

    `doubtful` holds every name that occurs in a definition with a syntax error. Further errors
    about these names are suppressed, since they are likely to be cascading errors.
    """

    definitions: list[ast.Definition] = field(default_factory=list)
    doubtful: set[str] = field(default_factory=set)


def parse(tokens: Sequence[Token], report: Report) -> ParseResult:
    """Parse all definitions. Report each syntax error, and then recover from it."""
    parser = _Parser(tokens, report)
    if tokens:
        parser.specification()
    return parser.parsed


class _Parser:
    def __init__(self, tokens: Sequence[Token], report: Report) -> None:
        self.cursor = Cursor(tokens)
        self.types = TypeParser(self.cursor)
        self.report = report
        self.faulty_lines = report.lines()
        self.parsed = ParseResult()
        self.open_namespaces: list[tuple[str, ...]] = []

    @property
    def namespace(self) -> tuple[str, ...]:
        """The names of all open namespaces, outermost first."""
        return tuple(name for names in self.open_namespaces for name in names)

    def specification(self) -> None:
        """specification = { definition }"""
        while self.cursor.current.kind != "end":
            start = self.cursor.index
            try:
                self.definition()
            except ParseError as error:
                line = error.position.source.name, error.position.line
                if line not in self.faulty_lines:  # avoid cascading errors
                    self.report.add(error.position, error.message)
                skipped = self.cursor.recover(start, _OPENERS, nested=bool(self.open_namespaces))
                names = (token.text for token in skipped if token.kind == "word")
                self.parsed.doubtful.update(names)
        if self.open_namespaces:
            name = "::".join(self.namespace)
            self.report.add(self.cursor.current.position, f"expected '}}' after namespace '{name}'")

    def definition(self) -> None:
        """definition = const | type-definition | typedef | program | namespace | pragma | ";" """
        cursor = self.cursor
        match cursor.current.text if cursor.current.kind in {"word", "punctuator"} else "":
            case "const":
                self.parsed.definitions.append(self.const())
            case "enum" | "struct" | "union":
                self.parsed.definitions.append(self.type_definition())
            case "typedef":
                self.parsed.definitions.append(self.typedef())
            case "program":
                self.parsed.definitions.append(self.program())
            case "namespace":
                self.namespace_start()
            case "}" if self.open_namespaces:
                cursor.advance()
                cursor.accept(";")
                self.open_namespaces.pop()
            case "pragma":
                self.pragma()
            case ";":
                cursor.advance()
            case _:
                raise cursor.error("a definition (const, enum, struct, union, typedef or program)")

    def const(self) -> ast.Const:
        """const = "const" identifier "=" ( expression | string ) ";" """
        index = self.cursor.index
        start = self.cursor.advance()
        name = self.cursor.expect_name("the constant's name after 'const'")
        self.cursor.expect("=", f"'=' after 'const {name.text}'")
        value: ast.Expression | str
        if self.cursor.current.kind == "string":
            value = unescape(self.cursor.advance())
        else:
            value = parse_expression(self.cursor, f"the value of '{name.text}'")
        text = self.cursor.text_since(index, name.text)
        self.cursor.expect(";", f"';' after '{text}'")
        return ast.Const(name.text, value, name.position, self.namespace, self._doc(start))

    def type_definition(self) -> ast.Body | ast.Typedef:
        """type-definition = ( enum | struct | union | optional ) [ identifier ] ";"

        Old RFCs put a name after the body (RFC 1057 §8). That name is ignored.
        """
        start, doc = self.cursor.current, comment_above(self.cursor.current.position)
        definition: ast.Body | ast.Typedef
        if self.cursor.following.text == "*":
            declaration = self.types.optional_definition()
            definition = ast.Typedef(declaration, declaration.position, self.namespace, doc)
        else:
            definition = self.types.named_definition(self.namespace, doc)
        if self.cursor.current.kind == "word" and self.cursor.following.text == ";":
            name = self.cursor.advance()
            self.report.warn(name.position, f"'{name.text}' declares nothing here; remove it")
        self.cursor.expect(";", f"';' after {start.text} '{definition.name}'")
        return definition

    def typedef(self) -> ast.Typedef:
        """typedef = "typedef" declaration ";" """
        index = self.cursor.index
        start = self.cursor.advance()
        declaration = self.types.declaration("the new type's name")
        if not declaration.name:
            raise ParseError(declaration.position, "expected a type to define, found 'void'")
        text = self.cursor.text_since(index, declaration.name)
        self.cursor.expect(";", f"';' after '{text}'")
        doc = self._doc(start)
        return ast.Typedef(declaration, declaration.position, self.namespace, doc)

    def namespace_start(self) -> None:
        """namespace = "namespace" identifier { "::" identifier } "{" { definition } "}" """
        start = self.cursor.advance()
        names = [self.cursor.expect_name("the namespace's name").text]
        while self.cursor.accept("::"):
            names.append(self.cursor.expect_name("a name after '::'").text)
        self.cursor.expect("{", f"'{{' after namespace '{names[-1]}'")
        if len(self.namespace) + len(names) > MAX_NAMESPACES:
            message = f"expected namespaces at most {MAX_NAMESPACES} deep"
            raise ParseError(start.position, message)
        self.open_namespaces.append(tuple(names))

    def pragma(self) -> None:
        """pragma = "pragma" { word } ";"

        Linux's xdrgen has pragmas for C headers, visibility and C types (`big_endian`). None of
        them changes the encoding.
        """
        self.cursor.advance()
        while self.cursor.current.kind == "word":
            self.cursor.advance()
        self.cursor.expect(";", "';' after the pragma")

    # ------------------------------------------------------------------ programs, RFC 5531 §12

    def program(self) -> ast.Program:
        """program = "program" identifier "{" { version } "}" "=" expression ";" """
        start = self.cursor.advance()
        name = self.cursor.expect_name("the program's name")
        self.cursor.expect("{", f"'{{' after program '{name.text}'")
        versions: list[ast.Version] = []
        while not self.cursor.accept("}"):
            versions.append(self.version())
        number = self._number(f"program '{name.text}'")
        doc = self._doc(start)
        return ast.Program(name.text, tuple(versions), number, name.position, self.namespace, doc)

    def version(self) -> ast.Version:
        """version = "version" identifier "{" { procedure } "}" "=" expression ";" """
        start = self.cursor.expect("version", "'version', or '}' to end the program")
        name = self.cursor.expect_name("the version's name")
        self.cursor.expect("{", f"'{{' after version '{name.text}'")
        procedures: list[ast.Procedure] = []
        while not self.cursor.accept("}"):
            procedures.append(self.procedure())
        number = self._number(f"version '{name.text}'")
        doc = self._doc(start)
        return ast.Version(name.text, tuple(procedures), number, name.position, doc)

    def procedure(self) -> ast.Procedure:
        """procedure = result identifier "(" [ arguments ] ")" "=" expression ";"

        arguments = argument { "," argument }
        """
        start = self.cursor.current
        result = self.types.result()
        name = self.cursor.expect_name("the procedure's name after its result type")
        self.cursor.expect("(", f"'(' after procedure '{name.text}'")
        arguments: list[ast.Declaration] = []
        while not self.cursor.is_at(")"):
            arguments.append(self.types.argument())
            if not self.cursor.accept(","):
                break
        self.cursor.expect(")", f"')' after the arguments of '{name.text}'")
        if len(arguments) == 1 and self.types.is_void(arguments[0]):
            arguments = []
        for argument in arguments:
            if self.types.is_void(argument):
                raise ParseError(argument.position, "expected 'void' to be the only argument")
        number = self._number(f"procedure '{name.text}'")
        doc = self._doc(start)
        return ast.Procedure(name.text, result, tuple(arguments), number, name.position, doc)

    def _number(self, owner: str) -> ast.Expression:
        self.cursor.expect("=", f"'=' and a number after {owner}")
        number = parse_expression(self.cursor, f"the number of {owner}")
        self.cursor.expect(";", f"';' after the number of {owner}")
        return number

    def _doc(self, start: Token) -> str:
        """Return the comment above `start` or, if there is none, after the previous token."""
        return comment_above(start.position) or self.types.comment_after(self.cursor.previous)


MAX_NESTING: Final = 40
"""Maximum nesting depth of types in the source. The deepest known file needs four levels."""

_UNSIGNED: Final = {"int": 32, "hyper": 64, "long": 32, "short": 16, "char": 8}

TYPE_KEYWORDS: Final[dict[str, ir.Type]] = {
    "int": ir.Integer(32, signed=True),
    "hyper": ir.Integer(64, signed=True),
    "long": ir.Integer(32, signed=True),
    "short": ir.Integer(16, signed=True),
    "char": ir.Integer(8, signed=True, char=True),
    "float": ir.Float(32),
    "double": ir.Float(64),
    "quadruple": ir.Quadruple(),
    "bool": ir.Bool(),
}


class TypeParser:
    """The part of the parser that reads types."""

    def __init__(self, cursor: Cursor) -> None:
        self.cursor = cursor
        self._nesting = 0

    # ------------------------------------------------------------------ comments

    @staticmethod
    def comment_after(token: Token) -> str:
        """Return the comment after `token` on its line."""
        if token.macro is not None:
            return ""
        end = token.position.offset + len(token.text)
        return trailing_comment(Position(token.position.source, end))

    def _doc(self, start: Token, separator: Token) -> str:
        return self.comment_after(separator) or comment_above(start.position)

    # ------------------------------------------------------------------ declarations

    def declaration(self, expected_name: str) -> ast.Declaration:
        """Parse declaration = "void" | specifier [ "*" ] identifier [ brackets ].

        brackets = "[" expression "]" | "<" [ expression ] ">"

        `expected_name` describes the name, for the error message in case there is none.
        """
        start = self.cursor.current
        if self.cursor.accept("void"):
            if self.cursor.is_at("*"):
                raise ParseError(start.position, "expected a type that has a value before '*'")
            return _void_declaration(start.position)
        specifier = self.specifier("a type")
        optional = self.cursor.accept("*")
        name = self.cursor.expect_name(f"{expected_name} after the type")
        return self._with_shape(specifier, name.text, name.position, optional=optional)

    def argument(self) -> ast.Declaration:
        """argument = "void" [ identifier ] | specifier [ "*" ] [ identifier ] [ brackets ]"""
        start = self.cursor.current
        if self.cursor.accept("void"):
            if self.cursor.current.kind == "word":
                self.cursor.advance()  # rpcgen also accepts a name after `void`
            return _void_declaration(start.position)
        specifier = self.specifier("an argument's type")
        optional = self.cursor.accept("*")
        name, position = "", start.position
        if self.cursor.current.kind == "word" and self.cursor.current.text not in KEYWORDS:
            token = self.cursor.advance()
            name, position = token.text, token.position
        return self._with_shape(specifier, name, position, optional=optional, bare=True)

    def result(self) -> ast.Declaration:
        """Parse result = "void" | specifier [ "*" | brackets ]."""
        start = self.cursor.current
        if self.cursor.accept("void"):
            return _void_declaration(start.position)
        specifier = self.specifier("a procedure's result type, or '}' to end the version")
        optional = self.cursor.accept("*")
        return self._with_shape(specifier, "", start.position, optional=optional, bare=True)

    @staticmethod
    def is_void(declaration: ast.Declaration) -> bool:
        """Return whether the declaration is `void`."""
        return declaration.specifier == ast.BuiltinType(ir.Void(), declaration.specifier.position)

    def _with_shape(
        self,
        specifier: ast.Specifier,
        name: str,
        position: Position,
        *,
        optional: bool,
        bare: bool = False,
    ) -> ast.Declaration:
        """Parse the brackets after the name. With `bare`, `string` and `opaque` may omit them."""
        shape: ast.Shape = "optional" if optional else "plain"
        size: ast.Expression | None = None
        subject = f"'{name}'" if name else "the type"
        opening = self.cursor.current
        if self.cursor.accept("["):
            shape = "fixed"
            size = parse_expression(self.cursor, f"the number of elements of {subject} after '['")
            self.cursor.expect("]", f"']' after the size of {subject}")
        elif self.cursor.accept("<"):
            shape = "variable"
            if not self.cursor.is_at(">"):
                size = parse_expression(
                    self.cursor, f"'>', or the largest size of {subject}, after '<'"
                )
            self.cursor.expect(">", f"'>' after the largest size of {subject}")
        if shape != "plain" and self.cursor.is_at("[", "<"):
            advice = "for an array of strings or arrays, typedef its elements"
            message = f"expected one size for {subject}; {advice}"
            raise ParseError(self.cursor.current.position, message)
        if optional and shape != "optional":
            message = f"expected a type name, not a pointer, before the array {subject}: typedef it"
            raise ParseError(opening.position, message)
        if isinstance(specifier, ast.Bytes):
            shape = self._bytes_shape(specifier, shape, subject, bare=bare)
        return ast.Declaration(specifier, name, shape, size, position)

    def _bytes_shape(
        self, specifier: ast.Bytes, shape: ast.Shape, subject: str, *, bare: bool
    ) -> ast.Shape:
        if shape == "plain" and bare:
            return "variable"
        if specifier.keyword == "string" and shape != "variable":
            raise ParseError(specifier.position, f"expected '<' and '>' after the string {subject}")
        if shape not in {"fixed", "variable"}:
            raise self.cursor.error(f"'[' or '<' after opaque {subject}")
        return shape

    # ------------------------------------------------------------------ specifiers

    def specifier(self, expected: str) -> ast.Specifier:
        """Parse a specifier.

        specifier = type-word | "string" | "opaque" | enum | struct | union
                  | [ "enum" | "struct" | "union" ] name
        """
        token = self.cursor.current
        if token.kind == "word":
            if token.text in {"enum", "struct", "union"}:
                return self._tagged_type(token)
            if token.text in {"string", "opaque"}:
                self.cursor.advance()
                word: Literal["string", "opaque"] = "string" if token.text == "string" else "opaque"
                return ast.Bytes(word, token.position)
            if token.text == "unsigned" or token.text in TYPE_KEYWORDS:
                return self._type_word()
        return parse_name(self.cursor, expected)

    def _type_word(self) -> ast.BuiltinType:
        """Parse a type that consists of keywords.

        type-word = "unsigned" [ integer ] | integer | "float" | "double" | "quadruple" | "bool"
        integer = "int" | "char" | ( "hyper" | "long" | "short" ) [ "int" ]
        """
        start = self.cursor.advance()
        word = start.text
        if word == "unsigned":
            word = self.cursor.advance().text if self.cursor.is_at(*_UNSIGNED) else "int"
            type_: ir.Type = ir.Integer(_UNSIGNED[word], signed=False, char=word == "char")
        else:
            type_ = TYPE_KEYWORDS[word]
        if word in {"hyper", "long", "short"}:
            if self.cursor.is_at("long"):
                raise self.cursor.error("'hyper', XDR's word for C's 'long long'")
            self.cursor.accept("int")
        return ast.BuiltinType(type_, start.position, is_long=word == "long")

    def _tagged_type(self, start: Token) -> ast.Body | ast.Name:
        """Parse a named or anonymous body, or a reference such as `struct name`."""
        self.cursor.advance()
        if self.cursor.is_at("{") or (start.text == "union" and self.cursor.is_at("switch")):
            return self._body(start, "", start.position)
        name = parse_name(self.cursor, f"a name or a body after '{start.text}'")
        if self.cursor.is_at("switch" if start.text == "union" else "{"):
            return self._body(start, name.parts[-1], name.position)
        return ast.Name(name.parts, name.position, name.absolute, keyword=start.text)

    # ------------------------------------------------------------------ bodies

    def named_definition(self, namespace: tuple[str, ...], doc: str) -> ast.Body:
        """named-definition = ( "enum" | "struct" | "union" ) identifier body"""
        start = self.cursor.advance()
        name = self.cursor.expect_name(f"the {start.text}'s name after '{start.text}'")
        return replace(self._body(start, name.text, name.position), namespace=namespace, doc=doc)

    def optional_definition(self) -> ast.Declaration:
        """optional-definition = ( "struct" | "union" ) "*" identifier body

        This syntax, from RFC 1014 §3.18 and RFC 1057, defines the name as a pointer to the body.
        """
        start = self.cursor.advance()
        self.cursor.advance()
        name = self.cursor.expect_name(f"the name of the pointer after '{start.text} *'")
        body = self._body(start, "", name.position)
        return ast.Declaration(body, name.text, "optional", None, name.position)

    def _body(self, start: Token, name: str, position: Position) -> ast.Body:
        """Parse the body of a type. `name` is "" if the type has none."""
        if self._nesting >= MAX_NESTING:
            message = f"expected at most {MAX_NESTING} levels of nested types"
            raise ParseError(start.position, message)
        self._nesting += 1
        try:
            if start.text == "enum":
                return ast.Enum(name, self.enum_body(name), position)
            if start.text == "struct":
                return ast.Struct(name, self.struct_body(name), position)
            discriminant, arms = self.union_body(name)
            return ast.Union(name, discriminant, arms, position)
        finally:
            self._nesting -= 1

    def enum_body(self, name: str) -> tuple[ast.Member, ...]:
        """enum-body = "{" member { "," member } [ "," ] "}"

        member = identifier [ "=" expression ]
        """
        self.cursor.expect("{", f"'{{' after {_describe('enum', name)}")
        members: list[ast.Member] = []
        while True:
            start = self.cursor.current
            word = self.cursor.expect_name("the name of an enum member")
            value = None
            if self.cursor.accept("="):
                value = parse_expression(self.cursor, f"the value of '{word.text}'")
            elif not self.cursor.is_at(",", "}"):
                raise self.cursor.error(f"'=', ',' or '}}' after '{word.text}'")
            separator = self.cursor.current if self.cursor.is_at(",") else self.cursor.previous
            has_comma = self.cursor.accept(",")
            doc = self._doc(start, separator)
            members.append(ast.Member(word.text, value, word.position, doc))
            if self.cursor.accept("}"):
                return tuple(members)
            if not has_comma:
                raise self.cursor.error(f"',' or '}}' after the value of '{word.text}'")

    def struct_body(self, name: str) -> tuple[ast.Declaration, ...]:
        """struct-body = "{" { declaration ";" } "}" """
        self.cursor.expect("{", f"'{{' after {_describe('struct', name)}")
        fields: list[ast.Declaration] = []
        while not self.cursor.accept("}"):
            fields.append(self._field(f"the name of a field of {_describe('struct', name)}"))
        return tuple(field for field in fields if not self.is_void(field))

    def union_body(self, name: str) -> tuple[ast.Declaration, tuple[ast.Arm, ...]]:
        """union-body = "switch" "(" declaration ")" "{" { arm } "}" """
        self.cursor.expect("switch", f"'switch' after {_describe('union', name)}")
        self.cursor.expect("(", "'(' after 'switch'")
        discriminant = self.declaration("the discriminant's name")
        if discriminant.shape != "plain" or not discriminant.name:
            message = "expected an integer, an enum or a bool to switch on"
            raise ParseError(discriminant.position, message)
        self.cursor.expect(")", f"')' after the discriminant '{discriminant.name}'")
        self.cursor.expect("{", "'{' after the discriminant")
        arms: list[ast.Arm] = []
        while not self.cursor.accept("}"):
            arms.append(self.arm())
        return discriminant, tuple(arms)

    def arm(self) -> ast.Arm:
        """arm = case { case } declaration ";"

        case = "case" expression ":" | "default" ":"
        """
        cases: list[ast.Case] = []
        while self.cursor.is_at("case", "default"):
            start = self.cursor.advance()
            if start.text == "default":
                self.cursor.expect(":", "':' after 'default'")
                cases.append(ast.Case(None, "default", start.position))
                continue
            first = self.cursor.index
            value = parse_expression(self.cursor, "a value after 'case'")
            spelling = "".join(source_tokens(self.cursor.tokens_since(first)))
            self.cursor.expect(":", f"':' after 'case {spelling}'")
            cases.append(ast.Case(value, spelling, value.position))
        if not cases:
            raise self.cursor.error("'case', 'default', or '}' to end the union")
        return ast.Arm(tuple(cases), self._field("the name of the arm's field"))

    def _field(self, expected_name: str) -> ast.Declaration:
        start, index = self.cursor.current, self.cursor.index
        declaration = self.declaration(expected_name)
        text = self.cursor.text_since(index, declaration.name)
        end = self.cursor.expect(";", f"';' after '{text}'")
        doc = self._doc(start, end)
        return replace(declaration, doc=doc) if doc else declaration


def _void_declaration(position: Position) -> ast.Declaration:
    """Return the declaration `void`, which has neither a name nor a size."""
    specifier = ast.BuiltinType(ir.Void(), position)
    return ast.Declaration(specifier, name="", shape="plain", size=None, position=position)


def _describe(keyword: str, name: str) -> str:
    return f"{keyword} '{name}'" if name else f"'{keyword}'"
