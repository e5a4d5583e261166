"""Base classes for exceptions that process pools can send, and for objects that they cannot."""

from typing import Any, ClassVar, NoReturn


class PicklableError(Exception):
    """An exception that survives pickling, although `__init__` has parameters other than `args`."""

    def __reduce__(self) -> str | tuple[Any, ...]:
        # Bypass `__init__`. The attributes, if any, are the third item of the default result.
        state: dict[str, Any] = dict(*tuple(super().__reduce__())[2:])
        return type(self).__new__, (type(self),), state | {"args": self.args}


class NotPicklable:
    """Base class of objects that only the process that created them can use."""

    __slots__ = ()

    _pickle_advice: ClassVar[str] = "create it there"

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"{type(self).__name__}: cannot be passed to another process; {self._pickle_advice}"
        )
