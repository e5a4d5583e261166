"""The only differences between the engines' answers. Each is an item of a list in etcd.md.

Each excuse checks the cause that the page names, so none covers an ordinary call.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import structs

from kvstore._generated import kv
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.ranges import check_range, has_filters
from tests.kvstore.changes import range_op
from tests.kvstore.kvd.engine.etcd.both_engines.calls import Call
from tests.kvstore.kvd.engine.etcd.cluster import PAGE
from tests.kvstore.kvd.service.calls import Calls, arguments, header

RECEIPTS = b"receipts"
"""The namespace in which our own engine takes a revision when only a receipt has taken one."""

Answer = dict[str, Any]
"""A result as plain data. It has `code`, and its other fields have paths as their names."""


class Difference(NamedTuple):
    """A call and its answers. `state` is a reply header of our `own` engine before the call.

    `expected` is {} while our own engine has not got the call, because etcd has rejected it. With
    `is_repetition`, it is etcd's first answer.
    """

    own: Calls
    call: Call
    state: kv.kv_reply_header
    expected: Answer
    actual: Answer
    is_repetition: bool = False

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
    section = PAGE.read_text().partition("### Differences in responses\n")[2].partition("\n#")[0]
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


def _is_start_of_filtered_page(difference: Difference) -> bool:
    return any(map(has_filters, difference.operations("range"))) and all(
        path.endswith(".next.after") and difference.actual.get(path) in _keys(difference.actual)
        for path in difference.fields()
    )


def _keys(answer: Answer) -> list[bytes]:
    return sorted(value for path, value in answer.items() if path.endswith(".key"))


def _is_watch_at_compaction(difference: Difference) -> bool:
    return (
        difference.call.name == "KV_WATCH"
        and difference.actual["code"] == kv.KV_COMPACTED
        and difference.call.arg.position.revision <= difference.state.compacted_revision
    )


def _has_same_namespaces(difference: Difference) -> bool:
    def has_keys(name: bytes) -> bool:
        op = range_op(revision=difference.expected["ok.revision"], limit=1)
        arg = arguments("KV_RANGE", head=header(name_space=name), range=op)
        return name != RECEIPTS and bool(difference.own.KV_RANGE(arg).result.ok.items)

    return (
        [op.want for op in difference.operations("range")] == [kv.KV_WANT_NAMESPACES]
        and difference.expected.get("code") == kv.KV_OK
        and all(path.startswith("ok.items.") for path in difference.fields())
        and _keys(difference.actual) == [*filter(has_keys, _keys(difference.expected))]
    )


def _is_revision_of_receipt(difference: Difference) -> bool:
    return (
        difference.call.arg.header.session != 0
        and difference.fields() == {"ok.seen_revision"}
        and difference.actual["ok.seen_revision"] == difference.state.revision + 1
    )


def _is_forgotten_result(difference: Difference) -> bool:
    if difference.call.name != "KV_TXN" or difference.actual["code"] != kv.KV_OUTCOME_FORGOTTEN:
        return False
    txn = difference.call.arg.txn
    branch = txn.success if difference.expected.get("ok.succeeded") else txn.failure
    changes = [op for op in branch if op.kind != kv.KV_OPERATION_RANGE]
    return difference.is_repetition and len(changes) > 1


def _is_rounded_time(difference: Difference) -> bool:
    # The two calls are also made at different times, so allow for a busy machine.
    return (
        difference.call.name == "KV_LEASE_TTL"
        and difference.fields() == {"ok.ttl_ms"}
        and abs(difference.actual["ok.ttl_ms"] - difference.expected["ok.ttl_ms"]) < 60_000
    )


EXCUSES: dict[str, Callable[[Difference], bool]] = {
    "Two errors": _has_two_errors,
    "An invalid range in a transaction": _is_invalid_branch,
    "A later page in a transaction": _is_page_in_txn,
    "The start of the next page": _is_start_of_filtered_page,
    "A watch from a compacted revision": _is_watch_at_compaction,
    "The list of namespaces": _has_same_namespaces,
    "A lease's remaining TTL": _is_rounded_time,
    "A no-op write": _is_revision_of_receipt,
    "The result of a retried transaction": _is_forgotten_result,
}


def _name_newest_revision(call: Call, state: kv.kv_reply_header) -> Call:
    if call.name != "KV_COMPACT" or call.arg.revision:
        return call
    return Call(call.name, structs.replace(call.arg, revision=state.revision))


ADJUSTMENTS = {"Compaction without a revision": _name_newest_revision}
"""Functions that return the call with which our own engine does what etcd does."""
