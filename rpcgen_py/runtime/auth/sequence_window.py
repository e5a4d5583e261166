"""Replay detection for RPCSEC_GSS, whose calls have sequence numbers."""


class SequenceWindow:
    """The sequence numbers received in one security context (RFC 2203 §5.3.3.1).

    Each number is accepted at most once, and only within a window of `size` ending at the highest.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._highest = -1
        self._missing = 0  # bit n is set if `_highest - n` has not been received

    def accept(self, number: int) -> bool:
        """Return whether a number is new, and remember it."""
        ahead = number - self._highest
        if ahead > 0:
            self._highest = number
            shift = min(ahead, self._size)
            # The numbers between the old and the new highest, from bit 1 on, are missing too.
            self._missing = (self._missing << shift | (1 << shift) - 2) % (1 << self._size)
            return True
        bit = 1 << -ahead if -ahead < self._size else 0  # 0 if the number is too old
        if not self._missing & bit:
            return False
        self._missing ^= bit
        return True
