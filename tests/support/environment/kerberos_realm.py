"""A temporary Kerberos realm, set up by docs/rpc/realm.sh, for this process and its children."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import pytest

from tests.support.environment.ports import free_ports

SCRIPT = Path(__file__).parents[3] / "docs/rpc/realm.sh"
ALICE = "alice@EXAMPLE.TEST"


def require_kerberos() -> None:
    """Skip the test if Kerberos is not installed."""
    pytest.importorskip("gssapi", reason="needs gssapi")
    if not shutil.which("krb5kdc", path=f"{os.environ['PATH']}:/usr/sbin"):
        pytest.skip("needs krb5-kdc, krb5-admin-server and krb5-user")


class Realm:
    """A running KDC, with a ticket for alice. Its files are in `directory`."""

    def __init__(self, directory: Path) -> None:
        require_kerberos()
        self.directory = directory
        self._old_environment = dict(os.environ)

    def __enter__(self) -> Self:
        os.environ["KDC_PORT"] = str(free_ports(1)[0])
        subprocess.run(["sh", SCRIPT, "start", self.directory], check=True)
        lines = subprocess.run(
            ["sh", "-c", f". {self.directory}/environment; env -0"], capture_output=True, check=True
        )
        variables = (line.partition("=") for line in lines.stdout.decode().split("\0"))
        os.environ.update({name: value for name, equals, value in variables if equals})
        self.kinit()
        return self

    def __exit__(self, *_: object) -> None:
        subprocess.run(["sh", SCRIPT, "stop", self.directory], check=False)
        os.environ.clear()
        os.environ.update(self._old_environment)

    def kinit(self, *options: str) -> None:
        """Get a ticket for alice."""
        command = ["kinit", *options, "alice"]
        subprocess.run(command, input=b"alice\n", check=True, capture_output=True)

    def limit_tickets(self, service: str, life: str) -> None:
        """Limit the lifetime of tickets for a service to `life`, such as "3 minutes"."""
        local = ["kadmin.local", "-q", f'modprinc -maxlife "{life}" {service}']
        path = {"PATH": f"{os.environ['PATH']}:/usr/sbin"}
        subprocess.run(local, env=os.environ | path, capture_output=True, check=True)

    @contextmanager
    def acting_as(self, service: str) -> Iterator[None]:
        """Use the ticket of a service instead of alice's."""
        alice = os.environ["KRB5CCNAME"]
        os.environ["KRB5CCNAME"] = f"FILE:{self.directory}/{service.replace('/', '-')}"
        try:
            subprocess.run(["kinit", "-k", service], check=True)
            yield
        finally:
            os.environ["KRB5CCNAME"] = alice


@pytest.fixture(scope="session")
def realm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Realm]:
    """Yield a realm with a ticket for alice. This process and its child processes use it."""
    with Realm(tmp_path_factory.mktemp("realm")) as realm:
        yield realm
