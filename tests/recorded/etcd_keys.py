"""The keys that kvd keeps in etcd, with their history, and how kvd answered calls about them.

The sample is text instead of a snapshot, so that any version of etcd can take it. All ids are
fixed, so it changes only if a format does.
"""

import asyncio
import json
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack, aclosing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd import STORE_ID_PREFIX
from kvstore.kvd.engine.etcd import client as methods
from kvstore.kvd.engine.etcd.client import EtcdClient
from kvstore.kvd.engine.etcd.sessions import EtcdSessions
from kvstore.kvd.engine.etcd.unused_leases import UnusedLeases
from kvstore.lock_keys import lock_key
from tests.kvstore.changes import EVERYTHING, compare, delete_op, put_op, range_op, single, txn_op
from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.engine.etcd.fake_client import soon
from tests.kvstore.kvd.service.calls import arguments, header
from tests.recorded.cluster import BINARY, POLICY

Call = tuple[str, Any]
"""The name of a procedure, and its arguments."""

LOCK_LEASE, TTL_LEASE, SEALED_LEASE = 7, LEASE_OF_KEYS + 1, LEASE_OF_KEYS + 2
NAMESPACES = b"", b"team", b"a/b ~%\xff"


def _call(procedure: str, session: tuple[int, ...] = (), space: bytes = b"", **fields: Any) -> Call:
    """Return a call. `session` is its id, when it was opened, the sequence and the lowest one."""
    names = "session", "session_opened", "sequence", "lowest_unanswered"
    head = header(name_space=space, **dict(zip(names, session, strict=False)))
    return procedure, arguments(procedure, head=head, **fields)


def _txn(session: tuple[int, ...], version: int) -> Call:
    compares = [compare(single(b"plain"), kv.KV_TARGET_KEY_VERSION, version)]
    txn = txn_op(put_op(b"made", b"x"), compares=compares, failure=[put_op(b"else", b"y")])
    return _call("KV_TXN", session, txn=txn)


FORGOTTEN = _call("KV_PUT", (0xA1, 1, 1, 1), put=put_op(b"plain", b"one"))
"""The write of a session that is evicted."""

SESSION_WRITES = [
    # A session with one write at a time has its receipt in its head.
    _call("KV_PUT", (0xB2, 2, 1, 1), put=put_op(b"plain", b"two", flags=kv.KV_PREVIOUS)),
    # Concurrent writes have theirs in slots: both branches, an error, and a delete.
    _txn((0xC3, 2, 1, 1), version=2),
    _txn((0xC3, 2, 2, 1), version=9),
    _call("KV_PUT", (0xC3, 2, 3, 1), put=put_op(b"missing", flags=kv.KV_KEEP_VALUE)),
    _call("KV_DELETE", (0xC3, 2, 27, 1), deletion=delete_op(single(b"made"))),
    # The second write acknowledges the first, and leaves a head without a receipt.
    _call("KV_PUT", (0xD4, 3, 1, 1), b"team", put=put_op(b"plain", b"team's")),
    _call("KV_PUT", (0xD4, 3, 3, 2), b"team", put=put_op(b"plain", b"team's second")),
    # The receipt of an increment has the value that it found, also if that is no number.
    _call("KV_INCREMENT", (0xE5, 3, 1, 1), increment=kv.kv_increment_op(b"counter", -5)),
    _call("KV_INCREMENT", (0xE5, 3, 2, 1), increment=kv.kv_increment_op(b"plain", 1)),
]

OTHER_WRITES = [
    *(_call("KV_PUT", space=space, put=put_op(BINARY, BINARY)) for space in NAMESPACES),
    _call("KV_PUT", put=put_op(b"empty", b"")),
    *(
        _call("KV_LEASE_GRANT", lease=lease, ttl_ms=86_400_000)
        for lease in (LOCK_LEASE, TTL_LEASE, SEALED_LEASE)
    ),
    _call("KV_PUT", put=put_op(lock_key(b"job", LOCK_LEASE), b"holder", lease=LOCK_LEASE)),
    _call("KV_PUT", put=put_op(b"leased", b"x", lease=TTL_LEASE)),
]

QUESTIONS = [
    *SESSION_WRITES,  # as retries
    *(_call("KV_RANGE", space=space, range=range_op(EVERYTHING)) for space in NAMESPACES),
    _call("KV_RANGE", range=range_op(EVERYTHING, revision=4)),
    _call("KV_RANGE", range=range_op(EVERYTHING, want=kv.KV_WANT_NAMESPACES)),
    _call("KV_PUT", put=put_op(b"late", b"x", lease=SEALED_LEASE)),
    FORGOTTEN,
]
"""Calls whose answers depend on each kind of key."""


