"""The responses of a call that returns a stream, in gRPC's format or as JSON."""

from abc import ABC, abstractmethod

from kvstore.kvd.api.http.requests import HttpRequest


class ResponseStream(ABC):
    """A stream of serialized messages.

    The client may read it arbitrarily slowly, so send only while `HttpRequest.has_room` is true.
    """

    def __init__(self, request: HttpRequest) -> None:
        self._request = request

    @abstractmethod
    def send(self, packed: bytes) -> None:
        """Queue a small message, unless the stream has ended. Any callback may do this."""

    def push(self, packed: bytes) -> None:
        """Do as `send` does, for one of many messages. It is lost if the stream ends at once."""
        self.send(packed)

    async def write(self, packed: bytes) -> None:
        """Queue a message of any size."""
        self.send(packed)
