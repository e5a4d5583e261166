"""Every duration, size, count and revision that a user can pass, at its limits and beyond them.

Each row passes its values to a real node, and reads the effect back. The effect is what was asked
for, or the call is refused. A new numeric field, parameter or option needs a row here.
"""

import argparse
import inspect
import re
import shlex
import tempfile
import time
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from itertools import count
from math import inf, nan
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args

import pytest
from msgspec import Struct, structs

import kvstore
from ipc_suite.cli.main import PROGRAM as IPC_SUITE
from kvstore import errors
from kvstore._generated import admin, kv
from kvstore.client.calls.changes import TxnBranch
from kvstore.hotcache.layout import MAX_SLOT_BYTES
from kvstore.kvctl.main import PROGRAM as KVCTL
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.server import options as kvd_options
from rpcgen_py.cli.main import PROGRAM as RPCGEN_PY
from rpcgen_py.errors import XdrError
from sunrpc_calc import client_command, server_command
from tests.kvstore.changes import compare, prefix, put_op, range_op, single, txn_op
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.cluster import KEY_FILE, Kvd, started, within
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, encode
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.limits.page import documented
from tests.kvstore.kvd.service.calls import arguments, header
from tests.support.environment.network_namespaces import command, run_in_process

MIN_TTL, MAX_TTL = documented("a TTL")
MIN_AGE, MAX_AGE = documented("a maximum age")
(MAX_KEY,) = documented("a key")
(MAX_VALUE,) = documented("a value")
(MAX_OPERATIONS,) = documented("a transaction")
DAY = 86400
UINT32, INT64, UINT64 = (1 << 32) - 1, (1 << 63) - 1, (1 << 64) - 1
"""The highest numbers that the fields of the protocols can hold."""

PAGE = kv.KV_ITEMS_MAX
MANY = PAGE + 2
"""The number of keys with the prefix `many/`, which is more than one reply can hold."""

REFUSED, NOT_TRIED = "refused", "not tried"
REFUSALS = (
    errors.InvalidRequestError,
    errors.SizeLimitError,
    errors.CompactedError,
    errors.ConflictError,
    errors.FutureRevisionError,
    XdrError,  # the number does not fit into its field
)


class RefusedError(Exception):
    """The refusal of a command, a raw call or a request to etcd's API."""


class Target:
    """A node, and a client for each of its interfaces. Their methods raise `RefusedError`."""

    connect: Callable[..., Any]
    store: Any
    """Each test sets these two, from the blocking or the asyncio library."""

    def __init__(self, node: Any, stack: ExitStack) -> None:
        self.node = node
        self.calls = stack.enter_context(node.calls())
        self.operator = stack.enter_context(node.operator(timeout=60))
        self.names = (f"name{number}" for number in count())

    def rpc(self, procedure: str, head: dict[str, Any] | None = None, **fields: Any) -> Any:
        head = header(**{"deadline_ms": 60_000} | (head or {}))
        result = getattr(self.calls, procedure)(arguments(procedure, head=head, **fields)).result
        if result.code in {kv.KV_INVALID, kv.KV_TOO_LARGE, kv.KV_COMPACTED, kv.KV_FUTURE_REVISION}:
            raise RefusedError(result.error.message)
        assert result.code == kv.KV_OK, result
        return getattr(result, "ok", result)

    def ctl(self, line: str) -> str:
        general = f"--server={self.node.server}", f"--cluster-key-file={KEY_FILE}", "--timeout=60"
        result = run_in_process(KVCTL.run, *general, *shlex.split(line))
        if result.returncode in {1, 2}:
            assert result.stderr.startswith("kvctl: ")
            raise RefusedError(result.stderr)
        assert result.returncode == 0, result
        return result.stdout

    def api(self, path: str, **fields: Any) -> Any:
        status, body = self.node.post(path, encode(fields))
        if status in {400, 429}:
            raise RefusedError(body)
        assert status == 200, body
        return body

    def revision(self) -> int:
        return self.rpc("KV_RANGE", range=range_op(single(b"h"))).revision

    def history(self) -> dict[str, int]:
        """Put `h` three times, and compact the first. Return the revisions by name and value."""
        revisions = {
            value: self.rpc("KV_PUT", put=put_op(b"h", value.encode())).commit.revision
            for value in ("compacted", "oldest", "newest")
        }
        self.rpc("KV_COMPACT", revision=revisions["oldest"])
        return revisions | {"future": revisions["newest"] + 1, "later": revisions["newest"] + 2}

    @cached_property
    def many(self) -> bytes:
        """The prefix of `MANY` keys."""
        puts = [put_op(b"many/%05d" % number) for number in range(MANY)]
        for start in range(0, MANY, 100):
            self.rpc("KV_TXN", txn=txn_op(*puts[start : start + 100]))
        return b"many/"

    def ttl_of_key(self, key: str | bytes) -> float:
        item = self.store.get(key)
        if item is None:
            raise errors.LeaseNotFoundError("the key has already expired")
        return self.store.lease_ttl(item.lease).granted_ttl

    def ttl_of_lease(self, lease: int) -> float:
        return self.store.lease_ttl(lease).granted_ttl


