"""The users of this host whom a node on loopback serves while its cluster has no policy.

Any user can connect to a loopback port, so the node asks the kernel who owns each client's socket,
as PostgreSQL's peer authentication does on Unix sockets. It serves its own user, root, and those of
`--allow-user`. The members of `--cache-group` may read, which they need in order to use the cache.
Everybody may see the status, which health checks need, and which has no keys or values.

A node with `--password`, as in the container image, applies this rule wherever it listens. The
users of its host are then the commands in its container, and all other callers must log in.
"""

from __future__ import annotations

import logging
import os
import re
from argparse import ArgumentTypeError
from collections import defaultdict
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from _sunrpc_stdlib.socket_owners import NO_OWNER, listener_owner
from kvstore._generated import kv
from kvstore.cluster_key import DEFAULT_USER, KVD_ENV
from kvstore.kvd.access.accounts import MAX_PASSWORD_LENGTH, MIN_PASSWORD_LENGTH
from kvstore.kvd.access.policy import (
    HEALTH_CHECK,
    MAX_CACHED,
    Operation,
    Rights,
    is_own_uid,
    log_denial,
    look_up_id,
    overflow_id,
)
from kvstore.kvd.mvcc.command_results import RequestError
from rpcgen_py import Identity

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from rpcgen_py import Peer

log = logging.getLogger(__name__)

EVERYBODY: Final = "all"
_GROUP: Final = "group:"

ALLOW_USER_HELP: Final = (
    f"also let this user of the host read and write all keys: a name, an id, {_GROUP}GROUP, or "
    f"{EVERYBODY}. You can repeat this option"
)

OPEN_WARNING: Final = (
    "this system does not say who owns a connection, so every local user can read and write all "
    "keys; to prevent that, use TLS with client certificates, or a policy"
)

_PRIVATE: Final = (
    f"this cluster is private; log in as {DEFAULT_USER} with the password that `{KVD_ENV}` prints, "
    f"or let everyone in by starting the nodes with KVD_ALLOW_USER={EVERYBODY}"
)
"""The refusal of a node with a password. Each client adds how it logs in."""

_MEMBERSHIP_SECONDS: Final = 5
"""Seconds for which a user's groups are cached, because finding them takes milliseconds."""

_PROCESS_GROUPS: Final = re.compile(rb"^Gid:\s(\d+)|^Groups:(.*)", re.MULTILINE)
"""The real group of a process, and its supplementary ones: see proc_pid_status(5)."""


class LocalUsers(NamedTuple):
    """The users and groups that may do everything, and the group that may read.

    `command` is the command that starts the node. A Unix socket's mode decides who can connect, so
    its callers are checked only if the node `has_abstract_socket`, which has no mode.
    """

    uids: frozenset[int]
    gids: frozenset[int]
    cache_group: int | None = None
    command: str = "kvd"
    has_abstract_socket: bool = False
    has_password: bool = False

    def check(self, peer: Peer, rights: Rights) -> None:
        """Raise `RequestError` unless the caller, who is not an operator, has these rights."""
        uid = peer.owner
        if uid in self.uids or peer.certificate:  # --tls-ca has chosen whom to trust
            return
        if peer.transport == "unix" and not self.has_abstract_socket:
            return
        is_named = uid not in {None, NO_OWNER, overflow_id("uid")}
        denied = [right for right in rights if right[0] is not Operation.STATUS]
        gids = self.gids
        if self.cache_group is not None and all(right[0] is Operation.READ for right in denied):
            gids |= {self.cache_group}
        period = monotonic() // _MEMBERSHIP_SECONDS
        if not denied or (is_named and gids and _is_member(uid, gids, period)):
            return
        if self.has_password:
            if denied != [HEALTH_CHECK]:
                user = f" as user {uid}" if is_named else ""
                log_denial(Identity(0, peer), f"use this private cluster{user} without logging in")
            raise RequestError(kv.KV_DENIED, _PRIVATE, kv.KV_REASON_PRIVATE)
        if is_named:
            problem = f"user {uid} may not use this cluster, which belongs to user {os.geteuid()}"
        elif uid == NO_OWNER:
            problem = "the node cannot tell who owns this connection, which may be closed already"
        else:
            problem = "the caller is not a user of the node's namespace"
        option = f"--allow-user={uid if is_named else EVERYBODY}"
        reason = f"{problem}; to allow that, restart the nodes with {self.command} {option}"
        if denied != [HEALTH_CHECK]:
            log.warning("denied: %s", reason)
        raise RequestError(kv.KV_DENIED, reason, kv.KV_REASON_POLICY)


