"""Properties of the cache policy, for all sequences of misses, hits and evictions."""

import gc
from array import array

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.hot_keys import GETS_AFTER_SHIFT, Bucketed, Workload
from kvstore.kvd.cache_writer.admission import MAX_SCORE, Admission

pytestmark = pytest.mark.core

BUCKETS = 3
WAYS = st.sampled_from([1, 2, 8, 16])
MAX_SLOTS = BUCKETS * 16
FINGERPRINTS = st.integers(1, 2**64 - 1)


def policies(ways: int) -> tuple[Admission, Admission]:
    return Admission(BUCKETS * ways, ways), Admission(BUCKETS * ways, ways)


@given(
    ways=WAYS,
    rounds=st.lists(
        st.tuples(
            st.integers(0, BUCKETS - 1),
            st.binary(min_size=MAX_SLOTS, max_size=MAX_SLOTS),
            FINGERPRINTS,
        ),
        max_size=30,
    ),
)
def test_victim_is_deterministic_and_in_bucket(ways, rounds):
    first, second = policies(ways)
    for bucket, hit, fingerprint in rounds:
        hits = bytearray(hit[: BUCKETS * ways])
        hits_copy = bytearray(hits)
        assert first.should_admit(fingerprint) == second.should_admit(fingerprint)
        way = first.victim(bucket, hits)
        assert 0 <= way < ways
        assert (way, hits) == (second.victim(bucket, hits_copy), hits_copy)
        bucket_slots = slice(bucket * ways, (bucket + 1) * ways)
        for slot, (was, now) in enumerate(zip(hit, hits, strict=False)):
            assert now in (
                (was, 0) if slot in range(bucket_slots.start, bucket_slots.stop) else (was,)
            )


@given(ways=WAYS, fingerprints=st.lists(FINGERPRINTS, unique=True, max_size=200))
def test_scan_is_not_admitted(ways, fingerprints):
    policy, _ = policies(ways)
    assert not any(map(policy.should_admit, fingerprints))
    # The policy's memory does not grow with the number of keys.
    buffers = [
        referent for referent in gc.get_referents(policy) if isinstance(referent, array | bytearray)
    ]
    size = sum(memoryview(buffer).nbytes for buffer in buffers)
    assert size == BUCKETS * (ways * (8 + 1) + 1)  # a ghost and a score per slot, and a hand


@pytest.mark.core(False)
@given(ways=WAYS, fingerprints=st.lists(FINGERPRINTS, unique=True, min_size=MAX_SLOTS + 1))
def test_new_ghosts_replace_old_ones(ways, fingerprints):
    """Ghosts are the fingerprints of keys that were requested, but not admitted."""
    policy, _ = policies(ways)
    for fingerprint in fingerprints:
        assert not policy.should_admit(fingerprint)
        assert policy.should_admit(fingerprint)  # even if all places were taken
    assert not all(map(policy.should_admit, fingerprints))


@given(hit=st.sets(st.integers(0, 7), max_size=7))
def test_hit_slots_are_not_evicted(hit):
    policy = Admission(8, 8)
    for _ in range(50):
        hits = bytearray(way in hit for way in range(8))
        assert policy.victim(0, hits) not in hit


@pytest.mark.parametrize("rounds_hit", range(6))
def test_key_survives_one_round_per_hit(rounds_hit):
    policy = Admission(2, 2)
    for _ in range(rounds_hit):
        assert policy.victim(0, bytearray([1, 0])) == 1
    victims = [policy.victim(0, bytearray(2)) for _ in range(MAX_SCORE + 1)]
    assert victims.index(0) == min(rounds_hit, MAX_SCORE)


@pytest.mark.parametrize("ways", [2, 8, 16])
def test_coldest_slot_is_evicted(ways):
    for cold in range(ways):
        policy = Admission(ways, ways)
        for _ in range(MAX_SCORE + 1):
            assert policy.victim(0, bytearray(way != cold for way in range(ways))) == cold
        assert policy.victim(0, bytearray(b"\1" * ways)) == cold


@pytest.mark.parametrize(("slots", "ways"), [(0, 8), (8, 0), (4, 8), (12, 8), (256, 256), (-8, 8)])
def test_invalid_slot_count_is_rejected(slots, ways):
    with pytest.raises(ValueError, match=f"^{slots} slots do not divide into buckets of {ways}$"):
        Admission(slots, ways)


KEYS = 100_000
SLOTS = 992  # 1 % of the keys, rounded down to whole buckets


@pytest.fixture(scope="module")
def workload() -> Workload:
    return Workload(KEYS)


def cache(ways: int, memo: int = 0) -> Bucketed:
    # A scan requests another `KEYS` keys, hence `2 * KEYS`.
    return Bucketed(Admission(SLOTS, ways), SLOTS, ways, keys=2 * KEYS, memo=memo)


@pytest.mark.core(False)
@pytest.mark.parametrize(("ways", "memo"), [(8, 0), (16, 0), (16, SLOTS // 10)])
def test_hit_ratio_is_close_to_ideal_lfu(workload, ways, memo):
    """Check the hit ratio in percent. Of the `memo` hottest keys, only one hit in 64 is visible."""
    assert workload.warm(cache(ways, memo)) > workload.ideal - 3


@pytest.mark.core(False)
@pytest.mark.parametrize("ways", [8, 16])
def test_hit_ratio_after_scan_and_shift(workload, ways):
    bucketed_cache = cache(ways)
    usual_ratio = workload.warm(bucketed_cache)
    # The limits are in percentage points of the hit ratio. `after` is keyed by gets per slot.
    assert workload.scan(bucketed_cache) < 2
    after = dict(zip(GETS_AFTER_SHIFT, workload.shift(bucketed_cache), strict=True))
    assert after[5] > usual_ratio - 15
    assert after[40] > usual_ratio - 3
