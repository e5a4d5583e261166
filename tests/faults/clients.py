"""Clients that record their calls and the results for the linearizability checker.

Most of them use the client library. A `SessionlessClient` sends each call once, to one node, as a
client written in C does. It relies on the node to reply in time, and to say whether a failed change
may have been applied.
"""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Self

import kvstore
from kvstore._generated import kv
from kvstore.client.base.validation import Consistency
from kvstore.client.calls.retry import TRANSIENT
from kvstore.errors import KvError, LeaseNotFoundError
from rpcgen_py.errors import ConnectError, ReplyTimeout, RpcError
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import compare, put_op, single, txn_op
from tests.kvstore.cluster import within
from tests.kvstore.kvd.service.calls import Calls, arguments, header
from tests.linearizability.checker import NEVER, Action, Call, Expiry, Read, Swap, Write

TIMEOUT = 60.0
"""The timeout of a recording client's calls, in seconds. All faults end long before."""


class Worker(threading.Thread):
    """A thread that runs until it is stopped. Usable as a context manager.

    `failures` collects the errors that no injected fault accounts for.
    """

    def __init__(self, servers: str, name: str | None = None) -> None:
        super().__init__(name=name)
        self._servers = servers
        self._stopped = threading.Event()
        self.failures: list[object] = []

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stopped.set()
        self.join(4 * TIMEOUT)
        assert not self.is_alive(), f"{self.name} hangs"

    def run(self) -> None:
        try:
            self.work()
        except BaseException as failure:  # noqa: BLE001 (reported in the test's thread)
            self.failures.append(failure)

    def work(self) -> None:
        raise NotImplementedError


class SteppingWorker(Worker):
    """A worker that counts its successful `steps`, and collects each `KvError` in `errors`."""

    def __init__(self, servers: str, name: str) -> None:
        super().__init__(servers, name)
        self.steps = 0
        self.errors: list[KvError] = []


def wait_for_steps(*workers: SteppingWorker) -> None:
    """Wait until each worker has made a new step. One that is in progress does not count."""
    goals = {worker: worker.steps + 2 for worker in workers}

    def late_workers() -> dict[str, list[KvError]]:
        return {worker.name: worker.errors for worker in workers if worker.steps < goals[worker]}

    within(2 * TIMEOUT, lambda: any(worker.failures for worker in workers) or not late_workers())
    failures = [failure for worker in workers for failure in worker.failures]
    assert not failures, failures
    assert not late_workers(), f"these clients make no progress: {late_workers()}"


CONSISTENCIES: tuple[Consistency, ...] = ("linearizable", "lease")

CALL_INTERVAL = 0.01
"""Seconds between two calls of a client. More concurrent calls would slow down the checker."""


