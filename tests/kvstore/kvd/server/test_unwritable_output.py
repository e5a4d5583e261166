"""A server starts, serves and stops as usual if its output is full or closed."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest

import kvstore
from rpcgen_py import connect
from rpcgen_py.errors import RpcError
from sunrpc_calc._generated.calc import CALC_V1Client, operands
from tests.kvstore.cluster import ENVIRONMENT, READY_WITHIN, started, within
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports

SERVE = """
import sys
from rpcgen_py import serve
from sunrpc_calc.service import Calculator1
serve(Calculator1(), host=sys.argv[1], register=False)
"""


def start_python(*words: str, output: int) -> AbstractContextManager[subprocess.Popen[Any]]:
    """Start Python with buffered output, in which a failed line stays to fail again at exit.

    The fork server would hide that.
    """
    environment = ENVIRONMENT | {"PYTHONUNBUFFERED": ""}
    return started(sys.executable, *words, stdout=output, stderr=output, env=environment)


@pytest.fixture(params=["full disk", "closed pipe"])
def output(request: pytest.FixtureRequest) -> Iterator[int]:
    if request.param == "full disk":
        writer = os.open("/dev/full", os.O_WRONLY)
    else:
        reader, writer = os.pipe()
        os.close(reader)
    yield writer
    os.close(writer)


@pytest.mark.deep
def test_node(tmp_path: Path, output: int) -> None:
    (port,) = free_ports(1)
    words = (f"--port={port}", "--no-rpcbind", "--log-level=DEBUG", f"--data-dir={tmp_path}")
    with start_python(command("kvd"), *words, output=output) as node:
        with kvstore.connect(f"localhost:{port}", timeout=READY_WITHIN) as store:
            store.put("k", "v")
        node.terminate()
        assert node.wait(READY_WITHIN) == 0


@pytest.mark.parametrize(
    "words",
    [
        ("-c", SERVE),
        (command("calc-server"), "--no-register", "--log-calls", "--listen"),
        (command("rpcgen-py"), "portmapper", "--listen"),
    ],
    ids=["serve", "calc-server", "portmapper"],
)
def test_other_servers(words: tuple[str, ...], output: int) -> None:
    url = f"tcp://127.0.0.1:{free_ports(1)[0]}"

    def has_replied() -> bool:
        try:
            with connect(url) as connection:
                CALC_V1Client(connection).ADD(operands(5, 3))
        except RpcError as error:
            return not isinstance(error, OSError)  # the portmapper rejects the call
        return True

    with start_python(*words, url, output=output) as server:
        assert within(READY_WITHIN, lambda: server.poll() is not None or has_replied())
        server.send_signal(signal.SIGTERM)
        assert server.wait(READY_WITHIN) == 0


@pytest.mark.parametrize(
    ("words", "code"), [("--help", 2), ("--server=localhost:1 --timeout=10ms put k v", 3)]
)
def test_command_keeps_its_exit_code(words: str, code: int) -> None:
    with (
        Path("/dev/full").open("wb") as full,
        start_python(command("kvctl"), *words.split(), output=full.fileno()) as process,
    ):
        assert process.wait(READY_WITHIN) == code
