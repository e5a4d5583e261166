"""Results of the client's calls. All times are in seconds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore._generated import kv
    from kvstore.item import Item


class PutResult(NamedTuple):
    """The result of a put. `durable_nodes` nodes had it on disk when the reply was sent.

    `previous` is the previous item, if there was one and you asked for it.
    """

    revision: int
    durable_nodes: int
    previous: Item | None


class DeleteResult(NamedTuple):
    """The result of a delete: the number of `deleted` keys, and their items if you asked for them.

    `revision` is 0 if there was nothing to delete.
    """

    revision: int
    durable_nodes: int
    deleted: int
    previous: tuple[Item, ...]

    def __bool__(self) -> bool:
        """Return whether a key was deleted."""
        return self.deleted > 0


class RangePage(NamedTuple):
    """One page of a range at `revision`. If `more` is true, the next page begins at `next`."""

    items: Sequence[Item]
    revision: int
    more: bool
    next: kv.kv_page


class TxnRange(NamedTuple):
    """The result of a read in a transaction. `total` is the number of keys in its range."""

    items: tuple[Item, ...]
    more: bool
    total: int

    def __bool__(self) -> bool:
        """Return whether a key was found."""
        return bool(self.items) or self.total > 0


class TxnPut(NamedTuple):
    """The result of a put in a transaction: the previous item, if you asked for it."""

    previous: Item | None


class TxnDelete(NamedTuple):
    """The result of a delete in a transaction: the number of keys, and their items on request."""

    deleted: int
    previous: tuple[Item, ...]

    def __bool__(self) -> bool:
        """Return whether a key was deleted."""
        return self.deleted > 0


class TxnResult(NamedTuple):
    """The result of a transaction. `succeeded` is true if all comparisons held.

    `results` has one result for each operation that ran. `revision` is 0 if nothing changed.
    `durable_nodes` is 0 if neither branch has a put or delete, because that is only a read.
    """

    succeeded: bool
    revision: int
    durable_nodes: int
    results: tuple[TxnRange | TxnPut | TxnDelete, ...]

    def __bool__(self) -> bool:
        """Return whether all comparisons held."""
        return self.succeeded


class Event(NamedTuple):
    """A change to a key, or the "complete" marker that `follow` yields at the end of a revision.

    The `item` of a "delete" has only the key, and `mod_revision`: the revision that deleted the
    key or, if that is unknown, the first one known to lack it. The `item` of "complete" has only
    `mod_revision`. `previous` is the previous item, if there was one and you asked for it.
    """

    kind: Literal["put", "delete", "complete"]
    item: Item
    previous: Item | None

    @property
    def key(self) -> bytes:
        """The key that has changed, which is empty for "complete"."""
        return self.item.key

    @property
    def value(self) -> bytes:
        """The new value, which is empty unless `kind` is "put"."""
        return self.item.value


class LeaseGrant(NamedTuple):
    """The id of a new lease, and the time for which it was granted."""

    lease: int
    ttl: float


class RevokeResult(NamedTuple):
    """The result of revoking a lease. `revision` is 0 if the lease had no keys."""

    deleted: int
    revision: int
    durable_nodes: int


class LeaseStatus(NamedTuple):
    """The granted and the remaining time of a lease, and its keys if you asked for them."""

    granted_ttl: float
    ttl: float
    keys: tuple[bytes, ...]


class LeaseInfo(NamedTuple):
    """One lease in a list."""

    lease: int
    granted_ttl: float
    ttl: float


class NodeStatus(NamedTuple):
    """The status of a node. `leader` and `members` are addresses.

    `leader` is "" if the node knows none. `data_bytes` includes past revisions.
    """

    cluster_id: int
    node_id: int
    leader: str
    members: tuple[str, ...]
    revision: int
    compacted_revision: int
    keys: int
    data_bytes: int


class StatusReply(NamedTuple):
    """The complete status of a node, with the header of its reply. `NodeStatus` is a part of it."""

    header: kv.kv_reply_header
    status: kv.kv_status_ok

    @property
    def properties(self) -> dict[str, str]:
        """The status's properties by name, in a new dictionary."""
        return {entry.name: entry.value for entry in self.status.properties}
