"""Decoding of users' text, which all readers share."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from _sunrpc_stdlib.text_files import TextError, check_text, decode_text, read_limited

pytestmark = pytest.mark.core

LINES = st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\0\r\n\ufeff")))


@given(LINES, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]), st.sampled_from(["\n", "\r\n"]))
def test_text_survives_saving(lines, encoding, line_end):
    assert check_text(decode_text(line_end.join(lines).encode(encoding))) == "\n".join(lines)


@pytest.mark.parametrize(
    "data",
    [
        b"a\r\n\xef\xbf\xbd\ncaf\xe9\n",
        "a\nb\nc".encode("utf-16")[:-1],
        "a\nb\n\ud800c\n".encode("utf-16", "surrogatepass"),
    ],
)
def test_stray_byte_is_reported_with_its_line(data):
    with pytest.raises(TextError, match=r"^line 3: this is not valid UTF-8 or UTF-16"):
        check_text(decode_text(data))


@pytest.mark.parametrize("size", [0, 3, 1 << 16, 1 << 20])
def test_limit_is_exact(size):
    assert read_limited(io.BytesIO(bytes(size)), size) == bytes(size)
    with pytest.raises(TextError, match=f"longer than {size} bytes"):
        read_limited(io.BytesIO(bytes(size + 1)), size)


def test_limit_reserves_no_memory():
    assert read_limited(io.BufferedReader(io.BytesIO(b"abc")), 1 << 60) == b"abc"
