"""The C library, built once for each test run with the sanitizers, and programs that link to it."""

import fcntl
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.interop.c_programs import HEADERS, PROJECT, SOURCES, STRICT_WARNINGS, require_tools, run

LIBRARY = PROJECT / "c"
SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")
THREAD_SANITIZER = ("-fsanitize=thread",)
GUARDED_MMAP = (SOURCES / "guarded_mmap.c", "-Wl,--wrap=mmap,--wrap=munmap")


class CLibrary(NamedTuple):
    """A build of the static library. `flags` include the sanitizers if they work here."""

    directory: Path
    flags: tuple[str, ...]
    compiler: str = "gcc"

    @property
    def has_sanitizers(self) -> bool:
        return SANITIZERS[0] in self.flags

    @property
    def has_tls(self) -> bool:
        return "-lssl" in self._libraries

    @property
    def objects(self) -> list[Path]:
        """The object files from which the archive was made."""
        return sorted(set(self.directory.glob("*.o")) - {self.directory / "sunrpc-kv.o"})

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
                words = [self.compiler, *options, *arguments, *archive, *self._libraries]
                run([str(word) for word in words], self.directory)
        return program


def build_library(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return the library, which all workers of a run share. Skip the test without C tools."""

    def choose_flags(directory: Path) -> tuple[str, ...]:
        return SANITIZERS if _has_sanitizers(directory, SANITIZERS) else ()

    return _build_once(tmp_path_factory, "gcc", choose_flags)


def build_library_for_fuzzers(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return a build that reports its coverage to libFuzzer. Skip the test without that."""
    clang = require_clang()
    runtime = Path(subprocess.check_output([clang, "--print-runtime-dir"], text=True).strip())
    if not any(runtime.glob("libclang_rt.fuzzer*")):
        pytest.skip("needs libFuzzer")
    # The depth of the stack depends on its random address, and would make runs differ.
    flags = (*SANITIZERS, "-fsanitize=fuzzer-no-link", "-fno-sanitize-coverage=stack-depth")
    return _build_once(tmp_path_factory, clang, lambda _: flags)


def build_library_for_threads(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return a build with ThreadSanitizer. Skip the test without that."""

    def choose_flags(directory: Path) -> tuple[str, ...]:
        if not _has_sanitizers(directory, THREAD_SANITIZER, "setarch", "-R"):
            pytest.skip("needs ThreadSanitizer")
        return THREAD_SANITIZER

    return _build_once(tmp_path_factory, "gcc", choose_flags, name="threads")


def require_clang() -> str:
    """Return the command for clang, or skip the test."""
    for command in ("clang-15", "clang"):  # .ci/install_tools installs the first
        if shutil.which(command):
            return command
    pytest.skip("needs clang")


def _build_once(
    tmp_path_factory: pytest.TempPathFactory,
    compiler: str,
    choose_flags: Callable[[Path], tuple[str, ...]],
    name: str = "",
) -> CLibrary:
    require_tools()
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    directory = shared / f"c-{name or compiler}"
    directory.mkdir(exist_ok=True)
    with (directory / "flags.txt").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        flags = tuple(record.read().split())
        if not flags:
            flags = ("-g", *STRICT_WARNINGS, *choose_flags(directory))
            (directory / "c").unlink(missing_ok=True)
            (directory / "c").symlink_to(LIBRARY)  # make cannot handle a path with a space
            options = ["BUILD=.", f"CC={compiler}", f"CFLAGS={' '.join(flags)}"]
            run(["make", "-j2", "-f", "c/Makefile", *options, "./libsunrpc-kv.a"], directory)
            record.write(" ".join(flags))
    return CLibrary(directory, flags, compiler)


def _has_sanitizers(directory: Path, flags: tuple[str, ...], *runner: str) -> bool:
    """Return whether they work here. They don't under QEMU, in which we test ARM64."""
    probe = directory / "probe"
    build = ["gcc", "-no-pie", *flags, "-xc", "-", "-o", str(probe)]
    return all(
        subprocess.run(
            words, input=b"int main(void) {}", capture_output=True, check=False
        ).returncode
        == 0
        for words in (build, [*runner, str(probe)])
    )
