"""A base class for objects that a `with` block closes."""

from typing import Self


class Closeable:
    """A context manager that yields itself, and calls `close` at the end of the block."""

    def close(self) -> object:
        """Release the object's resources. Subclasses implement this."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()
