"""Calls per second with and without TLS, with client and server on one core."""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

from benchmarks.calls.run import PIN_COMMAND
from benchmarks.report import Figures, Section
from benchmarks.security.store import compare_rates, compare_stores

ROUNDS = 5
PYTHON = (*PIN_COMMAND, sys.executable, "-m")
PEER = (*PYTHON, "benchmarks.security.peer")
OPENSSL_ALONE = (*PYTHON, "benchmarks.security.openssl_alone")

CALLERS = {
    "one after another": ("threads", "call"),
    "32 together": ("asyncio", "call-together"),
}
"""The kind of server and the mode of the client, as arguments of `peer`."""

SIZES = {"16 B": (16, 8_000), "64 KiB": (1 << 16, 1_600)}
"""Bytes of a message in each direction, and calls per round."""


def _certificate(directory: Path) -> tuple[str, str]:
    """Create a certificate for 127.0.0.1. Return its file and that of its key."""
    cert, key = str(directory / "server.crt"), str(directory / "server.key")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x"
    names = ("-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key)
    subprocess.run([*command.split(), *names], check=True, capture_output=True)
    return cert, key


@contextmanager
def _server(*command: str) -> Iterator[str]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline().strip()
        finally:
            process.kill()


def _rate(peer: tuple[str, ...], address: str, ca: str, size: int, calls: int) -> float:
    command = (*peer, address, ca, str(size), str(calls))
    process = subprocess.run(command, check=True, capture_output=True, text=True, timeout=120)
    return calls / float(process.stdout)


def run(*, quick: bool) -> Section:
    """Run all loads in turn."""
    rates: dict[tuple[str, str, bool], list[float]] = {}
    openssl_rates: list[float] = []
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        cert, key = _certificate(Path(scratch))
        servers = {
            (kind, tls): stack.enter_context(
                _server(*PEER, "serve", kind, cert if tls else "-", key)
            )
            for kind, tls in product(("threads", "asyncio"), (False, True))
        }
        openssl = stack.enter_context(_server(*OPENSSL_ALONE, "serve", cert, key))
        for _ in range(1 if quick else ROUNDS):
            for caller, message, tls in product(CALLERS, SIZES, (False, True)):
                (kind, mode), (size, calls) = CALLERS[caller], SIZES[message]
                count = 64 if quick else calls
                ca = cert if tls else "-"
                rate = _rate((*PEER, mode), servers[kind, tls], ca, size, count)
                rates.setdefault((caller, message, tls), []).append(rate)
            size, calls = SIZES["16 B"]
            count = 64 if quick else calls
            openssl_rates.append(_rate((*OPENSSL_ALONE, "call"), openssl, cert, size, count))
    comparisons = {
        (caller, message): compare_rates(
            f"{message}, {caller}", rates[caller, message, True], rates[caller, message, False]
        )
        for caller, message in product(CALLERS, SIZES)
    }
    plain = rates["one after another", "16 B", False]
    openssl_row, openssl_ratio = compare_rates(
        "16 B, one after another, OpenSSL alone", openssl_rates, plain
    )
    rows = [*(row for row, _ in comparisons.values()), openssl_row, compare_stores(quick=quick)]
    figures: Figures = {
        "tls": comparisons["one after another", "16 B"][1],
        "openssl": openssl_ratio,
    }
    title = f"Calls with TLS 1.3, in {ROUNDS} rounds, client and server on one core"
    return Section(title, rows, figures)
