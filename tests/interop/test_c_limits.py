"""The C library at its limits for replies, which a fuzzer's short inputs don't reach."""

import struct
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from kvstore._generated import kv
from tests.interop.c_library import CLibrary
from tests.interop.c_operations import (
    ACCEPTED,
    Call,
    Operations,
    answering,
    encode_reply,
    fragment,
)
from tests.kvstore.kvctl.scripted_server import (
    commit,
    error,
    item,
    members_at,
    range_result,
    serving,
    status_fields,
)
from tests.support.environment.certificates import authority

KV_BAD_REPLY = -3
RECORD_MAX, FRAGMENTS_MAX = 16 << 20, 1 << 16
STATUS = 1
VALUE = encode_reply("GET", item(b"k", b"v"))
NO_MEMBERS = encode_reply("STATUS", status_fields())


def after_status(
    answer: Callable[[Call], bytes], status: bytes = NO_MEMBERS
) -> Callable[[Call], bytes]:
    return lambda call: fragment(call.xid + status) if call.procedure == STATUS else answer(call)


@pytest.mark.parametrize(("excess", "code"), [(0, kv.KV_OK), (1, KV_BAD_REPLY)])
def test_size_of_record(operations: Operations, excess: int, code: int) -> None:
    def answer(call: Call) -> bytes:
        half = (call.xid + VALUE).ljust(RECORD_MAX // 2, b"\0")
        return fragment(half, is_last=False) + fragment(bytes(len(half) + excess))

    with answering(after_status(answer)) as server:
        assert operations.run("get", server)[0] == code


@pytest.mark.parametrize(("excess", "code"), [(0, kv.KV_OK), (1, KV_BAD_REPLY)])
def test_number_of_fragments(operations: Operations, excess: int, code: int) -> None:
    empty = fragment(b"", is_last=False) * (FRAGMENTS_MAX - 1 + excess)
    with answering(after_status(lambda call: empty + fragment(call.xid + VALUE))) as server:
        assert operations.run("get", server)[0] == code


def test_reply_with_the_most_items(operations: Operations) -> None:
    """Such short items need more room than the library guesses at first."""
    page = encode_reply("RANGE", range_result(*[item(b"")] * kv.KV_ITEMS_MAX))
    with answering(after_status(lambda call: fragment(call.xid + page))) as server:
        assert operations.run("list", server) == (kv.KV_OK, "")


def test_last_of_the_most_members_is_tried(operations: Operations) -> None:
    """With the most configured servers, too. Each member but the last fails at once."""
    failure = encode_reply("GET", error(kv.KV_NO_QUORUM, "cut off"))
    leaderless = encode_reply("STATUS", status_fields() | {"leader": kv.kv_node(0, "")})
    cut_off = after_status(lambda call: fragment(call.xid + failure), leaderless)
    with ExitStack() as stack:
        members = [stack.enter_context(answering(cut_off)) for _ in range(kv.KV_NODES_MAX - 1)]
        healthy = after_status(lambda call: fragment(call.xid + VALUE))
        members.append(stack.enter_context(answering(healthy)))
        status = encode_reply("STATUS", status_fields(members_at(*members)))
        first = stack.enter_context(answering(after_status(cut_off, status)))
        assert operations.run("get", ",".join([first] * kv.KV_NODES_MAX)) == (kv.KV_OK, "")


def test_too_many_members(operations: Operations) -> None:
    member = struct.pack(">QI4sII", 1, 3, b"a:1", 1, 1)
    members = (kv.kv_member(kv.kv_node(1, "a:1"), voter=True, reachable=True),)
    status = encode_reply("STATUS", status_fields(members))
    for count, code in (kv.KV_NODES_MAX, kv.KV_OK), (kv.KV_NODES_MAX + 1, KV_BAD_REPLY):
        longer = status.replace((1).to_bytes(4) + member, count.to_bytes(4) + member * count)
        with answering(after_status(lambda call: fragment(call.xid + VALUE), longer)) as server:
            assert operations.run("get", server)[0] == code


def test_process_is_stopped_beyond_its_timeout(operations: Operations) -> None:
    """The write has left and its reply has arrived, so there is no reason to fail."""
    script = {"STATUS": status_fields(), "PUT": {"commit": commit(1), "previous": None}}
    procedure = str(kv.KV_V1.KV_PUT.number)
    with serving(script) as (server, _):
        assert operations.run("put", server, STOP_AFTER=procedure) == (kv.KV_OK, "")


def test_node_runs_out_of_time_within_a_revision(operations: Operations) -> None:
    """A node that fetches events from etcd stops after `wait_ms`, also with KV_WATCH_NO_WAIT."""
    position = kv.kv_watch_position(revision=5, offset=1)
    event = kv.kv_event(kind=kv.KV_EVENT_PUT, item=item(b"k"), previous=None)
    replies = [{"events": events, "next": position} for events in ((event,), ())]
    with serving({"STATUS": status_fields(), "WATCH": replies}) as (server, node):
        assert operations.run("watch", server)[0] == kv.KV_UNAVAILABLE
    last_poll = node.calls["WATCH"][-1]
    assert (last_poll.flags, last_poll.wait_ms) == (kv.KV_WATCH_NO_WAIT, 0)


def test_plain_text_after_starttls_is_rejected(operations: Operations, library: CLibrary) -> None:
    """Otherwise, the library would take it for the first encrypted reply."""
    if not library.has_tls:
        pytest.skip("needs OpenSSL's headers")
    offer = struct.pack(">4I8sI", 1, 0, 0, 8, b"STARTTLS", 0)

    def inject(call: Call) -> bytes:
        next_xid = (int.from_bytes(call.xid) + 2).to_bytes(4)
        return fragment(call.xid + offer) + fragment(next_xid + ACCEPTED)

    with answering(inject) as server:
        code, text = operations.run("get", server, KVCTL_TLS_CA=authority().file)
    assert code == KV_BAD_REPLY
    assert "malformed" in text
