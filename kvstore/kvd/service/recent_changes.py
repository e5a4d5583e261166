"""The newest changes that clients have requested from a node: who makes them, and to which keys.

The node only records them. They are aggregated on request, omitting the keys that the viewer may
not read:

    a change ──► the newest MAX_CHANGES ──► may the viewer read the key? ──► callers, and keys

Each row covers at least a tenth of the changes, or of their bytes. Smaller rows are merged into
their parent: a connection into its host, and `app/users/7` into `app/users/`. So there are few
rows, however many callers and keys there are.
"""

import asyncio
import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from time import monotonic
from typing import Any, Final, NamedTuple

from kvstore._generated import admin, kv
from kvstore.kvd.access.policy import caller_of
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.mvcc.log_commands import KINDS, KeyKind
from kvstore.kvd.service.forwarding import AUTHORIZED
from kvstore.kvd.service.procedures import PUT
from kvstore.kvd.service.requests import Request
from rpcgen_py import Identity

MAX_CHANGES: Final = 1000
"""Maximum number of recorded changes. The share of a caller is then accurate to within 3%."""

MAX_AGE: Final = 10.0
"""Seconds after which changes no longer count."""

_SHARE_DIVISOR: Final = 10
"""A row needs at least a tenth of all changes, or of their bytes."""

_MAX_LEVELS: Final = 8
"""Maximum number of a key's prefixes that count as groups."""

_DIRECTORY_END: Final = re.compile(rb"(?<=[/:])(?!\Z)")
"""The places at which a key is split: after each `/` and `:`, except at its end."""


class _Change(NamedTuple):
    """A recorded change. `size` is the value's size in bytes."""

    time: float
    caller: Identity
    namespace: bytes
    key: bytes
    size: int


class RecentChanges:
    """The newest changes that clients, but not other members, have requested from this node."""

    def __init__(self) -> None:
        self._newest: deque[_Change] = deque(maxlen=MAX_CHANGES)
        self._record = self._newest.append
        self._summing_lock = asyncio.Lock()

    def add(self, request: Request) -> None:
        """Record the keys of a change, and the sizes of their values.

        A transaction counts as the operations that run if its comparisons are true.
        """
        if request.spec is not PUT:
            self._add_operations(request)
            return
        op = request.arg.put
        self._record(
            _Change(
                request.start_time,
                request.context.identity,
                request.header.name_space,
                op.key,
                len(op.value),
            )
        )

    def _add_operations(self, request: Request) -> None:
        spec: Any = request.spec.change  # only changes get here
        change = spec.command(request.arg)
        row = KINDS[change.kind]
        start_time, caller = request.start_time, request.context.identity
        namespace = request.header.name_space
        for operation in row.as_txn(change).success if isinstance(row, KeyKind) else ():
            if isinstance(operation, kv.kv_operation_KV_OPERATION_PUT):
                key, size = operation.put.key, len(operation.put.value)
            elif isinstance(operation, kv.kv_operation_KV_OPERATION_DELETE):
                key, size = operation.deletion.keys.key, 0
            else:
                continue
            self._record(_Change(start_time, caller, namespace, key, size))

    async def compute_rates(
        self, host: str, may_read: Callable[[bytes, bytes], bool]
    ) -> admin.admin_changes_ok:
        """Return the rates by caller and by key, for a viewer who `may_read` only some keys.

        `host` is the host name to show for local callers. The work is done in a thread, for one
        viewer at a time, because a policy may have many rules.
        """
        async with self._summing_lock:
            return await asyncio.to_thread(_compute_rates, tuple(self._newest), host, may_read)


def _compute_rates(
    changes: Sequence[_Change], host: str, may_read: Callable[[bytes, bytes], bool]
) -> admin.admin_changes_ok:
    now = monotonic()
    newest = [change for change in changes if now - change.time < MAX_AGE]
    # If some changes were dropped, measure the rates from the oldest one that is left.
    seconds = max(now - newest[0].time, 0.001) if len(newest) == MAX_CHANGES else MAX_AGE
    # A forwarded change was already counted by the member that forwarded it.
    newest = [change for change in newest if change.caller is not AUTHORIZED]
    names = {(change.namespace, change.key) for change in newest}
    readable = {(namespace, key) for namespace, key in names if may_read(namespace, key)}
    visible = [change for change in newest if (change.namespace, change.key) in readable]
    callers = _group_rows((_caller_path(change.caller, host), change.size) for change in visible)
    keys = _group_rows(
        ((change.namespace, *_DIRECTORY_END.split(change.key, _MAX_LEVELS)), change.size)
        for change in visible
    )

    def per_second(sums: list[int]) -> list[float]:
        return [round(total / seconds, 1) for total in sums]

    (hidden_per_second,) = per_second([len(newest) - len(visible)])
    return admin.admin_changes_ok(
        callers=tuple(
            # A character has at most 4 bytes in UTF-8.
            admin.admin_caller_rate("".join(path)[: kv.KV_TEXT_MAX // 4], *per_second(sums))
            for path, sums in callers
        ),
        keys=tuple(
            # The path begins with the namespace. An empty path is the catch-all row.
            admin.admin_key_rate(b"".join(path[:1]), b"".join(path[1:]), *per_second(sums))
            for path, sums in keys
        ),
        hidden_per_second=hidden_per_second,
    )


def _caller_path(identity: Identity, host: str) -> tuple[str, ...]:
    """Return the name that a caller has proved or claims, its host, and its port or process."""
    caller, peer = caller_of(identity), identity.peer
    name = caller.principal or caller.certificate
    if not name and caller.uid is not None:
        name = f"uid {caller.uid}"
    if peer.host and not is_loopback(peer.host):
        host = peer.host
    host = f"[{host}]" if ":" in host else host
    source = f" pid {peer.process.pid}" if peer.process else f":{peer.port}"
    return (name, f" at {host}", source) if name else (host, source)


def _group_rows[T](
    changes: Iterable[tuple[tuple[T, ...], int]],
) -> list[tuple[tuple[T, ...], list[int]]]:
    """Return the number of changes and their bytes by path, the largest number first.

    A path with a small share of both is merged into its parent.
    """
    # Each list is [number of changes, bytes].
    sums: defaultdict[tuple[T, ...], list[int]] = defaultdict(lambda: [0, 0])
    total = [0, 0]
    for path, size in changes:
        for counters in (sums[path], total):
            counters[0] += 1
            counters[1] += size
    total_number, total_size = total
    for depth in range(max(map(len, sums), default=0), 0, -1):
        for path in [path for path in sums if len(path) == depth]:
            number, size = sums[path]
            # Sizes need `<=`, because they are all 0 if there are only deletes.
            is_small = number * _SHARE_DIVISOR < total_number and (
                size * _SHARE_DIVISOR <= total_size
            )
            if is_small or not any(path):  # an empty path is the default namespace
                del sums[path]
                parent = sums[path[:-1]]
                parent[0] += number
                parent[1] += size
    return sorted(sums.items(), key=lambda row: row[1], reverse=True)
