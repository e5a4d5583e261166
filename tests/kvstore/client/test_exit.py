"""Programs that still use a store while Python shuts down, when no other thread runs any more."""

import subprocess
import sys

import pytest

import kvstore
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import python, started
from tests.support.environment.network_namespaces import first_line

# With this timeout, a program that waits for a thread in vain fails the test.
CONNECT = "import sys, time, kvstore\nstore = kvstore.connect(sys.argv[1], timeout=3000)\n"

GENERATOR = """
def rows():
    with {block}:
        time.sleep(0.1)  # until the threads wait for the cluster, and use its only connection
        yield
"""

ENDINGS = {
    "left open": "generator = rows()\nnext(generator)",
    # The traceback is dropped before the modules are, so imports still work.
    "in a traceback": "sys.excepthook = lambda *_: None\n(lambda rows: next(rows) + 1)(rows())",
}

BLOCKS = {
    "lock": "store.lock('job', ttl=3000)",
    "campaign": "store.election('job').campaign('me', ttl=3000)",
    "lease": "store.lease(3000)",
    "register": "store.register('k', 'v', ttl=3000)",
    "watch": "store.watch('k')",
}

FINALIZER = """
class Guard:
    def __del__(self):
        try:
            {call}
        except Exception as error:
            print(error)

guard = Guard()
"""


@pytest.mark.core
def test_open_generator_releases_its_lock(cluster: Cluster) -> None:
    test_block_in_generator_ends(cluster, BLOCKS["lock"], ENDINGS["left open"])


@pytest.mark.parametrize("ending", ENDINGS.values(), ids=ENDINGS)
@pytest.mark.parametrize("block", BLOCKS.values(), ids=BLOCKS)
def test_block_in_generator_ends(cluster: Cluster, block: str, ending: str) -> None:
    result = python(CONNECT + GENERATOR.format(block=block) + ending, cluster.servers)
    assert result.stderr == ""
    with kvstore.connect(cluster.servers, timeout=60) as store:
        assert list(store.leases()) == []


@pytest.mark.parametrize(
    ("call", "keys"),
    [
        ("store.put('b', store.get('a').value)", [b"a", b"b"]),
        ("store.put('b', 'v', ttl=3000)", [b"a", b"b"]),
        ("store.delete('a')", []),
        ("store.delete(prefix='a')", []),
    ],
)
def test_finalizer_writes(cluster: Cluster, call: str, keys: list[bytes]) -> None:
    with kvstore.connect(cluster.servers, timeout=60) as store:
        store.put("a", "v")
        assert python(CONNECT + FINALIZER.format(call=call), cluster.servers).stdout == ""
        assert [item.key for item in store.range(prefix="")] == keys


def test_release_fails_over(cluster: Cluster) -> None:
    cluster.stop(cluster.nodes[2])
    program = CONNECT + GENERATOR.format(block=BLOCKS["lock"]) + ENDINGS["left open"]
    assert python(program, f"{cluster.nodes[2].address},{cluster.nodes[0].address}").stderr == ""
    with kvstore.connect(cluster.servers, timeout=60) as store:
        assert list(store.leases()) == []


def test_finalizer_keeps_the_idle_connections(cluster: Cluster) -> None:
    """A new connection with TLS would need an import."""
    setup = "store.put('k', 'v')\nkvstore.client.drivers.sync_driver.connect = None\n"
    program = CONNECT + setup + FINALIZER.format(call="print(store.get('k').text)")
    assert python(program, cluster.nodes[0].address).stdout == "v\n"


ASYNC_GENERATOR = """
import asyncio, sys, kvstore

async def rows(store):
    async with store.lock("job", ttl=3000):
        yield

async def main():
    global generator
    generator = rows(kvstore.connect_async(sys.argv[1], timeout=60))
    await anext(generator)
    print("locked", flush=True)
    input()

asyncio.run(main())
"""


def test_event_loop_ends_while_a_lock_cannot_be_released(cluster: Cluster) -> None:
    words = sys.executable, "-c", ASYNC_GENERATOR, cluster.servers
    with started(*words, stdin=subprocess.PIPE) as process:
        assert first_line(process.stdout) == "locked"
        for node in cluster.nodes:
            node.faults += ["denied"] * 10_000
        assert "Task was destroyed" not in process.communicate("\n", timeout=60)[1]


FROZEN_THREAD = """
import operator, threading
from kvstore.client.drivers.sync_driver import Canceller

canceller, ready = Canceller(), threading.Event()
store._driver._calls.add(canceller)
mutexes = canceller._mutex, store._driver.runner._mutex
steps = [mutex.acquire for mutex in mutexes] + [ready.set, threading.Event().wait]
# A function of this program would keep its variables alive.
threading.Thread(target=list, args=[map(operator.call, steps)], daemon=True).start()
ready.wait()
"""


def test_finalizer_needs_no_mutex_of_another_thread(cluster: Cluster) -> None:
    call = "store.close(); print(store.put('k', 'v').revision > 0)"
    result = python(CONNECT + FROZEN_THREAD + FINALIZER.format(call=call), cluster.servers)
    assert result.stdout == "True\n"


@pytest.mark.parametrize("call", ["lock.acquire()", "store.lock('job')", "store.txn().commit()"])
def test_finalizer_fails_clearly(cluster: Cluster, call: str) -> None:
    program = CONNECT + "lock = store.lock('job', ttl=3000)\nlock.acquire().release()\n"
    result = python(program + FINALIZER.format(call=call), cluster.servers)
    assert "shutting down" in result.stdout
    with kvstore.connect(cluster.servers, timeout=60) as store:
        assert list(store.leases()) == []
