"""What the client does after each error of etcd 3.4 to 3.6 that our calls can get.

The others belong to calls that kvd never makes: those that change members, users or the version.
"""

from collections.abc import Callable
from typing import Any

import pyqwest
import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import EtcdOptions
from kvstore.kvd.engine.etcd.client import PUT, RANGE, STATUS, EtcdClient, EtcdMethod
from kvstore.kvd.engine.etcd.connections import Connector
from kvstore.kvd.engine.etcd.errors import rejection
from tests.kvstore.kvd.engine.etcd.fake_client import soon

CANCELLED, UNKNOWN, INVALID, DEADLINE, NOT_FOUND, DENIED = "1", "2", "3", "4", "5", "7"
EXHAUSTED, PRECONDITION, OUT_OF_RANGE, UNIMPLEMENTED = "8", "9", "11", "12"
UNAVAILABLE, DATA_LOSS, UNAUTHENTICATED = "14", "15", "16"

OLD_TOKEN = [
    (UNAUTHENTICATED, "etcdserver: invalid auth token"),
    (UNKNOWN, "auth: invalid auth token"),
    (INVALID, "etcdserver: revision of auth store is old"),
    (UNKNOWN, "auth: revision in header is old"),
]
NO_USER = [
    (INVALID, "etcdserver: user name is empty"),
    (UNKNOWN, "auth: user name is empty"),
    (PRECONDITION, "etcdserver: user name not found"),
    (UNKNOWN, "auth: user not found"),
]
NOT_SERVING = [
    (UNAVAILABLE, "etcdserver: no leader"),
    (UNAVAILABLE, "etcdserver: not capable"),
    (PRECONDITION, "etcdserver: not capable"),
    (UNAVAILABLE, "etcdserver: rpc not supported for learner"),
    (PRECONDITION, "etcdserver: rpc not supported for learner"),
]
INTERRUPTED = [
    (UNAVAILABLE, "etcdserver: leader changed"),
    (UNAVAILABLE, "etcdserver: server stopped"),
    (UNAVAILABLE, "etcdserver: request timed out"),
    (UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"),
    (UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"),
    (UNAVAILABLE, "etcdserver: request timed out, waiting for the applied index took too long"),
    (UNKNOWN, "etcdserver: request timed out, leader transfer took too long"),
    (UNKNOWN, "etcdserver: request cancelled"),
    (CANCELLED, "etcdserver: request canceled"),
    (CANCELLED, "etcdserver: watch canceled"),
    (DEADLINE, "etcdserver: context deadline exceeded"),
    (UNKNOWN, "context deadline exceeded"),
    (UNKNOWN, "context canceled"),
    (UNKNOWN, "raft: stopped"),
    (UNAVAILABLE, "a proxy found no leader for its upstream"),
]
REJECTED = [
    (OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted", kv.KV_COMPACTED),
    (OUT_OF_RANGE, "mvcc: required revision is a future revision", kv.KV_FUTURE_REVISION),
    (NOT_FOUND, "etcdserver: requested lease not found", kv.KV_LEASE_UNKNOWN),
    (PRECONDITION, "etcdserver: lease already exists", kv.KV_LEASE_EXISTS),
    (INVALID, "etcdserver: key not found", kv.KV_NOT_FOUND),
    (EXHAUSTED, "etcdserver: too many requests", kv.KV_BUSY),
    (UNKNOWN, "etcdserver: too many requests", kv.KV_BUSY),
    (INVALID, "etcdserver: too many operations in txn request", kv.KV_TOO_LARGE),
    (INVALID, "etcdserver: request is too large", kv.KV_TOO_LARGE),
    (EXHAUSTED, "grpc: received message larger than max (9 vs. 8)", kv.KV_TOO_LARGE),
    (DENIED, "etcdserver: permission denied", kv.KV_FAILED),
    (INVALID, "etcdserver: authentication failed, invalid user ID or password", kv.KV_FAILED),
    (PRECONDITION, "etcdserver: not leader", kv.KV_FAILED),
    (PRECONDITION, "etcdserver: bad leader transferee", kv.KV_FAILED),
    (UNIMPLEMENTED, "unknown service etcdserverpb.KV", kv.KV_FAILED),
    # kvd checks its requests first, so only a bug of ours causes these.
    (INVALID, "etcdserver: key is not provided", kv.KV_FAILED),
    (INVALID, "etcdserver: value is provided", kv.KV_FAILED),
    (INVALID, "etcdserver: lease is provided", kv.KV_FAILED),
    (INVALID, "etcdserver: duplicate key given in txn request", kv.KV_FAILED),
    (INVALID, "etcdserver: invalid sort option", kv.KV_FAILED),
    (OUT_OF_RANGE, "etcdserver: too large lease TTL", kv.KV_FAILED),
]
UNCERTAIN = [
    (EXHAUSTED, "etcdserver: mvcc: database space exceeded", kv.KV_NO_SPACE),
    (EXHAUSTED, "grpc: trying to send message larger than max (9 vs. 8)", kv.KV_TOO_LARGE),
    (DATA_LOSS, "etcdserver: corrupt cluster", kv.KV_FAILED),
    (UNKNOWN, "an error of a later version", kv.KV_FAILED),
]

Script = Callable[..., tuple[EtcdClient, list[str]]]


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> Script:
    """Return a function that makes a client of the members a and b, whose first calls fail.

    It also returns a list that gets the member of each call, and "login" for each login.
    """

    def script(*errors: tuple[str, str], user: str = "") -> tuple[EtcdClient, list[str]]:
        calls, remaining = [], list(errors)

        async def post(member: Any, method: EtcdMethod, *_: object) -> bytes:
            if method.reply is pb.AuthenticateResponse:
                calls.append("login")
                return pb.AuthenticateResponse(token="t").SerializeToString()  # noqa: S106
            calls.append(member.endpoint)
            if remaining:
                status, message = remaining.pop(0)
                raise rejection(message, status)
            return b""

        monkeypatch.setattr("kvstore.kvd.engine.etcd.client._Member._post", post)
        monkeypatch.setattr("kvstore.kvd.engine.etcd.client.RETRY_PAUSE", 0.0)
        return EtcdClient(EtcdOptions(endpoints=("a", "b"), user=user)), calls

    return script


async def put(client: EtcdClient) -> tuple[int, int] | None:
    """Return the code of a put's error and whether it was executed, or None if it succeeds."""
    try:
        await client.call(PUT, pb.PutRequest(), soon())
    except NodeError as error:
        return error.code, error.executed
    return None


@pytest.mark.parametrize("error", NOT_SERVING, ids=str)
async def test_unserved_write_goes_to_next_member(failing: Script, error: tuple[str, str]) -> None:
    client, calls = failing(error)
    assert (await put(client), await put(client), calls) == (None, None, ["a", "b", "b"])


async def test_dropped_proposal_is_retried_at_same_member(failing: Script) -> None:
    client, calls = failing(*[(UNKNOWN, "raft proposal dropped")] * 2)
    assert (await put(client), calls) == (None, ["a", "a", "a"])


@pytest.mark.parametrize("error", INTERRUPTED, ids=str)
async def test_only_reads_are_repeated_after_interruption(
    failing: Script, error: tuple[str, str]
) -> None:
    client, calls = failing(error, error)
    assert (await put(client), calls) == ((kv.KV_NO_QUORUM, kv.KV_EXECUTED_UNKNOWN), ["a"])
    await client.call(RANGE, pb.RangeRequest(), soon())
    assert calls == ["a", "b", "a"]


@pytest.mark.parametrize("error", OLD_TOKEN + NO_USER, ids=str)
async def test_rejected_token_is_replaced(failing: Script, error: tuple[str, str]) -> None:
    client, calls = failing(error, user="kvd")
    assert (await put(client), calls) == (None, ["login", "a", "login", "a"])


@pytest.mark.parametrize("user", ["kvd", ""])
@pytest.mark.parametrize("error", OLD_TOKEN, ids=str)
async def test_write_outlasts_several_changes_of_roles(
    failing: Script, error: tuple[str, str], user: str
) -> None:
    """Each change outdates a JWT, and the calls in flight of a user with only a certificate."""
    client, calls = failing(*[error] * 5, user=user)
    assert (await put(client), calls.count("a"), "b" in calls) == (None, 6, False)


@pytest.mark.parametrize(("status", "message", "code"), REJECTED + UNCERTAIN)
async def test_final_error_says_whether_write_may_have_happened(
    failing: Script, status: str, message: str, code: int
) -> None:
    client, calls = failing((status, message), user="kvd")
    executed = kv.KV_EXECUTED_NO if (status, message, code) in REJECTED else kv.KV_EXECUTED_UNKNOWN
    assert (await put(client), calls) == ((code, executed), ["login", "a"])


@pytest.mark.parametrize("endpoints", [("learner",), ("learner", "voter")])
async def test_learner_does_not_pass_health_check(
    monkeypatch: pytest.MonkeyPatch, endpoints: tuple[str, ...]
) -> None:
    async def post(member: Any, method: EtcdMethod, *_: object) -> bytes:
        status = pb.StatusResponse(leader=1, isLearner=member.endpoint == "learner")
        if status.isLearner and method is not STATUS:
            raise rejection("etcdserver: rpc not supported for learner", PRECONDITION)
        return status.SerializeToString()

    monkeypatch.setattr("kvstore.kvd.engine.etcd.client._Member._post", post)
    problem = "etcd at learner is only a learner"
    expected = pb.StatusResponse(leader=1) if "voter" in endpoints else problem
    assert await EtcdClient(EtcdOptions(endpoints=endpoints)).check() == expected


@pytest.mark.parametrize(
    ("status", "reason"), [(200, "ended before the reply did"), (502, "HTTP status 502 without")]
)
async def test_reply_without_grpc_status_is_no_success(
    monkeypatch: pytest.MonkeyPatch, status: int, reason: str
) -> None:
    """A proxy in front of etcd may have passed the write on."""

    class Proxy:
        async def execute(self, _request: pyqwest.Request) -> pyqwest.Response:
            return pyqwest.Response(status=status, content=bytes(5))  # an empty message

    monkeypatch.setattr(Connector, "new_transport", lambda *_: Proxy())
    with pytest.raises(NodeError, match=reason) as caught:
        await EtcdClient(EtcdOptions(endpoints=("a:1",))).call(PUT, pb.PutRequest(), soon())
    assert (caught.value.code, caught.value.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_UNKNOWN)
