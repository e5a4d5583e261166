"""A cluster of three etcd nodes on loopback, which use the same disk as kvd."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from kvstore.kvd.local_cluster.cluster import free_ports
from rpcgen_py import TlsOptions

ELECTION_TIMEOUT = 100.0
"""Seconds, enough for nodes that start with a million keys."""
JOIN_TIMEOUT = 100.0
ETCDCTL_ENVIRONMENT = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}


class Etcd:
    """Three nodes that run during `with Etcd(directory) as etcd:`.

    `port` is the leader's port for clients. `pin` has the cores to use, or "" for all. `wrapper` is
    a command that runs the nodes, such as strace. With `tls`, all connections need certificates.
    """

    def __init__(
        self,
        directory: Path,
        *,
        pin: str = "",
        wrapper: Sequence[str] = (),
        tls: TlsOptions | None = None,
    ) -> None:
        self._directory = directory
        self._host = "https://127.0.0.1" if tls else "http://127.0.0.1"
        self._environment = ETCDCTL_ENVIRONMENT | etcdctl_variables(tls)
        self._tls_options = [*_tls_options(tls, "--"), *_tls_options(tls, "--peer-")] if tls else []
        self._wrapper = [*(["taskset", "-c", pin] if pin else []), *wrapper]
        self._stack = ExitStack()
        self.port = 0
        self.pids: dict[str, int] = {}
        self._join_count = 0
        self._new_member = ""

    def __enter__(self) -> Self:
        names = [f"n{number}" for number in (1, 2, 3)]
        ports = free_ports(6)
        self._client_ports = dict(zip(names, ports[:3], strict=True))
        self._peer_urls = {
            name: f"{self._host}:{port}" for name, port in zip(names, ports[3:], strict=True)
        }
        try:
            for name in names:
                self._start(name, "new")
            self.port = self.find_leader_port()
        except BaseException:
            self._stack.close()
            raise
        return self

    def _start(self, name: str, state: str) -> None:
        client, peer = f"{self._host}:{self._client_ports[name]}", self._peer_urls[name]
        node = self._newest_process = subprocess.Popen(
            [
                *self._wrapper,
                "etcd",
                f"--name={name}",
                f"--data-dir={self._directory / name}",
                f"--listen-client-urls={client}",
                f"--advertise-client-urls={client}",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                "--initial-cluster=" + ",".join(f"{n}={url}" for n, url in self._peer_urls.items()),
                f"--initial-cluster-state={state}",
                "--quota-backend-bytes=8000000000",
                "--log-level=error",
                *self._tls_options,
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self._stack.callback(_stop, node)
        self.pids[name] = node.pid

    def start(self) -> None:
        """Start all nodes again, without waiting for them."""
        for name in self._client_ports:
            self._start(name, "existing")

    def stop(self) -> None:
        """Kill all nodes. Their data stays."""
        self._stack.close()

    def restart(self) -> None:
        """Stop all nodes, start them again, and wait for a leader."""
        self.stop()
        self.start()
        self.port = self.find_leader_port()

    def join(self) -> None:
        """Add a fourth node, start it, and return when it has a vote."""
        self._join_count += 1
        name = f"new{self._join_count}"
        self._client_ports[name], peer_port = free_ports(2)
        self._peer_urls[name] = f"{self._host}:{peer_port}"
        output = self._etcdctl(
            "member", "add", name, "--learner", f"--peer-urls={self._peer_urls[name]}"
        )
        # "Member 8e9e05c52164694d added to cluster ..."
        member_id = self._new_member = output.split()[1]
        self._start(name, "existing")
        deadline = time.monotonic() + JOIN_TIMEOUT
        while time.monotonic() < deadline:
            if "promoted" in self._etcdctl("member", "promote", member_id):
                return
            time.sleep(0.05)
        raise RuntimeError("the new node of etcd was not promoted")

    def leave(self) -> None:
        """Remove the node that joined last, and its directory."""
        name = f"new{self._join_count}"
        self._etcdctl("member", "remove", self._new_member)
        _stop(self._newest_process)
        del self._client_ports[name], self._peer_urls[name], self.pids[name]
        shutil.rmtree(self._directory / name)

    def _etcdctl(self, *words: str) -> str:
        process = subprocess.run(
            ["etcdctl", f"--endpoints=127.0.0.1:{self.port}", *words],
            env=self._environment,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        return process.stdout

    def __exit__(self, *_: object) -> None:
        self.stop()

    def find_endpoints(self) -> str:
        """Return the addresses of all members for clients, separated by commas."""
        return ",".join(f"127.0.0.1:{port}" for port in self._client_ports.values())

    def leader_pid(self) -> int:
        """Return the process of the member whose port is `port`."""
        return next(self.pids[n] for n, port in self._client_ports.items() if port == self.port)

    def find_leader_port(self) -> int:
        """Return the port of the member that leads now."""
        endpoints = self.find_endpoints()
        deadline = time.monotonic() + ELECTION_TIMEOUT
        while time.monotonic() < deadline:
            process = subprocess.run(
                ["etcdctl", f"--endpoints={endpoints}", "endpoint", "status", "-w", "json"],
                env=self._environment,
                check=False,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
            for endpoint in json.loads(process.stdout or b"[]"):
                status = endpoint["Status"]
                if status["leader"] == status["header"]["member_id"]:
                    return int(endpoint["Endpoint"].rpartition(":")[2])
            time.sleep(0.2)
        raise RuntimeError("etcd elected no leader")


def etcdctl_variables(tls: TlsOptions | None) -> dict[str, str]:
    """Return the variables that give etcdctl its certificates."""
    if tls is None:
        return {}
    return {"ETCDCTL_CACERT": tls.ca, "ETCDCTL_CERT": tls.cert, "ETCDCTL_KEY": tls.key}


def _tls_options(tls: TlsOptions, prefix: str) -> list[str]:
    files = f"trusted-ca-file={tls.ca}", f"cert-file={tls.cert}", f"key-file={tls.key}"
    return [prefix + option for option in (*files, "client-cert-auth")]


def _stop(process: subprocess.Popen[bytes]) -> None:
    # After SIGTERM, a leader would try for seconds to hand over to members that have stopped.
    process.kill()
    process.wait()


def put_request(key: bytes, value: bytes) -> bytes:
    """Return etcd's PutRequest: the key is field 1, and the value field 2."""
    return _field(1, key) + _field(2, value)


def txn_request(puts: Iterable[bytes]) -> bytes:
    """Return etcd's TxnRequest with puts and no condition.

    Field 2 has the operations, and field 2 of an operation is a PutRequest.
    """
    return b"".join(_field(2, _field(2, put)) for put in puts)


def put_body(key: bytes, value: bytes) -> bytes:
    """Return a PutRequest as a gRPC message."""
    return _to_grpc_message(put_request(key, value))


def get_body(key: bytes) -> bytes:
    """Return etcd's RangeRequest for one key, linearizable, as a gRPC message."""
    return _to_grpc_message(_field(1, key))


def _field(number: int, data: bytes) -> bytes:
    """Return a protobuf field: its number and wire type, the length as a varint, and `data`."""
    length = bytearray()
    remaining = len(data)
    while remaining > 0x7F:
        length.append(remaining & 0x7F | 0x80)
        remaining >>= 7
    length.append(remaining)
    return bytes([number << 3 | 2]) + bytes(length) + data


def _to_grpc_message(message: bytes) -> bytes:
    """Return `message` after the flag "not compressed" and its length."""
    return b"\0" + len(message).to_bytes(4, "big") + message
