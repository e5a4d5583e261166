"""Just enough of etcd's file format to find the members, revision and stores in a snapshot.

A snapshot is a database of go.etcd.io/bbolt: a B+tree of buckets, which are B+trees of keys. A
page has a header of 16 bytes, followed by elements of 16 bytes in the order of their keys.
"""

import re
import struct
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

from kvstore.kvd.engine.etcd import STORE_ID_PREFIX

_STORE_ID: Final = re.compile(STORE_ID_PREFIX + rb"([0-9a-f]{32})")

_BRANCH_PAGE: Final = 1
"""The flag of a page whose elements point to other pages."""


def read_store_ids(file: BinaryIO) -> frozenset[bytes]:
    """Return the ids of all stores in a snapshot.

    The tree is ordered by revision, so searching its bytes is much faster than visiting each key.
    """
    file.seek(0)
    ids, data = set[bytes](), b""
    while piece := file.read(1 << 20):
        data = data[-len(STORE_ID_PREFIX) - 32 :] + piece  # an id may span two pieces
        ids.update(_STORE_ID.findall(data))
    return frozenset(ids)


def read_members_and_revision(file: BinaryIO) -> tuple[set[bytes], int]:
    """Return the ids of all present and past members, and the revision.

    Damage raises `struct.error`, `KeyError`, `OSError`, `ValueError` or `RecursionError`.
    """

    def read(layout: str, offset: int) -> tuple[Any, ...]:
        file.seek(offset)
        return struct.unpack(layout, file.read(struct.calcsize(layout)))

    def read_tree(page: int) -> Iterator[tuple[bytes, int]]:
        """Yield each key with the offset of its value, the last key first."""
        flags, count = read("<8xHH", page)
        for element in range(page + 16 * count, page, -16):
            if flags == _BRANCH_PAGE:
                yield from read_tree(read("<8xQ", element)[0] * page_size)
            else:
                distance, size = read("<4xIH", element)
                yield read(f"{size}s", element + distance)[0], element + distance + size

    def read_bucket(name: bytes) -> Iterator[tuple[bytes, int]]:
        (page_id,) = read("<Q", buckets[name])
        return read_tree(page_id * page_size or buckets[name] + 16)  # a small bucket is inline

    page_size, root = read("<24xI4xQ", 0)  # in a snapshot, the first meta page is the current one
    buckets = dict(read_tree(root * page_size))
    members = {key for name in (b"members", b"members_removed") for key, _ in read_bucket(name)}
    # Keys begin with their revision. As a compaction may have removed the last ones, etcd also
    # considers the revision of that (server/storage/mvcc/kvstore.go, `restore`).
    last_key, _ = next(read_bucket(b"key"), (b"", 0))
    compactions = [read(">Q", at)[0] for key, at in read_bucket(b"meta") if b"CompactRev" in key]
    return members, max(1, int.from_bytes(last_key[:8]), *compactions)
