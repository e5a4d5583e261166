"""Tables for a terminal."""

from collections.abc import Iterable, Sequence
from typing import Final

_SPARE_WIDTH: Final = 80
"""The number of characters by which a column may be wider than twice its average cell."""


def table(titles: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return rows in aligned columns below their titles, with control characters escaped.

    A cell that is far wider than the others shifts the rest of its own row instead of widening the
    column, so that the size of a table is proportional to its data.
    """
    cells = [[*titles], *([cell(value) for value in row] for row in rows)]
    for column in range(len(titles) - 1):  # the last one needs no padding, and may be very wide
        widths = [_width(row[column]) for row in cells]
        limit = 2 * sum(widths) / len(widths) + _SPARE_WIDTH
        column_width = max(width for width in widths if width <= limit)
        for row, width in zip(cells, widths, strict=True):
            row[column] += " " * (column_width - width)
    return "\n".join("  ".join(row).rstrip() for row in cells)


def cell(value: object) -> str:
    """Return a value as one line of text; a dash for None (missing or unknown)."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, bytes):
        value = value.decode("utf-8", "backslashreplace")
    text = str(value)
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _width(text: str) -> int:
    """Return the number of terminal columns that `text` occupies."""
    if text.isascii():
        return len(text)
    import unicodedata

    wide = sum(unicodedata.east_asian_width(character) in "WF" for character in text)
    return len(text) + wide - sum(bool(unicodedata.combining(character)) for character in text)
