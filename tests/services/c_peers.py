"""The C programs in `c`, which are the peers in the tests of Kerberos, TLS and AUTH_DH.

Each `build_` function returns the program's path, or skips the test if it can't be built here.
"""

import platform
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

import pytest

from tests.interop.c_programs import HEADERS, STRICT_WARNINGS, require_tools, run
from tests.support.environment.network_namespaces import first_line, stop

SOURCES = Path(__file__).with_name("c")
INTERFACE = SOURCES / "sec.x"


def build_tirpc_peer(role: Literal["client", "server"], directory: Path) -> Path:
    """Build the client or the server of sec.x, with stock rpcgen and libtirpc."""
    require_tools()
    _require_header("gssapi/gssapi.h", "libkrb5-dev")
    shutil.copy(INTERFACE, directory)
    stubs = "-l" if role == "client" else "-m"
    for option, target in ("-h", "sec.h"), ("-c", "xdr.c"), (stubs, "stubs.c"):
        run(["rpcgen", option, "-o", target, INTERFACE.name], directory)
    includes = "-I.", f"-I{HEADERS}"
    run(["gcc", *includes, "-w", "-c", "xdr.c", "stubs.c"], directory)  # rpcgen's code has warnings
    return _compile(f"sec_{role}.c", directory / role, *includes, "xdr.o", "stubs.o", "-ltirpc")


def build_tls_proxy(directory: Path) -> Path:
    """Build the proxy that adds TLS to the libtirpc peers."""
    _require_header("openssl/ssl.h", "libssl-dev")
    return _compile("tls_proxy.c", directory / "tls_proxy", "-lssl", "-lcrypto")


def build_dh_peer(directory: Path) -> Path:
    """Build the AUTH_DH peer, which needs `directory` in $LD_LIBRARY_PATH for its NSS module."""
    if (platform.libc_ver()[0], platform.machine()) != ("glibc", "x86_64"):
        pytest.skip("needs the SunRPC of glibc on x86-64")
    _require_header("openssl/bn.h", "libssl-dev")
    _compile("nss_dhtest.c", directory / "libnss_dhtest.so.2", "-shared", "-fPIC")
    return _compile("dh_peer.c", directory / "dh_peer", "-lcrypto")


def _require_header(header: str, package: str) -> None:
    if not Path("/usr/include", header).exists():
        pytest.skip(f"needs {package}")


def _compile(source: str, target: Path, *options: str) -> Path:
    if not shutil.which("gcc"):
        pytest.skip("needs gcc")
    command = ["gcc", *STRICT_WARNINGS, "-o", str(target), str(SOURCES / source), *options]
    run(command, target.parent)
    return target


def run_client(*command: object) -> str:
    """Run a peer that must succeed without complaints, and return its output."""
    process = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=60, check=False
    )
    assert (process.returncode, process.stderr) == (0, "")
    return process.stdout


@contextmanager
def running_server(*command: object) -> Iterator[None]:
    """Start a peer, wait until it listens, and stop it at the end of the block."""
    process = subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True)
    try:
        assert first_line(process.stdout) == "ready"
        yield
    finally:
        stop(process)
