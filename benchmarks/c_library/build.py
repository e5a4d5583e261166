"""Builds of a C program with the library, with the files that it replaced, and with hiredis."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from benchmarks.peers import require_programs

PROJECT = Path(__file__).resolve().parents[2]
BASELINE = "d960a6410"
"""The last commit in which the C client was a few files to copy from examples/c."""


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


def link_with_baseline(source: Path, directory: Path) -> Path:
    """Return a program with the C files of `BASELINE`. Raises `BuildSkippedError`."""
    archive = ("git", "-C", PROJECT, "archive", BASELINE, "examples/c", "interfaces/kv.x")
    result = shutil.which("git") and subprocess.run(archive, capture_output=True, check=False)
    if not result or result.returncode != 0:
        raise BuildSkippedError(f"needs git, and a clone with commit {BASELINE}")
    subprocess.run(["tar", "-x"], input=result.stdout, cwd=directory, check=True)
    subprocess.run(["rpcgen", "kv.x"], cwd=directory / "interfaces", check=True)
    options = ("-DBASELINE", "-Iexamples/c", "-Iinterfaces", "-I/usr/include/tirpc")
    files = (f"examples/c/kv_{name}.c" for name in ("store", "cache", "connection"))
    arguments = (*options, *files, "interfaces/kv_xdr.c", "-ltirpc")
    return _compile(directory / "baseline", source, *arguments)


def link_with_hiredis(source: Path, directory: Path) -> Path:
    """Return a program with hiredis. Raises `BuildSkippedError`."""
    if not (shutil.which("redis-server") and Path("/usr/include/hiredis/hiredis.h").exists()):
        raise BuildSkippedError("needs redis-server and libhiredis-dev")
    return _compile(directory / "hiredis", source, "-DHIREDIS", "-lhiredis")


def _compile(program: Path, source: Path, *arguments: str) -> Path:
    command = ("gcc", "-O2", source, *arguments, "-o", program)
    subprocess.run(command, cwd=program.parent, check=True)
    return program