class Recorder(Worker):
    """A client that records its calls. It uses the shared `keys`, and its own under `own/NAME/`.

    `calls` is its history. `acknowledged` holds the acknowledged puts to its own keys. `errors`
    collects each `KvError`, and `failures` all other exceptions.
    """

    timeout = TIMEOUT
    local_cache = False

    def __init__(self, servers: str, name: str, keys: Callable[[], list[str]]) -> None:
        super().__init__(servers, name)
        self._keys = keys
        self._random = random.Random(name)  # noqa: S311 (must be repeatable)
        self._sent = 0
        self.calls: list[Call] = []
        self.acknowledged: dict[str, bytes] = {}
        self.errors: list[KvError] = []

    def work(self) -> None:
        with kvstore.connect(
            self._servers, timeout=self.timeout, local_cache=self.local_cache
        ) as store:
            while not self._stopped.wait(CALL_INTERVAL):
                self._step(store)

    def _step(self, store: kvstore.Store) -> None:
        key = self._random.choice(self._keys())
        self._sent += 1
        value = f"{self.name}/{self._sent}".encode()
        kind = self._random.random()
        if kind < 0.5:
            self._read(store, key)
        elif kind < 0.7:
            self._change(key, Write(value), lambda: store.put(key, value))
        elif kind < 0.75:
            self._change(key, Write(None), lambda: store.delete(key))
        elif kind < 0.85:
            self._put_own(store, f"own/{self.name}/{self._sent}", value)
        else:
            self._swap(store, key, value)

    def _read(self, store: kvstore.Store, key: str) -> None:
        consistency = self._random.choice(CONSISTENCIES)
        start = time.monotonic()
        try:
            item = store.get(key, consistency=consistency)
        except KvError as error:  # a failed read says nothing about the key
            self.errors.append(error)
            return
        self._add(key, Read(None if item is None else item.value), start, time.monotonic())

    def _change(self, key: str, action: Action, change: Callable[[], object]) -> bool:
        return self._change_several({key: action}, change)

    def _change_several(self, actions: Mapping[str, Action], change: Callable[[], object]) -> bool:
        """Change several keys in one call. Return True if the change was acknowledged."""
        start = time.monotonic()
        end = NEVER
        try:
            change()
            end = time.monotonic()
        except KvError as error:
            self.errors.append(error)
            if not error.may_have_executed:
                return False
        for key, action in actions.items():
            self._add(key, action, start, end)
        return end != NEVER

    def _put_own(self, store: kvstore.Store, key: str, value: bytes) -> None:
        if self._change(key, Write(value), lambda: store.put(key, value)):
            self.acknowledged[key] = value

    def _swap(self, store: kvstore.Store, key: str, value: bytes) -> None:
        expected = self._guess(store, key)
        txn = store.txn()
        if expected is None:
            txn.when(key, create_revision=0)
        else:
            txn.when(key, value=expected)
        txn.then.put(key, value)
        start = time.monotonic()
        try:
            swapped = txn.commit().succeeded
        except KvError as error:
            self.errors.append(error)
            if error.may_have_executed:
                # If the result is unknown, the checker ignores `swapped`.
                self._add(key, Swap(expected, value, swapped=False), start, NEVER)
            return
        self._add(key, Swap(expected, value, swapped=swapped), start, time.monotonic())

    def _guess(self, store: kvstore.Store, key: str) -> bytes | None:
        """Return a possibly stale value of the key."""
        try:
            item = store.get(key, consistency="serializable")
        except KvError as error:
            self.errors.append(error)
            return None
        return None if item is None else item.value

    def _add(self, key: str, action: Action, start: float, end: float) -> None:
        self.calls.append(Call(key.encode(), action, start, end))


class BatchClient(Recorder):
    """A client that also puts several keys in one transaction, and deletes ranges of keys."""

    def _step(self, store: kvstore.Store) -> None:
        kind = self._random.random()
        if kind < 0.1:
            self._put_several(store)
        elif kind < 0.15:
            self._delete_range(store)
        else:
            super()._step(store)

    def _put_several(self, store: kvstore.Store) -> None:
        actions: dict[str, Action] = {}
        txn = store.txn()
        for key in self._random.sample(self._keys(), 2):
            self._sent += 1
            value = f"{self.name}/{self._sent}".encode()
            txn.then.put(key, value)
            actions[key] = Write(value)
        self._change_several(actions, txn.commit)

    def _delete_range(self, store: kvstore.Store) -> None:
        keys = sorted(self._keys())[-2:]
        end = keys[-1] + "\0"
        self._change_several(
            dict.fromkeys(keys, Write(None)), lambda: store.delete(start=keys[0], end=end)
        )


TTL = 1.0
"""The shortest time to live that a lease can have, in seconds."""


class LeaseClient(Recorder):
    """A client that puts keys with a lease, and then revokes the lease or lets it expire."""

    def _step(self, store: kvstore.Store) -> None:
        lease_end = time.monotonic() + TTL  # it cannot expire earlier
        lease = store.lease_grant(TTL).lease
        leased_values = [
            (key, value)
            for key in self._random.sample(self._keys(), 2)
            if (value := self._put_with_lease(store, key, lease)) is not None
        ]
        self._stopped.wait(self._random.choice((0.0, 0.1, TTL)))
        if time.monotonic() < lease_end:
            lease_end = time.monotonic()
            with suppress(LeaseNotFoundError):  # it has just expired
                store.lease_revoke(lease)
        else:
            self._wait_for_expiration(store, lease)
        for key, value in leased_values:
            self._add(key, Expiry(value), lease_end, time.monotonic())

    def _put_with_lease(self, store: kvstore.Store, key: str, lease: int) -> bytes | None:
        """Put a key with a lease. Return its value, or None if the lease has already ended."""
        self._sent += 1
        value = f"{self.name}/{self._sent}".encode()
        start = time.monotonic()
        try:
            store.put(key, value, lease=lease)
        except LeaseNotFoundError:
            return None
        self._add(key, Write(value), start, time.monotonic())
        return value

    def _wait_for_expiration(self, store: kvstore.Store, lease: int) -> None:
        end = time.monotonic() + TIMEOUT
        with suppress(LeaseNotFoundError):
            while time.monotonic() < end:
                store.lease_ttl(lease)
                time.sleep(CALL_INTERVAL)
            raise AssertionError(f"lease {lease} does not expire")


