"""The keys of the benchmarks, and a way to make a node publish them."""

import time
from collections.abc import Sequence

from kvstore.client._generated.store import CachedStore

VALUE_BYTES = 256
MAX_WARM_UP = 20.0
LARGE_CACHE = f"--cache-size={32 << 20}"
"""The option of kvd with which 1,000 keys fit without evictions, even in a container."""


def keys(count: int, kind: str = "hot") -> list[bytes]:
    """Return keys of one kind. Different kinds have no key in common."""
    return [b"%b-%06d" % (kind.encode(), number) for number in range(count)]


def value(key: bytes) -> bytes:
    """Return the value of a key, which is different for each."""
    return key.ljust(VALUE_BYTES, b".")


def warm(store: CachedStore, keys: Sequence[bytes]) -> None:
    """Read keys until all are in shared memory. Raises `RuntimeError` if that takes too long."""
    deadline = time.monotonic() + MAX_WARM_UP
    while time.monotonic() < deadline:
        old_fallbacks = store.cache.fallbacks
        for key in keys:
            store.get(key, consistency="lease")
        if store.cache.fallbacks == old_fallbacks:
            return
        time.sleep(0.01)
    raise RuntimeError(f"not all keys are in shared memory: {store.cache.reason or 'some missed'}")
