"""The node's process: options from a file, signals during startup, logging, and shutdown."""

from __future__ import annotations

import asyncio
import fcntl
import json
import logging
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

import kvstore
from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvd.server import logs
from kvstore.kvd.server.logs import FIELDS, BackgroundLogHandler, JsonLines, TextLines
from kvstore.kvd.server.main import FAILED
from kvstore.kvd.server.process import Frontend
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.cluster import READY, READY_WITHIN, Kvd, kvctl, run, started
from tests.kvstore.kvd.service.calls import header
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports

if TYPE_CHECKING:
    pass


def check(*words: str) -> tuple[int, str]:
    """Return the exit code and error output of `kvd --check`."""
    result = run(command("kvd"), "--check", *words)
    return result.returncode, result.stderr


def test_options_file_with_comments(tmp_path: Path) -> None:
    file = tmp_path / "kvd.options"
    file.write_text(f"# the node\n\n  --id=3\n--data-dir={tmp_path}/a directory#1\n")
    assert check(f"@{file}") == (0, "")
    file.write_text("--id=3\n--port=x\n")
    assert check(f"@{file}") == (
        2,
        "kvd: --port: 'x' is not a port from 0 to 65535; see kvd --help\n",
    )


def test_bad_options_file_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "kvd.options"
    code, error = check(f"@{file}")
    assert (code, error) == (
        2,
        f"kvd: cannot read {file}: No such file or directory; see kvd --help\n",
    )
    file.write_text(f"@{file}\n")
    code, error = check(f"@{file}")
    assert code == 2
    assert error.startswith(f"kvd: {file}: line 1: an options file cannot name another one: ")
    assert error.count("\n") == 1


