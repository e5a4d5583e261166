"""Errors of work that no caller waits for."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore.hotcache.interfaces import SegmentError
from kvstore.kvd.cache_writer.segment_lifecycle import SegmentKeeper
from kvstore.kvd.service.event_feed import EventFeed
from tests.kvstore.cluster import eventually
from tests.kvstore.hotcache.in_memory_cache import InMemoryCache

pytestmark = pytest.mark.core


async def test_missing_segment_after_new_policy_is_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("kvstore.kvd.cache_writer.segment_lifecycle.RETRY_INTERVAL", 0.001)
    cache, create = InMemoryCache(), Mock(side_effect=SegmentError("no space"))
    keeper = SegmentKeeper(Mock(header=cache.header, memory=cache.memory), create)
    keeper.start()
    keeper.restrict_shared_keys(lambda *_: True)
    await eventually(lambda: create.call_count > 2)
    await keeper.stop()
    assert caplog.text.count("hot keys are not shared now: no space") == 1


async def test_crashed_loop_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    """On its own, asyncio says nothing for as long as the task's owner refers to it."""
    errors: list[Any] = []
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "call_exception_handler", errors.append)
    bug = KeyError("bug")
    feed = EventFeed(Mock(state_machine=Mock(revision=1), start_watch=Mock(side_effect=bug)))
    feed.start()
    await eventually(lambda: errors)
    assert errors[0]["exception"] is bug
