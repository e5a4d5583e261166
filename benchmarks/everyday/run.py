"""Run all uses, and list them with the worst ratio first.

Each run draws new inputs, unless the variable `SEED` names those of an earlier one.
"""

import asyncio
import os
import re
import secrets
import tempfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import NamedTuple

import kvstore
from benchmarks.c_library.build import link_with_library
from benchmarks.everyday import kerberos, lifecycle, policy, rpc, standby
from benchmarks.everyday.clients import INCREMENTS, Clients, Job, pair_up
from benchmarks.everyday.commands import Commands
from benchmarks.everyday.measure import Comparison, Use, compare
from benchmarks.everyday.stores import (
    TXN_SIZE,
    VALUE_SIZES,
    Store,
    StoreOnEtcd,
    draw_items,
    draw_text,
)
from benchmarks.on_etcd.run import running_kvd
from benchmarks.peers import find_versions, require_module, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster
from benchmarks.workloads.run import build_go, find_go_client_version
from rpcgen_py import TlsOptions

NOTE = """\
A ratio divides our time by the peer's, so **lower is better**. The time is the CPU time of client
and servers together, except for waits, which are marked with *. Each store has three nodes, and
clients call the leader. With etcd's API, the same client calls kvd and etcd. "On etcd" is one kvd
in front of three members. With TLS, clients and nodes have certificates, and a policy adds 51 rules
for the client, or a role in etcd. etcd has no increment, so its clients loop with compare-and-swap,
and `etcdctl` only puts. For `ls`, they read all keys. The inputs were drawn with `SEED={seed}`."""

FOLDERS = 100


class Sizes(NamedTuple):
    """Three numbers of keys, and the numbers of changes to one key and of elements in an array."""

    few: int = 10
    many: int = 10_000
    most: int = 100_000
    changes: int = 200
    elements: int = 50_000


QUICK_SIZES = Sizes(10, 200, 400, 20, 500)


def run(*, quick: bool) -> Section:
    """Measure all uses."""
    require_programs("etcd", "etcdctl", "go", "rpcgen", "gcc", "rpcinfo", "kinit")
    require_module("aetcd")
    require_module("gssapi", "run: pip install gssapi")
    seed = int(os.environ.get("SEED") or secrets.randbelow(1_000_000))
    with (
        # In the current directory and not in /tmp, which may be in memory.
        tempfile.TemporaryDirectory(prefix="bench-everyday-", dir=Path.cwd()) as scratch,
        closing(_all_uses(Path(scratch), Random(seed), QUICK_SIZES if quick else Sizes())) as uses,
    ):
        comparisons = [compare(use, quick=quick) for use in uses]
    comparisons.sort(key=lambda comparison: comparison.ratio, reverse=True)
    figures: Figures = {_figure_name(row.use): row.ratio for row in comparisons}
    peers = find_versions("etcd", "aetcd", "protobuf", "rpcgen")
    peers["clientv3"] = find_go_client_version()
    rows = list(map(_row, comparisons))
    return Section("Everyday uses, worst first", rows, figures, peers, NOTE.format(seed=seed))


def _figure_name(use: Use) -> str:
    """Return a name such as "kvctl.get-prefix-100000-keys"."""
    parts = use.interface, f"{use.feature} {use.size}".replace(",", "")
    return ".".join(re.sub(r"\W+", "-", part).strip("-").lower() for part in parts)


def _row(comparison: Comparison) -> Row:
    use, (ours, theirs) = comparison.use, comparison.seconds
    cells = {
        "ratio": f"{comparison.ratio:.2f}{'*' * use.is_wait}",
        "ours, ms": f"{ours * 1000:,.4g}",
        "peer": use.peer,
        "peer, ms": f"{theirs * 1000:,.4g}",
        "ratio of elapsed times": f"{comparison.ours.elapsed / comparison.theirs.elapsed:.2f}",
    }
    return Row(f"{use.interface}: `{use.feature}`, {use.size}", cells)