Attempt = Callable[[Target, Any], object]
"""A function that passes a value to a node, and returns its effect."""

ROWS: dict[str, tuple[Attempt, dict[Any, Any], dict[Any, Any]]] = {}
"""By name: the attempt, the effect of each value, and the effects that differ with etcd.

A name begins with the interface. If a value is a name from `Target.history`, the attempt gets that
revision.
"""


def rows(
    effects: dict[Any, Any], attempts: dict[str, Attempt], on_etcd: dict[Any, Any] | None = None
) -> None:
    assert not attempts.keys() & ROWS.keys()
    ROWS.update({name: (attempt, effects, on_etcd or {}) for name, attempt in attempts.items()})


def kept(*values: Any) -> dict[Any, Any]:
    return {value: value for value in values}


def refused(*values: Any) -> dict[Any, Any]:
    return dict.fromkeys(values, REFUSED)


def accepted(*values: Any) -> dict[Any, Any]:
    return dict.fromkeys(values, True)


# ---------------------------------------------------------------------- TTLs


def ttl_in_block(make_block: Callable[[Any, str, float], Any]) -> Attempt:
    """Return an attempt that enters a block, whose lease the client renews in the background."""

    def attempt(t: Target, ttl: float) -> float:
        with make_block(t.store, name := next(t.names), ttl) as held:
            if hasattr(held, "key"):
                return t.ttl_of_key(held.key)
            return t.ttl_of_key(name) if t.store.get(name) else t.ttl_of_lease(held.id)

    return attempt


def ttl_of_holder(t: Target, words: str, ttl: object) -> float:
    """Return the TTL with which kvctl holds a lock or leads an election."""
    proposal = "me" if words.startswith("elect") else ""
    line = f"--server={t.node.server} --timeout=60 {words} --ttl={ttl} {next(t.names)} {proposal}"
    with started(command("kvctl"), *line.split()) as process:
        if key := process.stdout.readline().strip():
            return t.ttl_of_key(key)
        assert process.wait() in {2, 125}
        raise RefusedError


def printed_ttl(t: Target, ttl: object) -> float:
    """Grant a lease with kvctl. Return its TTL, which every command must print in full."""
    lease, printed = re.findall(r"lease (\w+) .*\((.*)s\)", t.ctl(f"lease grant -- {ttl}"))[0]
    granted = t.ttl_of_lease(int(lease, 16))
    assert printed == str(granted).removesuffix(".0")
    if granted > DAY:  # it cannot expire meanwhile
        for line in (
            f"lease ttl {lease}",
            f"lease keepalive --once {lease}",
            "lease list -o table",
        ):
            assert printed in t.ctl(line)
    return granted


TTLS = {MIN_TTL: 1} | kept(90 * DAY + 1, MAX_TTL) | refused(-1, 0, MAX_TTL + 0.001, inf, nan)
SHORTEST_ON_ETCD = 2
rows(
    TTLS,
    {
        "python put(ttl)": lambda t, v: t.store.put("ttl", "", ttl=v) and t.ttl_of_key("ttl"),
        "python update(ttl)": lambda t, v: (
            t.store.update("ttl", lambda _: "v", ttl=v) and t.ttl_of_key("ttl")
        ),
        "python lease_grant(ttl)": lambda t, v: t.ttl_of_lease(t.store.lease_grant(v).lease),
        "python lease(ttl)": ttl_in_block(lambda s, _, v: s.lease(v)),
        "python register(ttl)": ttl_in_block(lambda s, key, v: s.register(key, "", ttl=v)),
        "python lock(ttl)": ttl_in_block(lambda s, name, v: s.lock(name, ttl=v)),
        "python campaign(ttl)": ttl_in_block(lambda s, n, v: s.election(n).campaign("", ttl=v)),
    },
    on_etcd={MIN_TTL: SHORTEST_ON_ETCD},
)
rows(
    TTLS | {"7d": 7 * DAY},
    {
        "kvctl put --ttl": lambda t, v: t.ctl(f"put --ttl={v} ttl v") and t.ttl_of_key("ttl"),
        "kvctl lease grant ttl": printed_ttl,
    },
    on_etcd={MIN_TTL: SHORTEST_ON_ETCD},
)
rows(
    {MIN_TTL: 1, MAX_TTL: MAX_TTL} | refused(0, MAX_TTL + 1),
    {
        "kvctl lock --ttl": lambda t, v: ttl_of_holder(t, "lock", v),
        "kvctl elect --ttl": lambda t, v: ttl_of_holder(t, "elect", v),
    },
    on_etcd={MIN_TTL: SHORTEST_ON_ETCD},
)
rows(
    {1: 1, 2500: 2.5, MAX_TTL * 1000: MAX_TTL} | refused(0, MAX_TTL * 1000 + 1, UINT64),
    {
        "rpc kv_lease_grant_args.ttl_ms": lambda t, v: t.ttl_of_lease(
            t.rpc("KV_LEASE_GRANT", ttl_ms=v).lease
        )
    },
    on_etcd={1: SHORTEST_ON_ETCD, 2500: 3},
)
rows(
    {-1: SHORTEST_ON_ETCD} | kept(SHORTEST_ON_ETCD, MAX_TTL) | refused(MAX_TTL + 1, INT64 + 1),
    {"api LeaseGrantRequest.TTL": lambda t, v: t.ttl_of_lease(t.api("lease/grant", TTL=v)["ID"])},
)

