"""The snapshot reader, which validates the pieces of a snapshot and rebuilds the state from them.

`snapshot_writer` creates the pieces, and interfaces/snapshot.x describes their records.
"""

import struct
from io import BytesIO
from itertools import chain, compress, groupby
from operator import attrgetter, is_, le, lt
from typing import Final, NamedTuple, assert_never

from kvstore._generated import kv
from kvstore.kvd._generated import snapshot
from kvstore.kvd.mvcc.command_results import (
    LEASES_MAX,
    SESSION_RESULTS_MAX,
    SESSIONS_MAX,
    from_record,
)
from kvstore.kvd.mvcc.keyspace import ChangeHistory, Keyspace, Versions, newest_of
from kvstore.kvd.mvcc.leases import Leases
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX
from kvstore.kvd.mvcc.members import members_match
from kvstore.kvd.mvcc.sessions import Session
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from rpcgen_py.errors import XdrError


class MalformedSnapshotError(Exception):
    """A snapshot with invalid content."""


class RestoredState(NamedTuple):
    """The content of a snapshot."""

    head: snapshot.snapshot_head
    sessions: list[Session]
    store: VersionedStore


_GROUPS: Final = {
    snapshot.SNAPSHOT_HEAD: 1,
    snapshot.SNAPSHOT_LEASES: 2,
    snapshot.SNAPSHOT_SESSION: 3,
    snapshot.SNAPSHOT_STORED_RESULT: 3,
    snapshot.SNAPSHOT_BASE: 4,
    snapshot.SNAPSHOT_CHANGES: 4,
    snapshot.SNAPSHOT_END: 5,
}
"""The rank of each kind of record. Records must appear in non-decreasing order of rank."""

_SINGLE_KINDS: Final = frozenset({snapshot.SNAPSHOT_HEAD, snapshot.SNAPSHOT_END})
"""Kinds of records that appear at most once in a snapshot."""