def _all_uses(directory: Path, random: Random, sizes: Sizes) -> Generator[Use]:
    """Yield each use while its servers run. A use may need what an earlier one has written."""
    names = "rpc", "lifecycle", "built-in", "on-etcd", "tls", "kerberos"
    parts = [directory / name for name in names]
    for part in parts:
        part.mkdir()
    yield from rpc.uses(parts[0], random, (sizes.few, sizes.elements))
    yield from lifecycle.uses(parts[1], random, sizes.many)
    yield from _built_in_uses(parts[2], random, sizes)
    yield from _uses_on_etcd(parts[3], random, sizes)
    yield from _uses_with_tls(parts[4], random, sizes)
    yield from kerberos.uses(parts[5])


def _built_in_uses(directory: Path, random: Random, sizes: Sizes) -> Iterator[Use]:
    c_worker = link_with_library(Path(__file__).with_name("worker.c"), directory)
    go_worker = build_go(Path(__file__).with_name("worker.go"), directory)
    with ExitStack() as stack:
        kvd = _store_of(stack.enter_context(Cluster(directory / "kvd")))
        etcd = _start_etcd(stack, directory / "etcd")
        commands = Commands("kvctl", kvd, etcd, directory, random)
        keys = _fill(random, sizes.few, kvd, etcd)
        yield commands.get_prefix(_prefix(sizes.few), sizes.few)
        keys |= _fill(random, sizes.most, kvd, etcd)
        yield from commands.read_prefix(_prefix(sizes.most), sizes.most)
        yield from commands.administer(sizes.most, directory / "kvd" / "cluster.key")
        keys |= _fill(random, sizes.many, kvd, etcd)
        folders = _fill_folders(random, sizes.many, kvd, etcd)
        yield commands.ls(folders.key, folders.label)
        clients = _open_clients(stack, directory, random, keys)
        aetcd, go = clients.aetcd(etcd), clients.worker(go_worker, etcd.endpoint, etcd)
        pairs = {
            ("Python", "aetcd"): (clients.ours(kvd, is_blocking=True), aetcd),
            ("asyncio", "aetcd"): (clients.ours(kvd, is_blocking=False), aetcd),
            ("C", "Go on etcd"): (clients.worker(c_worker, kvd.address, kvd), go),
            ("etcd's API in Go", "etcd"): (clients.worker(go_worker, kvd.endpoint, kvd), go),
            ("etcd's API in JSON", "etcd"): (clients.json(kvd), clients.json(etcd)),
        }
        yield from commands.coordination()
        yield from commands.history(sizes.changes)
        yield from commands.many_writes(sizes.many)
        yield from commands.put_and_get()
        yield from commands.single_keys()
        yield from standby.uses(etcd, random)
        for job in folders, *_jobs(sizes):
            for names, pair in pairs.items():
                yield from pair_up(*names, *pair, job)


def _uses_on_etcd(directory: Path, random: Random, sizes: Sizes) -> Iterator[Use]:
    with ExitStack() as stack:
        members = stack.enter_context(Etcd(directory / "behind"))
        port, pid = stack.enter_context(running_kvd(members.port))
        address = f"localhost:{port}"
        client = stack.enter_context(kvstore.connect(address, timeout=60))
        kvd = StoreOnEtcd(client, [pid, *members.pids.values()], address)
        etcd = _start_etcd(stack, directory / "etcd")
        commands = Commands("kvctl on etcd", kvd, etcd, directory, random)
        keys = _fill(random, sizes.few, kvd, etcd) | _fill(random, sizes.many, kvd, etcd)
        folders = _fill_folders(random, sizes.many, kvd, etcd)
        yield from commands.read_prefix(_prefix(sizes.many), sizes.many)
        yield from commands.coordination()
        yield from commands.put_and_get()
        clients = _open_clients(stack, directory, random, keys)
        pair = clients.ours(kvd, is_blocking=True), clients.aetcd(etcd)
        for job in folders, *_jobs(sizes):
            yield from pair_up("Python on etcd", "aetcd", *pair, job)