# ---------------------------------------------------------------------- amounts


def raw_increment(t: Target, by: int) -> int:
    return t.rpc("KV_INCREMENT", increment=kv.kv_increment_op(next(t.names).encode(), by)).value


rows(
    kept(-INT64 - 1, -1, 0, INT64) | refused(-INT64 - 2, INT64 + 1),
    {
        "python increment(by)": lambda t, v: t.store.increment(next(t.names), v),
        "kvctl incr by": lambda t, v: int(t.ctl(f"incr {next(t.names)} {v}")),
        "rpc kv_increment_op.by": raw_increment,
    },
)

# ---------------------------------------------------------------------- timeouts and ages

# Nobody can wait for the end of a long timeout. The call must work, though, and no wait overflow.
LONG = accepted(MAX_TTL, MAX_TTL + 1, inf)


def in_block(block: Any) -> bool:
    with block:
        return True


def with_lease(t: Target, method: str, timeout: float) -> object:
    return getattr(t.store, method)(t.store.lease_grant(DAY).lease, timeout=timeout)


TIMED_CALLS: dict[str, Attempt] = {
    "get": lambda t, v: t.store.get("k", timeout=v),
    "get_many": lambda t, v: t.store.get_many(["k"], timeout=v),
    "range": lambda t, v: list(t.store.range(prefix="k", timeout=v)),
    "ls": lambda t, v: list(t.store.ls("k", timeout=v)),
    "count": lambda t, v: t.store.count(prefix="k", timeout=v),
    "watch": lambda t, v: in_block(t.store.watch("k", timeout=v)),
    "put": lambda t, v: t.store.put("k", "v", timeout=v),
    "delete": lambda t, v: t.store.delete("k", timeout=v),
    "increment": lambda t, v: t.store.increment("counter", timeout=v),
    "update": lambda t, v: t.store.update("k", lambda _: "v", timeout=v),
    "commit": lambda t, v: t.store.txn().when("k", key_version=0).commit(timeout=v),
    "compact": lambda t, v: t.store.compact(t.store.put("k", "v").revision, timeout=v),
    "lease": lambda t, v: in_block(t.store.lease(DAY, timeout=v)),
    "lease_grant": lambda t, v: t.store.lease_grant(DAY, timeout=v),
    "lease_keepalive": lambda t, v: with_lease(t, "lease_keepalive", v),
    "lease_revoke": lambda t, v: with_lease(t, "lease_revoke", v),
    "lease_ttl": lambda t, v: with_lease(t, "lease_ttl", v),
    "leases": lambda t, v: next(t.store.leases(timeout=v), None),
    "status": lambda t, v: t.store.status(timeout=v),
}


def is_in_time(call: Attempt, t: Target, timeout: float) -> bool:
    with suppress(errors.DeadlineExceededError):
        call(t, timeout)
        return True
    return False


def timeout_of_store(t: Target, timeout: float) -> float:
    with t.connect(timeout=timeout) as store, store.lock(next(t.names), ttl=DAY):
        return store.timeout


def poll_next_put(t: Target, wait: float) -> bool:
    with t.store.watch("k") as watch:
        t.store.put("k", "v")
        return bool(within(60, lambda: watch.poll(wait)))


def acquire(t: Target, timeout: float) -> bool:
    t.store.lock(next(t.names), ttl=DAY).acquire(timeout=timeout).release()
    return True


def watch_last_put(t: Target, **fields: Any) -> Any:
    position = kv.kv_watch_position(t.store.put("k", "v").revision, 0)
    fields = {"ranges": (single(b"k"),), "position": position, "flags": 0} | fields
    return within(60, lambda: t.rpc("KV_WATCH", **fields).events)


rows(
    {-1: False, 0: False} | LONG | refused(nan),
    {f"python {name}(timeout)": partial(is_in_time, call) for name, call in TIMED_CALLS.items()},
)
rows(
    kept(90 * DAY, MAX_TTL) | {inf: MAX_TTL} | refused(nan),
    {"python connect(timeout)": timeout_of_store},
)
rows(accepted(0) | LONG | refused(nan), {"python poll(wait)": poll_next_put})
rows(
    accepted(0) | LONG | refused(-0.001, nan),
    {
        "python lock(wait)": lambda t, v: in_block(t.store.lock(next(t.names), ttl=DAY, wait=v)),
        "python campaign(wait)": lambda t, v: in_block(
            t.store.election(next(t.names)).campaign("", ttl=DAY, wait=v)
        ),
        "python acquire(timeout)": acquire,
    },
)
rows(
    accepted(0, MAX_TTL) | refused(-1, MAX_TTL + 1),
    {
        "kvctl lock --wait-for": lambda t, v: ttl_of_holder(t, f"lock --wait-for={v}", DAY) == DAY,
        "kvctl elect --wait-for": lambda t, v: (
            ttl_of_holder(t, f"elect --wait-for={v}", DAY) == DAY
        ),
    },
)
rows(
    accepted("7d", MAX_TTL) | refused(0, MAX_TTL + 1),
    {
        "kvctl --timeout": lambda t, v: all(
            t.ctl(f"{line} --timeout={v}") for line in ("put k v", "status", "member list", "hash")
        )
    },
)
rows(
    accepted(0, UINT32) | refused(-1, UINT32 + 1),
    {
        "rpc kv_request_header.deadline_ms": lambda t, v: bool(
            t.rpc("KV_STATUS", {"deadline_ms": v})
        ),
        "rpc kv_watch_args.wait_ms": lambda t, v: bool(watch_last_put(t, wait_ms=v)),
        "rpc kv_request_header.max_age_ms": lambda t, v: bool(
            t.rpc("KV_RANGE", {"consistency": kv.KV_SERIALIZABLE, "max_age_ms": v},
                  range=range_op(single(b"k")))
        ),
    },
)  # fmt: skip