class Incrementer(Worker):
    """A client that counts in the key `name`. A lost or doubled change is one of its `failures`."""

    pause = CALL_INTERVAL

    def work(self) -> None:
        count = stored = 0

        def increment(value: bytes | None) -> str:
            nonlocal stored
            stored = int((value or b"0").split()[0]) + 1
            return f"{stored} {self.name}"  # unlike all values of other clients

        with kvstore.connect(self._servers, timeout=TIMEOUT) as store:
            while not self._stopped.wait(self.pause):
                count += 1
                store.update(self.name, increment)
                assert stored == count, f"{count} increments gave {stored}"


class ForegroundWriter(Recorder):
    """A client that changes all keys when you call `put_all`. Its thread is never started."""

    def put_all(self, servers: str) -> None:
        with kvstore.connect(servers, timeout=TIMEOUT) as store:
            for key in self._keys():
                self._sent += 1
                value = f"{self.name}/{self._sent}".encode()
                self._change(key, Write(value), partial(store.put, key, value))
        assert self.errors == []


GRACE = 5.0
"""Seconds by which a call may exceed its timeout."""

ERROR_PAUSE = 0.4
"""Seconds to wait after an error. Each unknown result slows down the checker."""

MAX_AGE = 0.2
"""The maximum age of reads from shared memory, in seconds."""


class ImpatientClient(Recorder):
    """A client whose calls have a short timeout. It accepts transient errors."""

    timeout = 1.5
    expected: tuple[type[KvError], ...] = TRANSIENT

    def _step(self, store: kvstore.Store) -> None:
        start = time.monotonic()
        self._call(store)
        duration = time.monotonic() - start
        assert duration < 2 * (self.timeout + GRACE), f"two calls took {duration} s"
        if self.errors:
            assert all(isinstance(error, self.expected) for error in self.errors), self.errors
            self.errors.clear()
            self._stopped.wait(ERROR_PAUSE)

    def _call(self, store: kvstore.Store) -> None:
        """Make one or two calls."""
        super()._step(store)


class StaleReader(ImpatientClient):
    """A client that reads with bounded staleness, from a node's shared memory if possible."""

    local_cache = True
    expected = TRANSIENT

    def _call(self, store: kvstore.Store) -> None:
        key = self._random.choice(self._keys())
        start = time.monotonic()
        try:
            item = store.get(key, consistency="serializable", max_age=MAX_AGE)
        except KvError as error:
            self.errors.append(error)
            return
        read = Read(None if item is None else item.value)
        # The key had this value at some moment within the maximum age.
        self.calls.append(Call(key.encode(), read, start - MAX_AGE, time.monotonic()))


DEADLINE = 1.5
"""The deadline of each call of a client without a session, in seconds."""

TRANSIENT_ERRORS = {
    kv.KV_BUSY: "busy",
    kv.KV_DEADLINE: "deadline",
    kv.KV_NOT_LEADER: "lost its leadership",
    kv.KV_NO_QUORUM: "no quorum",
    kv.KV_NO_SPACE: "no space",
    kv.KV_UNAVAILABLE: "unavailable",
}
"""Error codes that a node may return during a fault."""


