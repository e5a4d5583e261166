"""The time of a get: from kvstore's shared memory, and from other stores over a Unix socket.

All processes are pinned to one core, because waking up another core may take longer than a call.
Each turn gets every key once, in a loop that does nothing else. For comparison, a dict is read with
`dict.get`, so that this is a function call, too. A miss reads a new key each time, because
the node would cache a key that is read twice.

redis, memcached and their Python clients take part if they are installed.
"""

import importlib.util
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import kvstore
from benchmarks.cache import hot
from benchmarks.interleave import Timing, interleave
from benchmarks.report import Figures, Row
from benchmarks.store.our_cluster import Cluster
from kvstore.client._generated.store import CachedStore, Store
from kvstore.client.base.settings import Settings
from kvstore.client.drivers.local_cache import segment_location
from kvstore.client.drivers.sync_driver import fetch_status
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.segments import open_reader

START_TIMEOUT = 10.0
Get = Callable[[bytes], Any]


def reason_to_skip(program: str, package: str, module: str = "") -> str:
    """Return why a server or its client cannot run here, or "" if it can."""
    if shutil.which(program) is None:
        return f"needs {package}"
    if module and importlib.util.find_spec(module) is None:
        return f"needs {module}; install the extra 'bench'"
    return ""


def redis_server(stack: ExitStack, directory: Path, prefix: Sequence[str]) -> str:
    """Run redis without persistence until the stack is closed. Return its socket."""
    path = str(directory / "redis")
    options = ("--port", "0", "--unixsocket", path, "--save", "", "--appendonly", "no")
    _serve(stack, path, [*prefix, "redis-server", *options], directory)
    return path


def memcached_server(stack: ExitStack, directory: Path, prefix: Sequence[str]) -> str:
    """Run memcached until the stack is closed. Return its socket."""
    path = str(directory / "memcached")
    # Run it as root, because another user could not create a socket in this directory.
    _serve(stack, path, [*prefix, "memcached", "-s", path, "-t", "1", "-u", "root"], directory)
    return path


def redis_py(stack: ExitStack, path: str) -> Get:
    """Return the `get` of redis-py, which uses hiredis if that is installed."""
    import redis

    get: Get = stack.enter_context(closing(redis.Redis(unix_socket_path=path))).get
    return get


def pylibmc(stack: ExitStack, path: str, items: dict[bytes, bytes]) -> Get:
    """Put all items, and return the `get` of pylibmc."""
    import pylibmc as library

    client = library.Client([path])
    stack.callback(client.disconnect_all)
    for key, value in items.items():
        client.set(key, value)
    get: Get = client.get
    return get


class BareResp:
    """A minimal redis client, which only supports SET and GET, and expects no errors (RESP)."""

    def __init__(self, stack: ExitStack, path: str) -> None:
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        connection.connect(path)
        self._send = connection.sendall
        self._receive = connection.recv

    def put_all(self, items: dict[bytes, bytes]) -> None:
        for key, value in items.items():
            self._send(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n" % (len(key), key))
            self._send(b"$%d\r\n%b\r\n" % (len(value), value))
            if self._receive(64) != b"+OK\r\n":
                raise RuntimeError("redis rejected a value")

    def get(self, key: bytes) -> bytes:
        self._send(b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key))
        reply = self._receive(4096)
        begin = reply.index(b"\r\n") + 2
        end = begin + int(reply[1 : begin - 2])
        while len(reply) < end + 2:
            reply += self._receive(4096)
        return reply[begin:end]


def _serve(stack: ExitStack, path: str, command: list[str], directory: Path) -> None:
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=directory)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    deadline = time.monotonic() + START_TIMEOUT
    while True:
        with socket.socket(socket.AF_UNIX) as probe:
            try:
                probe.connect(path)
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.02)
            else:
                return