def sent_age(read: Callable[[], object]) -> float:
    """Return the `max_age` in the header of a read. A healthy node's reply does not show it."""
    ages, make_header = [], kv.kv_request_header

    def record(**fields: Any) -> kv.kv_request_header:
        ages.append(fields["max_age_ms"] / 1000)
        return make_header(**fields)

    with pytest.MonkeyPatch.context() as patch:
        module = SimpleNamespace(**vars(kv) | {"kv_request_header": record})
        patch.setattr("kvstore.client.calls.call_runner.kv", module)
        read()
    return max(ages)


AGES = kept(MIN_AGE, MAX_AGE) | refused(-1, MIN_AGE / 2, MAX_AGE + 0.001, nan)
rows(
    AGES | {0: 0, inf: MAX_AGE},
    {
        "python get(max_age)": lambda t, v: sent_age(lambda: t.store.get("k", max_age=v)),
        "python count(max_age)": lambda t, v: sent_age(
            lambda: t.store.count(prefix="k", max_age=v)
        ),
        "python range(max_age)": lambda t, v: sent_age(
            lambda: list(t.store.range(prefix="k", max_age=v))
        ),
    },
)
rows(
    AGES | {"7d": 7 * DAY},
    {"kvctl get --max-age": lambda t, v: sent_age(lambda: t.ctl(f"get --count k --max-age={v}"))},
)

# ---------------------------------------------------------------------- revisions


def read_range(t: Target, **fields: Any) -> list[str]:
    page = t.rpc("KV_RANGE", range=range_op(single(b"h"), **fields))
    return [item.text for item in page.items]


def api_range(t: Target, **fields: Any) -> list[str]:
    return [item["value"].decode() for item in t.api("kv/range", key=b"h", **fields).get("kvs", ())]


def value_at(t: Target, revision: int) -> str:
    return t.store.get("h", revision=revision).text


def compacted_value(t: Target) -> str:
    """Return the value of `h` at the oldest revision that the node can still read."""
    item = t.store.get("h")
    with suppress(errors.CompactedError):
        return value_at(t, item.mod_revision - 1)
    return item.text


def first_event(t: Target, revision: int) -> str:
    with t.store.watch("h", revision=revision) as watch:
        return "".join(event.item.text for event in watch.poll(0)[:1])


def first_raw_event(t: Target, revision: int) -> str:
    position = kv.kv_watch_position(revision, 0)
    events = t.rpc("KV_WATCH", ranges=(single(b"h"),), position=position).events
    return "".join(event.item.text for event in events[:1])


def first_api_event(t: Target, revision: int) -> str:
    with t.node.stream("watch", create_request={"key": b"h", "start_revision": revision}) as stream:
        for message in stream:
            if "result" not in message or message["result"].get("canceled"):
                break
            for event in message["result"].get("events", ()):
                return event["kv"]["value"].decode()
    raise RefusedError


def hashed_value(t: Target, line: str) -> str:
    return value_at(t, int(re.findall(r'"revision": (\d+)', t.ctl(f"{line} -o json"))[0]))


