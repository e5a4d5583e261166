"""The rules that etcd's clients rely on when they watch, and when they resume a watch."""

import asyncio
import http.client
import json
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.kvd.api.etcd_compat.translation import MAX_RESPONSE, GrpcCode
from tests.kvstore.cluster import Server, started, within
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import Stream, grpc_stream
from tests.kvstore.kvd.api.etcd_compat.json_calls import put, under
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, ApiNode, decode, encode
from tests.kvstore.kvd.api.http.http2_client import connect_http2

ALL_WATCHES = -1
"""The id in the response to a request for progress."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


@contextmanager
def json_stream(port: int, *requests: dict[str, Any], **headers: str) -> Iterator[Iterator[Any]]:
    """Yield the results of a JSON watch with several requests, or its error."""
    with closing(http.client.HTTPConnection("localhost", port, timeout=60)) as client:
        client.request("POST", "/v3/watch", "\n".join(map(encode, requests)), headers)
        messages = (decode(json.loads(line)) for line in client.getresponse())
        yield (message.get("result", message) for message in messages)


# ---------------------------------------------------------------------- whole revisions


def delete_large_keys(node: ApiNode, prefix: bytes, count: int) -> dict[str, Any]:
    """Delete keys of 1 MB in one revision. Return the request that watches their old values."""
    with kvstore.connect(node.server, timeout=60) as store:
        for number in range(count):
            store.put(b"%b/%d" % (prefix, number), bytes(1_000_000))
        revision = store.delete(prefix=prefix + b"/").revision
    return {**under(prefix), "start_revision": revision, "prev_kv": True}


def test_revision_is_split_only_on_request(node: ApiNode) -> None:
    create = delete_large_keys(node, b"whole", count=6)  # more than a reply of the store has
    requests = [{"create_request": {**create, "fragment": wish}} for wish in (True, False, True)]
    with json_stream(node.http_port, *requests) as results:
        responses = (result for result in results if "events" in result)
        shapes = [
            (result.get("watch_id", 0), len(result["events"]), result.get("fragment", False))
            for _, result in zip(range(13), responses, strict=False)
        ]
    shapes.remove((1, 6, False))
    # Go's client drops the responses that come between the fragments of another watch.
    assert sorted([shapes[:6], shapes[6:]]) == [
        [*[(watch_id, 1, True)] * 5, (watch_id, 1, False)] for watch_id in (0, 2)
    ]


@pytest.mark.deep
def test_too_large_revision_cancels_only_its_watch(node: ApiNode) -> None:
    create = delete_large_keys(node, b"huge", count=MAX_RESPONSE // 1_000_000 + 1)
    requests = {"create_request": {"key": b"small"}}, {"create_request": create}
    with json_stream(node.http_port, *requests) as results:
        assert [next(results)["created"] for _ in requests] == [True, True]
        result = next(results)
        assert (result["watch_id"], result["canceled"], "events" in result) == (1, True, False)
        assert "ask for fragments" in result["cancel_reason"]
        put(node, b"small")
        assert next(results)["events"][0]["kv"]["key"] == b"small"


# ---------------------------------------------------------------------- progress


async def test_progress_is_answered_once_for_all_watches(node: ApiNode) -> None:
    async with grpc_stream(node.http_port) as stream:
        for key in b"quiet", b"still":
            await stream.create(key=key, progress_notify=True)
        for _ in range(3):
            revision = put(node, b"other")
            stream.send(progress_request={})
            response = await stream.receive()
            assert (response.watch_id, response.header.revision) == (ALL_WATCHES, revision)
        put(node, b"quiet")
        assert (await stream.receive()).events


def test_progress_follows_earlier_events(node: ApiNode) -> None:
    first, last = put(node, b"early"), put(node, b"other")
    create = {"create_request": {"key": b"early", "start_revision": first}}
    with json_stream(node.http_port, create, {"progress_request": {}}) as results:
        _, events, progress = next(results), next(results), next(results)
    assert events["events"][0]["kv"]["mod_revision"] == first
    assert (progress["watch_id"], progress["header"]["revision"]) == (ALL_WATCHES, last)


async def test_progress_waits_for_no_future_watch(node: ApiNode) -> None:
    async with grpc_stream(node.http_port) as stream:
        stream.send(progress_request={})
        await stream.create(key=b"later", start_revision=1 << 40)
        stream.send(progress_request={})
        stream.send(cancel_request={"watch_id": 0})
        assert (await stream.receive()).canceled


async def test_progress_is_exact_while_keys_change(node: ApiNode) -> None:
    async def write(key: str) -> None:
        for _ in range(100):
            await store.put(key, "")

    async with (
        kvstore.connect_async(node.server, timeout=60) as store,
        grpc_stream(node.http_port) as stream,
    ):
        start = put(node, b"other")
        for key in b"busy/a", b"busy/b", b"busy/never":
            await stream.create(key=key)
        writers = asyncio.gather(*map(write, ["busy/a", "busy/b"] * 2))
        revisions: list[int] = []
        while len(revisions) < 400:
            stream.send(progress_request={})
            while (response := await stream.receive()).watch_id != ALL_WATCHES:
                revisions += (event.kv.mod_revision for event in response.events)
                assert revisions[-1] <= response.header.revision
            # Each revision changes a watched key.
            assert sorted(revisions) == [*range(start + 1, response.header.revision + 1)]
        await writers


# ---------------------------------------------------------------------- the end of a watch


async def test_watch_continues_after_the_last_request(node: ApiNode) -> None:
    async with grpc_stream(node.http_port) as stream:
        stream.send(create_request={"key": b"half"})
        stream.stop_sending()
        await stream.receive()
        revision = put(node, b"half")
        assert (await stream.receive()).events[0].kv.mod_revision == revision


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"watch_id": 7}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ({"range_end": b"z" * 9000}, "etcdserver: request is too large"),
    ],
)
async def test_rejected_watch_ends_no_other(
    node: ApiNode, fields: dict[str, Any], reason: str
) -> None:
    async with grpc_stream(node.http_port) as stream:
        await stream.create(key=b"k", watch_id=7)
        response = await stream.create(key=b"k", **fields)
        assert (response.watch_id, response.created, response.canceled) == (-1, True, True)
        assert response.cancel_reason.startswith(reason)
        put(node, b"k")
        assert (await stream.receive()).watch_id == 7


def test_watch_cannot_start_before_the_compacted_revision(node: ApiNode) -> None:
    old, oldest = put(node, b"compacted", b"1"), put(node, b"compacted", b"2")
    node.call("kv/compaction", revision=oldest)
    create = {"key": b"unchanged", "start_revision": old}
    with json_stream(node.http_port, {"create_request": create}) as results:
        _, result = results  # the stream ends with its last watch
    assert (result["canceled"], result["compact_revision"]) == (True, oldest)
    create = {"key": b"compacted", "start_revision": oldest, "prev_kv": True}
    with json_stream(node.http_port, {"create_request": create}) as results:
        _, (event,) = next(results), next(results)["events"]
    assert (event["kv"]["value"], "prev_kv" in event) == (b"2", False)


@pytest.mark.deep
@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
async def test_only_watches_with_hasleader_end_without_a_leader(tmp_path: Path) -> None:
    no_leader = GrpcCode.UNAVAILABLE, "etcdserver: no leader"
    with ApiCluster(tmp_path) as cluster:
        survivor, port = Server(cluster.nodes[1].server), int(cluster.endpoints[0].split(":")[1])
        survivor.ctl("put", "boss/1", "old")
        # Unlike `etcdctl watch`, this command does not send `hasleader`.
        with started("etcdctl", "elect", "--listen", "boss", env=cluster.environment) as observer:
            assert [observer.stdout.readline() for _ in range(2)] == ["boss/1\n", "old\n"]
            async with connect_http2(port) as client:
                patient, impatient = Stream(client), Stream(client, hasleader="true")
                for stream in patient, impatient:
                    await stream.create(key=b"boss/1")
                for number in 2, 3:
                    cluster.nodes[number].kill()
                assert await impatient.error() == no_leader
                assert await Stream(client, hasleader="true").error() == no_leader
                with json_stream(port, **{"Grpc-Metadata-hasleader": "true"}) as results:
                    assert next(results)["error"]["message"] == no_leader[1]
                assert (await patient.create(key=b"boss/1")).created
                patient.send(progress_request={})
                assert (await patient.receive()).watch_id == ALL_WATCHES
                cluster.start(2, 3)
                assert within(60, lambda: survivor.status().leader.id)
                survivor.ctl("put", "boss/1", "new")
                assert {(await patient.receive()).watch_id for _ in range(2)} == {0, 1}
            assert [observer.stdout.readline() for _ in range(2)] == ["boss/1\n", "new\n"]
