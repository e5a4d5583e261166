"""The files of examples/auth_sys, built and run as its README says."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from _sunrpc_stdlib.rate_limited_log import BURST
from rpcgen_py import AUTH_SYS, AuthNone, AuthSys, connect, load
from rpcgen_py.errors import AuthError, AuthStat
from tests.interop.c_programs import PROJECT, require_tools
from tests.kvstore.cluster import OPTIONS, started
from tests.support.environment.network_namespaces import first_line

EXAMPLE = PROJECT / "examples" / "auth_sys"


def run(directory: Path, *words: str, **options: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, cwd=directory, timeout=60, check=False, **OPTIONS, **options)


def make(directory: Path, target: str) -> None:
    if shutil.which("make") is None:
        pytest.skip("needs make")
    result = run(directory, "make", target)
    assert result.returncode == 0, result


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of the example, in which the Python programs can run."""
    copy = shutil.copytree(EXAMPLE, tmp_path_factory.mktemp("example") / "auth_sys")
    make(copy, "clean")
    make(copy, "board.py")
    return copy


@pytest.fixture(scope="module", params=["Python", "C"])
def client(request: pytest.FixtureRequest, directory: Path) -> list[str]:
    """Return the command of a client."""
    if request.param == "Python":
        return [sys.executable, "client.py"]
    require_tools()
    make(directory, "all")
    return ["./client"]


@contextmanager
def serving(directory: Path, *options: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yield the process of a server, and its port."""
    with started(sys.executable, "server.py", "0", *options, cwd=directory) as server:
        yield server, first_line(server.stdout).rpartition(":")[2]


def test_user_is_admitted(directory: Path, client: list[str]) -> None:
    with serving(directory, f"--users={os.geteuid()}") as (_, port):
        result = run(directory, *client, port, "Lunch at noon")
    assert result.stdout == f"user {os.geteuid()}: Lunch at noon\n", result


@pytest.mark.deep
@pytest.mark.needs("other users")
def test_only_members_of_group_are_admitted(directory: Path, client: list[str]) -> None:
    with serving(directory, "--users=4242", "--groups=50") as (server, port):
        assert run(directory, *client, port, "first", group=50, extra_groups=[]).returncode == 0
        denied = run(directory, *client, port, "denied", group=7, extra_groups=[8, 4242])
        assert (denied.returncode, denied.stdout, denied.stderr.count("\n")) == (1, "", 1)
        assert "(claims uid 0, gid 7) tried to call POST_NOTICE" in first_line(server.stderr)
        by_other_group = run(directory, *client, port, group=7, extra_groups=[8, 50])
        assert by_other_group.stdout == "user 0: first\n", by_other_group


@pytest.mark.needs("socket owners")
def test_local_caller_cannot_post_as_another_user(directory: Path) -> None:
    board = load(directory / "board.x")
    with (
        serving(directory, "--users=4242") as (_, port),
        board.BOARD_V1Client("127.0.0.1", int(port), auth=AuthSys(4242, 0)) as stub,
        pytest.raises(AuthError),
    ):
        stub.POST_NOTICE("forged")


def test_policy_refuses_udp(directory: Path) -> None:
    program = """
import os, server
from board import BOARD_V1Client
from rpcgen_py import AuthError, AuthSys, Server

with Server(policy=server.admit_only({os.geteuid()}, set())) as rpc_server:
    rpc_server.add(server.Board())
    address = rpc_server.listen("udp://127.0.0.1:0")
    rpc_server.start()
    with BOARD_V1Client(address, auth=AuthSys.of_process()) as client:
        try:
            client.READ_NOTICE()
        except AuthError as error:
            print(error.stat.name)
"""
    assert run(directory, sys.executable, "-c", program).stdout == "AUTH_TOOWEAK\n"


class EmptyAuthSys:
    """An AUTH_SYS credential without a body."""

    def header(self) -> bytes:
        return AUTH_SYS.to_bytes(4) + bytes(12)


def test_denied_caller_cannot_flood_or_forge_log(directory: Path) -> None:
    board = load(directory / "board.x")
    forger = AuthSys(os.geteuid(), 1000, machine_name="\ndenied: somebody else")
    with serving(directory, "--users=4242") as (server, port):
        for auth, count, stat in (
            (AuthNone(), 1, AuthStat.AUTH_TOOWEAK),
            (EmptyAuthSys(), 1, AuthStat.AUTH_BADCRED),
            (forger, 10 * BURST, AuthStat.AUTH_REJECTEDCRED),
        ):
            with board.BOARD_V1Client(connect(f"tcp://127.0.0.1:{port}", auth=auth)) as stub:
                for _ in range(count):
                    with pytest.raises(AuthError) as error_info:
                        stub.READ_NOTICE()
                    assert error_info.value.stat is stat
        server.terminate()
        _, log = server.communicate()
    anonymous, invalid, *lines = (
        re.sub(r":\d+ ", ":50712 ", log).replace(f"uid {os.geteuid()},", "uid 1000,").splitlines()
    )
    assert anonymous.endswith("(no credential) tried to call READ_NOTICE: AUTH_TOOWEAK")
    assert invalid.endswith("sent an invalid AUTH_SYS credential")
    assert BURST - 1 <= len(lines) < 2 * BURST
    assert set(lines[: BURST - 1]) <= set((EXAMPLE / "README.md").read_text().splitlines())
