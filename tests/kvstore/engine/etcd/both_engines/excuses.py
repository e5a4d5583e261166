"""The only differences between the engines' answers. `EXCUSES` has one for each item of the page.

Each excuse checks the cause that the page names, so none covers an ordinary call.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from kvstore._generated import kv
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.ranges import check_range
from tests.kvstore.engine.etcd.both_engines.calls import Call
from tests.kvstore.engine.etcd.cluster import PAGE

Answer = dict[str, Any]
"""A result as plain data. It has `code`, and its other fields have paths as their names."""


class Difference(NamedTuple):
    """A call and its answers. `state` is the reply header of our own engine before the call.

    `expected` is {} while our own engine has not got the call, because etcd has rejected it. For a
    repeated change, it is etcd's first answer.
    """

    call: Call
    state: kv.kv_reply_header
    expected: Answer
    actual: Answer

    def fields(self) -> set[str]:
        """Return the paths of all fields that differ."""
        return {path for path, _ in self.expected.items() ^ self.actual.items()}

    def operations(self, name: str) -> list[Any]:
        """Return the call's operations of one kind, "put" or "range", from both branches."""
        arg = self.call.arg
        parts = (*arg.txn.success, *arg.txn.failure) if self.call.name == "KV_TXN" else (arg,)
        return [getattr(part, name) for part in parts if hasattr(part, name)]


def documented_differences() -> list[str]:
    """Return the titles of the page's list."""
    section = PAGE.read_text().partition("### Answers that differ\n")[2].partition("\n#")[0]
    return re.findall(r"^- \*\*(.+?)\.\*\*", section, re.MULTILINE)


def _has_invalid_range(difference: Difference) -> bool:
    try:
        for op in difference.operations("range"):
            if difference.call.name == "KV_TXN" or op.want != kv.KV_WANT_NAMESPACES:
                check_range(op)
    except RequestError:
        return True
    return False


def _is_invalid_branch(difference: Difference) -> bool:
    is_rejected = difference.call.name == "KV_TXN" and difference.actual["code"] == kv.KV_INVALID
    return is_rejected and _has_invalid_range(difference)


def _is_page_in_txn(difference: Difference) -> bool:
    return (
        difference.call.name == "KV_TXN"
        and difference.actual["code"] == kv.KV_UNSUPPORTED
        and any(op.page.after for op in difference.operations("range"))
    )


def _has_two_errors(difference: Difference) -> bool:
    arg, state = difference.call.arg, difference.state
    puts, ranges = difference.operations("put"), difference.operations("range")
    revisions = [op.revision for op in ranges] + [op.page.revision for op in ranges]
    revisions += [arg.revision] if difference.call.name == "KV_GET" else []
    causes = {
        kv.KV_INVALID: _has_invalid_range(difference)
        or getattr(arg, "key", None) == b""
        or any(op.keys == kv.kv_key_range(kv.KV_SINGLE, b"", b"") for op in ranges),
        kv.KV_FUTURE_REVISION: any(revision > state.revision for revision in revisions),
        kv.KV_COMPACTED: any(0 < revision < state.compacted_revision for revision in revisions),
        kv.KV_NOT_FOUND: any(op.flags & (kv.KV_KEEP_VALUE | kv.KV_KEEP_LEASE) for op in puts),
        kv.KV_LEASE_UNKNOWN: any(op.lease for op in puts),
    }
    codes = {difference.expected.get("code", kv.KV_OK), difference.actual["code"]}
    return len(codes) == 2 and all(map(causes.get, codes))


def _is_watch_at_compaction(difference: Difference) -> bool:
    return (
        difference.call.name == "KV_WATCH"
        and difference.actual["code"] == kv.KV_COMPACTED
        and difference.call.arg.position.revision <= difference.state.compacted_revision
    )


def _has_only_fewer_namespaces(difference: Difference) -> bool:
    """`Engines` asks our own engine for all names. So none of etcd's may be missing there."""

    def names(answer: Answer) -> set[bytes]:
        return {value for path, value in answer.items() if path.endswith(".key")}

    return (
        [op.want for op in difference.operations("range")] == [kv.KV_WANT_NAMESPACES]
        and difference.expected.get("code") == difference.actual["code"] == kv.KV_OK
        and names(difference.actual) <= names(difference.expected)
    )


def _is_revision_of_receipt(difference: Difference) -> bool:
    return (
        difference.call.arg.header.session != 0
        and difference.fields() == {"ok.seen_revision"}
        and difference.actual["ok.seen_revision"] == difference.state.revision + 1
    )


def _is_forgotten_result(difference: Difference) -> bool:
    return (
        difference.call.name == "KV_TXN"
        and difference.actual["code"] == kv.KV_OUTCOME_FORGOTTEN
        and sum(".results." in path for path in difference.expected) > 1
        and difference.expected.get("ok.commit.revision", 0) > 0
    )


def _is_rounded_time(difference: Difference) -> bool:
    """The calls are also made at different times, so allow for a busy machine."""
    return (
        difference.call.name == "KV_LEASE_TTL"
        and difference.fields() == {"ok.ttl_ms"}
        and abs(difference.actual["ok.ttl_ms"] - difference.expected["ok.ttl_ms"]) < 60_000
    )


EXCUSES: dict[str, Callable[[Difference], bool]] = {
    "Two errors": _has_two_errors,
    "An invalid range in a transaction": _is_invalid_branch,
    "A later page in a transaction": _is_page_in_txn,
    "A watch from a compacted revision": _is_watch_at_compaction,
    "Empty namespaces": _has_only_fewer_namespaces,
    "The time that a lease has left": _is_rounded_time,
    "A change that changes nothing": _is_revision_of_receipt,
    "The result of a repeated transaction": _is_forgotten_result,
}
