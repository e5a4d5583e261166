"""The TLS handshake of a client (RFC 9289 §4.1), blocking or in asyncio."""

from __future__ import annotations

from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE
from typing import TYPE_CHECKING

from rpcgen_py.runtime.transport.sockets.system import reraise_signal_error

if TYPE_CHECKING:
    import socket

    from rpcgen_py.runtime.programs.program import Version
    from rpcgen_py.runtime.tls.session import TlsContexts, TlsSession
    from rpcgen_py.runtime.transport.sockets.waiting import Waiter
    from rpcgen_py.runtime.wire.address import Address


async def start_tls(
    waiter: Waiter,
    sock: socket.socket,
    address: Address,
    contexts: TlsContexts,
    program: Version | None,
    deadline: float,
) -> TlsSession | None:
    """Run a client's handshake over a non-blocking socket. Raises `ConnectError`.

    Return None if the server has no TLS, and none is required.
    """
    from rpcgen_py.runtime.tls.session import TlsAlertError, secure, tls_error

    steps = secure(address, contexts, program)
    try:
        unsent = next(steps)
        for seconds in waiter.time_slices(deadline):
            if await waiter.select([sock], EVENT_WRITE if unsent else EVENT_READ, seconds):
                unsent = unsent[sock.send(unsent) :] if unsent else steps.send(sock.recv(1 << 16))
    except StopIteration as stop:
        session: TlsSession | None = stop.value
        return session
    except TlsAlertError as error:
        with suppress(OSError):
            sock.send(error.alert)
        raise tls_error(address, error) from error
    except OSError as error:
        reraise_signal_error(error)
        raise tls_error(address, error) from error
    raise tls_error(address, timeout := TimeoutError()) from timeout
