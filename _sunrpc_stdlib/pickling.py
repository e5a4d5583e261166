"""A base class for exceptions that process pools can send."""

from typing import Any


class PicklableError(Exception):
    """An exception that survives pickling, although `__init__` has parameters other than `args`."""

    def __reduce__(self) -> str | tuple[Any, ...]:
        # Bypass `__init__`. The attributes, if any, are the third item of the default result.
        state: dict[str, Any] = dict(*tuple(super().__reduce__())[2:])
        return type(self).__new__, (type(self),), state | {"args": self.args}
