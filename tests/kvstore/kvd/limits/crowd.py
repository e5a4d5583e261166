"""A client that sends thousands of calls cheaply, and a node that tells which limits it reaches."""

import json
import re
import socket
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import Any, Self

from kvstore._generated import kv
from rpcgen_py.runtime.wire.record_marking import LAST
from tests.kvstore.changes import put_op
from tests.kvstore.cluster import READY_WITHIN, Kvd, fetch, within
from tests.kvstore.kvd.failing_disk_node import FAULT_SUFFIX, HANGS
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments, header
from tests.support.environment.ports import free_ports
from tests.support.processes.fork_server import FORKED_PYTHON

PATIENT = header(deadline_ms=60_000)
"""A header with the longest deadline."""

LARGE_PUT = put_op(b"k", bytes(kv.KV_VALUE_MAX))

_RESULTS = 24
"""The offset of the results in a reply."""


class RawClient:
    """A connection that, like a client in C, repeats nothing and never connects again."""

    def __init__(self, node: Kvd, source: str = "") -> None:
        """Connect, from the address `source` if there is one."""
        own_address = (source, 0) if source else None
        self.socket = socket.create_connection(("127.0.0.1", node.port), READY_WITHIN, own_address)
        self._xid = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def encode(self, procedure: str, packed: bytes) -> bytes:
        """Return the record of a call with these arguments."""
        self._xid += 1
        version, number = kv.KV_V1, PROCEDURES[procedure].number
        mark = LAST | 40 + len(packed)
        return struct.pack(">7I16x", mark, self._xid, 0, 2, version.program, 1, number) + packed

    def send(self, procedure: str, count: int = 1, **fields: Any) -> None:
        """Send `count` equal calls. `fields` go to `arguments`."""
        packed = arguments(procedure, **{"head": PATIENT} | fields).to_xdr()
        self.socket.sendall(b"".join(self.encode(procedure, packed) for _ in range(count)))

    def send_in_thread(self, procedure: str, count: int = 1, **fields: Any) -> None:
        """Send calls that the node may not read for a while."""

        def send() -> None:
            with suppress(OSError):
                self.send(procedure, count, **fields)

        Thread(target=send, daemon=True).start()

    def receive(self, procedure: str, count: int = 1) -> list[Any]:
        """Return the results of the next `count` replies, which must be all that are due."""
        unpack, results = PROCEDURES[procedure].unpack_result, []
        with self.socket.makefile("rb") as stream:
            for _ in range(count):
                record = stream.read(int.from_bytes(stream.read(4)) & ~LAST)
                assert record, "the node has closed the connection"
                results.append(unpack(record, _RESULTS, len(record), len(record))[0].result)
        return results

    def codes(self, procedure: str, count: int = 1) -> set[int]:
        """Return the codes of the next `count` replies."""
        return {result.code for result in self.receive(procedure, count)}

    def call(self, procedure: str, **fields: Any) -> Any:
        """Make a call, and return its result."""
        self.send(procedure, **fields)
        return self.receive(procedure)[0]

    def call_all(self, procedure: str, calls: Sequence[Any], batch_size: int = 1000) -> set[int]:
        """Make a call with each of these arguments. Return the codes."""
        codes = set()
        for start in range(0, len(calls), batch_size):
            batch = [
                self.encode(procedure, args.to_xdr()) for args in calls[start : start + batch_size]
            ]
            self.socket.sendall(b"".join(batch))
            codes |= self.codes(procedure, len(batch))
        return codes

    def is_closed(self) -> bool:
        """Return whether the node has closed the connection."""
        state = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
        return state != b"\1"  # TCP_ESTABLISHED


Connect = Callable[[Kvd], RawClient]
"""The type of the fixture `connect`."""


def long_poll(node: Kvd) -> dict[str, Any]:
    """Return the fields of a watch that waits for the node's next change."""
    position = kv.kv_watch_position(node.status_reply().header.revision + 1, 0)
    return {"wait_ms": 59_000, "flags": 0, "position": position}


def closed_among(clients: list[RawClient]) -> list[RawClient]:
    """Wait until the node has closed one of these connections. Return all that it has closed."""
    return within(READY_WITHIN, lambda: [client for client in clients if client.is_closed()])


class LimitedNode(Kvd):
    """A node with metrics, whose disk can hang."""

    def __init__(self, directory: Path, *options: str, port: int = 0, **settings: float) -> None:
        (self.http_port,) = free_ports(1)
        super().__init__(directory, f"--http-port={self.http_port}", *options, port=port)
        # With `quick_sync`, a disk that hangs would stop the event loop.
        text = json.dumps({"quick_sync": 0} | settings)
        self.program = [FORKED_PYTHON, "-m", "tests.kvstore.kvd.failing_disk_node", text]

    @contextmanager
    def hanging_disk(self) -> Iterator[None]:
        """Let no change finish during the block."""
        fault = self.directory.with_suffix(FAULT_SUFFIX)
        fault.write_text(HANGS)
        try:
            yield
        finally:
            fault.unlink()

    def metric(self, name: str) -> float:
        """Return the value of `kvd_<name>`."""
        (value,) = re.findall(rf"^kvd_{name} (.*)", self._metrics(), re.MULTILINE)
        return float(value)

    def reached_limits(self) -> set[str]:
        """Return the names of the limits that the metrics show as reached."""
        return set(re.findall(r'reached_total{limit="(\w+)"} [1-9]', self._metrics()))

    def _metrics(self) -> str:
        return fetch(self.http_port, "/metrics")[1]

    def wait_for_calls(self, count: int) -> None:
        """Wait until exactly `count` calls are in progress."""
        within(READY_WITHIN, lambda: self.metric("requests_under_way") >= count)
        assert self.metric("requests_under_way") == count

    def wait_for_limit(self, name: str) -> None:
        """Wait until the node has reached this limit, and check that it is still ready."""
        assert within(READY_WITHIN, lambda: name in self.reached_limits())
        assert fetch(self.http_port, "/readyz")[0] == 200

    def logged_limits(self) -> list[str]:
        """Stop the node, and return the name in each warning about a limit."""
        errors = self.stop()
        assert "Traceback" not in errors, errors
        return re.findall(r"^kvd: WARNING: limit reached: (\w+): ", errors, re.MULTILINE)
