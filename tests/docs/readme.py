"""The examples of the README, run as a reader would: files are saved, and commands typed."""

import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from rpcgen_py.errors import ConnectError
from rpcgen_py.runtime.rpcbind.locate import SYSTEM_RPCBINDS, local_rpcbind
from tests.docs.pages import AWAITED_SERVER, README, Step, Terminal, section, steps
from tests.support.environment.network_namespaces import PrivateHost

CLUSTER = re.sub(
    r"`(kvctl cluster wipe --yes)`",
    r"\n```console\n$ \1\n```\n",
    section(README, "## Run a cluster"),
)
CLUSTER_IN_PYTHON = re.sub(r"(?s)### From C.*(?=When you are done)", "", CLUSTER)
"""The same without the steps that need a C compiler, a clone, or a processor with hot keys."""

SERVICES = section(README, "## Write an RPC service") + section(README, "## The calculator")


def _has_rpcbind() -> bool:
    with suppress(ConnectError), local_rpcbind(start=False) as rpcbind:
        return rpcbind.address in SYSTEM_RPCBINDS
    return False


@contextmanager
def host_without_rpcbind() -> Iterator[Callable[..., list[str]]]:
    """Yield a function that returns the command line for a host where no rpcbind runs.

    That is this machine if possible, since a private host needs root.
    """
    if _has_rpcbind():
        with PrivateHost(rpcbind=False) as host:
            yield host.inside
    else:
        yield lambda *words: list(words)


def with_documented_figures(output: str) -> str:
    """Replace the user's ids and the figures that vary by those in the README."""
    output = re.sub(rf"\b(uid[ =]){os.getuid()}\b", r"\g<1>1000", output)
    output = re.sub(rf"\bgid={os.getgid()}\b", "gid=1000", output)
    output = re.sub(r":\d+ udp://localhost:\d+$", ":40123 udp://localhost:51234", output)
    return re.sub(
        r"^\d{4,} (of 10000 .*) [\d.]+ µs$", r"9998 \1 2.0 µs", output, flags=re.MULTILINE
    )


def _steps(text: str) -> Iterator[Step]:
    """Yield a step for each command and code block. Code is run, or saved if it has a name."""
    for block in re.finditer(r"^```(\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        language, code = block.groups()
        paragraph = text[: block.start()].rstrip().rpartition("\n\n")[2]
        if language == "console":
            yield from steps(block[0])
        elif file := re.search(r"`([\w/]+\.(?:c|x|py))`", paragraph):
            yield Step("", f"printf %s {shlex.quote(code)} >{file[1]}", [])
        else:
            yield Step("", f"python -c {shlex.quote(code)}", re.findall(r"  # (.*)", code))


def follow_readme(terminal: Terminal, text: str) -> None:
    """Run the examples in a text, and compare their output with what it shows."""
    for _, command, expected_output in _steps(text):
        line = command
        if server := AWAITED_SERVER.match(command):
            # Standard error has the warning about rpcbind, which the text explains.
            terminal.type(f": >server.out; {server[1]} >>server.out 2>server.log &")
            is_ready = f"[ $(wc -l <server.out) -ge {len(expected_output)} ]"
            wait = f"until {is_ready} || ! kill -0 $!; do sleep 0.05; done"
            line = f"{wait}; cat server.out; {is_ready} || cat server.log"
        elif command.endswith(" &"):
            line = f"{command.removesuffix('&')} >server.log 2>&1 &"
        code, output = terminal.type(line)
        output = [text.replace("with a private portmapper", "with rpcbind") for text in output]
        is_refusal = any("failed" in line or "by zero" in line for line in expected_output)
        assert bool(code) == is_refusal, (command, output)
        if expected_output:
            assert list(map(with_documented_figures, output)) == expected_output, (command, output)
