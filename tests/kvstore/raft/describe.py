"""The text form of entries, messages, `Ready`s and events in transcripts.

`testdata/log_lines.table` has one line per kind of event, with three fields: the kind, the log
level and the text. The kind is the class name, plus `.NAME` if an enum member or flag refines it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from pathlib import Path
from typing import Any

from kvstore._generated import raft
from kvstore.raft.configuration import Configuration, conf_change_of
from kvstore.raft.progress import ProgressStatus
from kvstore.raft.ready import Append, AppendReceipt, Ready, SoftState
from kvstore.raft.trace import TraceEvent

MESSAGE_NAMES = {
    raft.MESSAGE_PROPOSE: "MsgProp",
    raft.MESSAGE_APPEND: "MsgApp",
    raft.MESSAGE_APPEND_RESPONSE: "MsgAppResp",
    raft.MESSAGE_VOTE: "MsgVote",
    raft.MESSAGE_VOTE_RESPONSE: "MsgVoteResp",
    raft.MESSAGE_PRE_VOTE: "MsgPreVote",
    raft.MESSAGE_PRE_VOTE_RESPONSE: "MsgPreVoteResp",
    raft.MESSAGE_SNAPSHOT: "MsgSnap",
    raft.MESSAGE_HEARTBEAT: "MsgHeartbeat",
    raft.MESSAGE_HEARTBEAT_RESPONSE: "MsgHeartbeatResp",
    raft.MESSAGE_TRANSFER_LEADER: "MsgTransferLeader",
    raft.MESSAGE_TIMEOUT_NOW: "MsgTimeoutNow",
    raft.MESSAGE_READ_INDEX: "MsgReadIndex",
    raft.MESSAGE_READ_INDEX_RESPONSE: "MsgReadIndexResp",
}

_ENTRY_NAMES = {
    raft.ENTRY_NORMAL: "EntryNormal",
    raft.ENTRY_CONF_CHANGE: "EntryConfChange",
    raft.ENTRY_CONF_CHANGE_V2: "EntryConfChangeV2",
}

_CHANGE_LETTERS = {
    raft.CONF_CHANGE_ADD_NODE: "v",
    raft.CONF_CHANGE_ADD_LEARNER_NODE: "l",
    raft.CONF_CHANGE_REMOVE_NODE: "r",
    raft.CONF_CHANGE_UPDATE_NODE: "u",
}

_CHANGE_NAMES = {
    raft.CONF_CHANGE_ADD_NODE: "ConfChangeAddNode",
    raft.CONF_CHANGE_ADD_LEARNER_NODE: "ConfChangeAddLearnerNode",
    raft.CONF_CHANGE_REMOVE_NODE: "ConfChangeRemoveNode",
    raft.CONF_CHANGE_UPDATE_NODE: "ConfChangeUpdateNode",
}

_TRANSITION_NAMES = {
    raft.TRANSITION_AUTO: "ConfChangeTransitionAuto",
    raft.TRANSITION_JOINT_IMPLICIT: "ConfChangeTransitionJointImplicit",
    raft.TRANSITION_JOINT_EXPLICIT: "ConfChangeTransitionJointExplicit",
}


def changes_of(text: str) -> tuple[raft.conf_change_single, ...]:
    """Parse changes written as `v1 l2 r3 u4`."""
    kinds = {letter: kind for kind, letter in _CHANGE_LETTERS.items()}
    changes = []
    for token in text.split():
        if token[0] not in kinds:
            raise ValueError(f"unknown input: {token}")
        changes.append(raft.conf_change_single(kinds[token[0]], int(token[1:])))
    return tuple(changes)


def ids(nodes: Iterable[int]) -> str:
    return "(" + " ".join(map(str, sorted(nodes))) + ")"


def configuration(value: Configuration) -> str:
    text = f"voters={ids(value.incoming)}"
    if value.outgoing:
        text += f"&&{ids(value.outgoing)}"
    if value.learners:
        text += f" learners={ids(value.learners)}"
    if value.learners_next:
        text += f" learners_next={ids(value.learners_next)}"
    return text + (" autoleave" if value.auto_leave else "")


def progress(value: ProgressStatus) -> str:
    text = f"{value.state.value} match={value.match} next={value.next}"
    text += " learner" if value.learner else ""
    text += " paused" if value.paused else ""
    text += f" pendingSnap={value.pending_snapshot}" if value.pending_snapshot else ""
    text += "" if value.recent_active else " inactive"
    if value.inflight:
        text += f" inflight={value.inflight}" + ("[full]" if value.inflight_full else "")
    return text


def all_progress(value: dict[int, ProgressStatus]) -> str:
    return "".join(f"{node}: {progress(value[node])}\n" for node in sorted(value))


def conf_change(value: raft.conf_change | raft.conf_change_v2) -> str:
    """Format a membership change as its fields, omitting unset ones."""
    if isinstance(value, raft.conf_change):
        parts = [f"type:{_CHANGE_NAMES[value.type]}", f"node_id:{value.node}"]
    else:
        parts = [f"transition:{_TRANSITION_NAMES[value.transition]}"]
        parts += [
            f"changes:{{type:{_CHANGE_NAMES[change.type]} node_id:{change.node}}}"
            for change in value.changes
        ]
    if value.context:
        parts.append(f"context:{_quote(value.context)}")
    return " ".join(parts)


def entry(value: raft.entry) -> str:
    if value.type == raft.ENTRY_NORMAL:
        content = _quote(value.data)
    else:
        change = conf_change_of(value)
        assert change is not None
        content = " ".join(f"{_CHANGE_LETTERS[c.type]}{c.node}" for c in change.changes)
    name = _ENTRY_NAMES[value.type]
    return f"{value.term}/{value.index} {name}" + (f" {content}" if content else "")


def entries(values: Iterable[raft.entry]) -> str:
    return "".join(entry(value) + "\n" for value in values)


def conf_state(value: raft.conf_state) -> str:
    def format_nodes(nodes: tuple[int, ...]) -> str:
        return "[" + " ".join(map(str, nodes)) + "]"

    return (
        f"Voters:{format_nodes(value.voters)} VotersOutgoing:{format_nodes(value.voters_outgoing)}"
        f" Learners:{format_nodes(value.learners)} LearnersNext:{format_nodes(value.learners_next)}"
        f" AutoLeave:{str(value.auto_leave).lower()}"
    )


def snapshot(value: raft.snapshot_metadata) -> str:
    return f"Index:{value.index} Term:{value.term} ConfState:{conf_state(value.members)}"


def message(value: raft.message, indent: str = "") -> str:
    return _line(
        indent,
        f"{_node(value.from_)}->{_node(value.to)} {MESSAGE_NAMES[value.type]}",
        value.term,
        value.log_term,
        value.index,
        reject=f" Rejected (Hint: {value.reject_hint})" if value.reject else "",
        commit=value.commit,
        carried=value.entries,
        snapshot=value.snapshot,
    )


def append(node: int, value: Append, *, responses: bool = True) -> str:
    state = value.hard_state or raft.hard_state(0, 0, 0)
    text = _line(
        "",
        f"{_node(node)}->AppendThread MsgStorageAppend",
        state.term,
        commit=state.commit,
        vote=state.vote,
        carried=value.entries,
        snapshot=value.snapshot,
    )
    lines = append_responses(node, value, "  ") if responses else []
    return text + _responses(lines)


def append_responses(node: int, value: Append, indent: str = "") -> list[str]:
    lines = [message(response, indent) for response in value.responses]
    return lines + ([append_receipt(node, value.stored, indent)] if value.stored else [])


def append_receipt(node: int, value: AppendReceipt, indent: str = "") -> str:
    return _line(
        indent,
        f"AppendThread->{_node(node)} MsgStorageAppendResp",
        value.term,
        value.log_term,
        value.index,
        snapshot=value.snapshot,
    )


def apply(node: int, entries: Sequence[raft.entry], *, responses: bool = True) -> str:
    text = _line("", f"{_node(node)}->ApplyThread MsgStorageApply", carried=entries)
    return text + _responses([applied(node, entries, "  ")] if responses else [])


def applied(node: int, entries: Sequence[raft.entry], indent: str = "") -> str:
    heading = f"ApplyThread->{_node(node)} MsgStorageApplyResp"
    return _line(indent, heading, carried=entries)


def soft_state(value: SoftState) -> str:
    return f"Lead:{value.lead} State:{value.role.value}"


def hard_state(value: raft.hard_state) -> str:
    vote = f" Vote:{value.vote}" if value.vote else ""
    return f"Term:{value.term}{vote} Commit:{value.commit}"


def ready(node: int, value: Ready, *, asynchronous: bool) -> str:
    lines = []
    if value.soft_state:
        lines.append(soft_state(value.soft_state))
    if value.hard_state:
        lines.append(f"HardState {hard_state(value.hard_state)}")
    if value.read_states:
        states = " ".join(f"{{{s.index} {_quote(s.context)}}}" for s in value.read_states)
        lines.append(f"ReadStates [{states}]")
    if value.entries:
        lines += ["Entries:", *map(entry, value.entries)]
    if value.snapshot:
        lines.append(f"Snapshot {snapshot(value.snapshot)}")
    if value.committed_entries:
        lines += ["CommittedEntries:", *map(entry, value.committed_entries)]
    lines += _ready_messages(node, value, asynchronous=asynchronous)
    return "\n".join([f"Ready MustSync={str(value.must_sync).lower()}:", *lines]) + "\n"


def _ready_messages(node: int, value: Ready, *, asynchronous: bool) -> list[str]:
    messages = [message(m) for m in value.messages]
    if value.append:
        messages.append(append(node, value.append))
    if value.committed_entries and asynchronous:
        messages.append(apply(node, value.committed_entries))
    return ["Messages:", *messages] if messages else []


def _line(
    indent: str,
    heading: str,
    term: int = 0,
    log_term: int = 0,
    index: int = 0,
    *,
    reject: str = "",
    commit: int = 0,
    vote: int = 0,
    carried: Iterable[raft.entry] = (),
    snapshot: raft.snapshot_metadata | None = None,
) -> str:
    text = f"{indent}{heading} Term:{term} Log:{log_term}/{index}{reject}"
    text += f" Commit:{commit}" if commit else ""
    text += f" Vote:{vote}" if vote else ""
    lines = [entry(value) for value in carried]
    if len(lines) == 1:
        text += f" Entries:[{lines[0]}]"
    elif lines:
        text += " Entries:[" + "".join(f"\n{indent}  {line}" for line in lines)
        text += f"\n{indent}]"
    if snapshot is not None:
        text += f"\n{indent}  Snapshot: {_snapshot(snapshot)}"
    return text


_snapshot = snapshot  # `_line` has a parameter that shadows `snapshot`


def _responses(lines: list[str]) -> str:
    return " Responses:[\n" + "\n".join(lines) + "\n]" if lines else ""


def _node(node: int) -> str:
    return f"{node:x}" if node else "None"


def _quote(data: bytes) -> str:
    return json.dumps(data.decode(), ensure_ascii=False)


LEVELS = ("DEBUG", "INFO", "WARN", "ERROR", "FATAL", "NONE")

TABLE = Path(__file__).with_name("testdata") / "log_lines.table"

LINES = {
    kind: (LEVELS.index(level), text)
    for kind, level, text in (row.split(" ", 2) for row in TABLE.read_text().splitlines())
}

FORMATTERS: dict[str, Callable[[Any], str]] = {
    "voters": lambda e: ",".join(f"{voter:x}" for voter in e.voters),
    "type": lambda e: MESSAGE_NAMES[e.type],
    "message": lambda e: MESSAGE_NAMES[e.message.type],
    "request": lambda e: (
        "index reading" if e.type == raft.MESSAGE_READ_INDEX else "leader transfer"
    ),
    "change": lambda e: conf_change(e.change),
    "configuration": lambda e: configuration(e.configuration),
    "members": lambda e: conf_state(e.snapshot.members),
    "progress": lambda e: progress(e.progress),
    "at": lambda e: f"[index: {e.snapshot.index}, term: {e.snapshot.term}]",
}


class TemplateFields(dict[str, object]):
    """The fields of a log template: `n` (the node), `e` (the event) and those in `FORMATTERS`."""

    def __missing__(self, name: str) -> str:
        return FORMATTERS[name](self["e"])


def log_line(node: int, event: TraceEvent) -> tuple[int, str]:
    """Return the level and the text that a node logs for an event."""
    kind = type(event).__name__
    for name in event.__struct_fields__:
        value = getattr(event, name)
        if value is True or (isinstance(value, Enum) and f"{kind}.{value.name}" in LINES):
            kind = f"{kind}.{name if value is True else value.name}"
    level, text = LINES[kind]
    return level, text.format_map(TemplateFields(n=f"{node:x}", e=event))
