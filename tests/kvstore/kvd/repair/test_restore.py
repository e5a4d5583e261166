"""Saved snapshots, and clusters that are restored from them."""

import gzip
import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.cluster_key import make_key
from kvstore.errors import CompactedError, FutureRevisionError
from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.log_commands import replace_policy
from kvstore.kvd.mvcc.snapshot_reader import MalformedSnapshotError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.repair.restore import restore
from kvstore.kvd.repair.saved_snapshot import (
    CorruptSnapshotError,
    SavedState,
    load,
    replace_file,
    save,
)
from kvstore.kvd.storage.layout import SNAPSHOT_DIRECTORY
from kvstore.kvd.storage.recovery import read_log, stored_identity
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.changes import as_command, put
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run, started
from tests.kvstore.kvd.mvcc.state_machines import apply
from tests.support.environment.network_namespaces import command, run_in_process

KEYS = 50
TERM = 3


def state_machine() -> StateMachine:
    """Return a state with a few keys."""
    machine = StateMachine()
    for number in range(1, KEYS + 1):
        put_command = as_command(put(b"k%d" % number, bytes(number)))
        entry = raft.entry(
            term=TERM,
            index=number,
            type=raft.ENTRY_NORMAL,
            command_version=1,
            data=put_command.to_xdr(),
        )
        machine.apply(entry, put_command)
    return machine


def pieces(machine: StateMachine) -> Iterator[bytes]:
    pin = machine.pin()
    yield from pin.pieces()
    pin.release()


@pytest.fixture
def snapshot_file(tmp_path: Path) -> Path:
    path = tmp_path / "saved"
    save(path, pieces(state_machine()), print)
    return path


def test_revisions_grow_with_each_restore(tmp_path: Path) -> None:
    """The backup of a restored cluster is restored twice, and then the first backup again."""
    machine = state_machine()
    revisions = [0]
    for backup in machine, machine, machine, state_machine():
        directory = tmp_path / str(len(revisions))
        revisions.append(restore(pieces(backup), {"host:1": 1}, directory, print).revision)
        assert revisions[-1] > revisions[-2] + 10
        machine.store.skip_to(revisions[1])


