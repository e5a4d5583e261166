"""Shorthands for JSON calls of etcd's API, and for their errors."""

from typing import Any

from kvstore.kvd.access.accounts import hash_password
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, Response, encode


def put(node: ApiNode, key: bytes, value: bytes = b"") -> int:
    return int(node.call("kv/put", key=key, value=value)["header"]["revision"])


def under(prefix: bytes) -> dict[str, bytes]:
    """Return the range of all keys in the directory `prefix`."""
    return {"key": prefix + b"/", "range_end": prefix + b"0"}


def policy(password: str) -> str:
    """Return a policy with the account "app", and a new salt each time."""
    return f"""
[[account]]
name = "app"
password = "{hash_password(password)}"

[[allow]]
accounts = ["app"]
operations = ["read", "write", "lease", "status"]
prefixes = ["app/"]
"""


def log_in(
    node: ApiNode,
    name: str = "app",
    password: str = "secret",  # noqa: S107
    **headers: str,
) -> Response:
    return node.post("auth/authenticate", encode({"name": name, "password": password}), **headers)


def error(code: int, message: str) -> dict[str, object]:
    """Return the body of an error response. `code` is a gRPC status code."""
    return {"code": code, "error": message, "message": message}


def error_message(node: ApiNode, path: str, **fields: Any) -> str:
    """Return the message of an error, and check that nothing has changed."""
    revision = node.status_reply().header.revision
    status, body = node.post(path, encode(fields))
    assert status != 200
    assert node.status_reply().header.revision == revision
    return str(body["message"])
