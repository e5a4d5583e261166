"""Logins at the RPC port: a connection has the rights of an account until it is closed.

There are no tokens, so nothing expires. A client logs in again on each new connection. If the
password changes, the node closes the connection, and the next login shows whether the client has
the new one.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvstore._generated import admin, kv
from kvstore.cluster_key import DEFAULT_USER, KVD_ENV
from kvstore.kvd.access.accounts import Authenticator, TooManyLoginsError
from kvstore.kvd.access.policy import AccountIdentity, log_denial
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc.command_results import RequestError
from rpcgen_py import Peer
from rpcgen_py.lowlevel import Call, ServerConnection

WRONG_DEFAULT_PASSWORD: Final = (
    f"user {DEFAULT_USER!r}: wrong password; it changes with the cluster key, as after a restore, "
    f'so run eval "$({KVD_ENV})" again, or pass the password that this command prints'
)


class ConnectionLogins:
    """The connections that have logged in."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        self._accounts: Mapping[str, str] = {}
        self._identities: dict[ServerConnection, AccountIdentity] = {}

    def set_accounts(self, accounts: Mapping[str, str]) -> None:
        """Use the accounts of a new policy, and close the connections with an old password."""
        self._accounts = accounts
        for connection, identity in self._identities.items():
            if accounts.get(identity.principal) != identity.password_hash:
                # Later, because the node is applying an entry, and closing cancels calls.
                asyncio.get_running_loop().call_soon(connection.drop)

    async def log_in(self, call: Call, login: admin.admin_login_args) -> AccountIdentity:
        """Execute ADMIN_LOGIN, and return the caller's new identity. Raises `RequestError`."""
        name = login.name
        # A container's callers all seem to come from the network, even those on its own host.
        if name != DEFAULT_USER and not _is_private(call.peer):
            log_denial(call.identity, "log in without TLS")
            text = "a login needs TLS, a Unix socket, or TCP on loopback; use one of them"
            raise RequestError(kv.KV_DENIED, text)
        if name == DEFAULT_USER and name not in self._accounts:
            text = (
                f"user {name!r}: this node has no such account, which is for clusters in "
                "containers; unset KVCTL_USER and KVCTL_PASSWORD, or connect without a user"
            )
            raise RequestError(kv.KV_DENIED, text)
        if not has_accounts_for(name, self._accounts):
            step = f"log in as {DEFAULT_USER}" if self._accounts else "connect without a user"
            text = f"the cluster's policy has no accounts; add one, or {step}"
            raise RequestError(kv.KV_DENIED, text)
        try:
            token = await self._authenticator.authenticate(
                name, login.password, call.peer.host, self._accounts
            )
        except TooManyLoginsError as error:
            raise NodeError(kv.KV_BUSY, str(error), retry_after_ms=1000) from None
        # The token is invalid if the password has changed meanwhile.
        identity = self._authenticator.identify(token or "", call.peer, self._accounts)
        if identity is None:
            account = name if name in self._accounts else "an unknown account"
            log_denial(call.identity, f"log in as {account} with a wrong password")
            text = f"user {name[:64]!r}: wrong name or password; check whether it has changed"
            raise RequestError(
                kv.KV_DENIED, WRONG_DEFAULT_PASSWORD if name == DEFAULT_USER else text
            )
        connection = call.connection
        is_new = connection not in self._identities
        self._identities[connection] = identity
        if is_new:
            call.on_disconnect(partial(self._identities.pop, connection))
        connection.log_in(identity)
        return identity


def has_accounts_for(name: str, accounts: Mapping[str, str]) -> bool:
    """Return whether a login can succeed. The default account counts only for its own name."""
    return name in accounts or len(accounts) > (DEFAULT_USER in accounts)


def _is_private(peer: Peer) -> bool:
    """Return whether the caller has a connection that others on the network cannot read."""
    return peer.transport == "unix" or (
        peer.transport == "tcp" and (peer.encrypted or is_loopback(peer.host))
    )
