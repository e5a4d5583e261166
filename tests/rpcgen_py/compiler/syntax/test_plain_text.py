"""The shortcuts around the preprocessor, compared with running it for each view."""

import random
from pathlib import Path

import pytest

from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.syntax import modules, plain_text
from rpcgen_py.compiler.syntax.inputs import Sources
from rpcgen_py.compiler.syntax.lexer import lex
from rpcgen_py.compiler.syntax.plain_text import plain_tokens
from rpcgen_py.compiler.syntax.preprocessor import PreprocessorRun

PATH = Path("a.x")
PLAIN = (*"{}()[],;:<>=*%- \n\t", "a", "L", "_x", "0", "0x1F", "08", "1'2", "\n%x y\n", "/* c */")
UNUSUAL = (
    *"+#\\/.'\"\r\f\0\xa0é\ufeff",
    *("MACRO", "__LINE__", "__FILE__", "__PCPP__", "defined", "1u", "1LL", "1e5", "0x", "??="),
    *("/*", "*/", "//", "\\\n", "\r\n", "\n %x \\\n y\n"),
)
DEFINITIONS = (
    "struct s { T a; };",
    "const A = VALUE;",
    "const B = CAT(RPC_, SVC);",
    "const C = RPC_CLNT;",
    "program P { version V { T F(void) = 1; } = 1; } = 1;",
    "struct broken { int; };",
    "#define T hyper",
    "#define CAT(a, b) a ## b",
    "#undef RPC_XDR",
    '#include "b.h"',
    "%#define D 1",
)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(5))
def test_plain_tokens_match_preprocessor(seed: int) -> None:
    choose = random.Random(seed)  # noqa: S311 (must be repeatable)
    defines, compared = {"MACRO": "1"}, 0
    for _ in range(1000):
        text = "".join(choose.choices(PLAIN * 3 + UNUSUAL, k=choose.randrange(12)))
        sources = Sources({PATH: text.encode()})
        source = sources.read(PATH)
        if (tokens := plain_tokens(source, defines)) is not None:
            ours, theirs = Report(), Report()
            run = PreprocessorRun(source, sources, [], theirs).preprocess(defines)
            assert lex(tokens, ours) == lex(run.tokens, theirs), text
            assert ours.errors() == theirs.errors(), text
            compared += 1
    assert compared > 100


def test_too_many_tokens_are_left_to_preprocessor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain_text, "MAX_TOKENS", 2)
    assert plain_tokens(Sources({PATH: b"a b c"}).read(PATH), ()) is None


def random_file(choose: random.Random) -> str:
    blocks = []
    for line in choose.choices(DEFINITIONS, k=choose.randrange(5)):
        condition = f"{choose.choice(['#ifdef', '#ifndef'])} {choose.choice(modules.VIEWS)}"
        blocks.append(choose.choice([line, f"{condition}\n{line}\n#endif"]))
    return "\n".join(blocks)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(5))
def test_shared_views_match_separate_runs(seed: int, tmp_path: Path) -> None:
    choose = random.Random(seed)  # noqa: S311 (must be repeatable)

    def read(sources: Sources, defines: dict[str, str]) -> object:
        report = Report()
        module = modules.ModuleReader(sources, [], defines).read_input(tmp_path / PATH, report)
        assert module is not None
        lines = module.percent, module.header_lines, module.codec_lines
        return repr(module.definitions), lines, module.macros, report.errors(), report.warnings()

    for _ in range(60):
        (tmp_path / PATH).write_text(random_file(choose))
        (tmp_path / "b.h").write_text(random_file(choose).replace('#include "b.h"', ""))
        sources, defines = Sources({}), {"VALUE": choose.choice(["1", *modules.VIEWS])}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(modules, "plain_tokens", lambda *_: None)
            patch.setattr(modules.ModuleReader, "_mentions", lambda *_: True)
            expected = read(sources, defines)
        assert read(sources, defines) == expected
