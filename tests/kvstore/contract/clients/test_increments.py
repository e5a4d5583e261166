"""Rules for increments: each counts exactly once, and one that is refused changes nothing."""

from functools import partial

import pytest

from kvstore import errors
from tests.kvstore.contract.clients.adapters import PATIENCE
from tests.kvstore.contract.clients.proxy import Loss
from tests.kvstore.contract.clients.scenes import MEMORY, REAL, Scene, fails, scenario

LOWEST, HIGHEST = -(2**63), 2**63 - 1


@scenario("increment")
def test_increment_returns_the_new_value(scene: Scene) -> None:
    """The leader and the followers give the same answers."""
    clients = [scene.connect(proxy.address) for proxy in scene.proxies]
    sums = [client.increment(scene.key, by) for client, by in zip(clients, (1, -8, 0), strict=True)]
    assert sums == [1, -7, -7]
    assert clients[0].get(scene.key) == "-7"


@scenario("increment")
def test_value_that_is_no_number_stays(scene: Scene) -> None:
    client = scene.connect()
    for value in ("", "1.5", "7 days", str(HIGHEST + 1)):
        scene.witness.put(scene.key, value)
        with fails(errors.InvalidRequestError, "number"):
            client.increment(scene.key, -1)
        assert client.get(scene.key) == value


@scenario("increment")
def test_overflow_changes_nothing(scene: Scene) -> None:
    client = scene.connect()
    for limit, step in ((HIGHEST, 1), (LOWEST, -1)):
        scene.witness.delete(scene.key)
        assert client.increment(scene.key, limit) == limit
        with fails(errors.InvalidRequestError, "overflow"):
            client.increment(scene.key, step)
        assert (client.get(scene.key), scene.count_writes()) == (str(limit), 1)


@scenario("increment", on=REAL)
def test_increment_needs_read_and_write(scene: Scene) -> None:
    client = scene.connect(scene.engine.guarded_node.server)
    for prefix in ("read/", "write/"):
        with fails(errors.PermissionDeniedError):
            client.increment(prefix + scene.key)
    assert client.increment(f"all/{scene.key}") == 1


@scenario("increment")
@pytest.mark.parametrize("loss", ["call", "reply"])
def test_retried_increment_counts_once(scene: Scene, loss: Loss) -> None:
    """If the reply is lost, the retry gets the first attempt's sum, not the current one."""
    add_more = partial(scene.witness.increment, scene.key, 10)
    has_failed = scene.intercept("KV_INCREMENT", add_more, lose=loss)
    assert scene.connect().increment(scene.key) == {"call": 11, "reply": 1}[loss]
    assert has_failed.is_set()
    assert scene.witness.increment(scene.key, 0) == 11


@scenario("increment", on=MEMORY)
def test_doubtful_increment_is_not_repeated_in_a_new_session(scene: Scene) -> None:
    scene.evict_sessions_after("KV_INCREMENT")
    with fails(errors.SessionExpiredError, may_have_happened=True):
        scene.connect().increment(scene.key)
    assert scene.count_writes() == 1


@scenario("increment", on=REAL)
def test_increment_counts_once_if_its_node_is_killed(scene: Scene) -> None:
    """A node executes an increment of each client, and dies before any of them has the reply."""
    cluster = scene.engine.cluster
    number = cluster.leader() if scene.engine.name == "raft" else 1
    first = {proxy.target: proxy for proxy in scene.proxies}[cluster.nodes[number].server]
    kill = partial(scene.together, cluster.nodes[number].kill)
    is_killed = first.intercept("KV_INCREMENT", kill, lose="reply")
    client = scene.connect(f"{first.address},{scene.servers}")
    sums = [client.increment(scene.key), client.increment(scene.key)]
    assert is_killed.wait(PATIENCE)
    scene.together(partial(cluster.start, number))
    assert sums == [1, 2]
