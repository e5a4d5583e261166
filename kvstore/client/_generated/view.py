# Generated from async_view.py: change that file, then run `make generate`.
"""Live views of the blocking client.

A view's worker polls in the background, with a cursor that holds the keys (see `view_cursor`).
"""

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Self, overload

from _sunrpc_stdlib.forks import ForkAware, notice_fork, run_in_child
from _sunrpc_stdlib.guards.callbacks import checked_callback
from _sunrpc_stdlib.guards.unentered import Unentered
from _sunrpc_stdlib.uwsgi import is_uwsgi_master
from kvstore._generated import kv
from kvstore.client._generated.txn_and_watch import Watch
from kvstore.client.base.validation import as_bytes
from kvstore.client.calls.call_runner import clock
from kvstore.client.calls.outages import NO_RETRY
from kvstore.client.calls.view_cursor import MAX_SILENCE, VIEW_POLL_SECONDS, KeyCopy, ViewCursor
from kvstore.client.drivers.sync_driver import FlowDriver, Worker, call_back
from kvstore.client.results import Event
from kvstore.errors import KvError, StoreClosedError
from kvstore.item import Item, quote_key
from rpcgen_py import rate_limited_logger

log = rate_limited_logger("kvstore.client.view")

_USAGE = "write `with store.view(...) as view:`, or `view = store.view(...).start()`"


