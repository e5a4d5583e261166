"""Clients that ask rpcbind find a standby once the first server is gone."""

import signal
import sys

import pytest

from tests.interop.c_programs import CBuilder, Endpoint, call
from tests.rpcgen_py.runtime.transport.harness import wait_until
from tests.support.environment.network_namespaces import PrivateHost, command, first_line

pytestmark = pytest.mark.deep

STANDBY = """
import rpcgen_py
from sunrpc_calc._generated import calc

class Standby(calc.CALC_V1{}Server):
    def ADD(self, arg, context):
        return -1

rpcgen_py.serve(Standby(), standby=True)
"""


@pytest.mark.parametrize(("kind", "ending"), [("", signal.SIGKILL), ("Async", signal.SIGTERM)])
def test_c_client_finds_standby(c_builder: CBuilder, kind: str, ending: int) -> None:
    def add(transport: str) -> list[str]:
        endpoint = Endpoint(transport, "localhost", "-")
        return call(c_builder.client("calc"), endpoint, ["1 add 7 9"], inside=host.inside())

    def ports() -> list[str]:
        rows = map(str.split, host.run("rpcinfo").stdout.splitlines())
        return [row[3] for row in rows if row[:2] == ["824377344", "1"]]

    with PrivateHost(rpcbind=True) as host:
        first = host.start(command("calc-server"))
        first_line(first.stdout)
        standby = host.start(sys.executable, "-c", STANDBY.format(kind))
        assert first_line(standby.stdout).startswith("Serving CALC_V1 at ")
        assert add("tcp") == add("udp") == ["value 16"]
        old = ports()
        first.send_signal(ending)
        wait_until(lambda: len(set(ports()) - set(old)) == len(set(old)))
        assert add("tcp") == add("udp") == ["value -1"]


def test_standby_outlasts_private_portmapper() -> None:
    with PrivateHost(rpcbind=False) as host:
        first = host.start(command("calc-server"))
        first_line(first.stdout)
        assert "stop it first; or pass --standby to" in host.run(command("calc-server")).stderr
        standby = host.start(command("calc-server"), "--standby")
        assert first_line(standby.stdout).startswith("Serving at ")
        add = command("calc-client"), "localhost", "add", "5", "3"
        standby.send_signal(signal.SIGSTOP)
        try:
            first.terminate()
            first.wait()
            wait_until(lambda: host.run(command("rpcgen-py"), "services", "localhost").returncode)
        finally:
            standby.send_signal(signal.SIGCONT)
        wait_until(lambda: host.run(*add).stdout == "Result: 8\n")
