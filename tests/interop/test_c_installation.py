"""The C library as its users get it: built from the sdist, installed, and found by pkg-config."""

import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore._generated import kv
from tests.interop.c_library import LIBRARY, require_clang
from tests.interop.c_programs import SOURCES, require_tools
from tests.kvstore.cluster import Kvd
from tests.recorded.versions import THIS_VERSION
from tests.support.environment.source_tree import copy_source

MAJOR, MINOR, PATCH = map(int, re.findall(r"\d+", THIS_VERSION)[:3])
VERSION, NUMBER = f"{MAJOR}.{MINOR}.{PATCH}", MAJOR * 10000 + MINOR * 100 + PATCH
GREETING = f"hello {NUMBER} {NUMBER}\n"
WARNINGS = "-Wall -Wextra -Werror"
THUNKS = "-mfunction-return=thunk" * (platform.machine() == "x86_64")
"""Makes gcc emit helpers that the linker merges across files, as it always does for 32-bit x86."""

MAKE = "make -s -j2 -C source/c"
GCC = f"CC=gcc CFLAGS='-O3 {WARNINGS} {THUNKS}'"

SHARED = "$(pkg-config --cflags --libs sunrpc-kv)"
STATIC = "$(pkg-config --static --cflags --libs sunrpc-kv)"
ARCHIVE = f"$(echo {STATIC} | sed s/-lsunrpc-kv/-l:libsunrpc-kv.a/)"  # with a shared libc


class Host:
    """A directory with the sdist in `source`, a program in `app.c`, and the library in `prefix`."""

    def __init__(self, directory: Path, server: str) -> None:
        self.directory = directory
        self._variables = {
            "PATH": os.environ["PATH"],
            "PKG_CONFIG_PATH": f"{directory}/prefix/lib/pkgconfig",
            "KVCTL_SERVER": server,
            "KVCTL_TIMEOUT": "60s",
        }

    def run(self, script: str) -> str:
        """Return the output of a shell script, which must succeed."""
        process = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.directory,
            env=self._variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert process.returncode == 0, f"{script}: {process.stdout}{process.stderr}"
        return process.stdout

    def files(self, directory: str) -> set[str]:
        return set(self.run(f"find {directory} ! -type d -printf '%P\\n'").split())


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    require_tools()
    if not shutil.which("pkg-config"):
        pytest.skip("needs pkg-config")
    directory = tmp_path_factory.mktemp("host")
    checkout = copy_source(directory / "checkout")
    shutil.copytree(LIBRARY, checkout / "c")
    build = [sys.executable, "-m", "hatchling", "build", "--target=sdist"]
    subprocess.run(build, cwd=checkout, check=True, capture_output=True)
    shutil.copy(SOURCES / "installed_app.c", directory / "app.c")
    shutil.copy(SOURCES / "plugin_host.c", directory)
    with Kvd(directory / "node") as node:
        host = Host(directory, node.server)
        host.run("mkdir source; tar -xf checkout/dist/*.tar.gz --strip-components=1 -C source")
        host.run(f"rm -r checkout; {MAKE} {GCC} install PREFIX=$PWD/prefix")
        yield host


def test_program_with_the_shared_library(host: Host) -> None:
    assert host.run(f"cc app.c {SHARED} -o shared; ./shared") == GREETING
    assert f"[libsunrpc-kv.so.{MAJOR}]" in host.run("readelf -d shared")
    assert host.run("pkg-config --modversion sunrpc-kv") == f"{VERSION}\n"


@pytest.mark.deep
def test_static_program(host: Host) -> None:
    assert host.run(f"cc -static app.c {STATIC} -o static; ./static") == GREETING


@pytest.mark.deep
def test_program_may_have_its_own_codecs(host: Host) -> None:
    host.run("cp source/interfaces/kv.x .; rpcgen -h -o kv.h kv.x; rpcgen -c -o kv_xdr.c kv.x")
    assert host.run(f"cc {THUNKS} app.c kv_xdr.c {ARCHIVE} -o codecs; ./codecs") == GREETING
    assert "libsunrpc-kv" not in host.run("readelf -d codecs")


@pytest.mark.deep
@pytest.mark.parametrize("libraries", [SHARED, ARCHIVE], ids=["shared", "static"])
def test_plugin_can_be_unloaded_before_a_fork(host: Host, libraries: str) -> None:
    host.run(f"cc -shared -fPIC app.c {libraries} -o plugin.so; cc plugin_host.c -ldl -o loader")
    assert host.run("./loader ./plugin.so") == GREETING * 2


