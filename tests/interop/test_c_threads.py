"""The C library under ThreadSanitizer, which also sees what libtirpc and OpenSSL copy."""

from pathlib import Path

import pytest

from tests.docs.pages import run
from tests.interop.c_library import CLibrary, build_library_for_threads
from tests.interop.c_programs import SOURCES
from tests.kvstore.cluster import Kvd, tls_flags
from tests.kvstore.kvd.registered_kvd import RegisteredKvd
from tests.support.environment.certificates import authority
from tests.support.environment.network_namespaces import PrivateHost

pytestmark = pytest.mark.deep

SILENT_RUN = (0, "40 changes\n", "")


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    return build_library_for_threads(tmp_path_factory)


@pytest.fixture(scope="module")
def app(library: CLibrary) -> tuple[str | Path, ...]:
    """Return the command. Older sanitizers fail with the random addresses of newer kernels."""
    return "setarch", "-R", library.link("threaded_app", SOURCES / "threaded_app.c", "-pthread")


@pytest.mark.parametrize("uses_tls", [False, True])
def test_threads_with_a_store_each(
    library: CLibrary, app: tuple[str | Path, ...], tmp_path: Path, *, uses_tls: bool
) -> None:
    if uses_tls and not library.has_tls:
        pytest.skip("needs OpenSSL's headers")
    tls = authority().client
    files = {"CA": tls.ca, "CERT": tls.cert, "KEY": tls.key} if uses_tls else {}
    variables = [f"KVCTL_TLS_{name}={file}" for name, file in files.items()]
    with Kvd(tmp_path, *tls_flags(authority().server if uses_tls else None)) as node:
        result = run("env", f"KVCTL_SERVER={node.server}", "KVCTL_TIMEOUT=60", *variables, *app)
    assert (result.returncode, result.stdout, result.stderr) == SILENT_RUN


def test_threads_that_ask_rpcbind(app: tuple[str | Path, ...], tmp_path: Path) -> None:
    with PrivateHost(rpcbind=True) as host, RegisteredKvd(host, tmp_path):
        result = host.run("env", "KVCTL_SERVER=localhost", "KVCTL_TIMEOUT=60", *app)
    assert (result.returncode, result.stdout, result.stderr) == SILENT_RUN
