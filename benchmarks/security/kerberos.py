"""Calls per second with and without Kerberos, with client and server on one core."""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.calls.run import PYTHON, Load, server
from benchmarks.report import Aim, Row, Section

ROUNDS = 7
REALM = Path(__file__).resolve().parents[2] / "docs/rpc/realm.sh"
AIMS = {"krb5": 0.5, "krb5i": 0.4, "krb5p": 0.35}
"""Ratios to the rate of plain calls to reach, by the kind of protection."""


@contextmanager
def _realm(directory: str) -> Iterator[None]:
    """Run a Kerberos realm, and get a ticket for its user. Needs krb5-kdc and krb5-user."""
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
    """Run all loads in turn. Takes about 20 seconds."""
    calls = 64 if quick else 5000
    with tempfile.TemporaryDirectory() as directory, _realm(directory):
        command = (*PYTHON, "benchmarks.calls.our_server", "threaded", f"{directory}/socket")
        with server(*command) as ports:
            load = (*PYTHON, "benchmarks.calls.our_load", "call", f"tcp://127.0.0.1:{ports['tcp']}")
            loads = [Load("plain", (*load, str(calls)), calls)]
            loads += [Load(name, (*load, str(calls), name), calls) for name in AIMS]
            rounds = [
                {load.name: load.rate() for load in loads} for _ in range(1 if quick else ROUNDS)
            ]
    rows = [
        Row(name, {"calls/s": f"{statistics.median(rates[name] for rates in rounds):,.0f}"})
        for name in ("plain", *AIMS)
    ]
    aims = [
        Aim(
            f"{name} ÷ plain",
            statistics.median(rates[name] / rates["plain"] for rates in rounds),
            aim,
        )
        for name, aim in AIMS.items()
    ]
    title = f"Calls with Kerberos, medians of {ROUNDS} rounds, client and server on one core"
    return Section("kerberos", title, rows, aims)
