"""Puts to a cluster that encrypts all connections, compared with one that encrypts none."""

import asyncio
import tempfile
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import uvloop

from benchmarks.interleave import median_pair
from benchmarks.report import Row
from benchmarks.store.our_cluster import Cluster
from kvstore._generated import kv
from kvstore.kvd.service.in_process_calls import HEADER
from rpcgen_py import connect_async
from rpcgen_py.runtime.transport.connection import AsyncConnection

ROUNDS = 7
SECONDS = 1.0
CLIENTS = 100

PUT = kv.kv_put_args(
    HEADER, kv.KV_WAIT_QUORUM, kv.kv_put_op(b"key", bytes(256), lease=0, flags=0)
).to_xdr()

Clients = Sequence[AsyncConnection]


def compare_rates(
    name: str, encrypted_rates: Iterable[float], plain_rates: Iterable[float]
) -> tuple[Row, float]:
    """Return the row and the ratio for the rates of each round with and without TLS."""
    encrypted, plain = median_pair(encrypted_rates, plain_rates)
    cells = {"plain calls/s": f"{plain:,.0f}", "TLS calls/s": f"{encrypted:,.0f}"}
    return Row(name, cells | {"TLS ÷ plain": f"{encrypted / plain:.2f}"}), encrypted / plain


def compare_stores(*, quick: bool) -> Row:
    """Measure both clusters in turn."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        with (
            Cluster(directory / "plain") as plain,
            Cluster(directory / "encrypted", tls=True) as encrypted,
        ):
            rates = uvloop.run(_rates(plain, encrypted, 1 if quick else ROUNDS))
    name = f"puts of three nodes, {CLIENTS} clients"
    plain_rates, encrypted_rates = zip(*rates, strict=True)
    return compare_rates(name, encrypted_rates, plain_rates)[0]


async def _rates(plain: Cluster, encrypted: Cluster, rounds: int) -> list[tuple[float, float]]:
    """Return the puts per second of both, for each round."""
    plain_clients, tls_clients = await _connect(plain), await _connect(encrypted)
    return [(await _rate(plain_clients), await _rate(tls_clients)) for _ in range(rounds)]


async def _connect(cluster: Cluster) -> Clients:
    address = f"tcp://{cluster.leader.address}"
    return [await connect_async(address, tls=cluster.tls, program=kv.KV_V1) for _ in range(CLIENTS)]


async def _rate(clients: Clients) -> float:
    """Return the puts per second. Each client has one in progress."""
    count = 0
    start = time.perf_counter()

    async def work(client: AsyncConnection) -> None:
        nonlocal count
        while time.perf_counter() - start < SECONDS:
            reply = await client.call(kv.KV_V1.KV_PUT, PUT)
            assert reply.result.code == kv.KV_OK, reply
            count += 1

    await asyncio.gather(*map(work, clients))
    return count / (time.perf_counter() - start)
