"""Views in processes that fork or exit. Each program has its own process, as pytest has threads."""

from pathlib import Path

import pytest

from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import python

COMMON = """
import asyncio, gc, os, queue, signal, sys, threading, time, warnings
import kvstore

warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
store = kvstore.connect(sys.argv[1], timeout=60)
store.put("k/old", "a")

def in_child(work):
    if not (child := os.fork()):
        signal.alarm(60)
        try:
            work()
        except BaseException as error:
            print(repr(error), file=sys.stderr, flush=True)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""

PROGRAMS = {
    "child follows without reading, and the parent exits with an open view": """
batches = queue.SimpleQueue()
view = store.view(prefix="k/", on_change=batches.put).start()

def child():
    store.put("k/new", "b")
    assert [event.key for event in batches.get()] == [b"k/new"]
    assert list(view) == [b"k/new", b"k/old"] and view.is_connected
    view.close()

in_child(child)
assert [event.key for event in batches.get(timeout=60)] == [b"k/new"]
""",
    "child reports the batch that the fork has interrupted": """
batches, parent = queue.SimpleQueue(), os.getpid()

def on_change(events):
    batches.put(events[0].kind)
    if os.getpid() == parent:
        threading.Event().wait()

def child():
    assert not view
    assert batches.get() == "delete"

view = store.view(prefix="k/", on_change=on_change).start()
store.delete("k/old")
batches.get(timeout=60)
in_child(child)
""",
    "child of an asyncio program follows in its own event loop": """
async def child(view):
    store.delete("k/old")
    while view:
        await asyncio.sleep(0.01)
    gc.collect()  # must not destroy the parent's task

async def main():
    async with kvstore.connect_async(sys.argv[1], timeout=60).view(prefix="k/") as view:
        await asyncio.to_thread(in_child, lambda: asyncio.run(child(view)))

asyncio.run(main())
""",
    "first read notices a fork in C": f"""
sys.path.append({str(Path(__file__).parents[4])!r})
from kvstore.client.base import members
from tests.support.processes.forking import fork_in_c

# No thread may wake up during such a fork.
os.fork, members.FIRST_PAUSE = fork_in_c, 600.0
store.close()
is_parked, parent = threading.Event(), os.getpid()

def park(events):
    if os.getpid() == parent:
        is_parked.set()
        time.sleep(600)

def child():
    assert "k/old" in view
    store.delete("k/old")
    while "k/old" in view:
        time.sleep(0.01)

view = store.view(prefix="k/", on_change=park).start()
store.put("k/new", "b")
assert is_parked.wait(60)
in_child(child)
""",
    "view in a generator is closed while Python exits": """
def rows():
    with store.view(prefix="k/"):
        yield

generator = rows()
next(generator)
""",
}


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_program(cluster: Cluster, program: str) -> None:
    result = python(COMMON + program, cluster.servers)
    assert (result.returncode, result.stderr) == (0, "")