HIGH_REVISIONS = refused(INT64, UINT64, UINT64 + 1)
READS = {0: "newest"} | kept("oldest", "newest") | refused(-1, "compacted", "future")
READS |= HIGH_REVISIONS
rows(
    READS,
    {
        "python get(revision)": value_at,
        "python range(revision)": lambda t, v: next(t.store.range(prefix="h", revision=v)).text,
        "kvctl get --rev": lambda t, v: t.ctl(f"get h --rev={v}").strip(),
        "kvctl export --rev": lambda t, v: re.findall(
            r'"value":"(\w+)"', t.ctl(f"export h --rev={v}")
        )[0],
        "rpc kv_get_args.revision": lambda t, v: t.rpc("KV_GET", key=b"h", revision=v).item.text,
        "rpc kv_range_op.revision": lambda t, v: read_range(t, revision=v)[0],
        "rpc kv_page.revision": lambda t, v: read_range(t, page=kv.kv_page(v, b""))[0],
    },
)
rows(
    READS,
    {"rpc admin_hash_args.revision": lambda t, v: value_at(t, t.operator.content_hash(v).revision)},
    on_etcd={"oldest": NOT_TRIED},  # it depends on etcd's version
)
rows(
    READS,
    {
        "kvctl hash --rev": lambda t, v: hashed_value(t, f"hash --rev={v}"),
        "kvctl endpoint hashkv --rev": lambda t, v: hashed_value(t, f"endpoint hashkv --rev={v}"),
    },
    # With etcd, kvctl waits for a future revision until its timeout.
    on_etcd=dict.fromkeys(("oldest", "future", *HIGH_REVISIONS), NOT_TRIED),
)
rows(
    accepted(0, "oldest", "newest") | refused(-1, "compacted", "future") | HIGH_REVISIONS,
    {
        "python count(revision)": lambda t, v: t.store.count(prefix="h", revision=v) == 1,
        "python ls(revision)": lambda t, v: list(t.store.ls("h", revision=v)) == ["h"],
    },
)
rows(  # etcd reads the newest state at a negative revision
    READS | {-1: "newest"}, {"api RangeRequest.revision": lambda t, v: api_range(t, revision=v)[0]}
)
rows(
    accepted(0, 1, "newest") | refused(-1, "future") | HIGH_REVISIONS,
    {
        "python get(min_revision)": lambda t, v: bool(t.store.get("h", min_revision=v)),
        "python count(min_revision)": lambda t, v: t.store.count(prefix="h", min_revision=v) == 1,
        "python range(min_revision)": lambda t, v: any(t.store.range(prefix="h", min_revision=v)),
        "rpc kv_request_header.min_revision": lambda t, v: bool(
            t.rpc("KV_GET", {"min_revision": v}, key=b"h")
        ),
    },
)
rows(
    {"newest": "newest"} | refused(-1, "future") | HIGH_REVISIONS,
    {
        "python compact(revision)": lambda t, v: t.store.compact(v) or compacted_value(t),
        "kvctl compact revision": lambda t, v: t.ctl(f"compact -- {v}") and compacted_value(t),
        "rpc kv_compact_args.revision": lambda t, v: (
            t.rpc("KV_COMPACT", revision=v) and compacted_value(t)
        ),
        "api CompactionRequest.revision": lambda t, v: (
            t.api("kv/compaction", revision=v) and compacted_value(t)
        ),
    },
)
WATCHES = kept("oldest", "newest") | refused("compacted")
rows(
    WATCHES | {0: "", "future": ""} | refused(-1, "later") | HIGH_REVISIONS,
    {"python watch(revision)": first_event, "rpc kv_watch_position.revision": first_raw_event},
    on_etcd=refused("oldest"),
)
rows(
    WATCHES | refused(-1, "later") | HIGH_REVISIONS,
    {"kvctl watch --rev": lambda t, v: t.ctl(f"watch h --count=1 --rev={v}").split()[-1]},
    on_etcd=refused("oldest"),
)
rows(WATCHES | refused(INT64 + 1), {"api WatchCreateRequest.start_revision": first_api_event})

for field in ("create_revision", "mod_revision"):
    for bound, is_min in (("min", True), ("max", False)):
        name = f"{bound}_{field}"
        matches = {0: True, 1: is_min, INT64: not is_min}
        rows(
            matches | {UINT64: not is_min} | refused(-1, UINT64 + 1),
            {f"rpc kv_range_op.{name}": lambda t, v, n=name: bool(read_range(t, **{n: v}))},
        )
        rows(
            matches | {-1: is_min} | refused(INT64 + 1),
            {f"api RangeRequest.{name}": lambda t, v, n=name: bool(api_range(t, **{n: v}))},
        )

IS_BELOW = {-INT64 - 1: False, 0: False, INT64: True} | refused(-INT64 - 2, INT64 + 1, UINT64)
"""For each value, the result of comparing a number of the key `h` with it by "less than"."""

for parameter, field, target in (
    ("key_version", "version", "VERSION"),
    ("create_revision", "create_revision", "CREATE"),
    ("mod_revision", "mod_revision", "MOD"),
):
    rows(
        IS_BELOW,
        {
            f"python when({parameter})": lambda t, v, name=parameter: (
                t.store.txn().when("h", **{name: ("<", v)}).commit().succeeded
            ),
            f"api Compare.{field}": lambda t, v, name=field, target=target: t.api(
                "kv/txn", compare=[{"key": b"h", "target": target, "result": "LESS", name: v}]
            ).get("succeeded", False),
        },
    )


def is_below(t: Target, number: int) -> bool:
    comparison = compare(single(b"h"), kv.KV_TARGET_MOD_REVISION, number, relation=kv.KV_LESS)
    return t.rpc("KV_TXN", txn=txn_op(compares=[comparison])).succeeded


rows(IS_BELOW, {"rpc kv_compare.number": is_below})
rows(
    refused(-1, 0, "oldest", "future") | HIGH_REVISIONS | accepted("newest"),
    {
        "kvctl put --if-revision": lambda t, v: bool(t.ctl(f"put h newest --if-revision={v}")),
        "kvctl del --if-revision": lambda t, v: t.ctl(f"del h --if-revision={v}") == "1\n",
        "python put(if_revision)": lambda t, v: bool(t.store.put("h", "newest", if_revision=v)),
        "python delete(if_revision)": lambda t, v: bool(t.store.delete("h", if_revision=v)),
    },
)

