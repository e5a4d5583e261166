"""A record of what applications were told, and its comparison with the model."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING

from kvstore._generated import kv
from kvstore.errors import KvError
from tests.kvstore import changes as make

if TYPE_CHECKING:
    from tests.simulation.programs.cluster import Programs


@dataclass
class Write:
    """A call that writes. The values that it puts begin with its unique `tag`."""

    kind: str
    tag: bytes
    count_executions: Callable[[], int]
    max_executions: int = 1


class Ledger:
    """The writes and acknowledged revisions of all applications, and queries of the model."""

    def __init__(self, world: Programs) -> None:
        self._world = world
        self.reference = world.model.reference
        self._store = self.reference.store
        self._namespace = world.scenario.namespace
        self._writes: list[Write] = []
        self._tag_count = 0
        self._revisions_by_tag: defaultdict[bytes, list[int]] = defaultdict(list)
        self._indexed_revision = 1
        # (time, revision), appended whenever an application learns of a newer revision
        self._known_revisions = [(-1e9, 1)]
        self.fencing_tokens: dict[str, int] = {}
        """The name of a lock → the token of its last holder."""

    def require(self, subject: str, is_right: object, details: object = "") -> None:
        """Report a violation unless something is right."""
        self._world.counts[f"{subject} checked in programs"] += 1
        if not is_right:
            self._world.report_violation(f"a program got wrong {subject}: {details!s:.2000}")

    def expect(self, subject: str, actual: object, *allowed: object) -> None:
        """Report a violation unless a value is one of the allowed ones."""
        is_right = actual in allowed
        self.require(subject, is_right, is_right or f"{actual!r}, not one of {allowed!r}")

    # ------------------------------------------------------------------ the model

    @property
    def revision(self) -> int:
        """The newest committed revision."""
        return self._store.revision

    def item(self, key: bytes, revision: int = -1) -> kv.kv_item | None:
        """Return the item of a key at a revision, by default the newest."""
        return self._store.states[revision].get((self._namespace, key))

    def items(self, keys: kv.kv_key_range, revision: int = -1) -> list[kv.kv_item]:
        """Return the items of a range at a revision, by default the newest."""
        return self._store.items(self._namespace, keys, revision)

    def changes(self, revision: int) -> dict[bytes, bytes | None]:
        """Return the keys that a revision has changed, with their values or None if deleted."""
        events = self._store.events[revision]
        return {item.key: item.value if item.key_version else None for _, item in events}

    def events(self, keys: kv.kv_key_range, first: int, flags: int = 0) -> list[kv.kv_event]:
        """Return the events of a range, starting at revision `first`."""
        return self.reference.events_since(self._namespace, (keys,), first, flags)

    def lock_holder(self, name: str, revision: int = -1) -> kv.kv_item | None:
        """Return the oldest item in the queue of a lock or election."""
        queue = self.items(make.prefix(f"__lock/{name}~".encode()), revision)
        return min(queue, key=attrgetter("create_revision"), default=None)

    def revisions_of(self, tag: bytes) -> list[int]:
        """Return the revisions that have put a value with this tag."""
        while self._indexed_revision < self.revision:
            revision = self._indexed_revision = self._indexed_revision + 1
            for new_tag in {tag_of(value) for value in self.changes(revision).values()}:
                self._revisions_by_tag[new_tag].append(revision)
        return self._revisions_by_tag[tag]

    # ------------------------------------------------------------------ what applications know

    def record_revision(self, revision: int) -> None:
        """Record that an application knows of a revision, so that later reads must include it."""
        if revision > self._known_revisions[-1][1]:
            self._known_revisions.append((self._world.loop.time(), revision))

    def known_revision(self, age: float = 0.0) -> int:
        """Return the newest revision that any application knew of `age` seconds ago."""
        moment = self._world.loop.time() - age
        return self._known_revisions[bisect_left(self._known_revisions, (moment, 1 << 62)) - 1][1]

    def new_tag(self) -> bytes:
        """Return a unique word."""
        self._tag_count += 1
        return b"%d" % self._tag_count

    @contextmanager
    def write(self, kind: str, is_executed: Callable[[], bool] | None = None) -> Iterator[bytes]:
        """Judge the write that a block makes, and yield the tag for its values.

        A write that puts no value needs `is_executed`, which looks for its effect in the model.
        """
        tag, counts = self.new_tag(), self._world.counts
        write = Write(kind, tag, is_executed or (lambda: len(self.revisions_of(tag))))
        self._writes.append(write)
        try:
            yield tag
        except KvError as error:
            # The cluster forgets only the results that the client says it no longer waits for.
            self.require("errors", error.code != kv.KV_OUTCOME_FORGOTTEN, error)
            write.max_executions = int(error.may_have_executed)
            outcome = "unknown" if error.may_have_executed else "not executed"
            counts[f"writes reported as {outcome}"] += 1
            raise
        count = int(write.count_executions())
        self.require("executions", count == 1, f"{kind} {tag!r} was executed {count} times")

    def check_writes(self) -> None:
        """Check that no write was executed twice, or after its error said that it was not."""
        for write in self._writes:
            count, name = write.count_executions(), f"{write.kind} {write.tag!r}"
            self.require("executions", count <= 1, f"{name} was executed {count} times")
            self.require("outcomes", write.max_executions or not count, f"{name} was executed")


def tag_of(value: bytes | None) -> bytes:
    """Return the tag with which a value begins, or "-" for a missing key."""
    return b"-" if value is None else value.partition(b" ")[0]