def test_only_the_functions_of_the_headers_are_exported(host: Host) -> None:
    headers = host.run("cat prefix/include/sunrpc-kv/kv_store*.h")
    declared = set(re.findall(r"(?m)^(?!static)\w[\w *]*\b(kv_store_\w+)\(", headers))
    for library in ("-D prefix/lib/libsunrpc-kv.so", "-g prefix/lib/libsunrpc-kv.a"):
        assert set(re.findall(r"\w \w (\S+)", host.run(f"nm --defined-only {library}"))) == declared


def test_codes_are_those_of_the_interface() -> None:
    header = (LIBRARY / "include" / "kv_store.h").read_text()
    codes = dict(re.findall(r"#define (KV_(?!STORE)\w+) \(?(-?\d+)", header))
    assert len(codes) > 10
    for name, code in codes.items():
        assert getattr(kv, name, None) == (None if int(code) < 0 else int(code)), name


@pytest.mark.deep
@pytest.mark.parametrize("language", ["c -std=c99", "c++ -std=c++11"])
def test_headers_are_standard(host: Host, language: str) -> None:
    compiler = "gcc" if language.startswith("c ") else require_clang()
    strict = f"{compiler} -pedantic {WARNINGS} -x {language}"
    assert host.run(f"{strict} app.c {SHARED} -o strict; ./strict") == GREETING
    (host.directory / "calls.c").write_text("""
        #include <kv_store_call.h>
        #include <kv_store_call.h>
        int main(void) { return kv_store_call_get(NULL, NULL, NULL) != KV_INVALID; }
        """)
    host.run(f"{strict} calls.c {SHARED} -o strict; ./strict")


@pytest.mark.deep
def test_staged_installation_and_its_removal(host: Host) -> None:
    options = f"{GCC} PREFIX=/usr DESTDIR=$PWD/stage"
    host.run(f"umask 077; {MAKE} install {options}")
    endings = ("a", "so", f"so.{MAJOR}", f"so.{VERSION}")
    assert host.files("stage/usr") == {
        *(f"include/sunrpc-kv/{name}.h" for name in ("kv", "kv_store", "kv_store_call")),
        *(f"lib/libsunrpc-kv.{ending}" for ending in endings),
        "lib/pkgconfig/sunrpc-kv.pc",
    }
    assert host.run("find -L stage/usr/*/* ! -perm -004 -o -type l") == ""
    assert not re.search("stage|rpath", host.run("cat stage/usr/lib/pkgconfig/sunrpc-kv.pc"))
    host.run(f"{MAKE} uninstall {options}")
    assert host.files("stage") == set()


@pytest.mark.deep
@pytest.mark.parametrize("option", ["PREFIX=~/.local", "LIBDIR=lib64", "PREFIX=$PWD/a b"])
def test_directory_that_pkg_config_cannot_use(host: Host, option: str) -> None:
    output = host.run(f'! {MAKE} install {GCC} PREFIX=$PWD/unused "{option}" 2>&1')
    assert "absolute paths without spaces" in output
    host.run("test ! -e unused")


def test_clean_ignores_variable_of_environment(host: Host) -> None:
    host.run("mkdir -p other/c other/work; cp -r source/c/{Makefile,include} other/c")
    host.run("BUILD=$PWD/other/work make -C other/c clean; test -d other/work")


def test_changed_options_are_recorded(host: Host) -> None:
    """The objects depend on that record."""
    for option in ("CFLAGS=-DSIZE='(1)'", "LDFLAGS=-Wl,-z,now"):
        record = host.run(f'{MAKE} BUILD=record "{option}" record/flags; cat source/c/record/flags')
        assert option.partition("=")[2].replace("'", "") in record


@pytest.mark.deep
def test_clang_builds_it_without_openssl(host: Host) -> None:
    host.run("mkdir -p broken/openssl; echo '#error' > broken/openssl/ssl.h")
    options = f"CC={require_clang()} TLS=0 CPPFLAGS=-I$PWD/broken BUILD=plain PREFIX=$PWD/plain"
    host.run(f"{MAKE} install {options} CFLAGS='-O2 {WARNINGS}'")
    flags = host.run(f"PKG_CONFIG_PATH=$PWD/plain/lib/pkgconfig; echo {STATIC}").strip()
    assert not re.search(r"lib(ssl|crypto)", host.run("readelf -d plain/lib/libsunrpc-kv.so"))
    assert "-lssl" not in flags
    assert host.run(f"cc app.c {flags} -o plain/app; plain/app") == GREETING
    for variable in ("KVCTL_TLS=true", "KVCTL_TLS_CA=ca.pem", "KVCTL_TLS_SERVER_NAME=node"):
        assert "built without TLS" in host.run(f"! {variable} plain/app")