class View(Unentered, ForkAware, Mapping[bytes, Item]):
    """A read-only mapping from keys to items that follows the store. Created by `Store.view`.

    Look up whole keys, including the prefix, as `str` or `bytes`. Each read sees whole
    transactions, and never an older revision than the read before. Iteration, `keys`, `values` and
    `items` copy the keys of one revision, in key order, so use `dict(view.items())` to read several
    keys that belong together.

    A read raises the `KvError` with which the cluster rejects the view, for as long as it does. It
    raises `StoreClosedError` once the store was closed, and RuntimeError unless the view is open.
    """

    pickle_error = FlowDriver.pickle_error
    __hash__ = object.__hash__  # `ForkAware` keeps its objects in a set

    def __init__(
        self,
        driver: FlowDriver,
        keys: kv.kv_key_range,
        timeout: float,
        on_change: Callable[[tuple[Event, ...]], object] | None,
    ) -> None:
        if on_change is not None:
            is_awaited = Worker.awaits_callback
            on_change = checked_callback("on_change", on_change, is_awaited=is_awaited)
        self._driver = driver
        self._keys = keys
        self._timeout = timeout
        self._on_change = on_change
        self._cursor = ViewCursor(keys)
        self._watch: Watch | None = None
        self._worker: Worker | None = None
        self._parent_workers: tuple[object, ...] = ()
        self._needs_worker = self._has_warned = False
        self._close_count = driver.close_count
        self._stop_reason = f"was never entered; {_USAGE}"
        """The end of the error message for a read, or "" while the view is open."""
        ForkAware.__init__(self)
        Unentered.__init__(self, "a view", _USAGE)

    def __repr__(self) -> str:
        """Show the prefix, but no values, which may be secret."""
        return f"<{type(self).__name__} prefix={quote_key(self._keys.key)}>"

    @property
    def revision(self) -> int:
        """The revision of the store that the view shows. A restore can lower it."""
        return self._current_copy().version.revision

    @property
    def is_connected(self) -> bool:
        """True if a node has confirmed in the last 3 seconds that the view is current."""
        with suppress(KvError, RuntimeError):
            self._current_copy()
            return self._is_open and clock() < self._cursor.confirmation_time + MAX_SILENCE
        return False

    @overload
    def get(self, key: str | bytes, /) -> Item | None: ...
    @overload
    def get[T](self, key: str | bytes, /, default: T) -> Item | T: ...
    def get(self, key: str | bytes, /, default: object = None) -> object:
        """Return the item of `key`, or `default` if it does not exist."""
        if key.__class__ is str:  # as `as_bytes` does, whose call would take a third of the time
            key = key.encode("utf-8", "surrogateescape")
        elif key.__class__ is not bytes:
            key = as_bytes("key", key)
        item = self._current_copy().get(key)
        if item is None and not (key.startswith(self._keys.key) or self._has_warned):
            self._has_warned = True
            log.warning("%r cannot have the key %s; include the prefix", self, quote_key(key))
        return default if item is None else item

    def __getitem__(self, key: str | bytes) -> Item:
        """Return the item of `key`. Raises KeyError if it does not exist."""
        if (item := self.get(key)) is None:
            raise KeyError(key)
        return item

    def __contains__(self, key: Any) -> bool:
        """Return whether `key` exists."""
        return self.get(key) is not None

    def __len__(self) -> int:
        """Return the number of keys."""
        return self._current_copy().version.size

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the keys of the current revision."""
        return iter(self.keys())

    def keys(self) -> KeysView[bytes]:
        """Return the keys of the current revision. Later changes do not affect the result."""
        return self._current_copy().snapshot().keys()

    def values(self) -> ValuesView[Item]:
        """Return the items of the current revision. Later changes do not affect the result."""
        return self._current_copy().snapshot().values()

    def items(self) -> ItemsView[bytes, Item]:
        """Return the keys and items of the current revision, as `values` does."""
        return self._current_copy().snapshot().items()

    def start(self) -> Self:
        """Open the view without a block, and return it. It follows until it or the store closes.

        Raises `KvError` if the keys cannot be read within the store's timeout.
        """
        self._mark_used()
        notice_fork()
        if self._is_open:
            return self
        if is_uwsgi_master():
            log.warning("a view in uWSGI's master can make workers hang or lag; add --lazy-apps")
        close_count, cursor = self._driver.close_count, ViewCursor(self._keys)
        self._driver.drive(cursor.start(self._driver.runner, self._timeout))
        self._cursor, self._close_count, self._stop_reason = cursor, close_count, ""
        self._needs_worker = True
        self._start_worker(cursor)
        return self

    def close(self) -> None:
        """Stop following. A running `on_change` continues, and can still read the view."""
        notice_fork()
        self._stop_reason = "is closed; read it inside its block"
        if (watch := self._watch) is not None:
            watch.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_error: object) -> None:
        """Close the view, and wait up to the store's timeout for a running `on_change`."""
        self.close()
        if self._worker is not None:
            self._worker.join(self._timeout)

    def after_fork(self) -> None:
        """Replace the worker, which does not exist in the child."""
        self._parent_workers += (self._worker,)  # asyncio would log a task that is destroyed
        self._worker = self._watch = None
        self._needs_worker = self._is_open
        if self._needs_worker:
            # Any read starts the worker, but `on_change` may be all that the child uses.
            run_in_child(lambda: self.is_connected)

    @property
    def _is_open(self) -> bool:
        return not self._stop_reason and self._close_count == self._driver.close_count

    def _current_copy(self) -> KeyCopy:
        """Return the keys for a read. Raises an error if they are no longer kept current."""
        notice_fork()
        if self._stop_reason or self._close_count != self._driver.close_count:  # inlines `_is_open`
            if self._worker is not None and self._worker.is_caller:
                return self._cursor.copy  # let `on_change` finish
            if self._stop_reason:
                raise RuntimeError(f"this view {self._stop_reason}")
            raise StoreClosedError("the store of this view was closed; keep it open while you read")
        if self._needs_worker:
            self._start_worker()
        if (error := self._cursor.error) is not None:
            raise copy(error)  # each `raise` would add to the traceback of a shared one
        return self._cursor.copy

    def _start_worker(self, cursor: ViewCursor | None = None) -> None:
        """Start the thread or task. If that raises RuntimeError, the next read tries again."""
        needs_worker, self._needs_worker = self._needs_worker, False  # only one thread gets True
        try:
            if needs_worker:
                self._worker = Worker(partial(self._follow, cursor))
        except RuntimeError as error:
            self._needs_worker = True
            raise RuntimeError(f"this view cannot follow in this process: {error}") from None

    def _follow(self, cursor: ViewCursor | None) -> None:
        """Poll until the view ends or gets another cursor. Without one, continue the last one."""
        if cursor is None:
            cursor = self._cursor = ViewCursor(self._keys, self._cursor)
        watch = self._watch = Watch(self._driver, cursor, self._timeout, NO_RETRY)
        poll = partial(watch._poll, may_share=False)  # noqa: SLF001 (`poll` reopens a closed store)
        try:
            while self._is_open and self._cursor is cursor:
                if (
                    events := cursor.copy.version.unreported_events
                ) and self._on_change is not None:
                    try:
                        call_back(self._on_change, events)
                    except Exception:
                        log.exception("on_change failed")
                cursor.copy.version.unreported_events = ()
                with suppress(StoreClosedError):
                    poll(VIEW_POLL_SECONDS, NO_RETRY, self._close_count)
        except BaseException as error:
            if self._is_open and self._cursor is cursor and self._watch is watch:
                self._stop_reason = f"was stopped by {error!r}; open it again"
            raise
