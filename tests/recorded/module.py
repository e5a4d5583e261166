"""The output of `rpcgen-py compile` that `make record` writes."""

import shutil
from pathlib import Path

from rpcgen_py.compiler.codegen.generate_module import generate
from rpcgen_py.compiler.frontend import load
from tests.recorded.versions import HERE


def write_files(directory: Path) -> None:
    module = directory / "_generated"
    module.mkdir()
    source = shutil.copy(HERE / "library.x", module)
    unit = load([Path(source)], open_enums=True)
    (module / "library.py").write_text(generate(unit, "library"))
