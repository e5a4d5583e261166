"""A node that registers with rpcbind, and the entries that it makes there."""

from pathlib import Path
from typing import ClassVar

from tests.kvstore.cluster import Kvd
from tests.support.environment.network_namespaces import PrivateHost

PROGRAM = "824377360"
"""The same program number in decimal, as rpcinfo prints it."""


class RegisteredKvd(Kvd):
    """A node on a private host that registers with rpcbind."""

    own_options = ()  # without --no-rpcbind
    quick_settings: ClassVar[dict[str, float]] = {}
    """None, because they need another program, and kvctl recognizes a node by the name `kvd`."""

    def __init__(self, host: PrivateHost, directory: Path, *options: str, port: int = 9001) -> None:
        super().__init__(directory, *options, port=port)
        self.program = host.inside(*self.program)


def registrations(host: PrivateHost, program: str = PROGRAM) -> list[list[str]]:
    """Return version, protocol and port of each registration of a program."""
    entries = [line.split() for line in host.run("rpcinfo", "-p").stdout.splitlines()]
    return [words[1:4] for words in entries if words[0] == program]
