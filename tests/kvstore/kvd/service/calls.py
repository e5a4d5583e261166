"""Default arguments for every procedure in kv.x, so that a test sets only the fields that matter.

`Calls` exposes the procedures of any program version as methods.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from types import UnionType
from typing import Any

import msgspec
from msgspec import structs

from kvstore._generated import kv
from kvstore.kvd.service.procedures import TABLE
from rpcgen_py.runtime.programs.program import Version
from tests.kvstore.changes import EVERYTHING, compare, delete_op, put_op, range_op, single, txn_op

ZERO_HEADER = kv.kv_request_header(
    cluster_id=0,
    session=0,
    session_opened=0,
    sequence=0,
    lowest_unanswered=0,
    consistency=0,
    min_revision=0,
    max_age_ms=0,
    deadline_ms=0,
    hops=0,
    trace_id=bytes(16),
    name_space=b"",
    extensions=(),
)

PROCEDURES = {procedure.name: procedure for procedure in kv.KV_V1.procedures}
PUT = put_op(b"k", b"v")
DELETION = delete_op(single(b"k"))

TXN = txn_op(
    PUT, compares=[compare(single(b"k"), kv.KV_TARGET_MOD_REVISION, 1)], failure=[DELETION]
)

DEFAULTS: dict[str, dict[str, Any]] = {
    "KV_PUT": {"wait": 0, "put": PUT},
    "KV_DELETE": {"wait": 0, "deletion": DELETION},
    "KV_INCREMENT": {"wait": 0, "increment": kv.kv_increment_op(b"k", 3)},
    "KV_RANGE": {"range": range_op(EVERYTHING)},
    "KV_TXN": {"wait": 0, "txn": TXN},
    "KV_WATCH": {
        "ranges": (),
        "position": kv.kv_watch_position(revision=0, offset=0),
        "limit": 0,
        "wait_ms": 0,
        "flags": kv.KV_WATCH_NO_WAIT,
    },
    "KV_COMPACT": {"revision": 5},
    "KV_LEASE_GRANT": {"ttl_ms": 4000, "lease": 0},
    "KV_LEASE_REVOKE": {"lease": 6},
    "KV_LEASE_KEEPALIVE": {"lease": 6},
    "KV_LEASE_TTL": {"lease": 6, "keys": False, "after": b""},
}
"""The arguments of the procedures that would reject those of `_plain_fields`."""

REPLICATED = frozenset(spec.procedure.name for spec in TABLE if spec.change is not None)
"""The procedures that make changes, which are replicated through the log."""

KEY_WRITES = frozenset(
    name for name in REPLICATED if "wait" in getattr(kv, f"{name.lower()}_args").__struct_fields__
)
"""The procedures that write the keys that they name, and so have a wait level."""


def header(**fields: Any) -> kv.kv_request_header:
    return msgspec.structs.replace(ZERO_HEADER, **fields)


def arguments(procedure: str, *, head: kv.kv_request_header = ZERO_HEADER, **fields: Any) -> Any:
    """Return the default arguments of a procedure, with the header `head` and these `fields`."""
    struct = getattr(kv, f"{procedure.lower()}_args")
    defaults = DEFAULTS[procedure] if procedure in DEFAULTS else _plain_fields(struct)
    return struct(**defaults | {"header": head} | fields)


def _plain_fields(struct: type[msgspec.Struct]) -> dict[str, Any]:
    """Return fields that are all zero or empty, except that each `opaque` is its own name."""
    fields: dict[str, Any] = {}
    for member in structs.fields(struct):
        if member.type is bytes:
            fields[member.name] = b"k" if member.name == "key" else member.name.encode()
        elif isinstance(member.type, type) and issubclass(member.type, msgspec.Struct):
            fields[member.name] = member.type(**_plain_fields(member.type))
        else:
            fields[member.name] = None if isinstance(member.type, UnionType) else member.type()
    return fields


class Calls:
    """The procedures of a version as methods. Over asyncio connections, they return awaitables."""

    def __init__(self, version: Version, connection: Any) -> None:
        self._version = version
        self._connection = connection

    def __getattr__(self, name: str) -> Callable[..., Any]:
        procedure = getattr(self._version, name)

        def call(*arguments: Any, timeout: float | None = None) -> Any:
            packed = procedure.pack_args(*arguments, limit=self._connection.limit)
            return self._connection.call(procedure, packed, timeout)

        return call


@dataclass
class FakeReadCall:
    """A read call as the service passes it to an engine.

    The caller waits until the event loop's time reaches `wait_deadline`, or until `leave` is
    called.
    """

    wait_deadline: float
    header: kv.kv_request_header = ZERO_HEADER
    peer: object = None
    age_ms: int = kv.KV_AGE_UNKNOWN
    is_cancelled: bool = False
    callbacks: list[Callable[[], object]] = field(default_factory=list)

    def cancelled(self) -> bool:
        return self.is_cancelled

    def on_cancel(self, callback: Callable[[], object]) -> None:
        self.callbacks.append(callback)

    def leave(self) -> None:
        self.is_cancelled = True
        for callback in self.callbacks:
            callback()


def read_call(deadline: float, **head: int) -> FakeReadCall:
    """Return a read call whose header is zero except for the fields in `head`."""
    return FakeReadCall(deadline, structs.replace(ZERO_HEADER, **head))


def put(
    client: Calls,
    key: bytes,
    value: bytes = b"value",
    *,
    flags: int = 0,
    lease: int = 0,
    wait: int = 0,
    **fields: Any,
) -> kv.kv_put_reply:
    operation = put_op(key, value, lease=lease, flags=flags)
    reply: kv.kv_put_reply = client.KV_PUT(
        kv.kv_put_args(header(**fields), wait=wait, put=operation)
    )
    return reply
