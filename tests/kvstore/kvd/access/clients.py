"""Clients that send the same requests over RPC, over gRPC and as JSON."""

import http.client
import json
import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any, NamedTuple

import grpc
import msgspec
from google.protobuf import json_format

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from rpcgen_py import AuthSys
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import txn_op
from tests.kvstore.kvd.access.model import HOSTS, Caller, span_of
from tests.kvstore.kvd.access.requests import Request, Txn
from tests.kvstore.kvd.service.calls import Calls, arguments, header

TIMEOUT = 60.0
"""Seconds to wait for an answer."""


class Answer(NamedTuple):
    """An answer. `outcome` is "ok", "denied" or "error". `has_more` marks a partial range."""

    outcome: str
    items: list[tuple[bytes, bytes]]
    """All keys in the answer, with their values if it has them."""
    leases: list[int]
    """The ids in a list of leases."""
    has_more: bool = False


class RpcClient:
    """A connection to a node's RPC port."""

    def __init__(self, caller: Caller, port: int) -> None:
        sock = socket.create_connection((HOSTS[0], port), source_address=(caller.host, 0))
        auth = None if caller.uid is None else AuthSys(uid=caller.uid, gid=100)
        self._connection = connect(sock=sock, auth=auth, timeout=TIMEOUT)
        self._calls = Calls(kv.KV_V1, self._connection)

    def close(self) -> None:
        self._connection.close()

    def ask(self, request: Request, namespace: bytes, consistency: int) -> Answer:
        procedure, fields = request
        if procedure == "KV_TXN":
            compares, success, failure = fields["txn"]
            fields = {"txn": txn_op(*success, compares=compares, failure=failure)}
        head = header(name_space=namespace, consistency=consistency)
        result = getattr(self._calls, procedure)(arguments(procedure, head=head, **fields)).result
        if result.code == kv.KV_NOT_FOUND and procedure == "KV_GET":
            return Answer("ok", [], [])
        if result.code != kv.KV_OK:
            return Answer("denied" if result.code == kv.KV_DENIED else "error", [], [])
        leases = [info.lease for info in result.ok.leases] if procedure == "KV_LEASE_LIST" else []
        has_more = procedure == "KV_RANGE" and result.ok.more
        return Answer("ok", list(_xdr_items(result)), leases, has_more)


def _xdr_items(value: object) -> Iterator[tuple[bytes, bytes]]:
    if isinstance(value, kv.kv_item | kv.kv_lease_key):
        yield value.key, getattr(value, "value", b"")
    elif isinstance(value, msgspec.Struct):
        yield from _xdr_items(msgspec.structs.astuple(value))
    elif isinstance(value, tuple):
        for part in value:
            yield from _xdr_items(part)


# ---------------------------------------------------------------------- etcd's API

_METHODS: dict[str, tuple[str, str, type[Any]]] = {
    "KV_GET": ("KV/Range", "kv/range", pb.RangeResponse),
    "KV_RANGE": ("KV/Range", "kv/range", pb.RangeResponse),
    "KV_PUT": ("KV/Put", "kv/put", pb.PutResponse),
    "KV_DELETE": ("KV/DeleteRange", "kv/deleterange", pb.DeleteRangeResponse),
    "KV_TXN": ("KV/Txn", "kv/txn", pb.TxnResponse),
    "KV_COMPACT": ("KV/Compact", "kv/compaction", pb.CompactionResponse),
    "KV_LEASE_GRANT": ("Lease/LeaseGrant", "lease/grant", pb.LeaseGrantResponse),
    "KV_LEASE_REVOKE": ("Lease/LeaseRevoke", "lease/revoke", pb.LeaseRevokeResponse),
    "KV_LEASE_KEEPALIVE": ("Lease/LeaseKeepAlive", "lease/keepalive", pb.LeaseKeepAliveResponse),
    "KV_LEASE_TTL": ("Lease/LeaseTimeToLive", "lease/timetolive", pb.LeaseTimeToLiveResponse),
    "KV_LEASE_LIST": ("Lease/LeaseLeases", "lease/leases", pb.LeaseLeasesResponse),
    "KV_STATUS": ("Maintenance/Status", "maintenance/status", pb.StatusResponse),
}
"""The gRPC method, the path for JSON and the type of the response, by procedure of kv.x."""

API_PROCEDURES = frozenset({*_METHODS, "KV_WATCH"})
"""The procedures of kv.x that etcd's API also has."""


class OpenWatch(NamedTuple):
    """A stream of etcd's API. `events` has its result once the stream has ended."""

    stream: Any
    events: Future[list[pb.Event]]

    def close(self) -> list[pb.Event]:
        """End the watch, and return its events."""
        self.stream.cancel()
        return self.events.result(TIMEOUT)