# ---------------------------------------------------------------------- counts


def count_of_page(t: Target, limit: int) -> tuple[int, bool]:
    page = t.rpc("KV_RANGE", range=range_op(prefix(t.many), limit=limit, want=kv.KV_WANT_KEYS))
    return len(page.items), page.more


def count_in_txn(t: Target, limit: int) -> tuple[int, bool]:
    txn = t.store.txn()
    getattr(txn, "inner", txn).then.get(prefix=t.many, limit=limit, keys_only=True)
    (page,) = txn.commit().results
    return len(page.items), page.more


def count_in_range(t: Target, **options: Any) -> int:
    return len(list(t.store.range(prefix=t.many, keys_only=True, **options)))


def count_events(t: Target, *, offset: int = 0, limit: int = 0) -> int:
    """Change three keys in one revision. Return the number of events in one reply."""
    txn = txn_op(*(put_op(b"three/%d" % number) for number in range(3)))
    position = kv.kv_watch_position(t.rpc("KV_TXN", txn=txn).commit.revision, offset)
    within(60, lambda: t.rpc("KV_WATCH", position=structs.replace(position, offset=0)).events)
    return len(
        t.rpc("KV_WATCH", ranges=(prefix(b"three/"),), position=position, limit=limit).events
    )


def watch_with_count(t: Target, number: int) -> bool:
    """Return True if kvctl accepts the count, and prints the first change."""
    revision = t.store.put("k", "v").revision
    line = f"--server={t.node.server} --timeout=60 watch k --rev={revision} --count={number}"
    with started(command("kvctl"), *line.split()) as process:
        if process.stdout.readline():
            return True
        assert process.wait() == 2
        raise RefusedError


LIMITS = kept(1, PAGE + 1) | {INT64: MANY}
rows(
    LIMITS | {0: 0, -1: REFUSED},
    {
        "python range(limit)": lambda t, v: count_in_range(t, limit=v),
        "kvctl get --limit": lambda t, v: len(
            t.ctl(f"get --prefix {t.many.decode()} --keys-only --limit={v}").split()
        ),
    },
)
rows(
    LIMITS | {INT64 + 1: REFUSED},
    {
        "api RangeRequest.limit": lambda t, v: len(
            t.api("kv/range", key=t.many, range_end=b"many0", keys_only=True, limit=v)["kvs"]
        )
    },
)
rows(
    {1: 3, UINT32: 3, -1: REFUSED},
    {"python range(page_size)": lambda t, v: count_in_range(t, limit=3, page_size=v)},
)
rows(  # a shorter page says that there is more
    {1: (1, True), PAGE: (PAGE, True), UINT32: (PAGE, True)} | refused(-1, UINT32 + 1),
    {"rpc kv_range_op.limit": count_of_page},
)
rows(
    {1: (1, True)} | refused(-1, PAGE + 1, UINT32 + 1),
    {"python get(limit)": count_in_txn},
    on_etcd={PAGE + 1: (PAGE, True)},
)
rows(
    {0: 3, 1: 1, UINT32: 3} | refused(-1, UINT32 + 1),
    {"rpc kv_watch_args.limit": lambda t, v: count_events(t, limit=v)},
)
rows(
    {0: 3, 2: 1, UINT32: 0} | refused(-1, UINT32 + 1),
    {"rpc kv_watch_position.offset": lambda t, v: count_events(t, offset=v)},
)
rows(
    accepted(1, (1 << 62) - 1) | refused(0, 1 << 62, UINT64),
    {"kvctl watch --count": watch_with_count},
)

# ---------------------------------------------------------------------- sizes


def stored_size(put: Callable[[Target, bytes, bytes], object], part: str) -> Attempt:
    """Return an attempt that puts a key or a value of some size, and reads its size back."""

    def attempt(t: Target, size: int) -> int:
        key, value = (b"s" * size, b"v") if part == "key" else (b"size", b"v" * size)
        put(t, key, value)
        return len(getattr(t.store.get(key), part))

    return attempt


def put_file(t: Target, key: bytes, value: bytes) -> None:
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_bytes(value)
        t.ctl(f"put --file={file.name} '{key.decode()}'" if value else f"put {key.decode()} ''")


def put_in_txn(t: Target, size: int) -> int:
    txn, name = t.store.txn(), next(t.names)
    for number in range(size):
        getattr(txn, "inner", txn).then.put(f"{name}/{number}", "")
    txn.commit()
    return t.store.count(prefix=f"{name}/")


def count_in_namespace(t: Target, size: int) -> int:
    with t.connect(timeout=60, namespace="n" * size) as store:
        store.put("k", "v")
    page = t.rpc("KV_RANGE", range=range_op(want=kv.KV_WANT_NAMESPACES))
    return max(len(item.key) for item in page.items)


