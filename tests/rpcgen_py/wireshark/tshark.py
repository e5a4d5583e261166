"""Helpers that capture or build packets and decode them in tshark with generated dissectors."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import time
from typing import TYPE_CHECKING, Any, Final

import pytest

from rpcgen_py.wireshark.generate import generate
from tests.support.plugins.machine import require

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from rpcgen_py.compiler import ir

Pairs = list[tuple[str, Any]]
"""A JSON object as pairs, because tshark repeats keys."""

TSHARK_TIMEOUT: Final = 60.0


def write_dissector(unit: ir.Unit, directory: Path) -> Path:
    """Write the dissector of a `.x` file to the directory, and return its path."""
    path = directory / f"{unit.inputs[0]}.lua"
    path.write_text(generate(unit, unit.inputs[0]))
    return path


def tshark(
    *options: str | Path, scripts: Sequence[Path] = (), expected_errors: Sequence[str] = ()
) -> str:
    """Run tshark and return its output. Fail unless it reports exactly the expected errors."""
    if shutil.which("tshark") is None:
        pytest.skip("needs tshark")
    script_options = [word for path in scripts for word in ("-X", f"lua_script:{path}")]
    result = subprocess.run(
        ["tshark", *options, *script_options],
        capture_output=True,
        env=os.environ | {"TZ": "UTC", "LC_ALL": "C.UTF-8"},
        encoding="utf-8",
        timeout=TSHARK_TIMEOUT,
        check=False,
    )
    lines = result.stderr.splitlines()
    errors = [line for line in lines if not line.startswith("Running as user")]
    assert (result.returncode, errors) == (0, [*expected_errors])
    return result.stdout


def filter_names(scripts: Sequence[Path], program: str) -> dict[str, str]:
    """Return the program's filter names with their types."""
    names: dict[str, str] = {}
    for line in tshark("-G", "fields", scripts=scripts).splitlines():
        row_type, *cells = line.split("\t")
        if row_type == "F":  # a field, not a protocol
            _title, name, field_type, protocol, *_ = cells
            if protocol == program:
                names[name] = field_type
    return names


def messages(capture: Path, program: str, *options: str, scripts: Sequence[Path]) -> list[Pairs]:
    """Return the program's messages in order."""
    arguments = ("-n", "-r", str(capture), "-T", "json", "-J", program, *options)
    program_messages: list[Pairs] = []
    for frame in json.loads(tshark(*arguments, scripts=scripts), object_pairs_hook=list):
        layers = dict(dict(frame)["_source"])["layers"]
        program_messages += [value for key, value in layers if key == program]
    return program_messages


def values(pairs: Pairs) -> Pairs:
    """Return all fields in order, including nested ones."""
    fields: Pairs = []
    for key, value in pairs:
        fields.append((key, value))
        if isinstance(value, list):
            fields += values(value)
    return fields


PORT: Final = 20111
"""A server port that Wireshark does not assign to another protocol."""

_CLIENT, _SERVER = bytes((10, 0, 0, 1)), bytes((10, 0, 0, 2))

_RAW_IP: Final = 101
"""The link type of a capture whose packets begin with the IP header."""

_AUTH_NONE: Final = bytes(8)


def call(
    xid: int,
    procedure: tuple[int, int, int],
    arguments: bytes,
    *,
    credential: bytes = _AUTH_NONE,
    verifier: bytes = _AUTH_NONE,
) -> bytes:
    """Return a call. `procedure` is a (program, version, procedure) triple."""
    return struct.pack(">6I", xid, 0, 2, *procedure) + credential + verifier + arguments


def reply(xid: int, results: bytes, *, status: int = 0, verifier: bytes = _AUTH_NONE) -> bytes:
    """Return a reply to an accepted call. A `status` other than 0 is an error."""
    return struct.pack(">3I", xid, 1, 0) + verifier + struct.pack(">I", status) + results


def record(message: bytes, *, fragments: int = 1) -> bytes:
    """Return the message with record marks (RFC 5531 §11), in one or more fragments."""
    size = -(-len(message) // fragments)
    parts = [message[start : start + size] for start in range(0, len(message), size)]
    last = len(parts) - 1
    return b"".join(
        struct.pack(">I", len(part) | (index == last) << 31) + part
        for index, part in enumerate(parts)
    )


class Capture:
    """The content of a capture file. `udp` and `tcp` add frames, which are numbered from 1."""

    def __init__(self) -> None:
        self._packets: list[bytes] = []
        self._sent: dict[tuple[int, bool], int] = {}

    def udp(self, message: bytes, *, is_reply: bool = False, client: int = 1023) -> int:
        """Add a datagram, and return the frame's number."""
        ports = (PORT, client) if is_reply else (client, PORT)
        header = struct.pack(">4H", *ports, 8 + len(message), 0)
        return self._add(socket.IPPROTO_UDP, header + message, is_reply)

    def tcp(self, data: bytes, *, is_reply: bool = False, client: int = 1023) -> int:
        """Add a segment of a connection that is already open, and return the frame's number."""
        ports = (PORT, client) if is_reply else (client, PORT)
        sent = self._sent.get((client, is_reply), 1)
        received = self._sent.get((client, not is_reply), 1)
        self._sent[client, is_reply] = sent + len(data)
        size_and_flags = 0x5018  # a header of 20 bytes, PSH and ACK
        header = struct.pack(">2H2I4H", *ports, sent, received, size_and_flags, 65535, 0, 0)
        return self._add(socket.IPPROTO_TCP, header + data, is_reply)

    def _add(self, protocol: int, payload: bytes, is_reply: bool) -> int:
        hosts = _SERVER + _CLIENT if is_reply else _CLIENT + _SERVER
        header = struct.pack(">2B3H2BH", 0x45, 0, 20 + len(payload), 0, 0, 64, protocol, 0)
        self._packets.append(header + hosts + payload)
        return len(self._packets)

    def write(self, path: Path, *, max_size: int = 65535) -> Path:
        """Write the file with at most `max_size` bytes of each packet, and return its path."""
        parts = [struct.pack("<I2H4I", 0xA1B2C3D4, 2, 4, 0, 0, max_size, _RAW_IP)]
        for number, packet in enumerate(self._packets):
            data = packet[:max_size]
            parts.append(struct.pack("<4I", number, 0, len(data), len(packet)) + data)
        path.write_bytes(b"".join(parts))
        return path


CAPTURE_TIMEOUT: Final = 30.0
"""Seconds to wait until a datagram is in the capture file."""


@contextlib.contextmanager
def capture_packets(path: Path, ports: Sequence[int | str]) -> Iterator[None]:
    """Capture all packets on these ports to a file while the block runs."""
    if shutil.which("tshark") is None:
        pytest.skip("needs tshark")
    require("packet captures")
    port_filter = " or ".join(f"port {port}" for port in ports)
    with subprocess.Popen(
        ["tshark", "-q", "-i", "lo", "-f", port_filter, "-w", path], stderr=subprocess.DEVNULL
    ) as process:
        try:
            _wait_for(path, b"the capture begins", int(ports[0]))
            yield
            _wait_for(path, b"the capture ends", int(ports[0]))
        finally:
            process.send_signal(signal.SIGINT)


def _wait_for(path: Path, text: bytes, port: int) -> None:
    """Send marker datagrams until one reaches the file, and with it all earlier packets."""
    deadline = time.monotonic() + CAPTURE_TIMEOUT
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        while not path.exists() or text not in path.read_bytes():
            assert time.monotonic() < deadline, "the capture does not run"
            sender.sendto(text, ("127.0.0.1", port))
            time.sleep(0.1)
