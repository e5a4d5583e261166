"""A node of the group: its core, its disk, its state machine, and its output."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from kvstore._generated import raft
from kvstore.raft.configuration import conf_change_of
from kvstore.raft.ready import Append, AppendReceipt
from kvstore.raft.state import RaftOptions, ReadOnly
from tests.kvstore.raft.cores import MemoryDisk
from tests.kvstore.raft.describe import LEVELS
from tests.kvstore.raft.invariants import CheckedRaft

_QUIET = LEVELS.index("NONE")


class Output:
    """The output of a command: its own lines, and log lines at or above `level`."""

    def __init__(self) -> None:
        self.level = 0
        self.text = ""

    @property
    def quiet(self) -> bool:
        return self.level == _QUIET

    def write(self, text: str) -> None:
        if not self.quiet:
            self.text += text

    def line(self, text: str) -> None:
        self.write(text.removesuffix("\n") + "\n")

    def log(self, level: int, text: str) -> None:
        if level >= self.level:
            self.line(f"{LEVELS[level]} {text}")

    @contextmanager
    def indent(self) -> Iterator[None]:
        before, self.text = self.text, ""
        try:
            yield
        finally:
            lines = self.text.removesuffix("\n").split("\n") if self.text else []
            self.text = before + "".join(f"  {line}\n" for line in lines)


class Disk(MemoryDisk):
    """A disk that records the members at each applied index, so that each can be a snapshot."""

    def __init__(self) -> None:
        super().__init__()
        self.history = [self.snapshot_point]


@dataclass
class Acknowledgement:
    """A report from one of the node's own threads, which is delivered like a message."""

    to: int
    text: str
    value: AppendReceipt | Sequence[raft.entry]


@dataclass
class Node:
    options: RaftOptions
    disk: Disk
    core: CheckedRaft
    appends: list[Append] = field(default_factory=list)
    applies: list[Sequence[raft.entry]] = field(default_factory=list)

    @property
    def id(self) -> int:
        return self.options.node_id

    def write(
        self,
        hard_state: raft.hard_state | None,
        entries: Sequence[raft.entry],
        snapshot: raft.snapshot_metadata | None,
    ) -> None:
        if hard_state is not None:
            self.disk.hard_state = hard_state
        if snapshot is not None:
            assert not entries, "a snapshot and entries at once"
            self.disk.restore(snapshot)
            self.disk.history.append(snapshot)
        self.disk.append(entries)

    def apply_entries(self, entries: Sequence[raft.entry]) -> None:
        for entry in entries:
            if entry.index <= self.disk.history[-1].index:
                continue  # already covered by a snapshot
            change = conf_change_of(entry)
            if change is None:
                members = self.disk.history[-1].members
            elif entry.type == raft.ENTRY_CONF_CHANGE:
                v1 = raft.conf_change.from_xdr(entry.data)
                members = self.core.apply_conf_change(entry.index, v1)
            else:
                members = self.core.apply_conf_change(entry.index, change)
            self.disk.history.append(raft.snapshot_metadata(entry.index, entry.term, members))
        self.core.state.log.snapshot_made(self.disk.history[-1])


OPTION_FIELDS = {
    "prevote": "pre_vote",
    "checkquorum": "check_quorum",
    "inflight": "max_inflight",
    "inflight-bytes": "max_inflight_bytes",
    "max-committed-size-per-ready": "max_committed_size",
    "index": "applied",
}
"""Arguments of `add-nodes` whose names differ from the fields of `RaftOptions`."""


def set_option(fields: dict[str, object], key: str, value: str) -> None:
    """Set the field of `RaftOptions` that corresponds to an argument of `add-nodes`."""
    name = OPTION_FIELDS.get(key, key.replace("-", "_"))
    if key == "disable-conf-change-validation":
        fields["validate_conf_changes"] = not parse_flag(value)
    elif key == "read-only":
        if value not in {"safe", "lease-based"}:
            raise ValueError(f'invalid read-only option "{value}"')
        fields[name] = ReadOnly(value)
    elif key not in {"voters", "learners", "content"}:
        default = getattr(RaftOptions(node_id=1, election_ticks=3, heartbeat_ticks=1), name, None)
        if default is None:
            raise ValueError(f"unknown option {key}")
        fields[name] = parse_flag(value) if isinstance(default, bool) else int(value)


def parse_flag(value: str) -> bool:
    if value not in {"true", "false"}:
        raise ValueError(f"{value} is neither true nor false")
    return value == "true"
