"""A control plane of Kubernetes, without kubelets, that keeps its data on three nodes."""

import shutil
from collections.abc import Iterator
from itertools import count, islice
from typing import Any

import pytest

from tests.kvstore.kvd.api.etcd_compat.control_plane import PROGRAMS, ControlPlane, version_of
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster

pytestmark = [
    pytest.mark.deep("needs Kubernetes"),
    pytest.mark.skipif(
        not all(PROGRAMS.values()),
        reason="needs Kubernetes: run .ci/install_kubernetes build/kubernetes",
    ),
    pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl"),
]

KINDS = pytest.mark.parametrize("kind", ["configmaps", "events"])
"""The API server lists and watches config maps in its cache, but events in the store."""


@pytest.fixture(scope="module")
def kubernetes(
    cluster: ApiCluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ControlPlane]:
    """Yield a control plane that has started on an empty store."""
    control_plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"), cluster.endpoints)
    with control_plane.running():
        yield control_plane


class Collection:
    """The objects of one kind in a new namespace."""

    def __init__(self, kubernetes: ControlPlane, kind: str) -> None:
        self._kubernetes = kubernetes
        self._kind = kind
        request = {"metadata": {"generateName": "test-"}}
        self.namespace = kubernetes.call("POST", "/api/v1/namespaces", request)["metadata"]["name"]
        self.path = f"/api/v1/namespaces/{self.namespace}/{kind}"

    def new_object(self, name: str, **fields: object) -> dict[str, object]:
        if self._kind == "events":
            fields["involvedObject"] = {"namespace": self.namespace}
        return {"metadata": {"name": name}, **fields}

    def create(self, name: str, **fields: object) -> Any:
        return self._kubernetes.call("POST", self.path, self.new_object(name, **fields))

    def read(self, query: str = "") -> Any:
        return self._kubernetes.call("GET", f"{self.path}?{query}")


def names_in(page: dict[str, Any]) -> list[str]:
    return [item["metadata"]["name"] for item in page["items"]]


def check_controllers(kubernetes: ControlPlane) -> None:
    """Check that the pods of a deployment are created, and are deleted with it."""
    pods = Collection(kubernetes, "pods")
    deployment = "deployment", "web", f"--namespace={pods.namespace}"
    kubernetes.kubectl("create", *deployment, "--image=none", "--replicas=3")
    kubernetes.wait(lambda: len(names_in(pods.read())) == 3)
    kubernetes.kubectl("scale", *deployment, "--replicas=10")
    kubernetes.wait(lambda: len(names_in(pods.read())) == 10)
    kubernetes.kubectl("delete", *deployment)
    kubernetes.wait(lambda: not names_in(pods.read()))


def test_conflicting_changes_are_rejected(kubernetes: ControlPlane) -> None:
    maps = Collection(kubernetes, "configmaps")
    path = f"{maps.path}/a"
    first = maps.create("a", data={"k": "1"})
    assert kubernetes.request("POST", maps.path, maps.new_object("a")).status == 409
    second = kubernetes.call("PUT", path, first | {"data": {"k": "2"}})
    assert kubernetes.request("PUT", path, first | {"data": {"k": "3"}}).status == 409
    assert kubernetes.call("GET", path) == second
    kubernetes.call("DELETE", path)
    assert kubernetes.request("GET", path).status == 404


def test_largest_config_map_is_stored(kubernetes: ControlPlane) -> None:
    # Kubernetes allows 1 MiB of data. The value in the store also has the metadata.
    maps = Collection(kubernetes, "configmaps")
    path = f"{maps.path}/large"
    first = maps.create("large", data={"k": "x" * (1 << 20)})
    data = {"k": "y" * (1 << 20)}
    kubernetes.call("PUT", path, first | {"data": data})
    assert kubernetes.call("GET", path)["data"] == data
    kubernetes.call("DELETE", path)


@KINDS
def test_pages_show_one_revision(kubernetes: ControlPlane, kind: str) -> None:
    collection = Collection(kubernetes, kind)
    names = [f"a{number}" for number in range(9)]
    for name in names:
        collection.create(name)
    pages = [collection.read("limit=3")]
    kubernetes.call("DELETE", f"{collection.path}/{names[-1]}")
    for _ in range(2):
        pages.append(collection.read(f"limit=3&continue={pages[-1]['metadata']['continue']}"))
    assert list(map(names_in, pages)) == [names[:3], names[3:6], names[6:]]


@KINDS
def test_watch_gets_each_change(kubernetes: ControlPlane, kind: str) -> None:
    collection = Collection(kubernetes, kind)
    path, resource = f"{collection.path}/a", collection.create("a")
    with kubernetes.watch(collection.path, version_of(resource)) as changes:
        for number in range(10):
            resource["metadata"]["labels"] = {"number": str(number)}
            resource = kubernetes.call("PUT", path, resource)
        kubernetes.call("DELETE", path)
        own_changes = (change for change, name in changes if name == "a")
        assert list(islice(own_changes, 11)) == [*["MODIFIED"] * 10, "DELETED"]


def test_consistent_lists_come_from_the_cache(kubernetes: ControlPlane) -> None:
    # After a change of another kind, only a progress request shows that the cache is current.
    secrets, maps = Collection(kubernetes, "secrets"), Collection(kubernetes, "configmaps")
    names = (f"a{number}" for number in count())

    def count_cached_lists() -> int:
        words = (
            "apiserver_watch_cache_consistent_read_total{",
            *('resource="configmaps"', 'fallback="false"', 'success="true"'),
        )
        lines = kubernetes.call("GET", "/metrics").splitlines()
        return sum(int(line.split()[-1]) for line in lines if all(word in line for word in words))

    def is_list_cached() -> bool:
        name, count_before = next(names), count_cached_lists()
        maps.create(name)
        secrets.create(name)
        assert name in names_in(maps.read())
        return count_cached_lists() > count_before

    # On a busy machine, the server may stop waiting for its cache, and read from the store.
    kubernetes.wait(is_list_cached)


def test_controllers_manage_a_deployment(kubernetes: ControlPlane) -> None:
    check_controllers(kubernetes)


def test_killed_leader_loses_no_change(kubernetes: ControlPlane, cluster: ApiCluster) -> None:
    events = Collection(kubernetes, "events")
    names = (f"a{number:05}" for number in count())
    acknowledged: list[str] = []

    def create_next() -> int:
        name = next(names)
        if kubernetes.request("POST", events.path, events.new_object(name)).status == 201:
            acknowledged.append(name)
        return len(acknowledged)

    with kubernetes.watch(events.path, version_of(events.read())) as changes:
        kubernetes.wait(lambda: create_next() == 10)
        cluster.nodes[cluster.leader()].kill()
        kubernetes.wait(lambda: create_next() == 20)
        stored = names_in(events.read())
        assert set(acknowledged) <= set(stored)
        assert sorted(islice(changes, len(stored))) == [("ADDED", name) for name in stored]
    check_controllers(kubernetes)


def test_restarted_api_server_finds_its_data(kubernetes: ControlPlane) -> None:
    maps = Collection(kubernetes, "configmaps")
    config_map = maps.create("a", data={"k": "v"})
    kubernetes.restart_api_server()
    assert kubernetes.call("GET", f"{maps.path}/a") == config_map