class ApiClient:
    """A client of a node's HTTP port. With gRPC, it always calls from the first of `HOSTS`."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._channel = grpc.insecure_channel(f"{HOSTS[0]}:{port}", [("grpc.enable_http_proxy", 0)])
        self._readers = ThreadPoolExecutor(max_workers=64)

    def close(self) -> None:
        self._channel.close()
        self._readers.shutdown()

    def ask(self, request: Request, caller: Caller, token: str) -> Answer:
        method, path, response_type = _METHODS[request.procedure]
        message = _to_message(request)
        if caller.protocol == "json":
            body = self.post(path, json_format.MessageToJson(message), caller.host, token)
            if "error" in body:
                return _failure(str(body))
            # `json_format` expects base64 for URLs, and Python 3.15 warns of the other alphabet.
            text = json.dumps(body.get("result", body)).translate(str.maketrans("+/", "-_"))
            response = json_format.Parse(text, response_type())
        else:
            # On the wire, a stream with one message in each direction is the same as a unary call.
            call = self._channel.unary_unary(f"/etcdserverpb.{method}")
            try:
                data = call(message.SerializeToString(), TIMEOUT, _metadata(token))
            except grpc.RpcError as error:
                return _failure(error.details())
            response = response_type.FromString(data)
        leases = [lease.ID for lease in getattr(response, "leases", ())]
        return Answer("ok", list(_protobuf_items(response)), leases)

    def post(self, path: str, body: str, host: str, token: str) -> Any:
        """Return the JSON in the response to a request."""
        connection = http.client.HTTPConnection(HOSTS[0], self._port, TIMEOUT, (host, 0))
        with closing(connection):
            connection.request("POST", f"/v3/{path}", body.encode(), {"Authorization": token})
            response = connection.getresponse()
            assert response.status != http.HTTPStatus.INTERNAL_SERVER_ERROR, (path, body)
            return json.load(response)

    def watch(self, request: Request, token: str) -> tuple[Answer, OpenWatch | None]:
        """Open a watch over gRPC."""
        (keys,), fields = request.fields["ranges"], request.fields
        create = pb.WatchCreateRequest(
            **_span_fields(keys),
            start_revision=fields["position"].revision,
            prev_kv=bool(fields["flags"] & kv.KV_PREVIOUS),
        )
        stream = self._channel.unary_stream(
            "/etcdserverpb.Watch/Watch", response_deserializer=pb.WatchResponse.FromString
        )(pb.WatchRequest(create_request=create).SerializeToString(), metadata=_metadata(token))
        try:
            first = self._readers.submit(next, stream).result(TIMEOUT)
        except grpc.RpcError as error:
            return _failure(error.details()), None
        if first.canceled:
            stream.cancel()
            return _failure(first.cancel_reason), None
        return Answer("ok", [], []), OpenWatch(stream, self._readers.submit(_read_events, stream))


def _read_events(stream: Iterator[pb.WatchResponse]) -> list[pb.Event]:
    events: list[pb.Event] = []
    with suppress(grpc.RpcError):
        for response in stream:
            events += response.events
    return events


def _metadata(token: str) -> list[tuple[str, str]]:
    return [("token", token)] if token else []


def _failure(text: str) -> Answer:
    is_denied = "permission denied" in text or "user name is empty" in text
    return Answer("denied" if is_denied else "error", [], [])


def _to_message(request: Request) -> Any:
    procedure, fields = request
    lease = fields.get("lease", 0)
    messages = {
        "KV_GET": pb.RangeRequest(key=fields.get("key", b"")),
        "KV_COMPACT": pb.CompactionRequest(revision=fields.get("revision", 0)),
        "KV_LEASE_GRANT": pb.LeaseGrantRequest(ID=lease, TTL=fields.get("ttl_ms", 0) // 1000),
        "KV_LEASE_REVOKE": pb.LeaseRevokeRequest(ID=lease),
        "KV_LEASE_KEEPALIVE": pb.LeaseKeepAliveRequest(ID=lease),
        "KV_LEASE_TTL": pb.LeaseTimeToLiveRequest(ID=lease, keys=fields.get("keys", False)),
        "KV_LEASE_LIST": pb.LeaseLeasesRequest(),
        "KV_STATUS": pb.StatusRequest(),
    }
    if procedure in messages:
        return messages[procedure]
    ((_, message),) = _to_request_op(*fields.values()).ListFields()
    return message


def _to_request_op(op: Any) -> pb.RequestOp:
    if isinstance(op, Txn):
        compares = [
            pb.Compare(
                **_span_fields(part.keys),
                result="EQUAL" if part.relation == kv.KV_EQUAL else "GREATER",
                version=0,
            )
            for part in op.compares
        ]
        success, failure = map(_to_request_op, op.success), map(_to_request_op, op.failure)
        txn = pb.TxnRequest(compare=compares, success=success, failure=failure)
        return pb.RequestOp(request_txn=txn)
    if isinstance(op, kv.kv_range_op):
        sort_target: Any = op.sort  # the numbers are etcd's
        key_range = pb.RangeRequest(
            **_span_fields(op.keys),
            revision=op.revision,
            keys_only=op.want == kv.KV_WANT_KEYS,
            count_only=op.want == kv.KV_WANT_COUNT,
            sort_target=sort_target,
            sort_order="DESCEND" if op.descending else "NONE",
        )
        return pb.RequestOp(request_range=key_range)
    has_previous = bool(op.flags & kv.KV_PREVIOUS)
    if isinstance(op, kv.kv_delete_op):
        deletion = pb.DeleteRangeRequest(**_span_fields(op.keys), prev_kv=has_previous)
        return pb.RequestOp(request_delete_range=deletion)
    put = pb.PutRequest(
        key=op.key,
        value=op.value,
        lease=op.lease,
        prev_kv=has_previous,
        ignore_value=bool(op.flags & kv.KV_KEEP_VALUE),
        ignore_lease=bool(op.flags & kv.KV_KEEP_LEASE),
    )
    return pb.RequestOp(request_put=put)


def _span_fields(keys: kv.kv_key_range) -> dict[str, Any]:
    start, stop = span_of(keys)
    end = b"" if keys.kind == kv.KV_SINGLE else stop or b"\0"
    return {"key": start or b"\0", "range_end": end}


def _protobuf_items(message: Any) -> Iterator[tuple[bytes, bytes]]:
    if isinstance(message, pb.KeyValue):
        yield message.key, message.value
        return
    for field, value in message.ListFields():
        if field.name == "keys":
            yield from ((key, b"") for key in value)
        elif field.message_type:
            for part in [value] if hasattr(value, "ListFields") else value:
                yield from _protobuf_items(part)
