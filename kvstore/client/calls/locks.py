"""Locks and elections, built on a queue of keys.

Each candidate puts a key under its own lease. The key ends with the lease's id. The keys are
ordered by their create revisions, and the first candidate holds the lock. Every candidate watches
its own key and the key just ahead of it.

The methods return a `Flow`: a generator that yields steps, which a driver performs (see `flow`).
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

from kvstore import lock_keys
from kvstore._generated import kv
from kvstore.client.base import validation
from kvstore.client.base.flow import IDEMPOTENT, LINEARIZABLE, Sleep
from kvstore.client.calls import reads
from kvstore.client.calls.call_queues import Deadline
from kvstore.client.calls.changes import Transaction
from kvstore.client.calls.watch_cursor import POLL_SECONDS, WatchCursor
from kvstore.errors import (
    CompactedError,
    FutureRevisionError,
    InvalidRequestError,
    KvError,
    LeaseNotFoundError,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.client.base.flow import Flow
    from kvstore.client.calls.call_runner import CallRunner
    from kvstore.client.calls.leases import LeaseKeeper
    from kvstore.client.results import Event
    from kvstore.item import Item

TIME_TO_STOP: Final = 5.0
"""Seconds from losing the lock until another client can take it, during which the holder must stop
its work. If the TTL is below 15 s, a third of the TTL is used instead."""


def checked_name(name: str | bytes) -> bytes:
    """Return the name of a lock or election as bytes.

    Raises `InvalidRequestError`, `SizeLimitError`.
    """
    name_bytes = validation.as_bytes("name", name)
    if not name_bytes or lock_keys.SEPARATOR in name_bytes:
        printable_name = name_bytes.decode(errors="backslashreplace")
        raise InvalidRequestError(
            f"lock or election {printable_name!r}: a name must not be empty or contain ~; choose "
            "another one"
        )
    validation.checked_key(lock_keys.lock_key(name_bytes, 0))  # the name must fit into a key
    return name_bytes


class Candidate:
    """A candidate in the queue `name`. Its `revision` is higher than those of earlier holders."""

    def __init__(self, name: str | bytes, value: str | bytes, keeper: LeaseKeeper) -> None:
        """Prepare a candidate; `acquire` joins the queue."""
        self.name = checked_name(name)
        self.value = validation.checked_value(value)
        self.keeper = keeper
        keeper.checks_expiry = False  # keeps the place in the queue through an outage
        self.revision = 0
        self.is_loss_known = False
        """True once the application has learned that it no longer holds the lock."""
        self._queue_revision = 0

    @property
    def key(self) -> bytes:
        """The key of this candidate. It contains the lease's id."""
        return lock_keys.lock_key(self.name, self.keeper.id)

    def acquire(self, runner: CallRunner, timeout: float, deadline: float) -> Flow[bool]:
        """Join the queue, and wait until this candidate is at the front.

        Return False if `deadline` passes first. `timeout` limits each call. After an
        error, call this again to resume from the same place in the queue. Raises
        `LeaseNotFoundError` if the lease has ended, which forfeits that place. Revoke the lease
        unless the result is True.
        """
        if not self.revision:
            yield from self._join(runner, timeout)
        while True:
            is_last_check = runner.clock() >= deadline
            key_ahead = yield from self._read_key_ahead(runner, runner.deadline_in(timeout))
            if key_ahead is None:
                yield from self.keeper.refresh(runner, timeout)
                self.keeper.checks_expiry = True
            if key_ahead is None or is_last_check:
                return key_ahead is None
            with suppress(CompactedError, FutureRevisionError):  # then read the queue again
                yield from self._wait_until_deleted(
                    runner, (key_ahead, self.key), timeout, deadline
                )

    def wait_until_lost(self, runner: CallRunner, timeout: float) -> Flow[None]:
        """Wait until the lock is lost, because its key was deleted or will soon expire."""
        while self.keeper.remaining(runner.clock()):
            try:
                with suppress(CompactedError, FutureRevisionError):
                    yield from self._wait_until_deleted(runner, (self.key,), timeout, inf)
                    self.keeper.mark_ended()
                    return
                # The watch has missed changes. Check the key, and begin a new watch from there.
                deadline = runner.clock() + min(timeout, self._check_remaining(runner))
                yield from self._read_key_ahead(runner, Deadline(deadline, is_fixed=True))
            except LeaseNotFoundError:
                return
            except KvError as error:
                # If no time remains, the renewal reports the cause.
                if remaining := self.keeper.remaining(runner.clock()):
                    runner.report_outage(error)
                # Pause as after a failed renewal, but not for days: the lease may be revoked.
                yield Sleep(min(self.keeper.ttl / 10, POLL_SECONDS, remaining))

    def report_loss(self, on_lost: Callable[[], object]) -> object:
        """Call the application's `on_lost`, and return its result."""
        self.is_loss_known = True
        return on_lost()

    def _check_remaining(self, runner: CallRunner) -> float:
        now = runner.clock()
        self.keeper.check(now)
        return self.keeper.remaining(now)

    def _join(self, runner: CallRunner, timeout: float) -> Flow[None]:
        """Put the key. If a reply is lost, the next attempt finds the key and keeps its place."""
        transaction = Transaction().when(self.key, create_revision=0)
        transaction.then.put(self.key, self.value, lease=self.keeper.id)
        transaction.otherwise.get(self.key)
        call = transaction.build_call()._replace(kind=IDEMPOTENT)
        txn_result = yield from runner.run(call, timeout)
        if txn_result.succeeded:
            self.revision = txn_result.revision
            return
        (item,) = txn_result.results[0].items  # type: ignore[union-attr]
        if (item.lease, item.value) != (self.keeper.id, self.value):
            raise LeaseNotFoundError(f"another client has put {self.key!r}")
        self.revision = item.create_revision

    def _read_key_ahead(self, runner: CallRunner, deadline: Deadline) -> Flow[bytes | None]:
        """Return the key just ahead in the queue, or None if this candidate is at the front.

        Raises `LeaseNotFoundError` if this candidate's key was deleted.
        """
        operation = reads.range_op(
            validation.key_range(prefix=lock_keys.lock_key_prefix(self.name)),
            limit=2,  # the key of this candidate, and the one ahead
            want=kv.KV_WANT_KEYS,
            sort=kv.KV_SORT_CREATE_REVISION,
            descending=True,
            max_create_revision=self.revision,
        )
        page = yield from runner.run_until(reads.page(operation, LINEARIZABLE), deadline)
        if not page.items or page.items[0].key != self.key:
            self.keeper.mark_ended()
            raise LeaseNotFoundError(f"{self.key!r} was deleted, so the place in the queue is lost")
        self._queue_revision = page.revision
        return page.items[1].key if len(page.items) > 1 else None

    def _wait_until_deleted(
        self, runner: CallRunner, keys: tuple[bytes, ...], timeout: float, deadline: float
    ) -> Flow[None]:
        """Wait until `deadline` for one of `keys` to be deleted since the queue was last read."""
        cursor = WatchCursor(
            tuple(validation.key_range(key) for key in keys),
            revision=self._queue_revision + 1,
            puts=False,
        )
        events: tuple[object, ...] = ()
        while not events and (wait_remaining := deadline - runner.clock()) > 0:
            lease_remaining = self._check_remaining(runner)
            # Leave a fifth of the remaining time for the reply.
            wait = min(POLL_SECONDS, lease_remaining * 0.8, wait_remaining)
            events = yield from cursor.poll(runner, wait, min(timeout, lease_remaining - wait))

    def proclaim(self, runner: CallRunner, value: str | bytes, timeout: float) -> Flow[None]:
        """Change the value. Raises `LeaseNotFoundError` if the lock is lost."""
        self.keeper.check(runner.clock())
        transaction = Transaction().when(self.key, create_revision=self.revision)
        transaction.then.put(self.key, value, lease=self.keeper.id)
        txn_result = yield from runner.run(transaction.build_call(), timeout)
        if not txn_result.succeeded:
            self.keeper.mark_ended()
            self.keeper.check(runner.clock())  # raises the error
        self.value = validation.checked_value(value)