class SnapshotReader:
    """A reader for the output of `FrozenState.pieces`.

    Pass all pieces to `feed`, then call `finish`.
    """

    def __init__(self, feature_level_max: int = FEATURE_LEVEL_MAX) -> None:
        """Accept snapshots up to this feature level."""
        self._feature_level_max = feature_level_max
        self._head: snapshot.snapshot_head | None = None
        self._leases: dict[int, snapshot.snapshot_lease] = {}
        self._sessions: dict[int, Session] = {}
        self._namespaces: _Namespaces | None = None
        self._rest = bytearray()
        """The first bytes of a record that has not arrived completely."""
        self._records = 0
        self._group = 0

    def feed(self, piece: bytes) -> None:
        """Read the next piece, doing bounded work. Raises `MalformedSnapshotError`."""
        rest = self._rest
        if rest:
            rest += piece
            if not self._record_end(rest, 0):
                return
            piece = bytes(rest)
            rest.clear()
        start = 0
        while end := self._record_end(piece, start):
            self._read_record(piece, start + 4, end)
            start = end
        rest += piece[start:]

    def _record_end(self, data: bytes | bytearray, start: int) -> int:
        """Return where the record at `start` ends, or 0 if it is incomplete."""
        if len(data) - start < 4:
            return 0
        (length,) = struct.unpack_from(">I", data, start)
        if length > snapshot.SNAPSHOT_RECORD_MAX:
            raise MalformedSnapshotError(f"record {self._records} claims to have {length} bytes")
        end: int = start + 4 + length
        return end if end <= len(data) else 0

    def finish(self) -> RestoredState:
        """Return the state. Raises `MalformedSnapshotError`."""
        if self._group != _GROUPS[snapshot.SNAPSHOT_END] or self._rest:
            raise MalformedSnapshotError(f"it ends within or after record {self._records}")
        head, namespaces = self._require_head(), self._require_namespaces()
        namespaces.finish()
        store = VersionedStore(
            namespaces.spaces,
            namespaces.leases,
            head.revision,
            head.compacted_revision,
            namespaces.data_bytes,
        )
        return RestoredState(head, list(self._sessions.values()), store)

    # ------------------------------------------------------------------ records

    def _read_record(self, data: bytes, start: int, end: int) -> None:
        try:
            record, record_end = snapshot.unpack_snapshot_record(data, start, end)
        except XdrError as error:
            raise MalformedSnapshotError(
                f"record {self._records} cannot be read: {error}"
            ) from None
        if record_end != end:
            raise MalformedSnapshotError(f"record {self._records} is longer than its content")
        group = _GROUPS[record.kind]
        if group < self._group or (group == self._group and record.kind in _SINGLE_KINDS):
            raise MalformedSnapshotError(
                f"record {self._records}, of kind {record.kind}, is misplaced"
            )
        self._group = group
        self._dispatch(record)
        self._records += 1

    def _dispatch(self, record: snapshot.snapshot_record) -> None:
        match record:
            case snapshot.snapshot_record_SNAPSHOT_HEAD(head=head):
                self._head = _check_head(head, self._feature_level_max)
            case snapshot.snapshot_record_SNAPSHOT_LEASES(leases=leases):
                self._add_leases(leases)
            case snapshot.snapshot_record_SNAPSHOT_SESSION(session=session):
                self._add_session(session)
            case snapshot.snapshot_record_SNAPSHOT_STORED_RESULT(stored=stored):
                self._add_result(stored)
            case snapshot.snapshot_record_SNAPSHOT_BASE(base=base):
                self._require_namespaces().add_base(base)
            case snapshot.snapshot_record_SNAPSHOT_CHANGES(changes=changes):
                self._require_namespaces().add_changes(changes)
            case snapshot.snapshot_record_SNAPSHOT_END(records=records):
                if records != self._records:
                    raise MalformedSnapshotError(
                        f"it has {self._records} records, but {records} were written"
                    )
            case _:
                assert_never(record)

    def _add_leases(self, leases: tuple[snapshot.snapshot_lease, ...]) -> None:
        for lease in leases:
            if lease.id <= next(reversed(self._leases), 0) or len(self._leases) >= LEASES_MAX:
                raise MalformedSnapshotError(f"lease {lease.id} is out of order, or one too many")
            if not lease.ttl_ms or lease.renewed_ms > self._require_head().clock_ms:
                raise MalformedSnapshotError(
                    f"lease {lease.id} has no time to live, or was renewed in the future"
                )
            self._leases[lease.id] = lease

    def _add_session(self, record: snapshot.snapshot_session) -> None:
        number = record.session
        if not number or number in self._sessions or len(self._sessions) >= SESSIONS_MAX:
            raise MalformedSnapshotError(f"session {number} is a duplicate, or one too many")
        if record.opened >= self._require_head().index:
            raise MalformedSnapshotError(f"session {number} was opened in the future")
        self._sessions[number] = Session(
            number, record.opened, record.caller, record.idle_since, record.lowest_unanswered
        )

    def _add_result(self, stored: snapshot.snapshot_stored_result) -> None:
        if not self._sessions:
            raise MalformedSnapshotError("a result belongs to no session")
        session = self._sessions[next(reversed(self._sessions))]
        last_sequence = next(reversed(session.results), 0)
        if stored.sequence <= last_sequence or stored.sequence < session.lowest_unanswered:
            raise MalformedSnapshotError(f"the result of change {stored.sequence} is misplaced")
        if len(session.results) >= SESSION_RESULTS_MAX:
            raise MalformedSnapshotError("a session has too many results")
        session.add(stored.sequence, stored.checksum, from_record(stored.result))

    # ------------------------------------------------------------------ earlier records

    def _require_head(self) -> snapshot.snapshot_head:
        if self._head is None:
            raise MalformedSnapshotError("the head is missing")
        return self._head

    def _require_namespaces(self) -> _Namespaces:
        if self._namespaces is None:
            head = self._require_head()
            self._namespaces = _Namespaces(
                head.revision, head.compacted_revision, Leases(self._leases)
            )
        return self._namespaces


def _check_head(head: snapshot.snapshot_head, feature_level_max: int) -> snapshot.snapshot_head:
    if head.format_version != snapshot.SNAPSHOT_VERSION or head.feature_level > feature_level_max:
        raise MalformedSnapshotError(
            f"it is of version {head.format_version} and feature level {head.feature_level}, and "
            f"this release knows {snapshot.SNAPSHOT_VERSION} and {feature_level_max}"
        )
    if head.compacted_revision > head.revision:
        raise MalformedSnapshotError("its compacted revision is above its newest revision")
    if not members_match(head.members, head.configuration):
        raise MalformedSnapshotError("its members are not those of its configuration")
    return head


