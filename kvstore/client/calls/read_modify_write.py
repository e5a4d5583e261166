"""Changes whose new values depend on the old ones: read the keys, call a function, and write.

The write is a transaction that compares the revisions of all keys. If another client has changed
one of them meanwhile, the transaction changes nothing, and all steps are repeated.
"""

from __future__ import annotations

import threading
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary, ref

from _sunrpc_stdlib.guards.callbacks import checked_callback
from _sunrpc_stdlib.guards.deletion import new_value
from _sunrpc_stdlib.locks import signal_safe
from kvstore.client.base import validation
from kvstore.client.base.flow import Sleep
from kvstore.client.base.members import unseeded_random
from kvstore.client.calls.call_queues import CHECK_INTERVAL
from kvstore.errors import DeadlineExceededError, InvalidRequestError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kvstore.client.base.flow import Flow, WakeEvent
    from kvstore.client.calls.call_queues import CallQueues, Deadline
    from kvstore.client.calls.call_runner import CallRunner
    from kvstore.client.calls.changes import Durability, Transaction
    from kvstore.client.calls.leases import LeaseKeeper
    from kvstore.item import Item


_MAX_PAUSE_FACTOR: Final = 8
"""Maximum pause after the first attempt, as a multiple of the attempt's duration. Pauses are random
to reduce conflicts. They shrink with each attempt, so that no client starves."""


def update[R](
    runner: CallRunner,
    key_locks: KeyLockQueue,
    key: Any,
    function: Callable[..., R],
    durable: Durability,
    seconds: float,
    keeper: LeaseKeeper | None = None,
) -> Flow[R]:
    """Set one or more keys to the result of `function(*values)`, and return this result.

    With a `keeper`, put the keys under its lease, which must be new. `seconds` limits all attempts
    together, but not the waits in queues. Raises `DeadlineExceededError`, and any exception that
    `function` raises.
    """
    from kvstore.client.calls.batch_reads import get_many

    function = checked_callback("function", function)
    has_several_keys = isinstance(key, list | tuple)
    keys = [validation.checked_key(k) for k in (key if has_several_keys else [key])]
    if len(set(keys)) < len(keys) or not keys:
        raise InvalidRequestError("pass at least one key, and each key only once")
    locks, locks_ahead = key_locks.enqueue(keys)
    try:
        deadline = runner.deadline_in(seconds)
        yield from key_locks.wait(locks_ahead, deadline)
        items = yield from get_many(runner, keys, _check_deadline(runner, deadline))
        for attempt in count(1):
            remaining = deadline.time - runner.clock()
            old_values = [None if item is None else item.value for item in items]
            result = function(*old_values)
            results = _check_values(result, len(keys)) if has_several_keys else [result]
            values = [*map(new_value, results, old_values, strict=True)]
            if keeper is not None and any(value is not None for value in values):
                get_lease = keeper.renew if keeper.time_to_expiry(runner.clock()) else keeper.grant
                yield from get_lease(runner, _check_deadline(runner, deadline))
            transaction = _build_transaction(keys, items, values, keeper)
            if not transaction.then.operations:
                break
            call = transaction.build_call(durable)._replace(is_urgent=keeper is not None)
            if keeper is not None:
                keeper.may_have_keys = True
            txn_result = yield from runner.run_until(call, _check_deadline(runner, deadline))
            if txn_result:
                break
            # Another client has changed a key. The transaction has read the current items instead.
            items = [next(iter(read.items), None) for read in txn_result.results]  # type: ignore[union-attr]
            if keeper is not None:
                keeper.may_have_keys = False
            remaining_after = _check_deadline(runner, deadline).time - runner.clock()
            pause = unseeded_random() * _MAX_PAUSE_FACTOR * (remaining - remaining_after) / attempt
            yield Sleep(min(pause, remaining_after / 4))  # leave time for more attempts
        runner.queues.change_progress.record()
        return result
    finally:
        del locks  # releases them, even if the traceback of an exception keeps this frame


def _check_deadline(runner: CallRunner, deadline: Deadline) -> Deadline:
    if runner.clock() >= deadline.time:
        raise _timeout_error(
            "no attempt succeeded in time; other clients keep changing the same keys, or the "
            "function is slow"
        )
    return deadline


