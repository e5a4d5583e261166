"""The C programs in `c`, built with stock rpcgen and gcc, and run as clients or servers."""

import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import pytest

from tests.support.environment.network_namespaces import first_line, stop
from tests.support.plugins.machine import require

HERE = Path(__file__).parent
SOURCES = HERE / "c"
PROJECT = HERE.parents[1]
HEADERS = Path("/usr/include/tirpc")
STRICT_WARNINGS = ("-Wall", "-Wextra", "-Werror", "-Wno-cast-function-type")

STYLES = {"plain": ([], []), "-N -M": (["-N", "-M", "-DTORTURE_SEVERAL_ARGUMENTS"], ["-DBY_VALUE"])}
"""Options of rpcgen for two styles of stubs, and the macros that C sources need for each."""

INTERFACES = {
    "calc": PROJECT / "interfaces" / "calc.x",
    "torture": HERE / "torture.x",
    "kv": PROJECT / "interfaces" / "kv.x",
    "vxi11": PROJECT / "interfaces" / "vxi11.x",
}


TRANSPORTS = ("tcp", "udp", "tcp6", "udp6", "local")
"""The transports that both sides support, with libtirpc's names."""

# The output of a C client for a failed call: the number of the clnt_stat, and its text.
RPC_AUTHERROR = "error 7 RPC: Authentication error"
RPC_PROGUNAVAIL = "error 8 RPC: Program unavailable"
RPC_PROGVERSMISMATCH = "error 9 RPC: Program/version mismatch"
RPC_CANTDECODEARGS = "error 11 RPC: Server can't decode arguments"
RPC_SYSTEMERROR = "error 12 RPC: Remote system error"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The server that a C client calls (see c/endpoint.h). If `port` is "-", it asks rpcbind."""

    transport: str
    host: str
    port: int | str
    auth: str = "none"
    buffer: int = 0

    def arguments(self) -> list[str]:
        return [self.transport, self.host, str(self.port), self.auth, str(self.buffer)]


def python_address(endpoint: Endpoint) -> str:
    """Return the address of a server as Python clients expect it."""
    if endpoint.transport == "local":
        return f"unix://{endpoint.host}"
    host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
    return f"{endpoint.transport.removesuffix('6')}://{host}:{endpoint.port}"


def call(
    program: Path, endpoint: Endpoint, lines: list[str], *, inside: Sequence[str] = ()
) -> list[str]:
    """Run a C client with one call per input line. Return one line per reply.

    `inside` is a command that runs the client elsewhere, such as on a private host.
    """
    process = subprocess.run(
        [*inside, program, *endpoint.arguments()],
        input="".join(f"{line}\n" for line in lines),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert process.returncode == 0, (process.stderr, process.stdout[-1000:])
    replies = process.stdout.splitlines()
    assert len(replies) == len(lines)
    return replies


class DirectServer:
    """A C server that does not use rpcbind. It has its own ports and a Unix socket."""

    def __init__(self, program: Path, path: Path, *, buffer: int = 0) -> None:
        require("::1")  # it listens there, too
        self._command = [str(program), str(buffer), str(path)]
        self.buffer = buffer
        self._path = path
        self._ports: dict[str, str] = {}

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(self._command, stdout=subprocess.PIPE, text=True)
        while (line := first_line(self._process.stdout)) != "ready":
            assert line, "the C server did not start"
            transport, port = line.split()
            self._ports[transport] = port
        return self

    def __exit__(self, *_: object) -> None:
        stop(self._process)

    def endpoint(self, transport: str) -> Endpoint:
        """Return the server's address for a transport."""
        if transport == "local":
            return Endpoint(transport, str(self._path), port=0)
        host = "::1" if transport.endswith("6") else "127.0.0.1"
        return Endpoint(transport, host, self._ports[transport])


def require_tools() -> None:
    """Skip the test if C programs cannot be built here."""
    for tool in ("rpcgen", "gcc"):
        if not shutil.which(tool):
            pytest.skip(f"needs {tool}")
    if not (HEADERS / "rpc" / "rpc.h").exists():
        pytest.skip("needs libtirpc's headers")


class CBuilder:
    """A builder of C programs for one rpcgen stub style. It builds each program once."""

    def __init__(self, directory: Path, rpcgen_style: str) -> None:
        self.rpcgen_style = rpcgen_style
        self._directory = directory
        self._rpcgen, self._defines = STYLES[rpcgen_style]

    @property
    def allows_several_arguments(self) -> bool:
        """True if procedures can have more than one argument."""
        return "-N" in self._rpcgen

    def client(self, interface: str, *more_sources: str) -> Path:
        """Build a client from rpcgen's stubs, c/INTERFACE_client.c and `more_sources`."""
        sources = [f"{interface}_client.c", "endpoint.c", *more_sources]
        return self._build(interface, "client", ["-l"], sources)

    def stock_server(self, interface: str) -> Path:
        """Build the complete server that rpcgen generates, which registers with rpcbind."""
        return self._build(
            interface, "stock", ["-s", "udp", "-s", "tcp"], [f"{interface}_service.c"]
        )

    def direct_server(self, interface: str) -> Path:
        """Build a server from rpcgen's dispatcher and c/direct_server.c, which avoids rpcbind."""
        sources = [f"{interface}_service.c", f"{interface}_services.c", "direct_server.c"]
        return self._build(interface, "direct", ["-m"], sources)

    def _build(
        self, interface: str, kind: str, output_options: list[str], sources: list[str]
    ) -> Path:
        directory = self._directory / f"{interface}-{kind}"
        program = directory / kind
        if program.exists():
            return program
        require_tools()
        directory.mkdir()
        shutil.copy(INTERFACES[interface], directory / f"{interface}.x")
        for options, target in (
            (["-h"], f"{interface}.h"),
            (["-c"], f"{interface}_xdr.c"),
            (output_options, f"{interface}_rpcgen.c"),
        ):
            rpcgen = ["rpcgen", *self._rpcgen, *options, "-o", target, f"{interface}.x"]
            run(rpcgen, directory)
        # Generated code causes warnings. Only the sources in `c` must be free of them.
        generated = [f"{interface}_xdr.c", f"{interface}_rpcgen.c"]
        gcc = ["gcc", "-O1", f"-I{directory}", f"-I{SOURCES}", f"-I{HEADERS}", *self._defines]
        run([*gcc, "-w", "-c", *generated], directory)
        run([*gcc, *STRICT_WARNINGS, "-c", *(str(SOURCES / name) for name in sources)], directory)
        objects = sorted(path.name for path in directory.glob("*.o"))
        run(["gcc", "-O1", "-o", kind, *objects, "-ltirpc"], directory)
        return program


def run(command: list[str], directory: Path) -> None:
    """Run a tool. If it fails, the test fails with its output."""
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert process.returncode == 0, f"{' '.join(command)}: {process.stdout}{process.stderr}"


def copy_examples(directory: Path) -> Path:
    """Copy the sources of the examples, as they are in a new checkout. Return their directory."""
    require_tools()
    examples = directory / "examples" / "c"
    built_files = shutil.ignore_patterns("build", "*_client", "hot_key_reader")
    shutil.copytree(PROJECT / "examples" / "c", examples, ignore=built_files)
    for name in ("interfaces", "c"):
        (directory / name).symlink_to(PROJECT / name)
    return examples
