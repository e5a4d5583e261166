"""Builds of a C program with the library, and with hiredis."""

import shutil
import subprocess
from pathlib import Path

from benchmarks.peers import require_programs

PROJECT = Path(__file__).resolve().parents[2]


class BuildSkippedError(Exception):
    """The error for a build whose ingredients are missing. Its text says which."""


def link_with_library(source: Path, directory: Path) -> Path:
    """Build the library with its default options, and return a program with its static archive."""
    require_programs("rpcgen", "gcc", "make")
    (directory / "c").symlink_to(PROJECT / "c")  # make cannot handle a path with a space
    make = ("make", "-s", "-j2", "-f", "c/Makefile", "CC=gcc", "build/libsunrpc-kv.a")
    subprocess.run(make, cwd=directory, check=True)
    libraries = (directory / "build" / "libs").read_text().split()
    return _compile(directory / source.stem, source, "-Ic/include", make[-1], *libraries)


def link_with_hiredis(source: Path, directory: Path) -> Path:
    """Return a program with hiredis. Raises `BuildSkippedError`."""
    if not (shutil.which("redis-server") and Path("/usr/include/hiredis/hiredis.h").exists()):
        raise BuildSkippedError("needs redis-server and libhiredis-dev")
    return _compile(directory / "hiredis", source, "-DHIREDIS", "-lhiredis")


def _compile(program: Path, source: Path, *arguments: str) -> Path:
    command = ("gcc", "-O2", source, *arguments, "-o", program)
    subprocess.run(command, cwd=program.parent, check=True)
    return program
