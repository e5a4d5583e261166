"""The `.x` files of this project, as other compilers see them."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kvstore.item import LEASE_OF_KEYS

INTERFACES = Path(__file__).parents[2] / "interfaces"

IN_LIBTIRPC = {"auth_dh", "rpc_msg", "rpcbind"}
"""Interfaces whose types libtirpc's headers also define, so that a C program cannot use both."""


def test_numbers_fit_in_32_bits() -> None:
    """Java's jrpcgen and OCaml's ocamlrpcgen reject a whole file for one larger constant."""
    for path in INTERFACES.glob("*.x"):
        code = re.sub(r"/\*.*?\*/", "", path.read_text(), flags=re.DOTALL)
        for number in re.findall(r"\b(?:0x[\da-fA-F]+|[1-9]\d*)\b", code):
            assert int(number, 0) < 1 << 32, f"{path.name}: {number}"


def test_interface_documents_ids_of_leases() -> None:
    assert f"an id from {LEASE_OF_KEYS:#x} to" in (INTERFACES / "kv.x").read_text()


@pytest.mark.deep
def test_stock_rpcgen_accepts_all_interfaces(tmp_path: Path) -> None:
    if shutil.which("rpcgen") is None or shutil.which("gcc") is None:
        pytest.skip("needs rpcgen and gcc")
    names = sorted(path.stem for path in INTERFACES.glob("*.x"))
    for name in names:
        shutil.copy(INTERFACES / f"{name}.x", tmp_path)
        assert run(tmp_path, "rpcgen", "-C", "-h", "-o", f"{name}.h", f"{name}.x") == ""
    errors = {
        name: compile_in_c(tmp_path, name, with_gcc=name not in IN_LIBTIRPC) for name in names
    }
    assert errors == dict.fromkeys(names, "")


def compile_in_c(directory: Path, name: str, *, with_gcc: bool) -> str:
    """Run rpcgen on a file, as a Makefile would, and compile the output. Return any error."""
    outputs = {"-h": f"{name}.h", "-c": "xdr.c", "-l": "client.c", "-m": "server.c"}
    for option, output in outputs.items():
        (directory / output).unlink(missing_ok=True)
        error = run(directory, "rpcgen", "-C", option, "-o", output, f"{name}.x")
        if not error and with_gcc and output.endswith(".c") and (directory / output).is_file():
            error = run(directory, "gcc", "-w", "-fsyntax-only", "-I/usr/include/tirpc", output)
        if error:
            return error
    return ""


def run(directory: Path, *command: str) -> str:
    """Run a command in a directory. Return its stderr if it fails, otherwise ""."""
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return process.stderr or "failed" if process.returncode else ""
