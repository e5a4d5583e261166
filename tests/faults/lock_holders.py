"""Clients in Python and C that compete for a lock, and a check that only one held it at a time.

A holder records only the time for which its library has vouched. It reads the clock before it asks
whether it still holds the lock, so a stall can shorten a `Tenure`, but never cause an overlap.
"""

import time
from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import kvstore
from kvstore._generated import kv
from kvstore.errors import LeaseTimeout, LockTimeout, NoSpaceError, SessionExpiredError
from tests.faults.clients import ERROR_PAUSE, TIMEOUT, SteppingWorker
from tests.interop import c_store

TTL = 20.0
"""The default TTL in seconds. It outlasts any pause of etcd's leader, which could otherwise revoke
the lease early."""

HOLD_SECONDS = 0.2
"""The default time for which a client keeps the lock."""

CHECK_INTERVAL = 0.1
"""Seconds between two checks that the lock is still held. C also renews it that often."""


class Tenure(NamedTuple):
    """A time during which a client held the lock, and its fencing token."""

    start: float
    end: float
    token: int
    holder: str


class LockHolder(SteppingWorker):
    """A client that acquires `lock` again and again, and keeps it for `seconds` or until it's lost.

    Acquiring and releasing are one step each. A fault may make either fail, so the client retries.
    """

    def __init__(
        self, servers: str, name: str, lock: str, *, ttl: float = TTL, seconds: float = HOLD_SECONDS
    ) -> None:
        super().__init__(servers, name)
        self._lock_name = lock
        self._ttl = ttl
        self._seconds = seconds
        self.tenures: list[Tenure] = []

    def _keeps_holding(self, start: float) -> bool:
        """Pause, and return True unless it is time to release the lock."""
        return not self._stopped.wait(CHECK_INTERVAL) and time.monotonic() < start + self._seconds

    def _record(self, start: float, end: float, token: int) -> None:
        if end > start:  # or else the lock was lost before the first check
            self.tenures.append(Tenure(start, end, token, self.name))


class PythonHolder(LockHolder):
    """A holder that uses the blocking client."""

    def work(self) -> None:
        with kvstore.connect(self._servers, timeout=TIMEOUT) as store:
            while not self._stopped.is_set():
                try:
                    self._hold_once(store)
                except LeaseTimeout, LockTimeout, NoSpaceError, SessionExpiredError:
                    self._stopped.wait(ERROR_PAUSE)

    def _hold_once(self, store: kvstore.Store) -> None:
        held = store.lock(self._lock_name, ttl=self._ttl, wait=TIMEOUT).acquire()
        start = end = time.monotonic()
        self.steps += 1
        is_needed = True
        while is_needed:
            is_needed = self._keeps_holding(start)
            now = time.monotonic()
            if held.lost:
                break
            end = now
        self._record(start, end, held.revision)
        held.release()
        self.steps += 1


C_FAULT_CODES = {
    c_store.KV_LOCK_LOST,
    c_store.KV_LOCK_TIMEOUT,
    kv.KV_NO_SPACE,
    kv.KV_SESSION_UNKNOWN,
    kv.KV_UNAVAILABLE,
}
"""The codes that a fault may cause in the C library's lock functions."""


class CHolder(LockHolder):
    """A holder that uses the C library, through the program `driver` of `c_store`."""

    def __init__(self, driver: Path, servers: str, name: str, lock: str, **times: float) -> None:
        super().__init__(servers, name, lock, **times)
        self._driver = driver

    def work(self) -> None:
        arguments = self._lock_name.encode(), b"", int(self._ttl * 1000), int(TIMEOUT * 1000)
        with c_store.connect(self._driver, self._servers) as store:
            while not self._stopped.is_set():
                result = self._call(store, "acquire", *arguments)
                if result.code == kv.KV_OK:
                    self._hold(store, token=int(result.output.split()[0]))
                else:
                    self._stopped.wait(ERROR_PAUSE)

    def _hold(self, store: c_store.CStore, token: int) -> None:
        start = end = time.monotonic()
        self.steps += 1
        while True:
            now = time.monotonic()
            if not (remaining_ms := int(store.call("remaining").output)):
                break
            end = now + remaining_ms / 1000  # a C program may work this long without asking again
            if not self._keeps_holding(start):
                break
            self._call(store, "renew")
        self._record(start, min(end, time.monotonic()), token)
        self._call(store, "release")
        self.steps += 1

    def _call(self, store: c_store.CStore, command: str, *words: bytes | int) -> c_store.Result:
        result = store.call(command, *words)
        assert result.code == kv.KV_OK or result.code in C_FAULT_CODES, (command, result)
        return result


def check_tenures(holders: Iterable[LockHolder]) -> int:
    """Raise `AssertionError` if two clients held the lock at once, or a token did not increase.

    Return the number of tenures.
    """
    tenures = sorted(tenure for holder in holders for tenure in holder.tenures)
    for earlier, later in pairwise(tenures):
        assert earlier.end <= later.start, f"two clients held the lock: {earlier} and {later}"
        assert earlier.token < later.token, f"the token did not increase: {earlier}, then {later}"
    return len(tenures)
