"""A node's hot keys in shared memory, written by the test."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Self

from kvstore._generated.kv import kv_item
from kvstore.hotcache.layout import Geometry, cache_key_prefix
from kvstore.hotcache.segments import boot_clock, open_reader, stats_name
from kvstore.kvd.cache_writer.node_segment import CacheSegment
from tests.kvstore.client.fake_cluster import Node
from tests.kvstore.hotcache.in_memory_cache import FAR
from tests.kvstore.hotcache.real_segments import writer_of
from tests.support.plugins.machine import require

SIZE = 1 << 18
"""Size of the shared memory in bytes."""

MAX_UNREPORTED_HITS = 96
"""Maximum number of hits that a reader counts before it reports them."""


class SharedKeys:
    """The shared memory segment that a node advertises to its clients.

    Its values differ from the cluster's, so a test can tell where a result came from. By default,
    it belongs to the fake cluster, whose id is 7.
    """

    def __init__(self, node: Node | None = None, *, cluster: int = 7, number: int = 0) -> None:
        require("hot keys")
        self.segment = CacheSegment(
            cluster, number or (node.number if node is not None else 1), Geometry.fitting(SIZE)
        )
        self.name = self.segment.name
        self.writer = writer_of(self.segment)
        # The segment and the leader lease stay valid until `FAR`, and the state is up to date.
        self.writer.published.set_alive(FAR)
        self.writer.published.set_lease(FAR)
        self.writer.published.set_known_current_at(boot_clock())
        if node is not None:
            node.properties.update(cache_segment=self.name, cache_proof=self.segment.proof)

    def set_revision(self, revision: int) -> None:
        """Publish the revision of the shared state."""
        # The revision, the compacted revision, the applied index and the term.
        self.writer.published.set_state((revision, 1, revision, 1))

    def put(
        self, key: bytes, value: bytes | None, *, namespace: bytes = b"", revision: int = 5
    ) -> kv_item | None:
        item = None
        if value is not None:
            item = kv_item(
                key, value, create_revision=1, mod_revision=revision, key_version=2, lease=0
            )
        assert self.writer.put(cache_key_prefix(namespace) + key, item)
        return item

    @contextmanager
    def read_often(self, *keys: bytes) -> Iterator[None]:
        """Read keys in a thread, so that each is reported every few milliseconds."""
        reader, stopped = open_reader(self.name, prefix=cache_key_prefix(b"")), threading.Event()

        def read() -> None:
            while not stopped.wait(0.002):
                for key in keys:
                    for _ in range(MAX_UNREPORTED_HITS + 1):
                        reader.read_under_lease(key)

        thread = threading.Thread(target=read)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def damage(self, offset: int, data: bytes) -> None:
        self.segment.memory.data[offset : offset + len(data)] = data

    def change_owner(self, user: int) -> None:
        """Give the shared memory to another user. This needs root."""
        for name in (self.name, stats_name(self.name)):
            os.chown(f"/dev/shm{name}", user, -1)  # noqa: S108 (where Linux keeps it)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.writer.close()
        self.segment.close()