def _uses_with_tls(directory: Path, random: Random, sizes: Sizes) -> Iterator[Use]:
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(directory / "kvd", tls=True))
        kvd = _store_of(cluster)
        etcd = _start_etcd(stack, directory / "etcd", cluster.leader.tls("node"), cluster.tls)
        yield from Commands("kvctl with TLS", kvd, etcd, directory, random).put_and_get()
        clients = _open_clients(stack, directory, random, _fill(random, sizes.many, kvd, etcd))
        pair = clients.ours(kvd, is_blocking=True), clients.aetcd(etcd)
        small, large = (
            [Job(operation, f"value{size}", size, label) for operation in ("put", "get")]
            for label, size in VALUE_SIZES.items()
        )
        for job in *small, small[0]._replace(operation="connect"):
            yield from pair_up("Python with TLS", "aetcd", *pair, job)
        listing = Job("list", _prefix(sizes.many), sizes.many, f"{sizes.many:,} keys")
        transaction = Job("txn", "txn/", TXN_SIZE, f"{TXN_SIZE} keys")
        prefixes = [f"{draw_text(random, 10)}/" for _ in range(48)]
        prefixes += listing.key, "value", transaction.key
        policy.restrict(kvd, etcd, directory, directory / "kvd" / "cluster.key", prefixes)
        for job in *small, listing, transaction, *large:
            yield from pair_up("Python with a policy", "aetcd", *pair, job)


def _store_of(cluster: Cluster) -> Store:
    pids = [node.pid() for node in cluster.nodes]
    endpoint = cluster.find_endpoints([cluster.leader])
    return Store(endpoint, pids, cluster.leader.address, cluster.tls)


def _start_etcd(
    stack: ExitStack,
    directory: Path,
    node_tls: TlsOptions | None = None,
    client_tls: TlsOptions | None = None,
) -> Store:
    etcd = stack.enter_context(Etcd(directory, tls=node_tls))
    return Store(f"127.0.0.1:{etcd.port}", list(etcd.pids.values()), tls=client_tls)


def _prefix(count: int) -> str:
    return f"keys{count}/"


def _fill(random: Random, count: int, *stores: Store) -> dict[str, list[str]]:
    """Write the same new items to each store. Return their keys, by prefix."""
    items = draw_items(random, _prefix(count), count)
    for store in stores:
        store.fill(_prefix(count), items)
    return {_prefix(count): list(items)}


def _fill_folders(random: Random, count: int, *stores: Store) -> Job:
    """Write `count` keys in `FOLDERS` folders to each store. Return the job that lists these."""
    items = {}
    for number in range(FOLDERS):
        items |= draw_items(random, f"folders/{number}/", count // FOLDERS)
    for store in stores:
        store.fill("folders/", items)
    return Job("ls", "folders/", FOLDERS, f"{FOLDERS} folders with {count:,} keys")


def _open_clients(
    stack: ExitStack, directory: Path, random: Random, keys: dict[str, list[str]]
) -> Clients:
    values = directory / "values"
    values.write_text(draw_text(random, max(VALUE_SIZES.values())))
    return Clients(stack, stack.enter_context(asyncio.Runner()), values, keys)


def _jobs(sizes: Sizes) -> Iterator[Job]:
    """Yield the clients' jobs. Large writes come last, because they make the nodes compact."""
    for operation in "list", "get_many":
        yield Job(operation, _prefix(sizes.few), sizes.few, f"{sizes.few} keys")
    for operation in "watch", "list", "ls", "get_many", "view":
        yield Job(operation, _prefix(sizes.many), sizes.many, f"{sizes.many:,} keys")
    for count in 2, TXN_SIZE:
        yield Job("txn", "txn/", count, f"{count} keys")
    yield Job("lease", "unused", 0, "1 lease")
    yield Job("lock", "lock", 0, "1 lock")
    yield Job("cancel_on_loss", "lock", 0, "1 lock")
    yield Job("queue", "jobs/1", 100, "1 job")
    yield Job("increment", "counter", 1, "1 client")
    yield Job("contend", "counter", 16, f"16 clients, {INCREMENTS} increments each", is_wait=True)
    small = "put_delete", "put_ttl", "put", "get", "update", "connect"
    for label, operations in ("100 B", small), ("1 MB", ("put", "get", "update")):
        for operation in operations:
            yield Job(operation, f"value{VALUE_SIZES[label]}", VALUE_SIZES[label], label)
