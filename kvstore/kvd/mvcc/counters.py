"""The arithmetic of increments, which both engines share.

Nodes replay their logs, so what counts as a number may change only at a new feature level.
"""

import re
from typing import Final

from kvstore._generated import kv
from kvstore.item import quote_key
from kvstore.kvd.mvcc.command_results import RequestError

MAX_COUNTER_BYTES: Final = 64
"""Maximum length of a counter's value, including white space and leading zeros."""

_INT64: Final = range(-(1 << 63), 1 << 63)

_DECIMAL: Final = re.compile(rb"\s*[-+]?[0-9]+\s*")
"""A number as `echo` or an editor saves it. `int` alone would also take "1_000"."""


def incremented(op: kv.kv_increment_op, value: bytes) -> int:
    """Return the number in `value` plus `op.by`. Raises `RequestError` (KV_INVALID)."""
    if len(value) > MAX_COUNTER_BYTES or not _DECIMAL.fullmatch(value) or int(value) not in _INT64:
        raise RequestError(
            kv.KV_INVALID,
            f"{quote_key(op.key)}: its value is not a signed 64-bit decimal number; "
            "put a number, or delete the key to count from 0",
            kv.KV_REASON_NOT_A_NUMBER,
        )
    total = int(value) + op.by
    if total not in _INT64:
        raise RequestError(
            kv.KV_INVALID,
            f"{quote_key(op.key)}: {int(value)} + {op.by} overflows a signed 64-bit number",
            kv.KV_REASON_OVERFLOW,
        )
    return total
