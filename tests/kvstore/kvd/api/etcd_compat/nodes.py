"""Nodes that serve etcd's API, and JSON requests to them."""

import http.client
import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests.kvstore.cluster import ENVIRONMENT, Cluster, Kvd, fetch, run
from tests.support.environment.ports import free_ports


class Response(NamedTuple):
    status: int
    value: Any


class ApiNode(Kvd):
    """A node that serves HTTP at `http_port`."""

    def __init__(self, directory: Path, *options: str) -> None:
        (self.http_port,) = free_ports(1)
        super().__init__(directory, f"--http-port={self.http_port}", *options)

    def post(self, path: str, body: str, **headers: str) -> Response:
        """POST to a path under /v3. Return the response, with its body as text or decoded JSON."""
        return post(self.http_port, path, body, **headers)

    def call(self, path: str, **fields: Any) -> Any:
        """POST `fields`, with bytes in base64. Assert success, and return the response body."""
        status, value = self.post(path, encode(fields))
        assert status == 200, value
        return value

    @contextmanager
    def stream(self, path: str, token: str = "", **fields: Any) -> Iterator[Iterator[Any]]:
        """Yield the messages of a stream."""
        with closing(http.client.HTTPConnection("localhost", self.http_port, timeout=30)) as client:
            client.request("POST", f"/v3/{path}", encode(fields), {"Authorization": token})
            yield (decode(json.loads(line)) for line in client.getresponse())


class ApiCluster(Cluster):
    """Three nodes that serve HTTP at `endpoints`. `ctl` runs `etcdctl` against them."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        ports = free_ports(len(self.nodes))
        self.endpoints = [f"localhost:{port}" for port in ports]
        for node, port in zip(self.nodes.values(), ports, strict=True):
            node.options += (f"--http-port={port}",)

    def ctl(self, *arguments: str, stdin: str | None = None) -> str:
        """Run `etcdctl`, and return its output."""
        process = run("etcdctl", *arguments, input=stdin, env=self.environment)
        assert process.returncode == 0, process
        return str(process.stdout)

    @property
    def environment(self) -> dict[str, str]:
        return ENVIRONMENT | {
            "ETCDCTL_API": "3",
            "ETCDCTL_ENDPOINTS": ",".join(self.endpoints),
            "ETCDCTL_DIAL_TIMEOUT": "30s",  # this includes the login
            "ETCDCTL_COMMAND_TIMEOUT": "30s",
        }


def post(port: int, path: str, body: str, **headers: str) -> Response:
    """Send a request to the HTTP port of a node, as `ApiNode.post` does."""
    with closing(http.client.HTTPConnection("localhost", port, timeout=30)) as client:
        client.request("POST", f"/v3/{path}", body, headers)
        response = client.getresponse()
        text = response.read().decode()
        if response.headers["Content-Type"] != "application/json":
            return Response(response.status, text)
        return Response(response.status, decode(json.loads(text)))


def metric(port: int, name: str) -> float:
    """Return the sum of a node's metrics that begin with `name`."""
    lines = fetch(port, "/metrics")[1].splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(name))


def encode(fields: dict[str, Any]) -> str:
    return json.dumps(fields, default=lambda value: b64encode(value).decode())


def decode(value: Any, name: str = "") -> Any:
    """Return a JSON value with base64 fields as bytes, and strings of digits as numbers."""
    if isinstance(value, dict):
        return {name: decode(field, name) for name, field in value.items()}
    if isinstance(value, list):
        return [decode(element, name) for element in value]
    if name in {"key", "value", "keys"}:
        return b64decode(value)
    if isinstance(value, str) and value.lstrip("-").isdecimal():
        return int(value)
    return value
