"""Runs of the load generators, with their rates and latencies."""

import statistics
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from kvstore._generated import kv
from rpcgen_py.runtime.programs.program import Procedure

CODE_OFFSET = 84
"""Offset of the result code in a record: 4 bytes of the record mark, 24 of the RPC reply, and 56 of
a `kv_reply_header` without extensions.
"""


@dataclass(frozen=True)
class LoadRun:
    """Replies per second, and latencies in microseconds."""

    rate: float
    median: float
    p95: float


def record(procedure: Procedure[..., object], arguments: object) -> bytes:
    """Return a call without credentials, as one record (RFC 5531 §9, §11)."""
    body = procedure.pack_args(arguments)
    # xid, CALL, RPC version, program, version, procedure, and an empty credential and verifier
    numbers = (0, 0, 2, kv.KV_V1.program, kv.KV_V1.number, procedure.number, 0, 0, 0, 0)
    call = b"".join(number.to_bytes(4, "big") for number in numbers) + body
    return (0x80000000 | len(call)).to_bytes(4, "big") + call


def run_load(
    load: Path, port: int, connections: int, seconds: int, request: Path, *, pin: str = ""
) -> LoadRun:
    """Run the load generator `load` once. Raises `RuntimeError` if a call was rejected."""
    arguments = ["localhost", str(port), str(connections), str(seconds), str(request)]
    process = subprocess.run(
        [*_pin_command(pin), str(load), *arguments, str(CODE_OFFSET)],
        check=True,
        stdout=subprocess.PIPE,
        text=True,
        timeout=seconds + 30,
    )
    replies, rejected, duration, median, p95 = process.stdout.split()
    if int(rejected):
        raise RuntimeError(f"{rejected} of {replies} calls were rejected")
    return LoadRun(int(replies) / float(duration), float(median), float(p95))


def run_etcd(
    port: int, method: str, body: Path, connections: int, seconds: int, *, pin: str = ""
) -> LoadRun:
    """Run h2load once against an etcd node. Each connection makes one gRPC call at a time.

    Raises `RuntimeError` if a response does not have the HTTP status 200.
    """
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "log"
        options = ["-D", str(seconds), "-c", str(connections), "-m", "1", "-t", "1"]
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        subprocess.run(
            [
                *_pin_command(pin),
                "h2load",
                *options,
                *headers,
                "-d",
                str(body),
                f"--log-file={log}",
                f"http://localhost:{port}/etcdserverpb.KV/{method}",
            ],
            check=True,
            stdout=subprocess.DEVNULL,
            timeout=seconds + 30,
        )
        # Each line has the start time, the HTTP status, and the duration in microseconds.
        lines = [line.split() for line in log.read_text().splitlines()]
    if any(status != "200" for _, status, _ in lines):
        raise RuntimeError("etcd rejected calls")
    latencies = sorted(int(time) for _, _, time in lines)
    return LoadRun(
        len(latencies) / seconds,
        statistics.median(latencies),
        latencies[int(len(latencies) * 0.95)],
    )


def _pin_command(cores: str) -> list[str]:
    return ["taskset", "-c", cores] if cores else []
