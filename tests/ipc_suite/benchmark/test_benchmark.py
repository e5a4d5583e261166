"""The benchmark, which measures every mechanism and detects wrong results."""

import json
import re
import subprocess
import sys
from multiprocessing import get_context
from pathlib import Path

import pytest

from ipc_suite.benchmark.comparison import (
    BenchmarkResult,
    Measurement,
    benchmark_session,
    compare,
    html_page,
)
from ipc_suite.benchmark.transports import (
    REPORT,
    VERIFY,
    GrpcTransport,
    IpcSuiteTransport,
    PipeTransport,
    RequestHandler,
    checked_message,
)
from ipc_suite.channels.interface import MessageChannel
from ipc_suite.channels.transports import TRANSPORTS
from tests.support.environment.ipc_packages import needs_posix_ipc, needs_sysv_ipc
from tests.support.environment.network_namespaces import command


def benchmark(*options: str, directory: Path) -> subprocess.CompletedProcess[str]:
    argv = [command("ipc_suite"), "benchmark", "--iterations=200", *options]
    return subprocess.run(
        argv, cwd=directory, capture_output=True, text=True, check=False, timeout=240
    )


@pytest.mark.deep
@needs_posix_ipc
@needs_sysv_ipc
def test_benchmark_prints_table(tmp_path: Path) -> None:
    process = benchmark("--msg-size=10kB", directory=tmp_path)
    assert (process.stderr, process.returncode) == ("", 0)
    heading, titles, *rows = process.stdout.splitlines()
    assert heading.startswith("Messages of 10000 bytes")
    assert titles.split() == ["MECHANISM", "MESSAGES/S", "AVERAGE", "P50", "P99", "VERIFIED"]
    figures = {row.split()[0]: row.split()[1:] for row in rows[: len(TRANSPORTS)]}
    assert set(figures) == set(TRANSPORTS)
    queues = {"posix-queue", "sysv-queue"}
    assert {name for name, row in figures.items() if row[0] == "n/a"} == queues
    for name, row in figures.items():
        assert " ".join(row[4:]) == ("message too large" if name in queues else "yes")
    assert [line.partition(":")[0] for line in rows[len(TRANSPORTS) : -1]] == [
        "fastest",
        "fastest round trip",
        "simplest",
    ]
    assert list(tmp_path.iterdir()) == []


def test_unwritable_page_is_rejected_before_measuring(tmp_path: Path) -> None:
    (tmp_path / "ipc-benchmark.html").mkdir()
    process = benchmark("--iterations=1G", "--all", directory=tmp_path)
    assert (process.stdout, process.returncode) == ("", 2)
    assert process.stderr == (
        "ipc_suite benchmark: cannot write ipc-benchmark.html in this directory\n"
    )


@pytest.mark.deep
def test_missing_grpc_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "grpc", None)
    grpc, pipe = compare(
        [GrpcTransport, PipeTransport],
        sizes=[10],
        messages=10,
        max_seconds=0.01,
        show=lambda _: None,
    )
    assert (
        grpc.left_out == "grpcio is missing; install the 'bench' extra, or run: pip install grpcio"
    )
    assert pipe.measured[10] is not None


@pytest.mark.deep
@needs_posix_ipc
@needs_sysv_ipc
def test_html_page_has_all_mechanisms(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("grpc", reason="needs the bench extra")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    process = benchmark("--all", "-o", "json", directory=tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["ipc-benchmark.html"]
    assert (process.stderr, process.returncode) == ("", 0)
    results = {mechanism["name"]: mechanism for mechanism in json.loads(process.stdout)}
    assert {*TRANSPORTS, "gRPC", "multiprocessing.Queue", "RPC over shm"} < set(results)
    page = (tmp_path / "ipc-benchmark.html").read_text()
    for name, result in results.items():
        if result["problems"]:  # third-party mechanisms can fail on a busy machine
            assert not result["own"], result
            continue
        assert set(result["measured"]) == {"64", "1024", "65536"}
        assert page.count(f"<span class=name>{name}</span>") == 6  # 3 sizes, 2 charts for each


def test_charts_agree_with_recommendations() -> None:
    results = [
        BenchmarkResult("lossy", False, 0, ["1 lost"], {64: Measurement(900, 1e-6, 1e-6, 1e-6)}),
        BenchmarkResult("sound", True, 1, [], {64: Measurement(100, 9e-6, 9e-6, 9e-6)}),
        BenchmarkResult("small", True, 2, [], {64: None}),
    ]
    page = html_page(results, [64])
    verdicts = re.findall(r"<li>fastest.*: (\w+), (\d+)", page)
    assert verdicts == [("sound", "100"), ("sound", "9")]
    for verdict, chart in zip(verdicts, page.split("<h3>")[1:], strict=True):
        rows = re.findall(r"class=name>(\w+).*class=number>([\w/]+)", chart)
        assert rows == [verdict, ("lossy", "failed"), ("small", "n/a")]


def test_chart_gives_the_reason_for_each_gap() -> None:
    results = [
        BenchmarkResult("lossy", False, 0, ["<b>1 lost"]),
        BenchmarkResult("small", True, 1, [], {64: None}),
        BenchmarkResult("absent", False, 2, left_out="needs grpcio"),
    ]
    reasons = re.findall(r"</span><span>(.*?)</span>", html_page(results, [64]))
    assert reasons == ["&lt;b&gt;1 lost", "message too large", "left out: needs grpcio"] * 2


def test_damage_loss_and_duplicates_are_reported() -> None:
    handler = RequestHandler(started=get_context("fork").Event())
    damaged = bytearray(checked_message(1, b"payload"))
    damaged[-1] ^= 1
    for client, message in [
        (1, checked_message(0, b"")),
        (1, bytes(damaged)),
        (2, checked_message(1, b"")),
        (3, checked_message(0, b"")),
        (3, checked_message(0, b"")),
        (4, b"?"),
    ]:
        assert handler.handle(client, message) is None
    report = json.loads(handler.handle(1, REPORT) or b"")
    assert report["problems"] == [
        "message 1 of a client is damaged",
        "message 0 of a client is missing",
        "message 0 of a client came twice or out of order",
        "a message begins with b'?'",
    ]


class LossyTransport(IpcSuiteTransport):
    """A transport that drops every tenth message if it is a VERIFY message."""

    def connect(self, label: str) -> MessageChannel:
        channel = super().connect(label)
        send, count = channel.send, 0

        def send_some(message: bytes, timeout: float | None = None) -> None:
            nonlocal count
            count += 1
            if count % 10 or message[:1] != VERIFY:
                send(message, timeout)

        channel.send = send_some  # type: ignore[method-assign]
        return channel


def test_lossy_transport_fails_verification() -> None:
    # The rank only matters for comparisons.
    with benchmark_session(LossyTransport("unix", rank=1)) as session:
        problems = session.verify(100)
    assert "message 9 of a client is missing" in problems
