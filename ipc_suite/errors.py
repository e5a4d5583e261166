"""The exceptions of ipc_suite."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_REQUIREMENTS: Final = {
    "atomicshm": "'atomicshm>=0.1,<0.2'",
    "posix_ipc": "posix_ipc (it may need a C compiler)",
    "sysv_ipc": "sysv_ipc (it may need a C compiler)",
}
"""The packages that may be missing. Errors also name it alone, since the extra needs a compiler."""


class IpcError(Exception):
    """Base class of all errors of this package."""


class IpcTimeout(IpcError, TimeoutError):
    """The operation timed out."""


class ClosedError(IpcError, ConnectionError):
    """The object, or its other end, is closed."""


class ObjectFullError(IpcError):
    """The object has no room for another key."""


class DataTooLargeError(IpcError, ValueError):
    """The message, key or value is larger than the object can hold."""


class ObjectNotFoundError(IpcError, LookupError):
    """There is no object of that name."""


class ObjectExistsError(IpcError):
    """The name is in use by an object that this process cannot share.

    For example, the object has other settings, or belongs to another user.
    """


class CorruptObjectError(IpcError):
    """The content of the shared memory or file is not valid."""


class MissingPackageError(IpcError, ImportError):
    """The object needs a package that is not installed. The message says how to install it."""


@contextmanager
def importing_for(subject: str) -> Iterator[None]:
    """Raise `MissingPackageError` if the block imports an optional package that is missing."""
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name not in _REQUIREMENTS:
            raise
        raise MissingPackageError(
            f"{subject}: the Python package {error.name} is missing; "
            f"install the 'ipc' extra, or run: pip install {_REQUIREMENTS[error.name]}"
        ) from None
