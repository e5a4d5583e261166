"""The notice of commands that read an installed interface because the named file is missing."""

from __future__ import annotations

from pathlib import Path

import pytest

import rpcgen_py
from tests.rpcgen_py.cli.conftest import Run, write

INSTALLED = Path(rpcgen_py.__file__).with_name("interfaces") / "calc.x"


@pytest.mark.usefixtures("directory")
@pytest.mark.parametrize("line", ["compile -o -", "wireshark -o -", "check -o json", "diff old.x"])
def test_installed_copy_is_named_on_stderr(run: Run, line: str) -> None:
    write({"old.x": INSTALLED.read_text()})
    code, out, err = run(line, "calc.x")
    assert err == (
        f"rpcgen-py {line.split(maxsplit=1)[0]}: calc.x: not in this directory; "
        f"reading the installed copy, {INSTALLED}\n"
    )
    write({"calc.x": INSTALLED.read_text()})
    assert run(line, "calc.x") == (code, out, "")
    assert code == 0