class SessionlessClient(Worker):
    """A client without a session, which calls the node at `server`.

    `calls` is its history, and `successes` the number of calls that succeeded. `errors` counts the
    errors that the node returned, and `timeouts` the calls that got no reply in time. `reply` is
    the last reply. Errors not in `expected_errors` are added to `failures`.
    """

    expected_errors: Mapping[int, str] = TRANSIENT_ERRORS
    reply: Any

    def __init__(self, server: str, name: str, keys: Callable[[], list[str]]) -> None:
        super().__init__(server, name)
        self._keys = keys
        self._random = random.Random(name)  # noqa: S311 (must be repeatable)
        self._sent = 0
        self._known_values: dict[bytes, bytes | None] = {}
        self.calls: list[Call] = []
        self.successes = 0
        self.errors: Counter[str] = Counter()
        self.timeouts = 0

    def wait_for_progress(self) -> None:
        """Wait until a new call succeeds. A call already in flight does not count."""
        before = self.successes
        assert within(TIMEOUT, lambda: self.successes > before + 1), (self.failures, self.errors)

    def work(self) -> None:
        address, timeout = f"tcp://{self._servers}", DEADLINE + GRACE
        while not self._stopped.is_set():
            try:
                with connect(address, timeout=timeout, program=kv.KV_V1) as connection:
                    self._make_calls(Calls(kv.KV_V1, connection))
            except ConnectError:
                self._stopped.wait(ERROR_PAUSE)

    def _make_calls(self, node: Calls) -> None:
        while not self._stopped.wait(CALL_INTERVAL):
            key = self._random.choice(self._keys()).encode()
            kind = self._random.random()
            self._sent += 1
            value = f"{self.name}/{self._sent}".encode()
            if kind < 0.6:
                succeeded = self._get(node, key)
            elif kind < 0.85:
                succeeded = self._put(node, key, value)
            else:
                succeeded = self._swap(node, key, value)
            if not succeeded:
                self._stopped.wait(ERROR_PAUSE)

    def _get(self, node: Calls, key: bytes) -> bool:
        start = time.monotonic()
        result, _ = self._call(node.KV_GET, "KV_GET", key=key)
        match result:
            case kv.kv_get_result_KV_OK(item=item):
                self._known_values[key] = item.value
            case kv.kv_get_result_KV_NOT_FOUND():
                self._known_values[key] = None
            case _:
                return False
        self._add(key, Read(self._known_values[key]), start)
        return True

    def _put(self, node: Calls, key: bytes, value: bytes) -> bool:
        start = time.monotonic()
        result, may_have_executed = self._call(node.KV_PUT, "KV_PUT", put=put_op(key, value))
        if isinstance(result, kv.kv_put_result_KV_OK):
            self._add(key, Write(value), start)
            return True
        if may_have_executed:
            self.calls.append(Call(key, Write(value), start, NEVER))
        return False

    def _swap(self, node: Calls, key: bytes, value: bytes) -> bool:
        expected = self._known_values.get(key)
        target = kv.KV_TARGET_CREATE_REVISION if expected is None else kv.KV_TARGET_VALUE
        compares = [compare(single(key), target, value=expected or b"")]
        start = time.monotonic()
        result, may_have_executed = self._call(
            node.KV_TXN, "KV_TXN", txn=txn_op(put_op(key, value), compares=compares)
        )
        if isinstance(result, kv.kv_txn_result_KV_OK):
            self._add(key, Swap(expected, value, swapped=result.ok.succeeded), start)
            return True
        if may_have_executed:
            # If the result is unknown, the checker ignores `swapped`.
            self.calls.append(Call(key, Swap(expected, value, swapped=False), start, NEVER))
        return False

    def _call(
        self,
        procedure: Callable[..., Any],
        name: str,
        consistency: int = kv.KV_LINEARIZABLE,
        **fields: Any,
    ) -> tuple[Any, bool]:
        """Return the result (None after an RPC error) and whether the call may have executed."""
        head = header(deadline_ms=int(DEADLINE * 1000), consistency=consistency)
        call = arguments(name, head=head, **fields)
        try:
            self.reply = procedure(call)
        except RpcError as error:
            self.timeouts += isinstance(error, ReplyTimeout)
            return None, error.executed != "no"
        result = self.reply.result
        if not hasattr(result, "error"):
            return result, True
        self.errors[self.expected_errors.get(result.code, str(result.code))] += 1
        if result.code not in self.expected_errors:
            self.failures.append(result)
        return result, result.error.executed != kv.KV_EXECUTED_NO

    def _add(self, key: bytes, action: Action, start: float) -> None:
        self.successes += 1
        self.calls.append(Call(key, action, start, time.monotonic()))
