"""`SortedMap`, compared with a dictionary and `sorted`."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.kvd.mvcc import sorted_map
from kvstore.kvd.mvcc.sorted_map import SortedMap

pytestmark = pytest.mark.core


@pytest.fixture(autouse=True, scope="module")
def short_parts() -> object:
    """Shrink the map's parts to two keys, so that even a small map has several parts."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_map, "_PART_SIZE", 2)
        patch.setattr(sorted_map, "_BULK_ABOVE", 1)
        yield


KEYS = [b"%02d" % number for number in range(100)]


@given(st.integers(0, 40), st.randoms(use_true_random=False), st.integers(1, 30))
def test_keys_stay_sorted_after_random_changes(size: int, rng: random.Random, steps: int) -> None:
    model = {key: int(key) for key in rng.sample(KEYS, size)}
    sorted_map = SortedMap(b"", dict(model))
    for _ in range(steps):
        free = [key for key in KEYS if key not in model]
        absent = sorted(rng.sample(free, rng.randrange(min(len(free), 30) + 1)))
        if rng.random() < 0.5:
            sorted_map.add_all(absent, list(map(int, absent)))
        else:
            for key in absent:
                sorted_map.add(key, int(key))
        model.update((key, int(key)) for key in absent)
        removed = sorted(rng.sample(sorted(model), rng.randrange(len(model) + 1)))
        if rng.random() < 0.5:
            values = sorted_map.remove_all(removed)
        else:
            values = list(map(sorted_map.remove, removed))
        assert values == [model.pop(key) for key in removed]
        assert sorted_map.entries == model
        assert len(sorted_map) == len(model)
        start = rng.randrange(len(KEYS))
        stop = rng.choice([None, rng.randrange(start + 1, len(KEYS) + 1)])
        span = KEYS[start], None if stop is None or stop == len(KEYS) else KEYS[stop]
        expected = [key for key in KEYS[start:stop] if key in model]
        assert sorted_map.count_below(KEYS[start]) == sum(key < KEYS[start] for key in model)
        assert list(sorted_map.between(*span, reverse=False)) == expected
        assert list(sorted_map.between(*span, reverse=True)) == expected[::-1]