def answer(node: Kvd, procedure: str, args: Any) -> dict[str, Any]:
    """Make a call, and return its line in the sample. An error's wording may change."""
    with node.calls() as client:
        reply = getattr(client, procedure)(args)
    code = reply.result.code
    result = reply.to_xdr().removeprefix(reply.header.to_xdr()) if code == kv.KV_OK else b""
    return {"call": procedure, "args": args.to_xdr().hex(), "code": code, "result": result.hex()}


async def _forget_sessions(client: EtcdClient) -> None:
    with patch("kvstore.kvd.engine.etcd.sessions.MAX_RECEIPTS", 0):
        await EtcdSessions(client.call, "/kv/")._forget_oldest(soon())  # noqa: SLF001


async def _seal(client: EtcdClient) -> None:
    """Leave the seal of a node that is killed before it revokes an unused lease."""
    leases = UnusedLeases(client, "/kv/")
    leases.record_grant(SEALED_LEASE)
    leases.record_put(pb.PutRequest(key=b"/kv/gone", lease=SEALED_LEASE))
    with patch.object(leases, "_revoke", AsyncMock()):
        await leases._check({SEALED_LEASE: b"/kv/gone"})  # noqa: SLF001


async def _read_changes(client: EtcdClient) -> list[dict[str, Any]]:
    """Return each put and delete in etcd. Latin-1 maps bytes to text, and keeps ASCII readable."""
    newest = (await client.status(soon())).header.revision
    create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1)
    events: list[pb.Event] = []
    async with aclosing(client.stream(methods.WATCH, pb.WatchRequest(create_request=create))) as it:
        while not events or events[-1].kv.mod_revision < newest:
            events += (await anext(it)).events
    return [
        {
            "revision": event.kv.mod_revision,
            "key": event.kv.key.decode("latin-1"),
            "value": None if event.type == pb.Event.DELETE else event.kv.value.decode("latin-1"),
            "lease": event.kv.lease,
        }
        for event in events
    ]


async def restore_keys(files: Path, client: EtcdClient) -> None:
    """Repeat the recorded changes in an empty etcd, so that each gets its old revision."""
    changes = read_lines(files / "etcd/changes.jsonl")
    for lease in {change["lease"] for change in changes} - {0}:
        await client.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=86_400), soon())
    requests: dict[int, pb.TxnRequest] = {}
    for change in changes:
        operation = requests.setdefault(change["revision"], pb.TxnRequest()).success.add()
        key = change["key"].encode("latin-1")
        if change["value"] is None:
            operation.request_delete_range.key = key
        else:
            value = change["value"].encode("latin-1")
            operation.request_put.MergeFrom(pb.PutRequest(key=key, value=value))
            operation.request_put.lease = change["lease"]
    for revision, request in requests.items():
        assert (await client.call(methods.TXN, request, soon())).header.revision == revision


def read_lines(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def _write_lines(file: Path, lines: Iterable[dict[str, Any]]) -> None:
    file.write_text("".join(f"{json.dumps(line)}\n" for line in lines))


def write_files(directory: Path) -> None:
    directory /= "etcd"
    directory.mkdir()
    (policy := directory / "policy.toml").write_text(POLICY)
    with ExitStack() as stack:
        temporary = stack.enter_context(tempfile.TemporaryDirectory())
        etcd = stack.enter_context(EtcdCluster(Path(temporary)))
        etcd.ctl("put", "/kv~~/id", STORE_ID_PREFIX.decode() + "ab" * 16)
        options = f"--initial-policy={policy}", f"--cluster-key-file={temporary}/key"
        node = stack.enter_context(EtcdKvd(etcd, *options))
        assert answer(node, *FORGOTTEN)["code"] == kv.KV_OK
        asyncio.run(_forget_sessions(EtcdClient(etcd.options)))
        writes = FORGOTTEN, *SESSION_WRITES, *OTHER_WRITES
        codes = [answer(node, *call)["code"] for call in writes]
        assert [code for code in codes if code] == [
            kv.KV_SESSION_UNKNOWN,
            kv.KV_NOT_FOUND,
            kv.KV_INVALID,
        ], codes
        asyncio.run(_seal(EtcdClient(etcd.options)))
        changes = asyncio.run(_read_changes(EtcdClient(etcd.options)))
        _write_lines(directory / "changes.jsonl", changes)
        _write_lines(directory / "answers.jsonl", (answer(node, *call) for call in QUESTIONS))
