"""kvctl's `Store` subclass, in a separate module so that the client can be imported lazily."""

from __future__ import annotations

import socket
import time
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from kvstore._generated.kv import KV_STORE_ID_EXTENSION, KV_WANT_COUNT, kv_extension, kv_range_args
from kvstore.client._generated.store import Store
from kvstore.client.base.flow import LINEARIZABLE
from kvstore.client.base.validation import key_range
from kvstore.client.calls import reads
from kvstore.client.calls.call_runner import OPEN_SESSION
from kvstore.client.calls.outages import NO_RETRY, retry_after_outages
from kvstore.client.drivers.sync_driver import FlowDriver
from kvstore.errors import DeadlineExceededError
from kvstore.kvctl.base.arguments import DEFAULT_TIMEOUT
from rpcgen_py import Connection, connect

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kvstore._generated.kv import kv_key_range, kv_reply_header, kv_request_header
    from kvstore.client.base.flow import Freshness, Send, StoreCall
    from kvstore.client.results import Event
    from kvstore.kvctl import SentCalls
    from rpcgen_py.lowlevel import StreamConnection


class _ResumingDriver(FlowDriver):
    """A driver that does not send the calls in `sent_calls` again, but waits for their replies.

    It removes each call that it resumes, so its caller can see which ones it never got to.
    """

    def __init__(self, *arguments: Any, sent_calls: SentCalls) -> None:
        self._sent_calls = sent_calls
        super().__init__(*arguments)

    def _pop_idle(self, address: str) -> Connection | None:
        connection = super()._pop_idle(address)
        if connection is None and self._sent_calls and not self._closed:
            sock = next(iter(self._sent_calls.values())).sock
            options = self._settings.for_node(address, DEFAULT_TIMEOUT)
            options["sock"] = socket.socket(fileno=sock.detach())
            connection = connect(self.runner.nodes.connect_address(address), **options)
        return connection

    def _call(self, connection: Connection, step: Send, deadline: float) -> Any:
        if step.procedure.name not in self._sent_calls:
            return super()._call(connection, step, deadline)
        call = self._sent_calls.pop(step.procedure.name)
        stream = cast("StreamConnection", connection)
        received = bytes(call.received)
        return stream.resume_call(step.procedure, call.record, call.sent_at, received, deadline)


class LowLevelStore(Store):
    """A store that also makes calls for which the library has no method."""

    def __init__(self, *arguments: Any, sent_calls: SentCalls) -> None:
        super().__init__(*arguments)
        members = self._driver.members
        self._driver = _ResumingDriver(
            members.configured, self._settings, members, sent_calls=sent_calls
        )

    @property
    def cluster_id(self) -> int:
        """The id of the cluster that has replied, or 0 before the first reply."""
        return self._driver.runner.cluster_id

    def run[R](self, call: StoreCall[R], retry_until: float = NO_RETRY) -> R:
        """Run a `StoreCall` built by one of the `kvstore.client` modules.

        If the cluster is unavailable, wait for it until `retry_until`, on the client's clock.
        """
        runner = self._driver.runner
        attempt = partial(runner.run, call, self.timeout)
        return self._driver.drive(retry_after_outages(runner, attempt, retry_until))

    def read_header(self) -> kv_reply_header:
        """Return a reply's header, which has the cluster's newest and compacted revisions.

        This opens a session, which needs a quorum, but no rights, and stores nothing.
        """
        call: StoreCall[Any] = OPEN_SESSION._replace(parse_reply=lambda reply: reply.header)
        header: kv_reply_header = self.run(call)
        return header

    def newest_revision(self, keys: kv_key_range, freshness: Freshness = LINEARIZABLE) -> int:
        """Return the cluster's revision. You need only the right to read `keys`."""
        return self.run(reads.page(reads.range_op(keys, want=KV_WANT_COUNT), freshness)).revision

    def identify(self, keys: kv_key_range, freshness: Freshness) -> tuple[int, str]:
        """Return `newest_revision`, and the store's id, which is "" unless its data is in etcd."""
        operation = reads.range_op(keys, want=KV_WANT_COUNT)
        extensions = (kv_extension(KV_STORE_ID_EXTENSION, critical=False, value=b""),)

        def make_arguments(header: kv_request_header) -> kv_range_args:
            return kv_range_args(replace(header, extensions=extensions), operation)

        page = self.run(reads.page(operation, freshness)._replace(make_arguments=make_arguments))
        return page.revision, "".join(item.value.decode(errors="replace") for item in page.items)

    def past_events(self, key: bytes, start: int, end: int) -> Iterator[Event]:
        """Yield the changes of a key from revision `start` to `end`, and possibly later ones.

        Raises `DeadlineExceededError` if the node makes no progress for `timeout` seconds.
        """
        from kvstore.client.calls.watch_cursor import WatchCursor

        cursor = WatchCursor([key_range(key)], revision=start)
        revision, deadline = start, time.monotonic() + self.timeout
        while cursor.revision <= end:
            if cursor.revision > revision:
                revision, deadline = cursor.revision, time.monotonic() + self.timeout
            elif time.monotonic() > deadline:  # an old etcd does not report other programs' writes
                raise DeadlineExceededError(
                    f"cannot see beyond revision {revision - 1}; put any key, and retry"
                )
            yield from self._driver.drive(
                cursor.poll(self._driver.runner, wait=0.0, timeout=self.timeout)
            )