CORE = (os.cpu_count() or 1) - 1
PIN_COMMAND = ("taskset", "-c", str(CORE))
KEYS = hot.keys(100)
ITEMS = {key: hot.value(key) for key in KEYS}
COLD_KEYS = hot.keys(20_000, "cold")
# The ways to get a key. The memo has the client's own copies of hot keys, so a hit only checks that
# they are current. Each hit reads the boot clock, to check the age or the node's lease.
# All gets but those of `LEASE` pass `max_age=1`.
DICT = "dict.get"
CLOCK = "the boot clock alone"
MEMO = "a hit, with the memo"
NO_MEMO = "a hit, without the memo"
LEASE = "a strongly consistent hit, with the memo"
MISS = "a miss"
RPC = "our RPC over a Unix socket, cache off"
PYLIBMC = "pylibmc over a Unix socket"
REDIS_PY = "redis-py over a Unix socket"
RESP = "redis by a bare Unix socket"


def run(directory: Path, *, quick: bool) -> tuple[list[Row], Figures]:
    """Measure all ways in turn. `directory` is for the node's data."""
    # The path of a socket must be short, and that of the project may not be.
    with tempfile.TemporaryDirectory() as sockets, ExitStack() as stack:
        stack.enter_context(_pin_process())
        turns: dict[str, Callable[[], None]] = {DICT: _read_dict, CLOCK: _read_clock}
        address = f"unix://{sockets}/kvd"
        options = [f"--listen={address}"]
        stack.enter_context(Cluster(directory, nodes=1, pin=str(CORE), options=options))
        cold_store = _open_cold_store(stack, address)
        stores = _open_stores(stack, address)
        turns |= {name: _create_store_turn(name, store) for name, store in stores.items()}
        stores[MISS], turns[MISS] = cold_store, _create_miss_turn(cold_store)
        gets, skipped = _start_peers(stack, Path(sockets))
        turns |= {name: _create_peer_turn(name, get) for name, get in gets.items()}
        old_fallbacks = {name: _fallbacks(store) for name, store in stores.items()}
        timings = {
            name: Timing(tuple(seconds / len(KEYS) for seconds in timing.rounds))
            for name, timing in interleave(turns, quick=quick).items()
        }
        fallbacks = {
            name: _fallbacks(store) - old_fallbacks[name] for name, store in stores.items()
        }
    rows = [_row(name, timing, timings, fallbacks) for name, timing in timings.items()]
    rows += [Row(name, {"ns": f"skipped: {reason}"}) for name, reason in skipped.items()]
    figures: Figures = {
        f"rate.{name}": 1 / timings[way].median
        for name, way in (("again", MEMO), ("first", NO_MEMO), ("redis", REDIS_PY))
        if way in timings
    }
    own_ways = {"again": MEMO, "first": NO_MEMO, "lease": LEASE, "miss": MISS, "call": RPC}
    for read, own_way in own_ways.items():
        figures[f"us.{read}"] = timings[own_way].median * 1e6
        for peer, other_way in (("redis", REDIS_PY), ("memcached", PYLIBMC)):
            if other_way in timings:
                figures[f"{peer}.{read}"] = timings[other_way].median / timings[own_way].median
    return rows, figures


def _open_cold_store(stack: ExitStack, address: str) -> CachedStore:
    """Put the cold keys. Return a store that has opened the node's segment."""
    store = stack.enter_context(kvstore.connect(address, local_cache=True))
    for start in range(0, len(COLD_KEYS), 100):
        transaction = store.txn()
        for key in COLD_KEYS[start : start + 100]:
            transaction.then.put(key, hot.value(key))
        transaction.commit()
    hot.warm(store, [b"absent"])
    return store


def _open_stores(stack: ExitStack, address: str) -> dict[str, Store]:
    """Put the hot keys. Return a store for each way to read them."""
    with_memo, without_memo = (
        stack.enter_context(kvstore.connect(address, local_cache=True)) for _ in range(2)
    )
    rpc = stack.enter_context(kvstore.connect(address))
    for key, value in ITEMS.items():
        rpc.put(key, value)
    for store in (with_memo, without_memo):
        hot.warm(store, KEYS)
    # `cluster_id=0` accepts any cluster.
    segment, owner_uids = segment_location(fetch_status(Settings(), [address], cluster_id=0))
    reader = open_reader(
        segment, owners=owner_uids, prefix=cache_key_prefix(namespace=b""), memo_keys=0
    )
    stack.callback(reader.close)
    # Apart from the memo, both stores use the same code.
    without_memo.cache.reader = reader
    without_memo.get(KEYS[0], consistency="lease")
    if reader.hits != 1:
        raise RuntimeError("the store did not read from shared memory")
    return {MEMO: with_memo, LEASE: with_memo, NO_MEMO: without_memo, RPC: rpc}


