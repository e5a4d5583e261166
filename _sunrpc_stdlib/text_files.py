"""The one way to read text that a user has written or saved.

The text may be UTF-8 or UTF-16, with or without a byte order mark, and with any line ends. Decoding
never fails: bytes that are not valid become `STRAY`, because only the reader of a format knows
where they do no harm. That reader calls `check_text` on everything but the comments.
"""

import codecs
import json
from io import BufferedReader, BytesIO, TextIOWrapper
from typing import BinaryIO, Final, cast

STRAY: Final = "\udcff"
"""Stands for bytes that are not valid text. Unlike U+FFFD, this surrogate is in no valid file."""

STRAY_PROBLEM: Final = "this is not valid UTF-8 or UTF-16; save the file as UTF-8"

MAX_INPUT_SIZE: Final = 256 << 20
"""Maximum number of bytes that are read into memory, unless a format has a lower limit."""

_CHUNK_SIZE: Final = 1 << 16

# The built-in "surrogateescape" would still raise an error for damaged UTF-16.
codecs.register_error(__name__, lambda error: (STRAY, cast("UnicodeDecodeError", error).end))


class TextError(ValueError):
    """Input is too large, or is not text. The caller adds the name of the file."""


def open_text(file: BinaryIO) -> TextIOWrapper:
    """Return the text of a buffered file as a stream, with `\\n` line ends. It closes `file`."""
    return TextIOWrapper(file, json.detect_encoding(cast("BufferedReader", file).peek(4)), __name__)


def decode_text(data: bytes) -> str:
    """Return the text in the bytes of a file."""
    return open_text(BufferedReader(BytesIO(data))).read()


def read_limited(file: BinaryIO, max_size: int = MAX_INPUT_SIZE) -> bytes:
    """Return the rest of a file. Raises `TextError` if that has more than `max_size` bytes."""
    data = BytesIO()
    # One large read would reserve `max_size` bytes, however short the file is.
    while data.write(file.read(_CHUNK_SIZE)) == _CHUNK_SIZE and data.tell() <= max_size:
        pass
    if data.tell() > max_size:
        raise TextError(f"the input is longer than {max_size} bytes, the limit")
    return data.getvalue()


def check_text(text: str, first_line: int = 1) -> str:
    """Return `text`. Raises `TextError`, which names the line, if it has a stray byte."""
    if STRAY in text:
        line = first_line + text.count("\n", 0, text.index(STRAY))
        raise TextError(f"line {line}: {STRAY_PROBLEM}")
    return text


def mark_stray_bytes(comment: str) -> str:
    """Return text that can be stored or shown, with U+FFFD in place of each stray byte."""
    return comment.replace(STRAY, "\ufffd")
