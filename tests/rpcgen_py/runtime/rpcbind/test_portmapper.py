"""The portmapper's table, compared with a simple model, and its limits."""

import errno
import os
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

import rpcgen_py.runtime.rpcbind.portmapper
from rpcgen_py.runtime._generated import rpcbind as rpcb
from rpcgen_py.runtime.errors import RemoteSystemError
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service
from rpcgen_py.runtime.rpcbind.portmapper import (
    MAX_ENTRIES,
    Portmapper,
    Registry,
    RegistryEntry,
    process_start_time,
)
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.wire.address import Address, parse_address

ENTRY = RegistryEntry(100, 1, "tcp", "127.0.0.1.4.0", owner="1000")


def _set_all(registry: Registry, *entries: RegistryEntry) -> None:
    for entry in entries:
        registry.set(entry)


def test_lookup_prefers_exact_version() -> None:
    registry = Registry()
    second = ENTRY._replace(version=2, address="127.0.0.1.4.2")
    _set_all(registry, second, ENTRY)
    assert registry.find(100, 1, "tcp", exact=True) == ENTRY
    assert registry.find(100, 2, "tcp", exact=False) == second
    assert registry.find(100, 3, "tcp", exact=False) == ENTRY
    assert registry.find(100, 3, "tcp", exact=True) is None
    assert registry.find(100, 1, "udp", exact=False) is None


def test_full_table_rejects_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rpcgen_py.runtime.rpcbind.portmapper.MAX_ENTRIES", 10)
    registry = Registry()
    results = [registry.set(ENTRY._replace(program=n)) for n in range(11)]
    assert results == [True] * 10 + [False]


DEAD_ENTRY = ENTRY._replace(pid=1, start_time=1)
"""The entry of a process that has exited, and whose pid has been reused."""


def test_entries_of_dead_processes_are_dropped() -> None:
    registry = Registry()
    _set_all(registry, *(DEAD_ENTRY._replace(program=n) for n in range(MAX_ENTRIES)))
    assert registry.set(ENTRY) is True
    assert list(registry) == [ENTRY]


def test_only_one_thread_replaces_dead_server() -> None:
    """Replace a dead server's entry from several threads concurrently. Exactly one must succeed."""
    registry = Registry()
    rounds, threads = 50, 8
    _set_all(registry, *(DEAD_ENTRY._replace(program=n) for n in range(rounds)))
    start = threading.Barrier(threads)

    def register(thread: int) -> list[bool]:
        start.wait()
        return [registry.set(ENTRY._replace(program=n, address=str(thread))) for n in range(rounds)]

    with ThreadPoolExecutor(threads) as pool:
        results = list(pool.map(register, range(threads)))
    assert [sum(wins) for wins in zip(*results, strict=True)] == [1] * rounds
    assert len(list(registry)) == rounds


class RegistryStateMachine(RuleBasedStateMachine):
    """Random calls, compared with a dict of the expected registrations."""

    def __init__(self) -> None:
        super().__init__()
        self.registry = Registry()
        self.model: dict[tuple[int, int, str], tuple[str, str]] = {}

    numbers = st.integers(1, 3)
    netids = st.sampled_from(["tcp", "udp", "local"])
    owners = st.sampled_from(["1000", "1001", "unknown", "superuser"])

    @rule(program=numbers, version=numbers, netid=netids, address=numbers.map(str), owner=owners)
    def set(self, program: int, version: int, netid: str, address: str, owner: str) -> None:
        key = program, version, netid
        registered_address, _ = self.model.setdefault(key, (address, owner))
        result = self.registry.set(RegistryEntry(program, version, netid, address, owner))
        assert result is (registered_address == address)

    @rule(program=numbers, version=numbers, netids=st.frozensets(netids), owner=owners)
    def unset(self, program: int, version: int, netids: frozenset[str], owner: str) -> None:
        keys = {(program, version, netid) for netid in netids} & self.model.keys()
        entry_owners = {entry_owner for _, entry_owner in map(self.model.__getitem__, keys)}
        is_allowed = owner == "superuser" or entry_owners <= {owner}
        assert self.registry.unset(program, version, netids, owner) is is_allowed
        if is_allowed:
            for key in keys:
                del self.model[key]

    @invariant()
    def matches_model(self) -> None:
        entries = {
            (entry.program, entry.version, entry.netid): (entry.address, entry.owner)
            for entry in self.registry
        }
        assert entries == self.model


TestRegistry = RegistryStateMachine.TestCase

TestRegistry.settings = settings(max_examples=50, stateful_step_count=30, deadline=None)