@pytest.mark.parametrize(
    ("revision", "now", "is_behind"),
    [(10**15, 10**9 + 1, False), (10**15, 10**9 - 1, True), (999_999, 1, True)],
    ids=["just ahead", "behind", "never set"],
)
def test_restore_warns_if_clock_is_behind(
    tmp_path: Path, revision: int, now: int, is_behind: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = state_machine()
    machine.store.skip_to(revision)
    save(tmp_path / "saved", pieces(machine), print)
    monkeypatch.setattr(time, "time", lambda: now)
    words = "-ojson", "snapshot", "restore", tmp_path / "saved", f"--dir={tmp_path}"
    result = run_in_process(PROGRAM.run, *words)
    assert json.loads(result.stdout)["revision"] >= revision + 1_000_000
    assert ("check the clock" in result.stderr) == is_behind


def test_restored_directories_have_new_identity(snapshot_file: Path, tmp_path: Path) -> None:
    members = "2@localhost:9002,1@localhost:9001"
    line = ["snapshot", "restore", str(snapshot_file), f"--dir={tmp_path}", f"--members={members}"]
    result = kvctl(*line, "--bump-revision=7")
    assert (result.stderr, result.returncode) == (b"", 0)
    assert b"50 keys at revision 58" in result.stdout
    vfs = OsVfs()
    clusters, directory_ids = set(), []
    for number in (1, 2):
        directory = tmp_path / f"node-{number}"
        owner = stored_identity(vfs, directory / "wal")
        clusters.add(owner.cluster_id)
        directory_ids.append((directory / "directory-id").read_bytes()[: raft.DIRECTORY_ID_SIZE])
        identity = LogOwner(owner.cluster_id, number)
        log = read_log(vfs, directory / "wal", identity).log
        assert (log.snapshot_point, log.last_index) == (SnapshotPoint(KEYS, TERM), KEYS)
        assert log.hard_state == raft.hard_state(term=TERM, vote=0, commit=KEYS)
        newest = SnapshotStore(vfs, directory / "snapshots", identity).newest()
        assert (newest.point.index, newest.point.members.voters) == (KEYS, (1, 2))
        restored = StateMachine.restore(newest.pieces())
        assert restored.get(b"", b"k7", revision=0) == state_machine().get(b"", b"k7", revision=0)
        assert [info.directory_id for info in restored.members.values()][
            number - 1
        ] == directory_ids[-1]
        assert restored.members[2].address == "localhost:9002"
    assert len(clusters) == 1
    second_run = kvctl(*line)
    assert second_run.returncode == 1
    assert b"node-1: already exists" in second_run.stderr


def test_restored_cluster_accepts_no_earlier_session(snapshot_file: Path, tmp_path: Path) -> None:
    """The snapshot's results are dropped, so a retried write would be taken for a new one."""
    line = "snapshot", "restore", str(snapshot_file), f"--dir={tmp_path}", "--members=1@localhost:1"
    assert run_in_process(PROGRAM.run, *line).returncode == 0
    directory, vfs = tmp_path / "node-1", OsVfs()
    owner = stored_identity(vfs, directory / "wal")
    newest = SnapshotStore(vfs, directory / SNAPSHOT_DIRECTORY, owner).newest()
    retry = as_command(put(b"k"), session=1, session_opened=KEYS, sequence=1)
    result = StateMachine.restore(newest.pieces()).known_result(retry)
    assert getattr(result, "code", None) == kv.KV_SESSION_UNKNOWN


def test_members_keep_ids_of_snapshot(tmp_path: Path) -> None:
    """Members at known addresses keep their ids, and those at new addresses get new ids."""
    snapshot_file, second_file = tmp_path / "saved", tmp_path / "again"
    save(snapshot_file, pieces(state_machine()), print)
    line = ("snapshot", "restore", str(snapshot_file), f"--dir={tmp_path}", "--members")
    assert kvctl(*line, "1@host1:1,2@host2:1,4@host3:1").returncode == 0
    vfs = OsVfs()
    identity = stored_identity(vfs, tmp_path / "node-4" / "wal")
    newest = SnapshotStore(vfs, tmp_path / "node-4" / "snapshots", identity).newest()
    save(second_file, newest.pieces(), print)
    members = "host5:1,host3:1,6@host2:1,host1:1"
    line = (
        "snapshot",
        "restore",
        str(second_file),
        f"--dir={tmp_path / 'new'}",
        "--members",
        members,
    )
    result = kvctl(*line)
    assert (result.stderr, result.returncode) == (b"", 0)
    new_nodes = re.findall(r"--id=(\d).*--advertise=(\w+)", result.stdout.decode())
    assert new_nodes == [("1", "host1"), ("4", "host3"), ("6", "host2"), ("7", "host5")]


def test_policy_is_restored_or_replaced(tmp_path: Path) -> None:
    machine = StateMachine()
    policy_command = replace_policy("# old rules", replaces=0)
    machine.apply(
        raft.entry(
            term=TERM,
            index=1,
            type=raft.ENTRY_NORMAL,
            command_version=1,
            data=policy_command.to_xdr(),
        ),
        policy_command,
    )
    snapshot_file, new = tmp_path / "saved", tmp_path / "new.toml"
    save(snapshot_file, pieces(machine), print)
    new.write_text("# new rules")
    for name, words, rules in ("a", (), "# old rules"), ("b", (f"--policy={new}",), "# new rules"):
        result = kvctl(
            "snapshot", "restore", str(snapshot_file), f"--dir={tmp_path / name}", *words
        )
        assert (
            f"the access policy, which --policy can replace:\n    {rules}\n"
            in result.stdout.decode()
        )
        directory = tmp_path / name / "node-1"
        identity = LogOwner(stored_identity(OsVfs(), directory / "wal").cluster_id, 1)
        newest = SnapshotStore(OsVfs(), directory / "snapshots", identity).newest()
        assert StateMachine.restore(newest.pieces()).store.policy.value.decode() == rules
    new.write_text("rules")
    rejected = kvctl(
        "snapshot", "restore", str(snapshot_file), f"--dir={tmp_path}/c", f"--policy={new}"
    )
    assert rejected.returncode == ExitCode.USAGE
    assert not (tmp_path / "c").exists()


def test_status_of_snapshot_file(snapshot_file: Path) -> None:
    result = kvctl("snapshot", "status", str(snapshot_file))
    assert b"revision: 51\n" in result.stdout
    assert b"keys: 50\n" in result.stdout


@pytest.mark.parametrize("position", [0, 25, 500, -1])  # the first line, the state, the checksum
def test_flipped_bit_is_detected(snapshot_file: Path, tmp_path: Path, position: int) -> None:
    data = bytearray(snapshot_file.read_bytes())
    data[position] ^= 1
    snapshot_file.write_bytes(data)
    with pytest.raises(CorruptSnapshotError):
        list(load(snapshot_file))
    result = kvctl("snapshot", "restore", str(snapshot_file), f"--dir={tmp_path / 'new'}")
    assert result.returncode == 1
    assert result.stderr.count(b"\n") == 1
    assert not (tmp_path / "new").exists()


def test_compressed_snapshot_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "backup.gz"
    file.write_bytes(gzip.compress(b"x"))
    with pytest.raises(CorruptSnapshotError, match="compressed"):
        next(load(file))


@pytest.mark.parametrize("length", [0, 10, 60, -1])
def test_truncated_snapshot_is_detected(snapshot_file: Path, length: int) -> None:
    snapshot_file.write_bytes(snapshot_file.read_bytes()[:length])
    with pytest.raises(CorruptSnapshotError):
        list(load(snapshot_file))


def test_failed_save_keeps_old_file(tmp_path: Path) -> None:
    path = tmp_path / "saved"
    path.write_bytes(b"before")

    def failing() -> Iterator[bytes]:
        yield b"some"
        raise OSError(5, "the connection broke")

    with pytest.raises(OSError, match="broke"):
        save(path, failing(), print)
    assert [(file.name, file.read_bytes()) for file in tmp_path.iterdir()] == [("saved", b"before")]


def test_invalid_members_are_rejected(snapshot_file: Path, tmp_path: Path) -> None:
    for members in ("1", "0@h:1", "1@h:1,1@h:2", "x@h:1", ""):
        result = kvctl(
            "snapshot", "restore", str(snapshot_file), "--dir=/x", f"--members={members}"
        )
        assert result.returncode == ExitCode.USAGE, members


def save_large_state(path: Path) -> None:
    """Save a state that takes a few seconds to restore."""
    state = state_machine()
    for number in range(KEYS + 1, KEYS + 400):
        apply(state, put(b"k%d" % number, bytes(100_000)))
    save(path, pieces(state), print)


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_restore_leaves_no_directory(tmp_path: Path, number: signal.Signals) -> None:
    snapshot_file, new = tmp_path / "saved", tmp_path / "new"
    save_large_state(snapshot_file)
    members = ",".join(f"{node}@localhost:{9000 + node}" for node in range(1, 6))
    words = ("snapshot", "restore", str(snapshot_file), f"--dir={new}", f"--members={members}")
    with started(command("kvctl"), *words) as process:
        while not new.exists():
            assert process.poll() is None, process.communicate()
            time.sleep(0.001)
        process.send_signal(number)
        assert process.communicate(timeout=30)[1] == ""
    # The process must die from SIGINT itself, or a calling shell script would keep running.
    assert process.returncode == (128 + number if number is signal.SIGTERM else -number)
    names = [path.name for path in new.iterdir()]
    if number is signal.SIGKILL:
        assert all(name.startswith(".sunrpc-kv-draft-") for name in names)
    else:
        assert names == []
    assert kvctl(*words).returncode == 0
    assert not list(new.glob(".*"))


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_save_leaves_no_file(tmp_path: Path, number: signal.Signals) -> None:
    with Kvd(tmp_path / "node") as node:
        with kvstore.connect(node.server) as store:
            for key in range(60):
                store.put(f"k{key}", bytes(1_000_000))
        target = tmp_path / "target"
        target.mkdir()
        words = (f"--server={node.server}", "snapshot", "save", str(target / "file"))
        with started(command("kvctl"), *words) as process:
            while not any(path.stat().st_size for path in target.iterdir()):
                assert process.poll() is None, process.communicate()
                time.sleep(0.001)
            process.send_signal(number)
            assert process.communicate(timeout=30)[1] == ""
        assert process.returncode == (128 + number if number is signal.SIGTERM else -number)
        assert list(target.iterdir()) == []
        assert kvctl(*words).returncode == 0


INTERRUPTED_BEFORE_CONNECTING = """
import os, signal, sys
from kvstore.kvctl.main import PROGRAM
from rpcgen_py.runtime.transport.sockets.source import ClientSockets
create = ClientSockets.candidates
def candidates(self, family, kind):
    for sock in create(self, family, kind):
        os.kill(os.getpid(), signal.SIGINT)
        yield sock
ClientSockets.candidates = candidates
sys.exit(PROGRAM.run())
"""


def test_interrupt_during_connect_prints_nothing(tmp_path: Path) -> None:
    make_key(tmp_path / "key")
    words = ["--server=localhost:1", f"--cluster-key-file={tmp_path / 'key'}"]
    words += ["snapshot", "save", str(tmp_path / "file")]
    # With `-W default`, Python also warns about unclosed sockets.
    result = run(sys.executable, "-W", "default", "-c", INTERRUPTED_BEFORE_CONNECTING, *words)
    assert (result.returncode, result.stdout, result.stderr) == (-signal.SIGINT, "", "")


@pytest.mark.parametrize("version", ["1", "v2"])
def test_snapshot_of_other_version_is_rejected(tmp_path: Path, version: str) -> None:
    file = tmp_path / "snapshot"
    file.write_text(f"sunrpc-kv snapshot {version}\nand its content")
    result = kvctl("snapshot", "status", str(file))
    assert result.returncode == 1
    assert b"saved by another version; use the kvctl of that version" in result.stderr


def test_snapshot_files_are_not_interchangeable(snapshot_file: Path, tmp_path: Path) -> None:
    """`snapshot save` writes a different format from a node's internal snapshots."""
    with Kvd(tmp_path / "new" / "node-1") as node:
        result = kvctl("snapshot", "restore", str(snapshot_file), f"--dir={tmp_path / 'new'}")
        assert result.returncode == 1
        assert b"node-1: already exists" in result.stderr
        assert kvctl("put", "k", "v", server=node.server).returncode == 0
    restored = kvctl("snapshot", "restore", str(snapshot_file), f"--dir={tmp_path / 'a'}")
    assert restored.returncode == 0
    restored = kvctl("snapshot", "restore", str(snapshot_file), f"--dir={tmp_path / 'b'}")
    assert restored.returncode == 0
    (snapshot,) = (tmp_path / "a/node-1/snapshots").iterdir()
    result = kvctl("snapshot", "restore", str(snapshot), f"--dir={tmp_path / 'c'}")
    assert (result.returncode, result.stderr.count(b"\n")) == (1, 1)
    assert b"not a snapshot" in result.stderr
    # A node rejects a snapshot of another cluster, even if it has the same entry.
    (other,) = (tmp_path / "b/node-1/snapshots").iterdir()
    snapshot.write_bytes(other.read_bytes())
    code, error = Kvd(tmp_path / "a/node-1").run_to_exit()
    assert (code, error.count("\n")) == (1, 1)
    assert str(snapshot) in error
    assert "cluster" in error


@pytest.mark.parametrize("seed", range(60))
def test_damaged_snapshot_is_never_restored(snapshot_file: Path, tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)  # noqa: S311 (must be reproducible)
    data = bytearray(snapshot_file.read_bytes())
    for _ in range(rng.choice((1, 1, 20))):
        offset = rng.randrange(len(data))
        match rng.randrange(4):
            case 0:
                data[offset] ^= 1 << rng.randrange(8)
            case 1:
                data[offset : offset + 64] = b"\xaa" * len(data[offset : offset + 64])
            case 2:
                data[offset:offset] = rng.randbytes(rng.randrange(1, 40))
            case _:
                del data[offset : offset + rng.randrange(1, 200)]
    snapshot_file.write_bytes(data)
    with pytest.raises((CorruptSnapshotError, MalformedSnapshotError)):
        restore(load(snapshot_file), {"localhost:1": 1}, tmp_path / "new", lambda text: None)
    assert not (tmp_path / "new").exists()


LOST_CHANGES = 20
"""Number of changes after the snapshot. Clients have seen them, but the new cluster has not."""


def restore_with_kvctl(snapshot_file: Path, directory: Path, *options: str) -> int:
    """Restore a snapshot into `directory`; return the revision that the new cluster starts at."""
    result = kvctl(
        "-o", "json", "snapshot", "restore", str(snapshot_file), f"--dir={directory}", *options
    )
    assert (result.stderr, result.returncode) == (b"", 0)
    return json.loads(result.stdout)["revision"]


@pytest.mark.deep
def test_restored_cluster_reuses_no_revision(tmp_path: Path) -> None:
    snapshot_file = tmp_path / "saved"
    with Kvd(tmp_path / "old") as old, kvstore.connect(old.server, timeout=10) as store:
        kept_revision = store.put("k", "kept").revision
        assert kvctl("snapshot", "save", str(snapshot_file), server=old.server).returncode == 0
        lost_revisions = [store.put("k", str(number)).revision for number in range(LOST_CHANGES)]
        watch = store.watch("k", revision=lost_revisions[-1] + 1)
        assert watch.poll(0) == ()
        old.stop()

        restored_revision = restore_with_kvctl(snapshot_file, tmp_path / "first")
        with Kvd(tmp_path / "first/node-1", "--id=1", port=old.port) as new:
            with pytest.raises(CompactedError) as error:
                watch.poll(30)
            assert error.value.compacted_revision == restored_revision
            for revision in (lost_revisions[0], lost_revisions[-1]):
                result = kvctl("put", "k", "x", f"--if-revision={revision}", server=new.server)
                assert result.returncode == 1
            item = store.get("k", min_revision=lost_revisions[-1])
            assert (item.value, item.mod_revision) == (b"kept", kept_revision)
            result = kvctl("put", "k", "new", f"--if-revision={kept_revision}", server=new.server)
            assert result.returncode == 0
            newest = store.get("k")
            assert newest.mod_revision == restored_revision + 1
            result = kvctl(
                "watch", "k", f"--rev={lost_revisions[-1]}", "--count=1", server=new.server
            )
            assert result.returncode == 1
            assert b"compacted" in result.stderr
    # Restoring the same file again must not reuse the revisions of the first restored cluster.
    assert restore_with_kvctl(snapshot_file, tmp_path / "second") > restored_revision + 1
    assert (
        restore_with_kvctl(snapshot_file, tmp_path / "third", "--bump-revision=7")
        == kept_revision + 7
    )
    assert (
        restore_with_kvctl(snapshot_file, tmp_path / "same", "--bump-revision=0") == kept_revision
    )


def test_future_revision_is_rejected(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node, kvstore.connect(node.server) as store:
        newest = store.put("k", "v").revision
        for read in (
            lambda: store.get("k", revision=newest + 1),
            lambda: store.get("k", min_revision=newest + 1),
            lambda: store.get("k", revision=newest + 1, consistency="serializable"),
            lambda: list(store.range(prefix="", revision=newest + 1)),
            lambda: store.count(prefix="", revision=newest + 1),
            lambda: store.watch("k", revision=newest + 2).poll(5),
        ):
            with pytest.raises(FutureRevisionError, match=f"the newest is {newest}"):
                read()
        with store.watch("k", revision=newest + 1) as watch:
            assert watch.poll(0) == ()
            store.put("k", "w")
            assert [event.item.value for event in watch.poll(5)] == [b"w"]
        result = kvctl("watch", "k", f"--rev={newest + 100}", server=node.server)
        assert result.returncode == 1
        assert result.stderr.count(b"\n") == 1


def test_interrupted_replace_keeps_old_file(tmp_path: Path) -> None:
    (path := tmp_path / "file").write_text("old")
    with (
        suppress(KeyboardInterrupt),
        replace_file(path, lambda _: SavedState({1}, 1), print) as file,
    ):
        file.write(b"new")
        raise KeyboardInterrupt
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_replace_file_follows_symlink(tmp_path: Path) -> None:
    (target := tmp_path / "target").write_text("old")
    (link := tmp_path / "link").symlink_to(target)
    with replace_file(link, lambda _: SavedState({1}, 1), print) as file:
        file.write(b"new")
    assert link.is_symlink()
    assert target.read_text() == "new"


def run_bash(script: str, kvd: Kvd, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run a script in a directory, with kvctl in its PATH."""
    path = f"{Path(command('kvctl')).parent}:{os.environ['PATH']}"
    variables = ENVIRONMENT | {"PATH": path, "KVCTL_SERVER": kvd.server}
    words = ["bash", "-e", "-o", "pipefail", "-c", script]
    return subprocess.run(
        words, cwd=directory, env=variables, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.deep
@pytest.mark.parametrize(
    "save",
    # Bash does not wait for the commands in `>(...)`, so the scripts have to.
    [
        "kvctl snapshot save - | gzip > backup.gz",
        "kvctl -o json snapshot save /dev/stdout | gzip > backup.gz",
        "kvctl snapshot save >(gzip > backup.gz) > said; while ! gunzip -t backup.gz; do :; done",
        "kvctl snapshot save /dev/fd/3 3> backup > said; gzip backup",
    ],
)
def test_snapshot_through_pipes(kvd: Kvd, tmp_path: Path, save: str) -> None:
    result = run_bash(
        f"{save}; gunzip < backup.gz | kvctl -o json snapshot status -", kvd, tmp_path
    )
    assert result.returncode == 0, result
    size = len(gzip.decompress((tmp_path / "backup.gz").read_bytes()))
    assert json.loads(result.stdout)["size"] == size
    restore = "gunzip < backup.gz | kvctl snapshot restore - --dir=new"
    assert run_bash(restore, kvd, tmp_path).returncode == 0
    cut_off = run_bash("gunzip < backup.gz | head -c -1 | kvctl snapshot status -", kvd, tmp_path)
    assert (cut_off.returncode, "checksum does not match" in cut_off.stderr) == (1, True)


def test_export_appends_to_open_file(kvd: Kvd, tmp_path: Path) -> None:
    script = """
        kvctl put exported 1 > before
        cp before after
        kvctl export exported --output=/dev/stdout >> after
        kvctl export exported --output=>(cat > piped) > said
        while ! grep count piped; do :; done
    """
    result = run_bash(script, kvd, tmp_path)
    assert result.returncode == 0, result
    lines = (tmp_path / "piped").read_text()
    assert '"exported"' in lines
    assert (tmp_path / "after").read_text() == (tmp_path / "before").read_text() + lines


def test_replace_file_writes_to_pipe(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "pipe")
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        with replace_file(path, lambda _: SavedState({1}, 1), print) as file:
            file.write(b"new")
        assert os.read(reader, 10) == b"new"
    finally:
        os.close(reader)
    assert path.is_fifo()


def test_all_members_get_same_snapshot(tmp_path: Path) -> None:
    reports: list[str] = []
    members = {f"host:{node_id}": node_id for node_id in (1, 2, 3)}
    cluster = restore(pieces(state_machine()), members, tmp_path, reports.append)
    assert reports[1:] == [f"writing {directory}" for directory in cluster.directories]
    contents = set()
    for node_id, directory in zip(cluster.members, cluster.directories, strict=True):
        owner = LogOwner(cluster.cluster_id, node_id)
        file = SnapshotStore(OsVfs(), directory / SNAPSHOT_DIRECTORY, owner).newest()
        assert file is not None
        contents.add(tuple(file.pieces()))
    assert [StateMachine.restore(content).keys for content in contents] == [KEYS]
