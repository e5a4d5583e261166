"""Calls per second with and without Kerberos, with client and server on one core."""

import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.calls.run import PYTHON, Load, server
from benchmarks.interleave import median_pair
from benchmarks.peers import require_module, require_programs
from benchmarks.report import Figures, Row, Section

ROUNDS = 5
REALM = Path(__file__).resolve().parents[2] / "docs/rpc/realm.sh"
PROTECTIONS = ("krb5", "krb5i", "krb5p")


@contextmanager
def running_realm(directory: str) -> Iterator[None]:
    """Run a Kerberos realm, and get a ticket for its user. Needs krb5-kdc and krb5-user."""
    require_programs("kinit")
    require_module("gssapi", "run: pip install gssapi")
    old_environment = dict(os.environ)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        os.environ["KDC_PORT"] = str(probe.getsockname()[1])
    subprocess.run(["sh", REALM, "start", directory], check=True)
    try:
        script = f". {directory}/environment; echo alice | kinit alice >/dev/null; env -0"
        process = subprocess.run(["sh", "-c", script], check=True, capture_output=True, text=True)
        os.environ.update(line.split("=", 1) for line in process.stdout.split("\0") if "=" in line)
        yield
    finally:
        os.environ.clear()
        os.environ.update(old_environment)
        subprocess.run(["sh", REALM, "stop", directory], check=True)


def run(*, quick: bool) -> Section:
    """Run all loads in turn."""
    calls = 64 if quick else 5000
    with tempfile.TemporaryDirectory() as directory, running_realm(directory):
        command = (*PYTHON, "benchmarks.calls.our_server", "threaded", f"{directory}/socket")
        with server(*command) as ports:
            load = (*PYTHON, "benchmarks.calls.our_load", "call", f"tcp://127.0.0.1:{ports['tcp']}")
            loads = [Load("plain", (*load, str(calls)), calls)]
            loads += [Load(name, (*load, str(calls), name), calls) for name in PROTECTIONS]
            rounds = [
                {load.name: load.rate() for load in loads} for _ in range(1 if quick else ROUNDS)
            ]
    rows = []
    figures: Figures = {}
    plain_rates = [rates["plain"] for rates in rounds]
    for name in PROTECTIONS:
        rate, plain = median_pair([rates[name] for rates in rounds], plain_rates)
        figures[name] = rate / plain
        cells = {"calls/s": f"{rate:,.0f}", "plain calls/s": f"{plain:,.0f}"}
        rows.append(Row(name, cells | {"÷ plain": f"{rate / plain:.2f}"}))
    title = f"Calls with Kerberos, in {ROUNDS} rounds, client and server on one core"
    return Section(title, rows, figures)
