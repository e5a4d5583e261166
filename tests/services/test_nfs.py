"""NFS with generated stubs, libnfs, and the commands of docs/rpc/nfs.md."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.services.ganesha import ganesha, put
from tests.services.nfs_server import serving
from tests.support.environment.network_namespaces import READY_WITHIN, command, first_line

if TYPE_CHECKING:
    from types import ModuleType

    from tests.support.environment.network_namespaces import PrivateHost


HERE = Path(__file__).parent


def test_file_is_read_in_nfs41_session(tmp_path: Path) -> None:
    content = "".join(f"line {number}\n" for number in range(10_000))
    with ganesha(tmp_path) as host:
        put(host, tmp_path, "lines", content.encode())
        compiler = host.run(
            command("rpcgen-py"), "compile", HERE / "nfs41.x", "-o", tmp_path / "nfs41.py"
        )
        assert not compiler.returncode, compiler.stderr
        script = shutil.copy(HERE / "nfs41_client.py", tmp_path)
        process = host.run(sys.executable, script, "files", "lines")
        assert (process.stderr, process.stdout) == ("", content)


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_nfs_cat_reads_file(nfs3: ModuleType, kind: str) -> None:
    if not shutil.which("nfs-cat"):
        pytest.skip("needs nfs-cat")
    files = {"hello.txt": b"Hello\n", "large": os.urandom(300_000)}

    def read(name: str) -> subprocess.CompletedProcess[bytes]:
        url = f"nfs://127.0.0.1/files/{name}?nfsport={port}&mountport={port}"
        return subprocess.run(["nfs-cat", url], capture_output=True, timeout=60, check=False)

    with serving(kind, nfs3, files) as port:
        for name, content in files.items():
            assert read(name).stdout == content
        missing = read("missing")
        assert missing.returncode
        assert b"NFS3ERR_NOENT" in missing.stderr


PAGE_PATH = Path(__file__).parents[2] / "docs/rpc/nfs.md"

PAGE = PAGE_PATH.read_text()

(CLIENT,) = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)


def run(host: PrivateHost, directory: Path, line: str) -> str:
    """Run a command from docs/rpc/nfs.md with rpcgen-py on the PATH, and return its output."""
    path = f"{Path(command('python')).parent}:{os.environ['PATH']}"
    script = f"cd {shlex.quote(str(directory))} && PATH={shlex.quote(path)} && {line} 2>&1"
    return host.run("sh", "-c", script).stdout


@pytest.mark.deep
def test_documented_commands_read_file(tmp_path: Path) -> None:
    consoles = re.findall(r"^```console\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    steps = re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", "".join(consoles), re.MULTILINE)
    assert len(steps) == 5
    with ganesha(tmp_path) as host:
        put(host, tmp_path, "hello.txt", b"Hello from the server\n")
        directory = tmp_path / "user"
        directory.mkdir()
        (directory / "read.py").write_text(CLIENT)
        for line, expected in steps:
            output = run(host, directory, line)
            if expected.startswith("...\n"):
                assert output.endswith(expected.removeprefix("...\n")), output
            elif expected:
                assert output == expected
        large = bytes(range(256)) * 1000
        put(host, tmp_path, "large", large)
        run(host, directory, "python read.py localhost /files large >large")
        assert (directory / "large").read_bytes() == large


@pytest.mark.deep
def test_documented_reserved_port_is_accepted(tmp_path: Path) -> None:
    argument = 'auth=user, source_port="reserved")'
    assert argument in PAGE
    with ganesha(tmp_path, reserved_ports=True) as host:
        put(host, tmp_path, "hello.txt", b"Hello\n")
        run(host, tmp_path, "rpcgen-py compile $(rpcgen-py interfaces nfs3) -o nfs3.py")
        (tmp_path / "read.py").write_text(CLIENT)
        (tmp_path / "reserved.py").write_text(CLIENT.replace("auth=user)", argument))
        output = run(host, tmp_path, "python read.py localhost /files hello.txt")
        assert any(error in output for error in ("MNT3ERR_ACCES", "AUTH_TOOWEAK")), output
        assert run(host, tmp_path, "python reserved.py localhost /files hello.txt") == "Hello\n"


def test_names_in_migration_table_exist(nfs3: ModuleType) -> None:
    page = PAGE_PATH.with_name("migrating.md").read_text()
    rows = re.findall(r"^\| .*(?:portmap|nfs3|mount)\..* \| (.*) \|$", page, re.MULTILINE)
    names = set(re.findall(r"\b(?:NFS_V3\w*|\w+3args|\w+3_OK|diropargs3)\b", " ".join(rows)))
    assert len(names) >= 5
    assert not [name for name in names if not hasattr(nfs3, name)]


NFS3 = Path(__file__).parents[2] / "interfaces" / "nfs3.x"


def test_trace_shows_all_calls_of_a_copy(tmp_path: Path) -> None:
    content = b"a line of text\n" * 20_000
    with ganesha(tmp_path) as host:
        put(host, tmp_path, "large", content)
        options = ("--to=tcp://127.0.0.1:2049", "--listen=tcp://127.0.0.1:0")
        trace = host.start(command("rpcgen-py"), "trace", *options, NFS3, "-o", "json")
        port = first_line(trace.stderr).strip().rpartition(":")[2]
        assert not host.run("nfs-cat", f"nfs://127.0.0.1/files/large?nfsport={port}").returncode
        trace.terminate()
        output, errors = trace.communicate(timeout=READY_WITHIN)
    assert (trace.returncode, errors) == (0, "")
    calls = [json.loads(line) for line in output.splitlines()]
    assert {call["program"] for call in calls} == {"NFS_PROGRAM"}
    assert {call["status"] for call in calls} == {"SUCCESS"}
    assert not [call for call in calls if "arguments_note" in call or "result_note" in call]
    assert {"NFSPROC3_LOOKUP", "NFSPROC3_READ"} <= {call["procedure"] for call in calls}
    results = [call["result"]["resok"] for call in calls if call["procedure"] == "NFSPROC3_READ"]
    assert sum(result["count"] for result in results) == len(content)