@pytest.fixture
def addresses(tmp_path: Path) -> Iterator[list[Address]]:
    """Run a portmapper on a Unix socket, TCP and UDP; yield its addresses."""
    with Portmapper() as portmapper:
        for address in (f"unix://{tmp_path}/rpcbind", "tcp://127.0.0.1:0", "udp://127.0.0.1:0"):
            portmapper.listen(parse_address(address))
        portmapper.start()
        yield list(portmapper.addresses)


def entry(program: int, netid: str = "tcp", address: str = "127.0.0.1.4.1") -> Service:
    return Service(program, 1, netid, address)


@pytest.mark.parametrize(
    "service",
    [
        entry(300, netid="t" * 33),
        entry(300, netid=""),
        entry(300, netid="ticlts"),
        entry(300, address=""),
        entry(300, address="nonsense"),
        entry(300, address="127.0.0.1.0.0"),
        entry(300, address="::1.4.1"),
        entry(300, netid="udp6", address="127.0.0.1.4.1"),
        entry(300, address="1" * 60_000),
        entry(300, netid="local", address="/" * 257),
        entry(300, netid="local", address=""),
    ],
    ids=lambda service: f"{service.netid[:9]} {service.address[:15]}",
)
def test_invalid_entry_is_rejected(addresses: list[Address], service: Service) -> None:
    with Rpcbind(addresses[0]) as rpcbind:
        assert rpcbind.set(service) is False
        assert {service.program for service in rpcbind.dump()} == {100000}


@pytest.mark.parametrize(
    ("protocol", "port"), [(1, 5), (0, 5), (6, 0), (17, 65536), (6, 2**32 - 1)]
)  # 6 is TCP, and 17 is UDP
def test_invalid_entry_of_version_2_is_rejected(
    addresses: list[Address], protocol: int, port: int
) -> None:
    with connect(addresses[0]) as connection:
        entry = rpcb.mapping(300, 1, protocol, port)
        assert connection.submit(rpcb.PMAP_VERS.PMAPPROC_SET, entry).result() is False


@pytest.mark.deep
def test_full_table_still_serves_lookups(addresses: list[Address]) -> None:
    unix, tcp, udp = addresses
    with Rpcbind(unix) as rpcbind:
        initial_size = len(rpcbind.dump())
        results = [rpcbind.set(entry(300 + number)) for number in range(MAX_ENTRIES)]
        assert sum(results) == MAX_ENTRIES - initial_size
        assert results[-1] is False
        assert len(rpcbind.dump()) == MAX_ENTRIES
    for version in (2, 3, 4):
        with Rpcbind(tcp, versions=(version,)) as rpcbind:
            address = rpcbind.get_address(300, 1, "tcp")
            assert address is not None
            assert address.endswith(".4.1")
            assert len(rpcbind.dump()) > MAX_ENTRIES - initial_size
        # The list is too long for a datagram. The client must get an error, not a timeout.
        with Rpcbind(udp, versions=(version,)) as rpcbind:
            with pytest.raises(RemoteSystemError, match="use TCP"):
                rpcbind.dump()
            assert rpcbind.get_address(300, 1, "udp") is None
    with Rpcbind(unix) as rpcbind:
        assert rpcbind.unset(300, 1)
        assert rpcbind.set(entry(1)) is True


def test_idle_connections_are_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpcgen_py.runtime.rpcbind.portmapper, "IDLE_TIMEOUT", 0.1)
    with Portmapper() as portmapper:
        portmapper.listen(Address("tcp", "127.0.0.1"))
        portmapper.start()
        (tcp,) = portmapper.addresses
        with socket.create_connection((tcp.host, tcp.port), timeout=10) as idle:
            idle.recv(1000)  # GOAWAY, if the connection is still new
            assert idle.recv(1) == b""


def test_failed_listen_closes_all_sockets(addresses: list[Address], tmp_path: Path) -> None:
    """Listen on an address that is in use.

    A leaked socket would fail the test with a ResourceWarning.
    """
    free_path = tmp_path / "free"
    with Portmapper() as portmapper:
        portmapper.listen(Address("unix", path=str(free_path)))
        with pytest.raises(OSError, match="Address already in use"):
            portmapper.listen(addresses[1])
    assert not free_path.exists()


@pytest.mark.parametrize("number", [errno.ENOENT, errno.EACCES, errno.EMFILE])
def test_entry_stays_while_its_process_cannot_be_examined(number: int) -> None:
    def create_entry(pid: int) -> RegistryEntry:
        return RegistryEntry(1, 1, "tcp", "", pid=pid, start_time=process_start_time(pid))

    earlier_entry = create_entry(os.getpid())
    with patch.object(Path, "read_text", side_effect=OSError(number, "")):
        later_entry = create_entry(os.getpid())
        assert earlier_entry.is_alive()
        assert not create_entry(1 << 22).is_alive()  # above any pid
    assert later_entry.is_alive()
