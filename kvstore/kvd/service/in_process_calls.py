"""Calls to `KvService` from the same process, for other protocols such as etcd's API."""

from collections.abc import Callable
from typing import Any, Final

from kvstore._generated import kv
from rpcgen_py import DeferredReply

HEADER: Final = kv.kv_request_header(
    cluster_id=0,
    session=0,
    session_opened=0,
    sequence=0,
    lowest_unanswered=0,
    consistency=kv.KV_LINEARIZABLE,
    min_revision=0,
    max_age_ms=0,
    deadline_ms=0,
    hops=0,
    trace_id=bytes(16),
    name_space=b"",  # the default namespace
    extensions=(),
)
"""The default header of a call."""


class _UnpackedCall:
    """A stand-in for `Call` that returns results and errors as they are, without encoding them."""

    reply = fail = staticmethod(lambda result: result)


def pass_result(reply: DeferredReply, callback: Callable[[Any], None]) -> None:
    """Call `callback` with the result or the exception of a reply, as soon as it has one."""
    if reply.done:
        callback(reply.early_result)
    else:
        # Once `reply` has its result, it calls `send(call, call.reply(result))`, or
        # `send(call, call.fail(error))`. `_UnpackedCall` takes the place of `call`.
        reply.pending_call = _UnpackedCall, lambda _, result: callback(result)  # type: ignore[assignment]