def _timeout_error(message: str) -> DeadlineExceededError:
    error = DeadlineExceededError(message)
    error.is_write = True
    return error


def _check_values(result: Any, expected_count: int) -> Sequence[Any]:
    if not isinstance(result, list | tuple) or len(result) != expected_count:
        # Do not show the result: it may be a secret, and errors end up in logs.
        actual = f"{len(result)}" if isinstance(result, list | tuple) else type(result).__name__
        raise TypeError(
            f"the function must return a list of {expected_count} values, one for each key, not "
            f"{actual}"
        )
    return result


def _build_transaction(
    keys: list[bytes], items: list[Item | None], values: Sequence[Any], keeper: LeaseKeeper | None
) -> Transaction:
    """Return the transaction that changes the keys, unless another client has changed one."""
    from kvstore.client.calls.changes import Transaction

    transaction = Transaction()
    for key, item, returned in zip(keys, items, values, strict=True):
        transaction.when(key, mod_revision=0 if item is None else item.mod_revision)
        transaction.otherwise.get(key)
        value = (
            None if returned is None else validation.checked_value(returned, "the returned value")
        )
        if value == (None if item is None else item.value) and (value is None or keeper is None):
            continue  # neither the value nor the lease changes
        if value is None:
            transaction.then.delete(key)
        elif keeper is not None:
            transaction.then.put(key, value, lease=keeper.id)
        else:
            transaction.then.put(key, value, keep_lease=item is not None)
    return transaction


def _wake_caller(event: WakeEvent, _reference: object) -> None:
    event.set()


def _is_released(lock: ref[KeyLock]) -> bool:
    return lock() is None


class KeyLock:
    """One caller's lock on a key.

    It is released when garbage-collected, so it cannot leak, no matter how the call ends.
    """

    def __init__(self) -> None:
        self.next: KeyLock | None = None
        """The next lock in the queue. This reference keeps that lock alive even if its caller gives
        up. Otherwise, later callers would start too early."""


class KeyLockQueue:
    """The queue of one client's threads or tasks that change the same keys.

    This is only an optimization: without it, they would make each other's transactions fail.
    """

    def __init__(self, queues: CallQueues, current_caller: Callable[[], object]) -> None:
        self._queues = queues
        self._current_caller = current_caller
        self._caller_locks: WeakValueDictionary[object, KeyLock] = WeakValueDictionary()
        """The callers that are in the middle of an update. Each entry lasts as long as its lock."""
        self._last_locks: WeakValueDictionary[bytes, KeyLock] = WeakValueDictionary()
        self._mutex = signal_safe(threading.Lock())

    def enqueue(
        self, keys: list[bytes]
    ) -> tuple[list[KeyLock], list[tuple[ref[KeyLock], WakeEvent]]]:
        """Return a new lock for each key, and the locks ahead, with events for their release.

        All keys are enqueued atomically, so that callers cannot deadlock. An update within another
        one, as from a signal handler, takes no locks, because it could wait for its own caller.
        """
        caller_lock = KeyLock()
        if self._caller_locks.setdefault(self._current_caller(), caller_lock) is not caller_lock:
            return [], []
        locks, locks_ahead = [KeyLock() for _ in keys], []
        with self._mutex:
            for key, lock in zip(keys, locks, strict=True):
                last_lock = self._last_locks.get(key)
                if last_lock is not None:
                    last_lock.next = lock
                    event = self._queues.new_event()
                    locks_ahead.append((ref(last_lock, partial(_wake_caller, event)), event))
                self._last_locks[key] = lock
        return [caller_lock, *locks], locks_ahead

    def wait(
        self, locks_ahead: list[tuple[ref[KeyLock], WakeEvent]], deadline: Deadline
    ) -> Flow[None]:
        """Wait until all `locks_ahead` are released. Raises `DeadlineExceededError`."""
        queues = self._queues
        progress = queues.read_progress, queues.change_progress  # an update waits for both
        for lock, event in locks_ahead:
            is_released = partial(_is_released, lock)
            if not (
                yield from queues.wait_until(is_released, event, deadline, progress, CHECK_INTERVAL)
            ):
                raise _timeout_error(
                    "timed out waiting for other threads or tasks that update the same keys"
                )
