"""The meaning of a timeout, which is the same for all locks."""

from math import isnan
from threading import TIMEOUT_MAX


def normalize_timeout(timeout: float | None) -> float | None:
    """Return the seconds to wait, or None for no limit. Raises ValueError for NaN.

    A timeout is often what remains of a deadline, so it may be negative or infinite.
    """
    if timeout is None or timeout >= TIMEOUT_MAX:
        return None
    if isnan(timeout):
        raise ValueError("timeout=nan: use a number of seconds, or None to wait without limit")
    return max(timeout, 0)
