"""A whole server in one call, like the `main` that C's rpcgen generates."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from inspect import signature
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar, Unpack

from rpcgen_py.runtime.address import Address, parse_host
from rpcgen_py.runtime.cleanup import run_cleanup
from rpcgen_py.runtime.program import GeneratedAsyncServer, GeneratedServer
from rpcgen_py.runtime.rpcbind.registration import Registration
from rpcgen_py.runtime.server_core import require_blocking
from rpcgen_py.runtime.transport.aio.server import AsyncServer
from rpcgen_py.runtime.transport.blocking.server import Server
from rpcgen_py.runtime.transport.connection import SignalSafeEvent
from rpcgen_py.runtime.transport.limits import ServerOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from types import FrameType

    from rpcgen_py.runtime.server_core import Handler

S = TypeVar("S", Server, AsyncServer)


class AsyncServeOptions(ServerOptions, total=False):
    """The arguments that `serve_async` passes to its server."""

    max_connections: int
    max_queued: int


class ServeOptions(AsyncServeOptions, total=False):
    """The arguments that `serve` passes to its server. `max_workers` needs blocking handlers."""

    max_workers: int


def serve(
    *handlers: Handler,
    host: str = "localhost",
    port: int | None = None,
    register: bool = True,
    grace: float = 5.0,
    **options: Unpack[ServeOptions],
) -> None:
    """Serve over TCP and UDP, registered with rpcbind (RFC 1833), until Ctrl-C or SIGTERM.

        class Greeter(GREET_V1Server):
            def GREET(self, name, context):
                return f"Hello, {name}"

        serve(Greeter(), policy=require_auth_sys)

    - `handlers`: an instance of your subclass of the generated server class, for each program
      version. Blocking handlers run in several threads, and asyncio handlers in a new event loop
    - `host`: the name or IP address to listen on, or "" for all (default: loopback). For a single
      transport, write `tcp://host`, `udp://host` or `unix:///path`, and for the sockets of a
      `.socket` unit, `systemd:`
    - `port`: the port, unless you write `host:4000` (default: any free one)
    - `register`: False skips rpcbind, so clients need the port. See `Registration` for hosts that
      have no rpcbind (default: True)
    - `grace`: seconds that running calls get to finish after a signal (default: 5)

    The other options, such as `policy`, `tls` and `hooks`, are those of `Server`. A server that
    requires TLS doesn't listen on UDP.

    `serve` prints its addresses once clients can call. After a signal, it unregisters, finishes the
    running calls, and returns. Signal handlers that you have installed still run. Because only the
    main thread gets signals, use `Server` and `Registration` to serve in the background.

    Raises `AlreadyRegisteredError` if another server of this program is running, OSError if the
    port is in use, and TypeError or ValueError for invalid arguments.
    """
    if any(isinstance(handler, GeneratedAsyncServer) for handler in handlers):
        if _is_loop_running():
            raise RuntimeError("serve: an event loop is running; use `await serve_async(...)`")
        arguments: dict[str, Any] = dict(options, register=register, grace=grace)
        asyncio.run(serve_async(*handlers, host=host, port=port, **arguments))
        return
    server, stopped = _create_server(Server, handlers, options), SignalSafeEvent()
    with _on_stop_signal(stopped.set), ExitStack() as stack:
        stack.callback(server.stop, float(grace))
        addresses = [server.listen(url) for url in _addresses(host, port, options)]
        server.start()
        _announce(server, addresses, stack, register)
        stopped.wait(inf)


async def serve_async(
    *handlers: Handler,
    host: str = "localhost",
    port: int | None = None,
    register: bool = True,
    grace: float = 5.0,
    **options: Unpack[AsyncServeOptions],
) -> None:
    """Serve asyncio handlers in the running event loop, until Ctrl-C, SIGTERM or cancellation.

        class Greeter(GREET_V1AsyncServer):
            async def GREET(self, name, context):
                return f"Hello, {name}"

        async def main():
            await serve_async(Greeter(), port=4000)

    The arguments and errors are those of `serve`, which takes asyncio handlers too. You need this
    function only if you have other things to await, such as opening a database.

    A signal makes it return instead of ending the program, so if it runs as a background task,
    stop your other tasks when it is done.
    """
    server, stopped = _create_server(AsyncServer, handlers, options), asyncio.Event()
    loop, stack, grace = asyncio.get_running_loop(), ExitStack(), float(grace)

    async def stop() -> None:
        try:
            await loop.run_in_executor(thread, stack.close)
        finally:
            await server.stop(grace)

    # With one thread, unregistering follows registering, even if this task is cancelled in between.
    thread = ThreadPoolExecutor(1)
    with thread, _on_stop_signal(lambda: loop.call_soon_threadsafe(stopped.set)):
        try:
            addresses = [await server.listen(url) for url in _addresses(host, port, options)]
            await loop.run_in_executor(thread, _announce, server, addresses, stack, register)
            await stopped.wait()
        finally:
            await run_cleanup(stop)


def _is_loop_running() -> bool:
    with suppress(RuntimeError):
        return asyncio.get_running_loop().is_running()
    return False


def _create_server(server_class: type[S], handlers: Sequence[Handler], options: Any) -> S:
    """Return a server with these handlers. Raises TypeError and ValueError."""
    if not handlers or any(isinstance(handler, str | int | list | tuple) for handler in handlers):
        raise TypeError('serve: pass handlers, then options: serve(A(), B(), host="", port=4000)')
    if unknown := options.keys() - signature(server_class).parameters.keys():
        raise TypeError(
            f"serve has no option {min(unknown)!r}; use host (a name or a URL such as tcp://name), "
            f"port, register, policy=require_auth_sys, or see help({server_class.__name__})"
        )
    server = server_class(**options)
    for handler in handlers:
        if isinstance(handler, GeneratedServer):
            base = f"the base class {handler.version.name}AsyncServer"
            require_blocking(handler, base)
            if isinstance(server, AsyncServer):
                raise TypeError(f"{type(handler).__name__} would block the event loop; use {base}")
        server.add(handler)
    return server


def _addresses(host: str, port: int | None, options: ServerOptions) -> Sequence[Address | str]:
    """Return the addresses to listen on. Raises TypeError and ValueError."""
    if port is None and str(host).startswith(("systemd:", "fd:")):
        return [host]
    name, port, transport, path = parse_host(host, port, is_listening=True)
    if transport is None and not ((tls := options.get("tls")) and tls.required):
        return [Address("tcp", name, port or 0), Address("udp", name, port or 0)]
    return [Address(transport or "tcp", name, port or 0, path)]


def _announce(
    server: Server | AsyncServer, addresses: list[Address], stack: ExitStack, register: bool
) -> None:
    """Register the server until `stack` is closed, and then print where it listens."""
    if register:
        stack.enter_context(Registration(server))
    versions = ", ".join(version.name for version in server.versions)
    print(f"Serving {versions} at", *addresses, flush=True)


_stop_callbacks: Final[dict[Callable[[], object], int]] = {}
"""The function that stops each running server, with the id of its process."""

_previous_handlers: Final[dict[int, Any]] = {}


@contextmanager
def _on_stop_signal(callback: Callable[[], object]) -> Iterator[None]:
    """Call `callback` at Ctrl-C and SIGTERM. The blocks of several tasks may end in any order."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _stop_callbacks[callback] = os.getpid()
    try:
        for number in (signal.SIGINT, signal.SIGTERM):
            # Shells make background jobs ignore Ctrl-C, and None is a handler written in C.
            if (handler := signal.getsignal(number)) not in (signal.SIG_IGN, None, _handle_signal):
                _previous_handlers[number] = handler
                signal.signal(number, _handle_signal)
        yield
    finally:
        del _stop_callbacks[callback]
        for signal_number, handler in _previous_handlers.items():
            if not _stop_callbacks and signal.getsignal(signal_number) is _handle_signal:
                signal.signal(signal_number, handler)


def _handle_signal(number: int, frame: FrameType | None) -> None:
    previous = _previous_handlers[number]
    callbacks = [callback for callback, pid in _stop_callbacks.items() if pid == os.getpid()]
    if not callbacks:  # as in a process that a handler has forked, which SIGTERM must still end
        signal.signal(number, previous)
        signal.raise_signal(number)
        return
    for callback in callbacks:
        callback()
    # The Ctrl-C handlers of Python and of `asyncio.run` would end the program with a traceback.
    module = getattr(getattr(previous, "func", previous), "__module__", "")
    if callable(previous) and module not in {"_signal", "asyncio.runners"}:
        previous(number, frame)