PUTS: dict[str, Callable[[Target, bytes, bytes], object]] = {
    "python": lambda t, key, value: t.store.put(key, value),
    "kvctl": put_file,
    "rpc": lambda t, key, value: t.rpc("KV_PUT", put=put_op(key, value)),
    "api": lambda t, key, value: t.api("kv/put", key=key, value=value),
}
for interface, put in PUTS.items():
    rows(
        kept(1, MAX_KEY) | refused(0, MAX_KEY + 1),
        {f"{interface} size of a key": stored_size(put, "key")},
    )
    rows(
        kept(0, MAX_VALUE) | refused(MAX_VALUE + 1),
        {f"{interface} size of a value": stored_size(put, "value")},
        on_etcd=refused(MAX_VALUE),  # its limit is for the whole request
    )
rows(
    kept(0, MAX_OPERATIONS) | refused(MAX_OPERATIONS + 1),
    {"python size of a transaction": put_in_txn},
    on_etcd=refused(MAX_OPERATIONS),  # the receipt needs some operations
)
rows(
    kept(1, kv.KV_NAME_MAX) | refused(kv.KV_NAME_MAX + 1),
    {"rpc size of a namespace": count_in_namespace},
)

# ---------------------------------------------------------------------- options of kvd


def kvd_setting(option: str, read: Callable[[Any], object], *others: str) -> Attempt:
    """Return an attempt that parses an option. `test_node_uses_extreme_options` starts nodes."""

    def attempt(_: Target, value: object) -> object:
        try:
            return read(kvd_options.parse([f"{option}={value}", *others]))
        except SystemExit:
            raise RefusedError from None

    return attempt


def retention(options: Any) -> object:
    return options.config.kept_revisions or f"{options.config.kept_seconds:.15g} s"


rows(
    kept(1, INT64)
    | {"1ms": "0.001 s", "7d": "604800 s", f"{MAX_TTL}s": f"{MAX_TTL} s"}
    | refused(0, INT64 + 1, "0s", f"{MAX_TTL + 1}s", 1.5),
    {"kvd --auto-compaction": kvd_setting("--auto-compaction", retention)},
)
rows(
    {0: inf, "1ms": 0.001, MAX_TTL: MAX_TTL} | refused(-1, MAX_TTL + 1),
    {"kvd --slow-request": kvd_setting("--slow-request", lambda options: options.slow_request)},
)
rows(
    kept(0, 128 << 10, 1 << 36) | refused(-1, (128 << 10) - 1, (1 << 36) + 1),
    {"kvd --cache-size": kvd_setting("--cache-size", lambda options: options.config.cache_size)},
)
rows(
    kept(128, MAX_SLOT_BYTES) | refused(127, MAX_SLOT_BYTES + 1),
    {
        "kvd --cache-slot-size": kvd_setting(
            "--cache-slot-size", lambda o: o.config.cache_slot_bytes, f"--cache-size={1 << 30}"
        )
    },
)

# ---------------------------------------------------------------------- the tests


