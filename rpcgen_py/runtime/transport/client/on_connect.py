"""The option `on_connect`: a function that makes the first calls on each new link."""

from collections.abc import Callable
from typing import Any, Final
from weakref import ref

from rpcgen_py.runtime.errors import (
    ConnectError,
    ConnectionLostError,
    NotSentError,
    OnConnectError,
    ReplyTimeout,
)
from rpcgen_py.runtime.wire.address import Address

NO_REPLY_ERRORS: Final = (NotSentError, ConnectionLostError, ReplyTimeout)


class OnConnect:
    """The user's function, and how its errors reach the user."""

    connection: ref[Any]
    """The function's argument: the connection that `connect` returns, which may be a wrapper."""

    has_succeeded = False

    def __init__(self, function: Callable[[Any], object]) -> None:
        self._function = function

    def call(self) -> object:
        """Call the function. In asyncio, it may return an awaitable."""
        connection = self.connection()
        return None if connection is None else self._function(connection)

    def translate(self, error: BaseException, wrapped: type[Exception], server: Address) -> None:
        """Raise a `ConnectError` for an error of the function, unless it must be raised as it is.

        `connect` raises the function's own errors unchanged. After that, a `wrapped` one would look
        like the error of the call that has caused the reconnect, although that was never sent.
        """
        if isinstance(error, NO_REPLY_ERRORS):
            raise ConnectError(f"on_connect failed: {error}", server=server) from error
        if self.has_succeeded and isinstance(error, wrapped):
            raise OnConnectError(f"on_connect failed: {error}", server=server) from error
