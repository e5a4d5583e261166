"""Compile the project's own interfaces into the `_generated` packages that pyproject.toml lists.

    python generate_modules.py [ROOT]

writes below ROOT (default: the project). A test passes another ROOT, and compares the packages.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent


def main() -> None:
    """Run a compiler for each package that pyproject.toml lists."""
    root = Path(sys.argv[1]) if len(sys.argv) > 1 else PROJECT
    table = tomllib.loads((PROJECT / "pyproject.toml").read_text())["tool"]["sunrpc-kv"]
    for package in table["generated"]:
        directory = root / package["directory"]
        directory.mkdir(parents=True, exist_ok=True)
        inputs = [str(PROJECT / source) for source in package["sources"]]
        # Options of `rpcgen-py compile`. In pyproject.toml, each is a list.
        repeatable = ("only", "stub", "external")
        options = [f"--{key}={name}" for key in repeatable for name in package.get(key, ())]
        subprocess.run([*_compiler(directory, inputs[0]), *options, *inputs], check=True)
        for destination, names in package.get("elsewhere", {}).items():
            (root / destination).mkdir(parents=True, exist_ok=True)
            for name in names:
                (directory / name).replace(root / destination / name)


def _compiler(directory: Path, source: str) -> list[str]:
    """Return the command that writes modules into a directory, for this kind of source."""
    if source.endswith(".proto"):
        protoc = Path(sys.executable).with_name("protoc")
        sources = Path(source).parent
        return [str(protoc), f"-I{sources}", f"--python_out={directory}", f"--pyi_out={directory}"]
    return [sys.executable, "-m", "rpcgen_py.cli.main", "compile", "-o", str(directory)]


if __name__ == "__main__":
    main()
