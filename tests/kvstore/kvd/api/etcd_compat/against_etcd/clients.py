"""A client that sends requests to kvd or etcd, over gRPC or as JSON."""

import http.client
import json
import warnings
from typing import Any, NamedTuple

import grpc
from google.protobuf import json_format

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.etcd_compat.against_etcd.requests import Request

TIMEOUT = 60.0
"""Seconds to wait for an answer."""

_METHODS: dict[str, tuple[type[Any], str]] = {
    "KV/Range": (pb.RangeResponse, "kv/range"),
    "KV/Put": (pb.PutResponse, "kv/put"),
    "KV/DeleteRange": (pb.DeleteRangeResponse, "kv/deleterange"),
    "KV/Txn": (pb.TxnResponse, "kv/txn"),
    "KV/Compact": (pb.CompactionResponse, "kv/compaction"),
    "Lease/LeaseGrant": (pb.LeaseGrantResponse, "lease/grant"),
    "Lease/LeaseRevoke": (pb.LeaseRevokeResponse, "lease/revoke"),
    "Lease/LeaseKeepAlive": (pb.LeaseKeepAliveResponse, "lease/keepalive"),
    "Lease/LeaseTimeToLive": (pb.LeaseTimeToLiveResponse, "lease/timetolive"),
    "Lease/LeaseLeases": (pb.LeaseLeasesResponse, "lease/leases"),
}
"""The type of the response and the path for JSON, by gRPC method."""


class DifferenceError(Exception):
    """An answer that is neither etcd's nor a documented error."""


class Failure(NamedTuple):
    """An error as an answer. `http_status` is 0 over gRPC."""

    code: int
    message: str
    http_status: int = 0


class ApiClient:
    """The connections to one store."""

    def __init__(self, endpoint: str) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        self.channel = grpc.insecure_channel(endpoint, options)
        self._endpoint = endpoint

    def close(self) -> None:
        self.channel.close()

    def ask(self, request: Request) -> Any:
        """Return the response to a request, or a `Failure`."""
        response_type, path = _METHODS[request.method]
        if request.is_json:
            return self._post(path, request.message, response_type)
        # On the wire, a stream with one message in each direction is the same as a unary call.
        call = self.channel.unary_unary(f"/etcdserverpb.{request.method}")
        try:
            return response_type.FromString(call(request.message.SerializeToString(), TIMEOUT))
        except grpc.RpcError as error:
            return Failure(error.code().value[0], error.details())

    def _post(self, path: str, message: Any, response_type: type[Any]) -> Any:
        connection = http.client.HTTPConnection(self._endpoint, timeout=TIMEOUT)
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(_json_fields(message)).encode())
            http_response = connection.getresponse()
            fields = json.load(http_response)
        finally:
            connection.close()
        if http_response.status != http.HTTPStatus.OK:
            return Failure(fields["code"], fields["message"], http_response.status)
        # `json_format` decodes both alphabets of base64 as that for URLs, so Python 3.15 warns.
        with warnings.catch_warnings(action="ignore", category=FutureWarning):
            response = json_format.ParseDict(fields, response_type())
        if fields != _json_fields(response):  # parsing would hide other names, types or defaults
            raise DifferenceError(f"JSON is not in etcd's form: {fields}")
        return response


def _json_fields(message: Any) -> dict[str, Any]:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)