def can_identify_users(host: str, port: int) -> bool:
    """Return whether the kernel names the users who connect to a node at this address."""
    # In a user namespace that does not map the node's user, all users look alike.
    return is_own_uid(os.geteuid()) and listener_owner((host, port)) is not None


def parse_users(text: str) -> list[str]:
    """Split the value of `--allow-user` at commas. Raises `ArgumentTypeError` for unknown names."""
    names = [name.strip() for name in text.split(",")]
    resolve_users(names)
    return names


def parse_password(text: str) -> str:
    """Return the value of `--password`. Raises `ArgumentTypeError` if its length is invalid."""
    if text != "auto" and not MIN_PASSWORD_LENGTH <= len(text) <= MAX_PASSWORD_LENGTH:
        raise ArgumentTypeError(
            f"use 'auto', or {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters; to let "
            f"everyone in, omit it and set KVD_ALLOW_USER={EVERYBODY}"
        )
    return text


def resolve_users(names: Iterable[str]) -> tuple[frozenset[int], frozenset[int]]:
    """Return the user ids and group ids that `names` stand for. Raises `ArgumentTypeError`."""
    uids, gids = set[int](), set[int]()
    for name in names:
        if name.startswith(_GROUP):
            gids.add(account_id("group", name.removeprefix(_GROUP)))
        elif name != EVERYBODY:
            uids.add(account_id("user", name))
    return frozenset(uids), frozenset(gids)


def account_id(kind: str, name: str) -> int:
    """Return the id of a "user" or a "group", given by name or id. Raises `ArgumentTypeError`."""
    try:
        return int(name) if name.isascii() and name.isdecimal() else look_up_id(kind, name)
    except KeyError:
        raise ArgumentTypeError(f"this host has no {kind} {name!r}") from None


@lru_cache(MAX_CACHED)
def _is_member(uid: int, gids: frozenset[int], period: float) -> bool:
    """Return whether a user is in one of the groups. The kernel reports only the user of a socket.

    Besides the host's database, look at the user's processes, because systemd and Docker can give
    them more groups.
    """
    import pwd  # Windows has none, but kvctl runs there

    with suppress(KeyError):
        user = pwd.getpwuid(uid)
        if not gids.isdisjoint(os.getgrouplist(user.pw_name, user.pw_gid)):
            return True
    for pid in _find_processes(uid, period):
        with suppress(OSError):  # it has ended
            if (process := Path("/proc", pid)).stat().st_uid == uid:  # its id may have been reused
                for words in _PROCESS_GROUPS.findall((process / "status").read_bytes()):
                    if not gids.isdisjoint(map(int, b" ".join(words).split())):
                        return True
    return False


@lru_cache(1)
def _known_processes(_period: float) -> defaultdict[int, set[str]]:
    """Return the ids of the processes that were found in this period, by user."""
    return defaultdict(set)


def _find_processes(uid: int, period: float) -> Iterator[str]:
    """Yield the ids of a user's known processes. Only if you ask for more, look for new ones."""
    pids = _known_processes(period)
    yield from (old_pids := pids[uid].copy())
    pids.pop(0, None)  # a login begins as root, so these may belong to other users by now
    with suppress(OSError):  # /proc may be missing
        for pid in filter(str.isdecimal, set(os.listdir("/proc")).difference(*pids.values())):  # noqa: PTH208 (faster)
            with suppress(OSError):
                pids[Path("/proc", pid).stat().st_uid].add(pid)
    yield from pids[uid] - old_pids
