"""Programs that run while an upgrade replaces the files of this package.

They also look up a missing attribute, since that makes the client search for a suggestion.
"""

import pytest

from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.shared_keys import SharedKeys
from tests.kvstore.cluster import ENVIRONMENT, python

BLOCK_IMPORTS = """
import asyncio, sys
import kvstore

class ImportBlocker:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] not in sys.stdlib_module_names:
            raise ImportError(f"{name} is imported late")
"""

PROGRAMS = {
    "blocking": """
with kvstore.connect(sys.argv[1]) as store:
    sys.meta_path.insert(0, ImportBlocker())
    store.put("k", "v", ttl=60)
    store.update("k", lambda old: "w")
    assert store.txn().when("k", value="w").commit()
    events = store.watch("k")
    store.delete(prefix="k")
    assert next(events).kind == "delete"
    assert next(store.follow("k")).kind == "complete"
    with store.lease(60), store.register("r", "v"), store.lock("a"):
        assert len(list(store.range(prefix="", page_size=1))) == 2
        with store.election("b").campaign("me"):
            assert next(store.election("b").observe()).text == "me"
    assert not hasattr(store, "hget")
""",
    "asyncio": """
async def main():
    async with kvstore.connect_async(sys.argv[1]) as store:
        sys.meta_path.insert(0, ImportBlocker())
        await store.put("k", "v", ttl=60)
        await store.update("k", lambda old: "w")
        assert await store.txn().when("k", value="w").commit()
        events = await store.watch("k")
        await store.delete(prefix="k")
        assert (await anext(events)).kind == "delete"
        assert (await anext(store.follow("k"))).kind == "complete"
        async with store.lease(60), store.register("r", "v"), store.lock("a"):
            assert len([item async for item in store.range(prefix="", page_size=1)]) == 2
            async with store.election("b").campaign("me"):
                assert (await anext(store.election("b").observe())).text == "me"
        assert not hasattr(store, "hget")

asyncio.run(main())
""",
}


@pytest.mark.core
@pytest.mark.parametrize("lazy_imports", ["normal", "all"])
@pytest.mark.parametrize("library", PROGRAMS)
def test_open_store_imports_no_modules(cluster: Cluster, library: str, lazy_imports: str) -> None:
    environment = ENVIRONMENT | {"PYTHON_LAZY_IMPORTS": lazy_imports}
    process = python(BLOCK_IMPORTS + PROGRAMS[library], cluster.servers, env=environment)
    assert (process.returncode, process.stderr) == (0, "")


CACHED_GET = """
with kvstore.connect(sys.argv[1], local_cache=True) as store:
    sys.meta_path.insert(0, ImportBlocker())
    store.get("k")
    print(store.get("k").text)
"""


def test_cached_store_hits_if_imports_fail(cluster: Cluster) -> None:
    with SharedKeys(cluster.nodes[0]) as keys:
        keys.set_revision(100)
        keys.put(b"k", b"shared")
        process = python(BLOCK_IMPORTS + CACHED_GET, cluster.nodes[0].address)
    assert (process.stdout, process.stderr) == ("shared\n", "")


INVALID_DATA = """
import resource
from kvstore._generated import kv

with kvstore.connect(sys.argv[1]) as store:
    store.put("k", "v")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    {obstacle}
    for fail in lambda: store.get("k", revision=2**64), lambda: kv.unpack_kv_get_reply(b"", 0, 0):
        try:
            fail()
        except Exception as error:
            print(type(error).__name__, error)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)  # glibc opens a library to end a thread
"""


@pytest.mark.parametrize(
    "obstacle",
    [
        "sys.meta_path.insert(0, ImportBlocker())",
        "resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))",
    ],
)
def test_errors_keep_their_class_if_imports_fail(cluster: Cluster, obstacle: str) -> None:
    process = python(BLOCK_IMPORTS + INVALID_DATA.format(obstacle=obstacle), cluster.servers)
    assert (process.returncode, process.stderr) == (0, "")
    assert [line.partition(":")[0] for line in process.stdout.splitlines()] == [
        "InvalidRequestError not encodable as kv_get_args",
        "IncompleteDataError not decodable as kv_get_reply",
    ]
