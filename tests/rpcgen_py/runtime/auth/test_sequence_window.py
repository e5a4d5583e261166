"""The sequence window of RPCSEC_GSS, compared with a set of all numbers."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rpcgen_py.runtime.auth.sequence_window import SequenceWindow

pytestmark = pytest.mark.core


@given(st.lists(st.integers(0, 40)))
@example([*range(20), 12, 19])
@example([1, 0, 0, 9, 1, 2, 2, 8, 17, 9, 10, 10])
def test_sequence_number_is_accepted_once_in_window(numbers: list[int]) -> None:
    window = SequenceWindow(8)
    seen: set[int] = set()
    for number in numbers:
        is_new = number not in seen and number > max(seen, default=-1) - 8
        assert window.accept(number) is is_new
        seen.add(number)
