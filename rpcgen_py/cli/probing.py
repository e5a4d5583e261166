"""Test calls that check whether servers reply, for `rpcgen-py services` and `ping`."""

from __future__ import annotations

import statistics
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from time import perf_counter, sleep
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.cmdline.progress_line import progress
from rpcgen_py.runtime.errors import (
    BadReplyError,
    CallRejectedError,
    CredentialsError,
    GarbageArgumentsError,
    ProcedureUnavailableError,
    ProgramMismatchError,
    ProgramNotRegisteredError,
    ProgramUnavailableError,
    RemoteSystemError,
    ReplyTimeout,
    ReplyTooLargeError,
    RpcError,
    TlsError,
)
from rpcgen_py.runtime.programs.program import Version, null_procedure
from rpcgen_py.runtime.rpcbind.listing import addresses_on, list_services
from rpcgen_py.runtime.rpcbind.locate import find, find_reachable_address
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.wire.address import Address, parse_address

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rpcgen_py.runtime.rpcbind.locate import Netid
    from rpcgen_py.runtime.transport.client.options import ConnectOptions
    from rpcgen_py.runtime.transport.connection import Connection

_MAX_VERSIONS: Final = 32
"""Number of versions to list below the newest one, because a server can announce any range."""

_THREADS: Final = 32
_NETIDS: Final[tuple[Netid, ...]] = ("tcp", "udp")


class Probe:
    """The test calls to one address of a program, and their results.

    `versions` are the versions that the server should have, if they are known. `host` is the host
    whose rpcbind returned the address. If the server does not reply at the address, `connect` tries
    the same port of `host`. `owner` is the user who registered the server with rpcbind.
    """

    def __init__(
        self, program: int, address: Address, versions: Sequence[int] = (), host: str = ""
    ) -> None:
        self.program = program
        self.address = address
        self.versions = list(versions)
        self.owner = ""
        self.state = "alive"  # as of the last call
        self.advice = ""  # for a server that is not listening
        self.times: list[float] = []
        self._problem = ""
        self._call_count = 0
        self._host = host
        self._connection: Connection | None = None

    def connect(self, options: ConnectOptions) -> None:
        """Connect, and call the server once to find out its state."""
        try:
            if self._host:
                version = Version(
                    name="", program=self.program, number=max(self.versions), procedures=()
                )
                self.address = find_reachable_address(
                    self.address, self._host, version, options["timeout"]
                )
            self._connection = connect(self.address, **options)
            self._call(self._connection)
        except ProgramMismatchError as error:
            if self.versions:
                self._fail(error)
            else:  # the call asked for version 0, and the error has the range of the real versions
                self.versions = [*range(max(error.low, error.high - _MAX_VERSIONS), error.high + 1)]
        except RpcError as error:
            self._fail(error)

    def measure(self) -> None:
        """Measure one round trip."""
        if self._connection is None:
            return
        self._call_count += 1
        start_time = perf_counter()
        try:
            self._call(self._connection)
        except RpcError as error:
            self._fail(error)
        else:
            self.times.append((perf_counter() - start_time) * 1000)
            self.state, self._problem = "alive", ""

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()

    def results(self) -> dict[str, Any]:
        """Return the results as an object for `-o json`."""
        times = self.times
        return {
            "program": self.program,
            "versions": self.versions,
            "address": str(self.address),
            "owner": self.owner or None,
            "state": self.state,
            "problem": self._problem or None,
            "calls": self._call_count,
            "replies": len(times),
            "min_ms": round(min(times), 3) if times else None,
            "median_ms": round(statistics.median(times), 3) if times else None,
            "max_ms": round(max(times), 3) if times else None,
        }

    def _call(self, connection: Connection) -> None:
        """Call procedure 0, which every server should have. Raises RpcError."""
        # These errors also show that the server is alive.
        with suppress(GarbageArgumentsError, ProcedureUnavailableError, RemoteSystemError):
            procedure = null_procedure(self.program, max(self.versions, default=0))
            connection.call(procedure, args=b"")

    def _fail(self, error: RpcError) -> None:
        self.state = "no reply"
        if isinstance(error, CallRejectedError | CredentialsError | TlsError):
            self.state = "no access"
        elif isinstance(
            error,
            ProgramUnavailableError | ProgramMismatchError | BadReplyError | ReplyTooLargeError,
        ):
            self.state = "not served"
        elif isinstance(error.__cause__, ConnectionRefusedError | FileNotFoundError):
            self.state, self.advice = "not listening", error.advice
        is_timeout = isinstance(error, ReplyTimeout)
        self._problem = "the server did not reply in time" if is_timeout else error.reason


def probe_registered(host: str, timeout: float) -> list[Probe]:
    """Return a probe for each address that is registered with rpcbind on a host.

    Skip addresses that this host cannot use.
    """
    probes: dict[tuple[int, Address], Probe] = {}
    for service in list_services(host, timeout=timeout):
        with suppress(RpcError):
            address, ip = addresses_on(host, service)
            new_probe = Probe(service.program, address, host=ip)
            probe = probes.setdefault((service.program, address), new_probe)
            probe.versions.append(service.version)
            probe.owner = service.owner
    return list(probes.values())


def probe_program(host: str, program: int, versions: Sequence[int], timeout: float) -> list[Probe]:
    """Return a probe for each address of one program on a host.

    If the portmapper cannot list its services, as in many instruments, ask it for each version.
    """
    try:
        return [probe for probe in probe_registered(host, timeout / 2) if probe.program == program]
    except RpcError:
        probes: list[Probe] = []
    # Such portmappers may ignore the version. If there is a choice, the server has to name its own.
    known_versions = versions if len(versions) == 1 else ()
    for netid in _NETIDS:
        for number in versions:
            with suppress(ProgramNotRegisteredError):
                address = find(host, Version("", program, number, ()), netid, timeout=timeout / 2)
                probes.append(Probe(program, parse_address(address), known_versions))
                break
    return probes


def call_all(
    probes: Sequence[Probe], options: ConnectOptions, count: int = 0, interval: float = 0
) -> None:
    """Connect to all servers concurrently, and then measure `count` calls to each.

    Ctrl-C stops the measurement, and the caller can still print the results.
    """
    with ExitStack() as stack, ThreadPoolExecutor(_THREADS) as pool:
        for probe in probes:
            stack.callback(probe.close)
        for future in [pool.submit(probe.connect, options) for probe in probes]:
            future.result()
        alive = [probe for probe in probes if probe.state == "alive"]
        with progress("rpcgen-py ping:") as show, suppress(KeyboardInterrupt):
            for number in range(count if alive else 0):
                sleep(interval if number else 0)
                show(f"call {number + 1} of {count}")
                for probe in alive:  # sequentially, as concurrent calls would inflate the times
                    probe.measure()
