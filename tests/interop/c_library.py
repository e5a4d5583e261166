"""The C library, built once for each test run with the sanitizers, and programs that link to it."""

from __future__ import annotations

import fcntl
import os
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.interop.c_programs import HEADERS, PROJECT, STRICT_WARNINGS, require_tools, run

LIBRARY = PROJECT / "c"
SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")


class CLibrary(NamedTuple):
    """A build of the static library. `flags` include the sanitizers if they work here."""

    directory: Path
    flags: tuple[str, ...]

    @property
    def has_sanitizers(self) -> bool:
        return SANITIZERS[0] in self.flags

    @property
    def has_tls(self) -> bool:
        return "-lssl" in self._libraries

    @property
    def _libraries(self) -> list[str]:
        return (self.directory / "libs").read_text().split()

    def link(self, name: str, *arguments: str | Path, with_archive: bool = True) -> Path:
        """Return the program `name`, built once from `arguments`, which are sources and options.

        A program that needs the library's private symbols links its objects instead of the archive.
        """
        program = self.directory / name
        includes = (LIBRARY / "include", self.directory, HEADERS)
        archive = [self.directory / "libsunrpc-kv.a"] * with_archive
        # With a position-independent program, older sanitizers crash at random on newer kernels.
        options = ["-no-pie", *self.flags, *(f"-I{path}" for path in includes), "-o", program]
        with (self.directory / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not program.exists():
                words = ["gcc", *options, *arguments, *archive, *self._libraries]
                run([str(word) for word in words], self.directory)
        return program


def build_library(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return the library, which all workers of a run share. Skip the test without C tools."""
    require_tools()
    base = tmp_path_factory.getbasetemp()
    directory = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "c-library"
    directory.mkdir(exist_ok=True)
    with (directory / "flags.txt").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        flags = tuple(record.read().split())
        if not flags:
            flags = ("-g", *STRICT_WARNINGS, *(SANITIZERS if _has_sanitizers(directory) else ()))
            (directory / "c").unlink(missing_ok=True)
            (directory / "c").symlink_to(LIBRARY)  # make cannot handle a path with a space
            options = ["BUILD=.", f"CFLAGS={' '.join(flags)}"]
            run(["make", "-j2", "-f", "c/Makefile", *options, "./libsunrpc-kv.a"], directory)
            record.write(" ".join(flags))
    return CLibrary(directory, flags)


def _has_sanitizers(directory: Path) -> bool:
    """Return whether they work here. They don't under QEMU, in which we test ARM64."""
    probe = directory / "probe"
    build = ["gcc", "-no-pie", *SANITIZERS, "-xc", "-", "-o", str(probe)]
    return all(
        subprocess.run(
            words, input=b"int main(void) {}", capture_output=True, check=False
        ).returncode
        == 0
        for words in (build, [str(probe)])
    )