class _Namespaces:
    """The finished namespaces, and the one whose items are being added.

    Where possible, items are checked and added in bulk.
    """

    def __init__(self, revision: int, compacted_revision: int, leases: Leases) -> None:
        """Expect a state at `revision` with this compacted revision and these leases."""
        self.spaces: dict[bytes, Keyspace] = {}
        self.data_bytes = 0
        self._revision = revision
        self._compacted_revision = compacted_revision
        self.leases = leases
        self._name: bytes | None = None
        self._reset()

    def _reset(self) -> None:
        self._index: dict[bytes, Versions] = {}
        self._leased: set[bytes] = set()
        """The keys that have ever had a lease."""
        self._history = ChangeHistory()
        self._last_key = b""
        self._newest_items: list[kv.kv_item] = []
        """The changes of the latest revision. The next part may add more."""

    def add_base(self, part: snapshot.snapshot_items) -> None:
        """Add items as of just before the compacted revision. Raises `MalformedSnapshotError`."""
        self._select(part.name_space)
        if self._newest_items:
            raise MalformedSnapshotError("items of the base follow changes")
        keys, items = _items_of(part)
        if not all(map(lt, chain((self._last_key,), keys), keys, strict=False)):
            raise MalformedSnapshotError("the keys of the base are not in order")
        revisions = part.mod_revisions
        if not (
            all(part.key_versions)
            and 0 < min(revisions) <= max(revisions) < self._compacted_revision
        ):
            raise MalformedSnapshotError(
                "the base has an item that did not exist below the compacted revision"
            )
        self._last_key = keys[-1]
        self._index.update(zip(keys, items, strict=True))
        self._add_sizes(part, keys)

    def add_changes(self, part: snapshot.snapshot_items) -> None:
        """Add changed items. Raises `MalformedSnapshotError`."""
        self._select(part.name_space)
        keys, items = _items_of(part)
        if not all(part.key_sizes):
            raise MalformedSnapshotError("a change has no key")
        self._add_history(part.mod_revisions, items)
        index = self._index
        oldest_versions = list(map(index.setdefault, keys, items, strict=True))
        if not (all(part.key_versions) and all(map(is_, oldest_versions, items, strict=True))):
            for key, item, oldest in zip(keys, items, oldest_versions, strict=True):
                if oldest is not item:
                    versions = index[key]
                    if isinstance(versions, list):
                        versions.append(item)
                    else:
                        index[key] = [versions, item]
                elif not item.key_version:
                    raise MalformedSnapshotError("a deleted key did not exist")
        self._add_sizes(part, keys)

    def _add_history(self, revisions: tuple[int, ...], items: list[kv.kv_item]) -> None:
        newest_items = self._newest_items
        newest_revision = (
            newest_items[-1].mod_revision if newest_items else max(self._compacted_revision, 1)
        )
        if revisions[-1] > self._revision or not all(
            map(le, chain((newest_revision,), revisions), revisions, strict=False)
        ):
            raise MalformedSnapshotError("a change is out of place")
        for revision, changed_items in groupby(items, attrgetter("mod_revision")):
            if newest_items and revision != newest_revision:
                self._history.append(newest_revision, newest_items)
                newest_items = []
            newest_revision = revision
            newest_items += changed_items
        self._newest_items = newest_items

    def _add_sizes(self, part: snapshot.snapshot_items, keys: list[bytes]) -> None:
        self._leased.update(compress(keys, part.leases))
        self.data_bytes += len(part.keys) + len(part.values)

    def finish(self) -> None:
        """Finish the last namespace. Raises `MalformedSnapshotError`."""
        name = self._name
        if name is None:
            return
        if self._newest_items:
            self._history.append(self._newest_items[-1].mod_revision, self._newest_items)
        for key in self._leased:
            lease = newest_of(self._index[key]).lease
            if lease:
                if lease not in self.leases:
                    raise MalformedSnapshotError(f"a key has lease {lease}, which does not exist")
                self.leases.move(name, key, old_lease=0, new_lease=lease)
        # The base has the keys as they were one revision before the compacted one.
        complete_from = max(self._compacted_revision - 1, 0)
        space = Keyspace.of(self._index, self._history, complete_from)
        self.spaces[name] = space

    def _select(self, name: bytes) -> None:
        if name == self._name:
            return
        self.finish()
        if self._name is not None and name <= self._name:
            raise MalformedSnapshotError("the namespaces are not in order")
        self._name = name
        self._reset()


def _items_of(columns: snapshot.snapshot_items) -> tuple[list[bytes], list[kv.kv_item]]:
    """Convert columns to a list of keys and a list of items.

    This avoids a Python loop over single items, so loading a snapshot takes little longer than
    reading its file. Raises `MalformedSnapshotError` if the columns are empty or inconsistent.
    """
    if not columns.key_sizes:
        raise MalformedSnapshotError("a record without items")
    created, modified = columns.create_revisions, columns.mod_revisions
    other_columns = columns.value_sizes, created, modified, columns.key_versions, columns.leases
    if {len(columns.key_sizes)} != set(map(len, other_columns)):
        raise MalformedSnapshotError("the columns have different lengths")
    if sum(columns.key_sizes) != len(columns.keys) or sum(columns.value_sizes) != len(
        columns.values
    ):
        raise MalformedSnapshotError("keys or values do not match their sizes")
    if created == modified:
        created = modified  # unchanged keys can share one int object for both revisions
    keys = list(map(BytesIO(columns.keys).read, columns.key_sizes))
    values = map(BytesIO(columns.values).read, columns.value_sizes)
    items = map(
        kv.kv_item,
        keys,
        values,
        created,
        modified,
        columns.key_versions,
        columns.leases,
        strict=True,
    )
    return keys, list(items)