def _start_peers(stack: ExitStack, sockets: Path) -> tuple[dict[str, Get], dict[str, str]]:
    """Start redis and memcached. Return the clients' `get`, and why others are missing."""
    gets: dict[str, Get] = {}
    skipped = {
        PYLIBMC: reason_to_skip("memcached", "memcached", "pylibmc"),
        REDIS_PY: reason_to_skip("redis-server", "redis-server", "redis"),
        RESP: reason_to_skip("redis-server", "redis-server"),
    }
    if not skipped[PYLIBMC]:
        path = memcached_server(stack, sockets, PIN_COMMAND)
        gets[PYLIBMC] = pylibmc(stack, path, ITEMS)
    if not skipped[RESP]:
        path = redis_server(stack, sockets, PIN_COMMAND)
        resp = BareResp(stack, path)
        resp.put_all(ITEMS)
        if not skipped[REDIS_PY]:
            gets[REDIS_PY] = redis_py(stack, path)
        gets[RESP] = resp.get
    return gets, {name: reason for name, reason in skipped.items() if reason}


def _read_dict() -> None:
    get = ITEMS.get
    for key in KEYS:
        get(key)


def _read_clock() -> None:
    clock, boot = time.clock_gettime_ns, time.CLOCK_BOOTTIME
    for _ in KEYS:
        clock(boot)


def _create_store_turn(name: str, store: Store) -> Callable[[], None]:
    get = store.get

    def turn() -> None:
        for key in KEYS:
            get(key, max_age=1)

    def plain_turn() -> None:
        for key in KEYS:
            get(key)

    for key, value in ITEMS.items():
        item = get(key)
        if item is None or item.value != value:
            raise RuntimeError(f"{name}: the value differs from the one put")
    return plain_turn if name == LEASE else turn


def _create_miss_turn(store: CachedStore) -> Callable[[], None]:
    get, cache, cold_keys = store.get, store.cache, cycle(COLD_KEYS)

    def turn() -> None:
        old_fallbacks = cache.fallbacks
        for key in islice(cold_keys, len(KEYS)):
            get(key, max_age=1)
        if cache.fallbacks - old_fallbacks != len(KEYS) or not cache.is_alive:
            raise RuntimeError(f"{MISS}: not every get missed a live segment: {cache.reason}")

    return turn


def _create_peer_turn(name: str, get: Get) -> Callable[[], None]:
    def turn() -> None:
        for key in KEYS:
            get(key)

    if any(get(key) != value for key, value in ITEMS.items()):
        raise RuntimeError(f"{name}: the value differs from the one put")
    return turn


def _fallbacks(store: Store) -> int:
    """Return how many gets went to the node, since the key was not in shared memory."""
    return store.cache.fallbacks if isinstance(store, CachedStore) else 0


def _row(name: str, timing: Timing, timings: dict[str, Timing], fallbacks: dict[str, int]) -> Row:
    cells = {"ns": f"{timing.median * 1e9:,.0f}"}
    for own_way in (MEMO, NO_MEMO):
        cells[f"÷ {own_way}"] = f"{timing.median / timings[own_way].median:.2f}"
    if name in (MEMO, NO_MEMO, MISS):
        cells["asked of the node"] = str(fallbacks[name])
    return Row(name, cells)


@contextmanager
def _pin_process() -> Iterator[None]:
    """Pin this process to `CORE` during the `with` block."""
    old_cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {CORE})
    try:
        yield
    finally:
        os.sched_setaffinity(0, old_cores)
