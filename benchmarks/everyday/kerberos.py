"""Calls with Kerberos, beside libtirpc. Clients and servers share one core."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import rpcgen_py
from benchmarks.calls.echo import INTERFACE
from benchmarks.calls.run import CORE, PYTHON, build, server
from benchmarks.everyday.measure import Cost, Side, Use, measure, repeated
from benchmarks.security.kerberos import running_realm
from rpcgen_py.runtime.auth.kerberos import PROTECTIONS

ECHOES: Final = (("krb5", "100 B", 100), ("krb5p", "100 B", 100), ("krb5", "60 kB", 60_000))
C_CALLS = 1000
"""The calls of each C client. The cost of its start and login is subtracted."""


def uses(directory: Path) -> Iterator[Use]:
    """Yield all uses."""
    build(directory)
    client_class = rpcgen_py.load(INTERFACE).ECHO_V1Client
    with ExitStack() as stack:
        stack.enter_context(running_realm(str(directory / "realm")))
        stack.callback(os.sched_setaffinity, 0, os.sched_getaffinity(0))
        os.sched_setaffinity(0, {int(CORE)})
        our_server = stack.enter_context(server(*PYTHON, "benchmarks.calls.echo", "threads"))
        c_server = stack.enter_context(server(str(directory / "echo_server"), "0"))
        for name, size, length in ECHOES:
            auth = rpcgen_py.Kerberos("calc@localhost", protection=PROTECTIONS[name])
            connection = rpcgen_py.connect(f"tcp://127.0.0.1:{our_server['tcp']}", auth=auth)
            with client_class(connection) as client:
                echo = partial(client.ECHO, b"x" * length)
                assert len(echo()) == length  # this call also logs in
                ours = repeated(echo, [int(our_server["pid"])])
                theirs = _c_side(directory, c_server, length, list(PROTECTIONS).index(name) + 1)
                yield Use("generated code", f"echo, {name}", size, "libtirpc", ours, theirs)


def _c_side(directory: Path, c_server: dict[str, str], length: int, service: int) -> Side:
    def cost(calls: int) -> Cost:
        words = directory / "echo_load", c_server["tcp"], calls, length, service
        job = partial(subprocess.check_output, list(map(str, words)))
        return measure(job, [int(c_server["pid"])])

    def side(count: int) -> Cost:
        calls = max(count, C_CALLS)
        pairs = zip(cost(calls), cost(0), strict=True)
        return Cost(*((total - start) * count / calls for total, start in pairs))

    return side
