"""A write whose reply is lost still counts as the client's own write."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from unittest.mock import patch

import pytest

from kvstore import Store, errors
from kvstore._generated import kv
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.contract.conftest import Nodes
from tests.kvstore.interrupting_relay import InterruptingRelay
from tests.kvstore.service.calls import PROCEDURES

LoseReply = Callable[[str], object]


def end_lease_block(store: Store, key: str, lose_reply: LoseReply) -> None:
    with store.lease(60) as lease:
        store.put(key, "v", lease=lease.id)
        lose_reply("KV_LEASE_REVOKE")


def release_lock(store: Store, key: str, lose_reply: LoseReply) -> None:
    with store.lock(key, ttl=60):
        lose_reply("KV_LEASE_REVOKE")


def revoke_lease(store: Store, key: str, lose_reply: LoseReply) -> None:
    lease, _ = store.lease_grant(60)
    store.put(key, "v", lease=lease)
    lose_reply("KV_LEASE_REVOKE")
    with suppress(errors.LeaseNotFoundError):  # etcd keeps no receipt for a revocation
        store.lease_revoke(lease)


def delete_key(store: Store, key: str, lose_reply: LoseReply) -> None:
    store.put(key, "v")
    lose_reply("KV_DELETE")
    store.delete(key)


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("write", [end_lease_block, release_lock, revoke_lease, delete_key])
def test_read_with_max_age_sees_write_without_reply(
    nodes: Nodes, name: str, library: str, write: Callable[[Store, str, LoseReply], None]
) -> None:
    """A lagging node answers such a read unless its `min_revision` includes the write."""
    port = int(nodes.second.server.rpartition(":")[2])
    revisions: list[int] = []
    with (
        InterruptingRelay(port, kv.KV_V1.program) as relay,
        LIBRARIES[library]() as connect,
        connect(f"127.0.0.1:{relay.port}", timeout=30) as store,
        connect(nodes.first.server, timeout=30) as witness,
    ):

        def lose_reply(procedure: str) -> None:
            def record_revision() -> None:
                revisions.append(witness.put(name, "after").revision - 1)

            relay.interrupt_call(PROCEDURES[procedure].number, record_revision, is_executed=True)

        write(store, name, lose_reply)
        with patch.object(kv, "kv_request_header", wraps=kv.kv_request_header) as make_header:
            store.get(name, max_age=60)
    (revision,) = revisions
    calls = make_header.call_args_list  # those of an in-memory node have no keywords
    assert max(call.kwargs.get("min_revision", 0) for call in calls) >= revision
