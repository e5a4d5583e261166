"""The tables of limits in docs/operations/sizing.md. Tests take their numbers from there."""

import re
from pathlib import Path
from typing import Any

SECTION = (
    (Path(__file__).parents[4] / "docs/operations/sizing.md")
    .read_text("utf-8")
    .partition("\n## Limits\n")[2]
)

ROWS = {
    name: limit
    for name, limit in re.findall(r"^\| (.+?) \| (.+?) \|", SECTION, re.MULTILINE)
    if limit != "limit"
}
"""The first two cells of each row: its name, and its limit."""

_FACTORS = {"": 1, " KiB": 1 << 10, " MiB": 1 << 20, " GiB": 1 << 30, " days": 86400}


def numbers_in(text: str) -> tuple[Any, ...]:
    """Return the numbers in a text, as `int` if they are whole. Units are bytes and seconds."""
    numbers = [
        float(digits.replace(",", "")) * _FACTORS[unit]
        for digits, unit in re.findall(r"(\d+(?:,\d{3})*(?:\.\d+)?)( [KMG]iB| days)?", text)
    ]
    return tuple(int(number) if number.is_integer() else number for number in numbers)


def documented(name: str) -> tuple[Any, ...]:
    """Return the numbers of the limit in the row `name`."""
    return numbers_in(ROWS.get(name) or ROWS[f"`{name}`"])


_, _RPC_FILES, _HTTP_FILES = numbers_in(re.findall(r"(?s)For 4,096 .*? more\.", SECTION)[0])
FILES = _RPC_FILES + _HTTP_FILES  # with --http-port
"""The number of open files that a node needs."""
