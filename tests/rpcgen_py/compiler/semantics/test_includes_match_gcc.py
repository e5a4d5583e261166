"""A `%#include` means the file that it does for rpcgen and gcc, or there is a diagnostic.

Each layout has several files named t.x, or handwritten headers, which give N different values.
"""

import itertools
import os
import random
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load

pytestmark = pytest.mark.skipif(
    not (shutil.which("gcc") and shutil.which("rpcgen")),
    reason="needs gcc and rpcgen",
)

DIRECTORIES = (".", "v1", "v2", "v2/v1", "v2/parts", "lib", "lib/v1")
HEADERS = ("t.h", "v1/t.h", "v2/t.h", "../v1/t.h")
LAYOUTS = 8 + int(os.environ.get("SUNRPC_KV_SOAK") or 0)
"""The number of layouts for each header and each kind of delimiter."""


@dataclass
class Layout:
    """The files around v2/api.x, and the options with which it is compiled."""

    include_dirs: list[str]
    inputs: list[str]
    has_only_x_files: bool


def run(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, capture_output=True, text=True, check=False)


def run_rpcgen(source: Path, headers: dict[str, str]) -> None:
    """Write the header of a file. `headers` is a cache, because many files are alike."""
    if (text := source.read_text()) not in headers:
        result = run("rpcgen", "-h", str(source))
        assert result.returncode == 0, result.stderr
        headers[text] = result.stdout
    source.with_suffix(".h").write_text(headers[text])


def write_layout(include: str, rng: random.Random) -> Layout:
    """Write a random layout to the current directory."""
    for directory in DIRECTORIES:
        Path(directory).mkdir(parents=True, exist_ok=True)
    has_only_x_files = rng.random() < 0.7
    for size, directory in enumerate(rng.sample(DIRECTORIES, rng.randint(3, 6)), 1):
        if has_only_x_files or rng.random() < 0.5:
            Path(directory, "t.x").write_text(f"const N = {size};\n")
        else:
            Path(directory, "t.h").write_text(f"#define N {size}\n")
    line = f"%#include {include}\n"
    if rng.random() < 0.25:
        Path("v2/parts/part.x").write_text(line)
        line = '#include "parts/part.x"\n'
    Path("v2/api.x").write_text(f"{line}typedef opaque probe[N];\n")
    others = [str(path) for path in sorted(Path().rglob("*.x")) if path.name != "api.x"]
    inputs = ["v2/api.x", *rng.sample(others, bool(others) and rng.random() < 0.3)]
    rng.shuffle(inputs)
    return Layout(rng.sample([".", "v1", "v2", "lib"], rng.randint(0, 3)), inputs, has_only_x_files)


def gcc_size(include_dirs: list[str]) -> int | None:
    """Return the size of `probe` in C, or None if gcc finds no header."""
    options = [f"-I{directory}" for directory in (*include_dirs, "../empty")]
    result = run("gcc", "-E", "-P", *options, "v2/api.h")
    match = re.search(r"probe\[(\d+)\]", result.stdout)
    return int(match[1]) if match and result.returncode == 0 else None


def our_size(inputs: list[str], include_dirs: list[str]) -> int | None:
    """Return the size of `probe`, or None if there is an error, or a warning in every tool."""
    try:
        unit = load([*map(Path, inputs)], include_dirs=[*map(Path, include_dirs)])
    except CompileError:
        return None
    probe = unit.index["api", "probe"]
    assert isinstance(probe, ir.Typedef)
    assert isinstance(probe.type, ir.FixedOpaque)
    return None if any(warning.is_ambiguity for warning in unit.warnings) else probe.type.size


@pytest.mark.deep
@pytest.mark.parametrize(("header", "form"), [*itertools.product(HEADERS, ('"{}"', "<{}>"))])
def test_random_layouts(
    header: str, form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "empty/rpc").mkdir(parents=True)
    (tmp_path / "empty/rpc/rpc.h").touch()  # the real one would take most of gcc's time
    include, compared = form.format(header), 0
    headers: dict[str, str] = {}
    for seed in range(LAYOUTS):
        (tmp_path / str(seed)).mkdir()
        monkeypatch.chdir(tmp_path / str(seed))
        layout = write_layout(include, random.Random(f"{include} {seed}"))  # noqa: S311 (no secret)
        inputs, include_dirs = layout.inputs, layout.include_dirs
        before = our_size(inputs, include_dirs)
        without_options = our_size(inputs, [])
        for source in [Path("v2/api.x"), *Path().rglob("t.x")]:
            run_rpcgen(source, headers)
        if (size := gcc_size(include_dirs)) is not None:
            compared += 1
            is_plain = layout.has_only_x_files and len(inputs) == 1
            allowed = {size} if is_plain else {size, None}
            assert {before, our_size(inputs, include_dirs)} <= allowed, (seed, layout)
        if layout.has_only_x_files and (size := gcc_size(["."])) is not None:
            assert without_options in {size, None}, (seed, layout)  # the user forgot `-I .`
    assert compared


def test_generated_header_agrees_with_its_source(tmp_path: Path) -> None:
    types = "bool,char,u_char,short,int,unsigned,long,u_long,hyper,unsigned hyper,float,double,e"
    typedefs = {f"t{i}": type_ for i, type_ in enumerate(types.split(","))}
    definitions = (f"typedef {type_} {name};" for name, type_ in typedefs.items())
    (tmp_path / "t.x").write_text("enum e { A = 1 }; typedef string s<>;" + "".join(definitions))
    fields = "".join(f"{name} of_{name};" for name in (*typedefs, "e", "s"))
    (tmp_path / "a.x").write_text(f'%#include "t.h"\nstruct all {{ {fields} }};')
    run_rpcgen(tmp_path / "t.x", {})
    assert load([tmp_path / "a.x"]).warnings == ()
