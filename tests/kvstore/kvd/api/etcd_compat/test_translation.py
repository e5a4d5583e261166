"""Translation of the store's errors into etcd's exact messages, which clients match on."""

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.translation import GrpcCode, add_items, error_for_result, fill_item
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.service.requests import to_kv_error
from rpcgen_py.runtime.programs.context import Identity, Peer


@pytest.mark.parametrize(
    ("code", "executed", "text"),
    [
        (kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO, "no leader"),
        (
            kv.KV_NO_QUORUM,
            kv.KV_EXECUTED_UNKNOWN,
            "request timed out, possibly due to previous leader failure",
        ),
        (kv.KV_NOT_LEADER, kv.KV_EXECUTED_NO, "leader changed"),
    ],
)
def test_unavailable_errors_match_etcd(code: int, executed: int, text: str) -> None:
    error = to_kv_error(NodeError(code, "", executed=executed))
    api_error = error_for_result(
        kv.kv_put_result_default(code, error), Identity(flavor=0, peer=Peer("tcp"))
    )
    assert (api_error.code, str(api_error)) == (GrpcCode.UNAVAILABLE, f"etcdserver: {text}")


def test_range_and_single_item_have_the_same_fields() -> None:
    item = kv.kv_item(b"k", b"v", create_revision=1, mod_revision=2, key_version=3, lease=1 << 63)
    single, response = pb.KeyValue(), pb.RangeResponse()
    fill_item(single, item)
    add_items(response.kvs, [item])
    assert list(response.kvs) == [single]