@pytest.fixture(scope="module")
def raft(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with ExitStack() as stack:
        yield Target(stack.enter_context(ApiNode(tmp_path_factory.mktemp("node"))), stack)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with ExitStack() as stack:
        cluster = stack.enter_context(EtcdCluster(tmp_path_factory.mktemp("etcd")))
        yield Target(stack.enter_context(EtcdKvd(cluster)), stack)


def effect_of(attempt: Attempt, target: Target, value: Any) -> object:
    """Return the effect of a value. Try again if a lease's expiry has disturbed the attempt."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        is_revision = value in {"compacted", "oldest", "newest", "future", "later"}
        revisions = target.history() if is_revision else {}
        try:
            effect = attempt(target, revisions.get(value, value))
        except (RefusedError, *REFUSALS):
            return REFUSED
        except errors.LeaseNotFoundError, errors.LeaseTimeout:
            continue
        if value not in {"future", "later"} or target.revision() == revisions["newest"]:
            return effect
    pytest.fail(f"{value}: every attempt was disturbed")


def cases() -> Iterator[Any]:
    for name in ROWS:
        yield pytest.param(name, "raft", "sync")
        if name.startswith("python") and name != "python range(limit)":  # the wrapper is too slow
            yield pytest.param(name, "raft", "asyncio")
        if not name.startswith(("api", "kvd")):  # kvd serves etcd's API only for its own data
            yield pytest.param(name, "etcd", "sync")


@pytest.mark.parametrize(("name", "engine", "library"), list(cases()))
def test_value_is_kept_or_refused(
    request: pytest.FixtureRequest, name: str, engine: str, library: str
) -> None:
    attempt, effects, on_etcd = ROWS[name]
    effects = effects | (on_etcd if engine == "etcd" else {})
    expected = {value: effect for value, effect in effects.items() if effect != NOT_TRIED}
    target = request.getfixturevalue(engine)
    with LIBRARIES[library]() as connect:
        target.connect = partial(connect, target.node.server)
        with target.connect(timeout=60) as target.store:
            target.history()
            assert {value: effect_of(attempt, target, value) for value in expected} == expected


@pytest.mark.parametrize(
    ("keep", "slot_size", "is_compacted"),
    [("1ms", 128, True), (f"{MAX_TTL}s", MAX_SLOT_BYTES, False)],
    ids=["smallest", "largest"],
)
def test_node_uses_extreme_options(
    tmp_path: Path, keep: str, slot_size: int, *, is_compacted: bool
) -> None:
    cache_size = max(17 * slot_size, 128 << 10)
    options = f"--cache-slot-size={slot_size}", f"--cache-size={cache_size}"
    with (
        Kvd(tmp_path, f"--auto-compaction={keep}", *options) as node,
        kvstore.connect(node.server, timeout=60) as store,
    ):
        revision = store.put("k", "v").revision
        assert within(60, lambda: (store.status().compacted_revision >= revision) == is_compacted)
        assert 0 < node.counters()["cache_slots"] * slot_size <= cache_size


def numeric_fields(struct: type[Struct]) -> Iterator[str]:
    """Yield the numeric fields of a struct of kv.x or admin.x, and of the structs in it."""
    for field in structs.fields(struct):
        types = [field.type]
        for kind in types:
            types += get_args(kind)
            if kind in {int, float}:
                yield f"rpc {struct.__name__}.{field.name}"
            elif isinstance(kind, type) and issubclass(kind, Struct):
                yield from numeric_fields(kind)


def options_of(parser: Any) -> Iterator[tuple[str, argparse.Action]]:
    """Yield the options and arguments of a command and its subcommands, with their names."""
    for action in parser.arguments():
        if action.help != argparse.SUPPRESS:
            names = [name for name in action.option_strings if name.startswith("--")]
            yield f"{parser.prog} {(names or [action.dest])[0]}", action
    for subcommand in parser.commands.values():
        yield from options_of(subcommand)


def parsed(action: Any, text: str) -> object:
    with suppress(argparse.ArgumentTypeError, ValueError):
        return action.type(text) if action.type else text
    return text


def numbers_in_protocols() -> Iterator[str]:
    for module in (kv, admin):
        for name, struct in vars(module).items():
            if name.endswith("_args") and isinstance(struct, type):
                yield from numeric_fields(struct)
    for name, message in pb.DESCRIPTOR.message_types_by_name.items():
        for field in message.fields if name.endswith(("Request", "Compare")) else ():
            if field.cpp_type <= field.CPPTYPE_FLOAT:
                yield f"api {name}.{field.name}"


def numbers_in_library_and_commands() -> Iterator[str]:
    classes = kvstore.Store, kvstore.Lock, kvstore.Election, kvstore.Watch, kvstore.Txn, TxnBranch
    methods = [method for cls in classes for method in inspect.getmembers(cls, inspect.isfunction)]
    for name, function in (*methods, ("connect", kvstore.connect)):
        for parameter, annotation in get_annotations(function, format=Format.STRING).items():
            is_public = not name.startswith("_") and parameter != "return"
            if is_public and re.match(r"(int|float)\b", annotation):
                yield f"python {name}({parameter})"
    for parser in (KVCTL.parser(), kvd_options.build_parser()):
        for name, action in options_of(parser):
            if not isinstance(parsed(action, "128"), str | bytes | Path):
                yield name


NOT_QUANTITIES = re.compile(
    r"(?i).*[ .(_-](id|targetID|memberID|lease|session|session_opened|node|owner|group|port)\)?"
    r"|.* --allow-user"
    r"|rpc .*\.(kind|flags|wait|want|sort|target|relation|consistency|hops)"
)
"""Numbers that name or choose something."""

WITHOUT_ROW = {
    "rpc kv_request_header.sequence": "the library counts these; see test_exactly_once.py",
    "rpc kv_request_header.lowest_unanswered": "the same",
    "rpc kv_lease_list_args.after": "the id of a lease",
    "rpc admin_snapshot_args.offset": "the library counts the bytes that it has received",
    "rpc admin_policy_set_args.replaces": "only compared with the policy's revision",
    "api HashKVRequest.revision": "kvd does not serve this call",
    "kvctl cluster start --nodes": "each value would start a cluster",
    "kvctl cluster start --cache-slot-size": "passed on to kvd",
    "kvctl cluster start --replace": "only compared with the ids of the nodes",
    "kvctl cluster logs --lines": "it does not reach a node",
    "kvctl snapshot restore --bump-revision": "see test_restore.py",
}


def test_every_number_has_a_row() -> None:
    numbers = *numbers_in_protocols(), *numbers_in_library_and_commands()
    names = {name for name in numbers if not NOT_QUANTITIES.fullmatch(name)}
    assert names - WITHOUT_ROW.keys() == {name for name in ROWS if " size of " not in name}
    assert names >= WITHOUT_ROW.keys()


def test_every_duration_takes_the_same_units() -> None:
    parsers = [program.parser() for program in (KVCTL, RPCGEN_PY, IPC_SUITE)]
    parsers += [module.build_parser() for module in (kvd_options, client_command, server_command)]
    durations = {
        name: action
        for parser in parsers
        for name, action in options_of(parser)
        if action.metavar in {"TIME", "TTL", "S", "MS", "SECONDS"} or parsed(action, "2s") == 2
    }
    assert {"kvctl put --ttl", "kvd --slow-request", "calc-server --slow-call"} <= durations.keys()
    units = {"5": 5, "5ms": 0.005, "5s": 5, "5m": 300, "5h": 18_000, "5d": 5 * DAY}
    for name, action in durations.items():
        assert {text: parsed(action, text) for text in units} == units, name
