"""`DELETE`, the result with which an update function deletes its key.

None cannot mean that, because a function also returns None if one of its branches lacks `return`.
"""

from enum import Enum
from typing import Any, Final


class Deletion(Enum):
    """The type of `DELETE`."""

    DELETE = "DELETE"

    def __repr__(self) -> str:
        return self.name


DELETE: Final = Deletion.DELETE
"""Return this from the function of an update to delete the key."""


def new_value(result: Any, old_value: bytes | None) -> Any:
    """Return the value that an update function's `result` gives its key, or None for no key.

    Raises TypeError if the result is None although the key exists.
    """
    if result is None and old_value is not None:
        raise TypeError(
            "the function returned None for a key that exists, so nothing was written; return the "
            "old value to keep it, or DELETE to delete the key"
        )
    return None if result is DELETE else result