def test_check_reads_policy(tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text("bogus = 1\n")
    code, error = check(f"--initial-policy={policy}", f"--data-dir={tmp_path / 'node'}")
    assert code == 1
    assert "unknown key 'bogus'" in error
    assert not (tmp_path / "node").exists()


def test_check_reads_certificates_and_keys(tmp_path: Path) -> None:
    (tmp_path / "bad").write_text("no key")
    (tmp_path / "bad").chmod(0o600)
    for option, expected_error in (
        ("--tls-cert=DIR/none", "kvd: DIR/none: No such file or directory\n"),
        ("--tls-cert=DIR/bad", "kvd: DIR/bad: not a certificate with its key in PEM format; "),
        ("--cluster-key-file=DIR/bad", "kvd: DIR/bad is not a key file: "),
        ("--keytab=DIR/none", "kvd: "),
    ):
        code, error = check(option.replace("DIR", str(tmp_path)))
        assert code == 1
        assert error.startswith(expected_error.replace("DIR", str(tmp_path)))
        assert error.count("\n") == 1
    assert check(f"--cluster-key-file={tmp_path}/new") == (0, "")
    assert not (tmp_path / "new").exists()


def test_etcd_node_names_missing_certificate(tmp_path: Path) -> None:
    words = ("--engine=etcd://localhost:1", f"--cluster-key-file={tmp_path}/key", "--port=0")
    result = run(command("kvd"), *words, f"--tls-cert={tmp_path}/none")
    expected_error = f"kvd: {tmp_path}/none: No such file or directory\n"
    assert (result.returncode, result.stderr) == (1, expected_error)


@pytest.fixture
def waiting_node(tmp_path: Path) -> Iterator[Kvd]:
    """Yield a node that is waiting for a peer."""
    ports = free_ports(2)
    with Kvd(
        tmp_path / "node-1", f"--peers=localhost:{ports[1]}", port=ports[0]
    ).launched() as node:
        node.wait_for("waiting for")
        yield node


@contextmanager
def run_missing_peer(waiting_node: Kvd, directory: Path) -> Iterator[None]:
    """Run the peer that the node is waiting for."""
    peer = next(option for option in waiting_node.options if option.startswith("--peers"))
    port = int(peer.rpartition(":")[2])
    with Kvd(directory / "node-2", "--id=2", f"--peers={waiting_node.server}", port=port):
        yield


@pytest.mark.timed
async def test_long_wait_is_printed_once() -> None:
    lines: list[str] = []
    output = SimpleNamespace(info=lines.append)
    stopped = asyncio.get_running_loop().create_future()
    frontend = Frontend(
        server=None,  # type: ignore[arg-type]
        kv_service=None,  # type: ignore[arg-type]
        admin_service=None,  # type: ignore[arg-type]
        address="",
        health=ProcessHealth(),
        output=output,  # type: ignore[arg-type]
        stopped=stopped,
    )

    async def start(seconds: float) -> bool:
        for missing in ("node 2, node 3", "node 3"):
            frontend.report_waiting(f"waiting for {missing}")
        await asyncio.sleep(seconds)
        return True

    assert await frontend.unless_stopped(start(0.1))
    assert lines == []  # waits of less than a second are not printed
    assert await frontend.unless_stopped(start(2.5))
    assert lines == ["waiting for node 3"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_waiting_node_stops_cleanly(waiting_node: Kvd, number: int) -> None:
    waiting_node.process.send_signal(number)
    output, error = waiting_node.process.communicate(timeout=READY_WITHIN)
    assert (waiting_node.process.returncode, error) == (0, "")
    assert output.endswith("kvd: stopping\n")


def test_node_survives_sighup(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        node.process.send_signal(signal.SIGHUP)
        assert kvctl("put", "k", "v", server=node.server).returncode == 0


def test_member_list_waits_for_starting_node(waiting_node: Kvd, tmp_path: Path) -> None:
    result = kvctl("--timeout=5", "member", "list", server=waiting_node.server)
    assert result.returncode == ExitCode.UNAVAILABLE
    assert b"node 1 is still starting: waiting for localhost:" in result.stderr
    with ThreadPoolExecutor() as executor:
        listing = executor.submit(
            kvctl, "--timeout=60", "member", "list", server=waiting_node.server
        )
        with run_missing_peer(waiting_node, tmp_path):
            assert listing.result().returncode == 0, listing.result().stderr


def record(message: str, **fields: Any) -> logging.LogRecord:
    log_record = logging.makeLogRecord({"name": "kvstore.x", "levelno": 30, "levelname": "WARNING"})
    log_record.msg = message
    vars(log_record).update(fields)
    return log_record


@given(st.text(), st.dictionaries(st.sampled_from(FIELDS), st.text() | st.integers()))
@pytest.mark.deep
def test_json_log_is_one_object_per_line(message: str, fields: dict[str, Any]) -> None:
    line = JsonLines(node_id=4).format(record(message, **fields))
    assert "\n" not in line
    logged_fields = json.loads(line)
    assert datetime.fromisoformat(logged_fields.pop("time")).tzinfo is not None
    plain = {"level": "WARNING", "logger": "kvstore.x", "message": message}
    assert logged_fields == {"node_id": 4, **plain, **fields}


def test_json_log_has_traceback_field() -> None:
    try:
        int("broken")
    except ValueError as error:
        failed = record("it failed", exc_info=(type(error), error, error.__traceback__))
    json_fields = json.loads(JsonLines(node_id=1).format(failed))
    assert "ValueError: invalid literal" in json_fields["exception"]
    assert "ValueError: invalid literal" in TextLines().format(failed)


def test_text_log_has_request_id() -> None:
    assert TextLines().format(record("slow")) == "kvd: WARNING: slow"
    assert TextLines().format(record("slow", request_id="ab")) == "kvd: WARNING: slow [ab]"


def test_calls_are_logged_with_trace_id(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        for head in (header(trace_id=b"t" * 16), header(cluster_id=1)):
            await call_service(KvService(FakeNode()), "KV_GET", head=head)

    with caplog.at_level(logging.DEBUG, "kvstore.requests"):
        asyncio.run(test())
    good, bad = (
        json.loads(JsonLines(node_id=1).format(log_record)) for log_record in caplog.records
    )
    assert (good["procedure"], good["result"], good["done"]) == ("KV_GET", "ok", "here")
    assert good["request_id"] == (b"t" * 16).hex()
    assert bad["result"] == "wrong_cluster"
    assert bad["request_id"] not in {good["request_id"], bytes(16).hex()}
    assert 0 <= good["latency_ms"] < 5000
    assert good["peer"].startswith("tcp 127.0.0.1:")


@pytest.mark.timed
def test_blocked_log_drops_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "MAX_PENDING", 5)
    is_read = threading.Event()
    lines: list[str] = []

    def write(line: bytes) -> None:
        is_read.wait(10)
        lines.append(line.decode().rstrip("\n"))

    background = BackgroundLogHandler(write)
    for number in range(100):
        background.handle(record(f"line {number}"))
    is_read.set()
    background.close()
    numbers = [int(line.removeprefix("line ")) for line in lines if line.startswith("line")]
    assert numbers[:5] == [0, 1, 2, 3, 4]
    assert numbers == sorted(numbers)  # the sixth line was queued as soon as the first was written
    assert 5 <= len(numbers) <= 6
    assert lines.count(f"{100 - len(numbers)} lines of the log were lost") == 1


def test_lines_lost_to_full_disk_are_counted() -> None:
    write = Mock(side_effect=[OSError(), OSError(), None, OSError(), None, None])
    background = BackgroundLogHandler(write)
    for number in range(4):
        background.handle(record(f"line {number}"))
    background.close()
    write.assert_called_with(b"2 lines of the log were lost\n")


def test_node_with_blocked_output_stops(tmp_path: Path) -> None:
    options = ("--port=0", "--no-rpcbind", "--log-level=DEBUG", f"--data-dir={tmp_path}")
    with started(command("kvd"), *options, stderr=subprocess.STDOUT) as process:
        assert process.stdout is not None
        lines = iter(process.stdout.readline, "")
        port = next(match[1] for line in lines if (match := READY.search(line)))
        fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, 4096)
        with kvstore.connect(f"localhost:{port}", timeout=READY_WITHIN) as store:
            for _ in range(100):  # each put logs a line, and the pipe holds at most 60
                store.put("k", "v")
        process.terminate()
        assert process.wait(READY_WITHIN) == 0


HANGING_NODE = """
import asyncio, sys
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.server import main

async def hang(self):
    await asyncio.Future()

Node.stop = hang
main.STOP_LIMIT = 0.5
sys.exit(main.main())
"""


@pytest.mark.deep
def test_node_exits_if_shutdown_hangs(tmp_path: Path) -> None:
    node = Kvd(tmp_path)
    node.program = [sys.executable, "-c", HANGING_NODE]
    with node.launched():
        node.wait_until_ready()
        node.process.terminate()
        _, error = node.process.communicate(timeout=READY_WITHIN)
    assert node.process.returncode == FAILED
    assert error == (
        "kvd: ERROR: the node has not stopped within 0.5 s, so it exits now; no data is lost\n"
    )


@pytest.mark.deep
def test_node_runs_with_closed_stdio(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    options = ["--id=1", f"--port={port}", f"--data-dir={tmp_path}", "--no-rpcbind"]
    command_line = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", command("kvd"), *options]
    with subprocess.Popen(command_line) as node:
        try:
            with kvstore.connect(f"localhost:{port}", timeout=READY_WITHIN) as store:
                store.put("k", "v")
        finally:
            node.terminate()
    assert node.returncode == 0
