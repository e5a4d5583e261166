"""Programs that defer all imports, as Python 3.15 can. Python 3.14 ignores the variable."""

import os
import subprocess
import sys
from pathlib import Path

from PIL import Image

from tests.support.environment.ipc_packages import needs_sysv_ipc

INTERFACE = """
#include "size.x"
#ifdef SIZE
union option switch (bool is_set) { case TRUE: opaque data[SIZE]; default: void; };
#endif
"""

OWN_FILTER = """
import sys

if sys.version_info >= (3, 15):
    sys.set_lazy_imports_filter(lambda importer, name, names: name != "colorsys")
import rpcgen_py

rpcgen_py.load
import colorsys, wave

print("colorsys" in sys.modules, "wave" in sys.modules)
"""


def python(directory: Path, *arguments: str) -> str:
    environment = os.environ | {"PYTHON_LAZY_IMPORTS": "all"}
    command = [sys.executable, *arguments]
    return subprocess.check_output(command, cwd=directory, env=environment, text=True)


def test_interface_is_compiled_and_loaded(tmp_path: Path) -> None:
    (tmp_path / "size.x").write_text("#define SIZE 4\n")
    (tmp_path / "option.x").write_text(INTERFACE)
    python(tmp_path, "-m", "rpcgen_py", "compile", "option.x", "-o", "compiled.py")
    program = """
import compiled, rpcgen_py

for module in compiled, rpcgen_py.load("option.x"):
    print(module.option_TRUE(b"abcd").to_xdr().hex())
"""
    assert python(tmp_path, "-c", program).split() == ["0000000161626364"] * 2


def test_missing_optional_package_is_noticed(tmp_path: Path) -> None:
    program = """
import sys

sys.modules["atomicshm"] = None
from ipc_suite.base.memory_order import memory_barrier

print(memory_barrier.__name__)
"""
    assert python(tmp_path, "-c", program) == "cycle_lock\n"


@needs_sysv_ipc
def test_blur_recognizes_an_image(tmp_path: Path) -> None:
    Image.new("L", (8, 8)).save(tmp_path / "image", "TIFF")
    python(tmp_path, "-m", "ipc_suite", "blur", "image", "blurred.png")
    assert (tmp_path / "blurred.png").exists()


def test_program_keeps_its_lazy_imports_and_filter(tmp_path: Path) -> None:
    assert python(tmp_path, "-c", OWN_FILTER) == f"True {sys.version_info < (3, 15)}\n"
