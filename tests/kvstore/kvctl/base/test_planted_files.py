"""Links and pipes that another user has planted do not redirect the files that we write."""

import os
from pathlib import Path

import pytest

from ipc_suite.storage.mapped_database import MappedDatabase
from tests.kvstore.cluster import ENVIRONMENT, ROOT, Kvd, run
from tests.support.environment.network_namespaces import command
from tests.support.plugins.machine import NOBODY


@pytest.mark.needs("other users")
@pytest.mark.parametrize(
    "line", ["kvctl snapshot save", "kvctl export -o", "rpcgen-py wireshark interfaces/calc.x -o"]
)
def test_output_to_link_or_pipe_of_another_user_is_refused(
    kvd: Kvd, tmp_path: Path, line: str
) -> None:
    link, pipe = tmp_path / "link.lua", tmp_path / "pipe.lua"
    link.symlink_to("victim")
    os.mkfifo(pipe)
    program, *words = line.split()
    environment = ENVIRONMENT | {"KVCTL_SERVER": kvd.server}
    with pipe.open("r+b", buffering=0):  # so that a writer would not wait for a reader
        for path in link, pipe:
            os.lchown(path, NOBODY, NOBODY)
            result = run(command(program), *words, path, cwd=ROOT, env=environment)
            assert result.returncode != 0
            assert "belongs to another user" in result.stderr
    assert not (tmp_path / "victim").exists()


def test_growing_database_ignores_link_at_temporary_name(tmp_path: Path) -> None:
    with MappedDatabase(tmp_path / "db") as database:
        (tmp_path / ".db.new").symlink_to("victim")
        database["key"] = bytes(2 << 20)
    assert not (tmp_path / "victim").exists()
