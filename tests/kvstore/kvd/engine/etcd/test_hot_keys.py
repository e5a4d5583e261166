"""The cache in front of a model of etcd."""

import random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.change_feed import Change, ChangeFeed, Scope
from kvstore.kvd.engine.etcd.hot_keys import EtcdHotKeys
from kvstore.kvd.engine.etcd.key_space import KeySpace
from tests.kvstore.hotcache.in_memory_cache import SimulatedSegment
from tests.kvstore.kvd.engine.etcd.fake_client import response

pytestmark = pytest.mark.core


@pytest.mark.parametrize("seed", range(3))
def test_hints_never_change_a_result(seed: int) -> None:
    """Gets are older or newer than the feed, but each hit is the state at the feed's revision."""
    rng = random.Random(seed)  # noqa: S311 (must be reproducible)
    keys = [b"%d" % number for number in range(20)]
    states: list[dict[bytes, Any]] = [dict.fromkeys(keys)]
    events = []
    for revision, key in enumerate(rng.choices(keys, k=600), 1):
        value = rng.randbytes(rng.choice((0, 4, 4, 600)))
        pair = pb.KeyValue(key=b"/kv/" + key, value=value, mod_revision=revision)
        events.append(pb.Event(kv=pair, type=pb.Event.PUT if value else pb.Event.DELETE))
        states.append(states[-1] | {key: KeySpace("/kv/").item(pair) if value else None})
    segment: Any = SimulatedSegment(rng.randrange)
    watches: Any = SimpleNamespace(client=None)
    feed = watches.feed = ChangeFeed(
        watches.client, Scope(b"/kv/", b"/kv0", prev_kv=False), first=1
    )
    hot_keys, reader, hits = EtcdHotKeys(segment, watches, "/kv/"), segment.reader(lambda: 1), 0
    hot_keys.apply([])
    while batch := events[feed.revision :][: rng.randint(1, 6)]:
        segment.write_random_hints(rng)
        segment.publisher.tick(1)
        hot_keys.apply(feed._receive(response(0, *batch)))  # noqa: SLF001
        for key in rng.choices(keys, k=8):
            segment.write_random_hints(rng)
            revision = min(max(feed.revision + rng.randint(-9, 9), 0), len(events))
            hot_keys.record(b"", key, states[revision][key], revision)
        for key, item in states[feed.revision].items():
            if (hit := reader.read_serializable(key)) is not None:
                assert (hit.item and hit.item.value) == (item and item.value)
                hits += 1
    segment.sweep()
    assert hits > 500


def test_similar_key_of_other_program_is_not_cached() -> None:
    """The feed also has the keys from /kv0 to /kv~, and /kv2k ends like /kv/k."""
    segment: Any = SimulatedSegment(random.Random(0).randrange)  # noqa: S311 (reproducible)
    feed = ChangeFeed(Mock(), Scope(b"/kv/", b"/kv\x7f", prev_kv=False), first=1)
    hot_keys, reader = EtcdHotKeys(segment, Mock(feed=feed), "/kv/"), segment.reader(lambda: 1)
    hot_keys.apply([])
    segment.publisher.tick(1)
    values = []
    for key in b"/kv/k", b"/kv2k":
        segment.publisher.cache.put_many([(b"\0k", None)])
        assert reader.read_serializable(b"k") is not None
        event = pb.Event(kv={"key": key, "value": b"v"})
        hot_keys.apply([Change(1, key, event, size=0, converted={})])
        hit = reader.read_serializable(b"k")
        values.append(hit and hit.item and hit.item.value)
    segment.sweep()
    assert values == [b"v", None]