class LeaderObserver:
    """An observer of the queue `name` that returns each successive leader."""

    def __init__(self, name: bytes) -> None:
        self._range = validation.key_range(prefix=lock_keys.lock_key_prefix(name))
        self._leader: Item | None = None
        self._cursor: WatchCursor | None = None
        self._events: deque[Event] = deque()

    def current(self, runner: CallRunner, timeout: float, revision: int = 0) -> Flow[Item | None]:
        """Return the leader's item now, or at a `revision`. Return None if there is no leader."""
        operation = reads.range_op(
            self._range, limit=1, sort=kv.KV_SORT_CREATE_REVISION, revision=revision
        )
        page = yield from runner.run(reads.page(operation, LINEARIZABLE), timeout)
        if not revision:
            self._cursor = WatchCursor((self._range,), revision=page.revision + 1)
        return page.items[0] if page.items else None

    def next(self, runner: CallRunner, timeout: float) -> Flow[Item]:
        """Return the item of the next leader, or of the same one with a new value.

        No leader is skipped, even if it led only for a moment.
        """
        while True:
            previous_leader = self._leader
            try:
                if self._cursor is None:
                    self._leader = yield from self.current(runner, timeout)
                elif not self._events:
                    self._events += yield from self._cursor.poll(runner, POLL_SECONDS, timeout)
                else:
                    item = self._events[0].item
                    # While there is a leader, only a change of its own key matters.
                    if previous_leader is None or previous_leader.key == item.key:
                        self._leader = yield from self.current(runner, timeout, item.mod_revision)
                    self._events.popleft()
            except CompactedError, FutureRevisionError:  # read the current state
                self._cursor = None
                self._events.clear()
            if self._leader is not None and self._leader != previous_leader:
                return self._leader
