"""Programs that log in with a name and a password."""

from collections.abc import Iterator
from typing import Any

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.translation import GrpcCode
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import GRPC, PREFIX_SIZE, frame
from tests.kvstore.kvd.api.etcd_compat.json_calls import error, log_in, policy
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, Response, encode
from tests.kvstore.kvd.api.http.http2_client import connect_http2


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiNode]:
    with ApiNode(tmp_path_factory.mktemp("node")) as node:
        yield node


BAD_PASSWORD = error(3, "etcdserver: authentication failed, invalid user ID or password")
BAD_TOKEN = Response(401, error(16, "etcdserver: invalid auth token"))


def test_program_logs_in_with_its_password(node: ApiNode) -> None:
    node.set_policy("")
    assert log_in(node) == (400, error(9, "etcdserver: authentication is not enabled"))
    node.set_policy(policy("secret"))
    allowed_key, other_key = encode({"key": b"app/a"}), encode({"key": b"other"})
    assert node.post("kv/put", allowed_key) == (400, error(3, "etcdserver: user name is empty"))
    assert log_in(node, "app", "wrong") == (400, BAD_PASSWORD)
    assert log_in(node, "root") == (400, BAD_PASSWORD)
    token = log_in(node).value["token"]
    assert node.post("kv/put", allowed_key, Authorization=token).status == 200
    denied = node.post("kv/put", other_key, Authorization=token)
    assert denied == (403, error(7, "etcdserver: permission denied"))
    assert node.post("kv/range", allowed_key, Authorization=f"Bearer {token}") == BAD_TOKEN


async def test_program_logs_in_over_grpc(node: ApiNode) -> None:
    node.set_policy(policy("secret"))
    login = pb.AuthenticateRequest(name="app", password="secret")  # noqa: S106
    async with connect_http2(node.http_port) as client:

        async def call(name: str, message: Any, token: str) -> tuple[bytes, str]:
            path = f"/etcdserverpb.{name}"
            stream_id = client.request(path, frame(message), **GRPC, token=token)
            _, body, trailers = await client.response(stream_id)
            return body[PREFIX_SIZE:], trailers["grpc-status"]

        body, status = await call("Auth/Authenticate", login, "expired")
        assert status == "0"
        token = pb.AuthenticateResponse.FromString(body).token
        put = pb.PutRequest(key=b"app/a")
        # Python's `etcd3` sends the token twice.
        tokens = (f"{token}, {token}", "wrong")
        statuses = []
        for token in tokens:
            _, status = await call("KV/Put", put, token)
            statuses.append(status)
    assert statuses == ["0", str(int(GrpcCode.UNAUTHENTICATED))]


def test_new_password_revokes_tokens_and_watches(node: ApiNode) -> None:
    node.set_policy(policy("secret"))
    token = log_in(node).value["token"]
    watch = {"create_request": {"key": b"app/w"}}
    with node.stream("watch", token, **watch) as messages:
        assert next(messages)["result"]["created"]
        node.set_policy(policy("secret"))
        key = encode({"key": b"app/w"})
        assert node.post("kv/put", key, Authorization=log_in(node).value["token"]).status == 200
        last = [*messages][-1]
    assert "permission denied" in str(last)
    assert "events" not in str(last)
    assert node.post("kv/range", key, Authorization=token) == BAD_TOKEN
    assert log_in(node, Authorization=token).status == 200  # some clients send a stale token
