"""The ways in which editors and shells save a text file."""

from __future__ import annotations

import codecs
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

WAYS: Final[dict[str, Callable[[str], bytes]]] = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian UTF-16": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "blank lines at the end": lambda text: f"{text}\n \r\n\n".encode(),
    "no final newline": lambda text: text.removesuffix("\n").encode(),
}

for_each_way_to_save: Final = pytest.mark.parametrize("save", WAYS.values(), ids=WAYS)
"""Passes a test the function `save`, which returns the bytes of a file with the given text."""


def with_stray_byte(text: str) -> bytes:
    """Return a file in UTF-8, but with Latin-1's `é` in place of each `¤`."""
    return text.encode().replace("¤".encode(), b"\xe9")
