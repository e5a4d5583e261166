"""The work queue as printed and as in the example, on both engines, under a policy."""

import runpy
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from queue import SimpleQueue
from typing import Any

import pytest

import kvstore
from tests.docs.pages import AWKWARD_KEYS, PROJECT, blocks, page, section
from tests.kvstore.cluster import Cluster, within
from tests.kvstore.contract.clients.engines import RealEngine

TIMEOUT = 60.0

POLICY = """
[[allow]]
operations = ["read", "write", "lease"]
prefixes = ["jobs/"]

[[allow]]
operations = ["status"]
"""

type Work = Callable[[kvstore.Store, Callable[[str], object]], None]


def work_as_printed(store: kvstore.Store, do: Callable[[str], object]) -> None:
    (program,) = blocks(section(page("recipes"), "## Work queues"), "python")
    program = program.partition("\nwith kvstore")[0].replace("while items:", "while True:")
    exec(program, names := {})  # noqa: S102
    names["work"](store, do)


def work_as_example(store: kvstore.Store, do: Callable[[str], object]) -> None:
    work: Any = runpy.run_path(str(PROJECT / "examples/store/worker.py"))["work"]
    work.__globals__["do_job"] = lambda job: do(job.text)
    work(store)


class Worker:
    """A worker in a thread. Each job lasts until `finish`."""

    def __init__(self, work: Work, store: kvstore.Store, threads: ThreadPoolExecutor) -> None:
        self._store, self._is_stopped = store, False
        self._jobs: SimpleQueue[str] = SimpleQueue()
        self._finished = threading.Semaphore(0)
        self.result: Future[None] = threads.submit(work, store, self._do)

    def _do(self, text: str) -> None:
        self._jobs.put(text)
        self._finished.acquire(timeout=TIMEOUT)
        if self._is_stopped:
            raise InterruptedError

    def next_job(self) -> str:
        return self._jobs.get(timeout=TIMEOUT)

    def finish(self, count: int = 1) -> None:
        self._finished.release(count)

    def stop(self) -> None:
        self._is_stopped = True
        self.finish()
        assert within(TIMEOUT, lambda: self._store.close() or self.result.done())
        self._store.close()


@pytest.fixture(scope="module", params=["raft", "etcd"])
def engine(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RealEngine]:
    with RealEngine(request.param, tmp_path_factory.mktemp("engine")) as engine:
        engine.cluster.nodes[1].set_policy(POLICY)
        yield engine


@pytest.fixture
def store(engine: RealEngine) -> Iterator[kvstore.Store]:
    with kvstore.connect(engine.cluster.servers, timeout=TIMEOUT) as store:
        yield store
        store.delete(prefix="jobs/")


def followers_first(engine: RealEngine) -> list[int]:
    cluster: Cluster = engine.cluster
    return [*cluster.nodes] if engine.name == "etcd" else [*cluster.followers(), cluster.leader()]


@pytest.fixture(params=[work_as_printed, work_as_example])
def start(
    request: pytest.FixtureRequest, engine: RealEngine, store: kvstore.Store
) -> Iterator[Callable[[], Worker]]:
    """Yield a function that starts a worker next to a follower."""
    with ThreadPoolExecutor(4) as threads, ExitStack() as stack:

        def start() -> Worker:
            server = engine.cluster.servers_of(followers_first(engine))
            worker = Worker(request.param, kvstore.connect(server, timeout=TIMEOUT), threads)
            stack.callback(worker.stop)
            return worker

        yield start


def wait_until_empty(store: kvstore.Store) -> None:
    assert within(TIMEOUT, lambda: store.count(prefix="jobs/") == 0)


def test_jobs_run_oldest_first(store: kvstore.Store, start: Callable[[], Worker]) -> None:
    names = [b"z", *AWKWARD_KEYS, b"jobs/.busy/", b"b", b"y", b"a"]
    for number, name in enumerate(names):
        if name == b"b":
            worker = start()
            assert worker.next_job() == "0"
        store.put((b"jobs/" + name)[:8192], str(number))
    worker.finish(len(names))
    assert [int(worker.next_job()) for _ in names[1:]] == [*range(1, len(names))]
    wait_until_empty(store)


def test_claims_are_no_jobs(store: kvstore.Store, start: Callable[[], Worker]) -> None:
    store.put("jobs/.busy/gone", "")
    store.put("jobs/1", "job")
    assert start().next_job() == "job"


@pytest.mark.deep
def test_each_job_runs_once(store: kvstore.Store, start: Callable[[], Worker]) -> None:
    for worker in start(), start(), start():
        worker.finish(20)
    with store.watch(prefix="jobs/.busy/", deletes=False) as claims:
        for number in range(20):
            store.put(f"jobs/{number}", "")
        wait_until_empty(store)
        store.put("jobs/.busy/20", "")
        numbers = [int(next(claims).key.rpartition(b"/")[2]) for _ in range(21)]
    assert numbers == [*range(21)]


def test_expired_claim_is_redone_and_fenced(
    store: kvstore.Store, start: Callable[[], Worker]
) -> None:
    store.put("jobs/a", "a")
    first = start()
    assert first.next_job() == "a"
    store.put("jobs/b", "b")
    second = start()
    assert second.next_job() == "b"
    second.finish()
    assert within(TIMEOUT, lambda: store.get("jobs/b") is None)
    store.lease_revoke(store.get("jobs/.busy/a").lease)
    assert second.next_job() == "a"
    items = list(store.range(prefix="jobs/"))
    first.finish()
    assert isinstance(first.result.exception(TIMEOUT), kvstore.ConflictError)
    assert list(store.range(prefix="jobs/")) == items
    second.finish()
    wait_until_empty(store)


def test_job_that_is_queued_again_is_kept(
    store: kvstore.Store, start: Callable[[], Worker]
) -> None:
    worker = start()
    store.put("jobs/a", "first")
    assert worker.next_job() == "first"
    store.put("jobs/b", "other")
    store.put("jobs/a", "second")
    worker.finish(3)
    assert [worker.next_job(), worker.next_job()] == ["other", "second"]
    wait_until_empty(store)


def test_claimed_jobs_starve_no_other(store: kvstore.Store, start: Callable[[], Worker]) -> None:
    for batch in range(25):
        txn = store.txn()
        for number in range(50):
            txn.then.put(f"jobs/{batch}-{number}", "").put(f"jobs/.busy/{batch}-{number}", "")
        txn.commit()
    store.put("jobs/last", "free")
    assert start().next_job() == "free"


def test_worker_outlasts_killed_node(
    engine: RealEngine, store: kvstore.Store, start: Callable[[], Worker]
) -> None:
    worker = start()
    store.put("jobs/a", "before")
    assert worker.next_job() == "before"
    victim = 1 if engine.name == "etcd" else engine.cluster.leader()
    engine.cluster.nodes[victim].kill()
    try:
        worker.finish(2)
        store.put("jobs/b", "after")
        assert worker.next_job() == "after"
        wait_until_empty(store)
    finally:
        engine.cluster.start(victim)
