"""The search in a caller's ranges, compared with trying each one."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.kvd.access.allowed_ranges import AllowedRanges

KEYS = [b"a", b"a\0", b"aa", b"ab", b"b", b"b\xff", b"c", b"\xff"]
spans = st.tuples(st.sampled_from([b"", *KEYS]), st.sampled_from([None, *KEYS]))


@given(st.lists(spans, max_size=6))
def test_range_is_included_if_one_range_contains_it(allowed):
    ranges = AllowedRanges(allowed)
    for start in b"", *KEYS:
        for stop in None, *KEYS:
            expected = any(
                first <= start and (end is None or (stop is not None and stop <= end))
                for first, end in allowed
            )
            assert ranges.includes(start, stop) == expected, (start, stop)
