"""The options that decide who may call a server. They cannot change once it exists."""

from __future__ import annotations

from typing import TYPE_CHECKING

from _sunrpc_stdlib.pickling import NotPicklable

if TYPE_CHECKING:
    from rpcgen_py.runtime.auth.flavor import Policy, ProtectingServerAuth, ServerAuth
    from rpcgen_py.runtime.programs.program import Version
    from rpcgen_py.runtime.protocol.hooks import Hook
    from rpcgen_py.runtime.protocol.server_core import ServerCore
    from rpcgen_py.runtime.tls import TlsOptions
    from rpcgen_py.runtime.tls.session import TlsContexts
    from rpcgen_py.runtime.transport.server.listeners import Listener
    from rpcgen_py.runtime.wire.address import Address


class ServerBase(NotPicklable):
    """The read-only options and addresses of all servers."""

    _core: ServerCore
    _contexts: TlsContexts | None
    _listeners: list[Listener]

    @property
    def policy(self) -> Policy | None:
        """The function that decides who may call what."""
        return self._core.policy

    @property
    def flavors(self) -> tuple[ServerAuth | ProtectingServerAuth, ...]:
        """The accepted kinds of credentials."""
        return self._core.flavors

    @property
    def hooks(self) -> tuple[Hook, ...]:
        """The objects that run around each handler."""
        return self._core.hooks

    @property
    def tls(self) -> TlsOptions | None:
        """The TLS options for TCP."""
        return self._contexts.options if self._contexts else None

    @property
    def versions(self) -> tuple[Version, ...]:
        """The program versions of the handlers that were added."""
        return tuple(self._core.versions)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The addresses that the server listens on, with IP addresses and real ports."""
        return tuple(listener.address for listener in self._listeners)
