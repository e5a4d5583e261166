"""Two Python clients for etcd: `etcd3gw`, which speaks JSON, and `etcd3`, which speaks gRPC."""

from importlib.util import find_spec

import pytest

from tests.kvstore.cluster import ENVIRONMENT, python
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster

pytestmark = pytest.mark.deep

RUN_ETCD3GW_TESTS = """
import sys, unittest
from types import ModuleType

base = ModuleType("oslotest.base")  # only their base class needs that package
base.BaseTestCase = unittest.TestCase
sys.modules["oslotest"] = ModuleType("oslotest")
sys.modules["oslotest"].base = sys.modules["oslotest.base"] = base
unittest.main("etcd3gw.tests.test_etcd3gw", buffer=True)
"""

USE_ETCD3 = """
import sys
import etcd3

client = etcd3.client(port=int(sys.argv[1]))
client.put("a", "1")
assert client.get("a")[0] == b"1"
is_a, set_a = client.transactions.value("a"), client.transactions.put
assert client.transaction([is_a == "1"], [set_a("a", "2")], [])[0]
assert not client.transaction([is_a == "1"], [set_a("a", "3")], [])[0]

events, cancel = client.watch_prefix("w/")
client.put("w/1", "x")
event = next(events)
assert (event.key, event.value) == (b"w/1", b"x")
cancel()

lease = client.lease(60)
client.put("leased", "x", lease)
assert list(lease.keys) == [b"leased"]
lease.revoke()
assert client.get("leased") == (None, None)

with client.lock("lock") as lock:
    assert lock.is_acquired()
assert not lock.is_acquired()
assert client.delete_prefix("w/").deleted == 1
assert len(list(client.members)) == 3
"""


@pytest.mark.skipif(not find_spec("etcd3gw"), reason="needs etcd3gw")
def test_etcd3gw_passes_its_own_tests(cluster: ApiCluster) -> None:
    port = cluster.endpoints[0].rpartition(":")[2]
    address = {"TOOZ_TEST_HTTP_URL": f"http://localhost:{port}", "TOOZ_TEST_ETCD_PORT": port}
    settings = ENVIRONMENT | address | {"PYTHONWARNINGS": "ignore"}
    process = python(RUN_ETCD3GW_TESTS, env=settings, timeout=300)
    assert process.stderr.endswith("\nOK\n"), process.stderr  # no test was skipped


@pytest.mark.skipif(not find_spec("etcd3"), reason="needs etcd3")
def test_etcd3_calls_succeed(cluster: ApiCluster) -> None:
    port = cluster.endpoints[1].rpartition(":")[2]
    # The generated code in `etcd3` is too old for protobuf's default implementation.
    settings = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python", "PYTHONWARNINGS": "ignore"}
    process = python(USE_ETCD3, port, env=ENVIRONMENT | settings)
    assert process.returncode == 0, process.stderr
