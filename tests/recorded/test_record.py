"""`make record`, which saves files that all later versions must read.

It must never change the files of a released version, or those whose format is the same.
"""

import shutil
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from kvstore._generated import kv
from tests.recorded import __main__ as command
from tests.recorded import cluster, messages
from tests.recorded.versions import THIS_VERSION, VERSIONS

pytestmark = pytest.mark.core


def test_released_version_is_not_recorded_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded_file = tmp_path / THIS_VERSION / "file"
    recorded_file.parent.mkdir()
    recorded_file.touch()
    changelog = tmp_path / "CHANGELOG.md"
    changelog.write_text(f"# Changelog\n\n## {THIS_VERSION} (2 January 2027)\n")
    monkeypatch.setattr(command, "HERE", tmp_path)
    monkeypatch.setattr(command, "CHANGELOG", changelog)
    with pytest.raises(SystemExit, match="its files never change"):
        command.main()
    assert recorded_file.exists()


@pytest.fixture
def recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the newest files, which the command takes for an unreleased version."""
    changelog = tmp_path / "CHANGELOG.md"
    changelog.write_text(f"## {THIS_VERSION} (DATE)\n")
    monkeypatch.setattr(command, "HERE", tmp_path)
    monkeypatch.setattr(command, "CHANGELOG", changelog)
    return shutil.copytree(VERSIONS[-1], tmp_path / THIS_VERSION)


def test_rejected_put_fails_the_recording() -> None:
    node = MagicMock()
    node.calls().__enter__().KV_PUT().result.code = kv.KV_NO_QUORUM
    with pytest.raises(AssertionError, match="try again"):
        cluster.make_first_changes(node)


def test_failure_changes_nothing(recorded: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {*recorded.rglob("*")}
    monkeypatch.setattr(messages, "write_files", Mock(side_effect=TimeoutError))
    with pytest.raises(TimeoutError):
        command.main()
    assert {*recorded.rglob("*")} == files


@pytest.mark.parametrize(
    ("outdated_file", "replaces_cluster"),
    [
        ("_generated/library.py", False),
        ("ipc/records", False),
        ("etcd/changes.jsonl", False),
        ("local_cluster/cluster.json", False),
        ("messages.jsonl", True),
        ("state.txt", True),
        ("storage/directory.txt", True),
        ("cluster/export.jsonl", True),
        ("cluster/saved.snapshot", True),
        ("cluster/node-1/obsolete", True),
    ],
)
def test_cluster_is_replaced_only_if_one_of_its_formats_changed(
    recorded: Path, outdated_file: str, replaces_cluster: bool
) -> None:
    random_file = Path("cluster/node-1/directory-id")
    (recorded / random_file).write_bytes(bytes(24))
    (recorded / outdated_file).write_text("an older format")
    changed = command.update_files(recorded, VERSIONS[-1])
    assert Path(outdated_file) in changed
    assert (random_file in changed) == replaces_cluster
    assert command.update_files(recorded, VERSIONS[-1]) == []


def test_incomplete_cluster_is_replaced(recorded: Path) -> None:
    shutil.rmtree(recorded / "cluster/node-2")
    assert Path("cluster/node-2/member") in command.update_files(recorded, VERSIONS[-1])


@pytest.mark.deep
@pytest.mark.usefixtures("recorded")
def test_second_recording_changes_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    command.main()
    capsys.readouterr()
    command.main()
    assert capsys.readouterr().out == f"tests/recorded/{THIS_VERSION} is up to date\n"
