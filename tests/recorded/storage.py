"""The log, the snapshot and the small files of a data directory that `make record` writes."""

import tempfile
from contextlib import closing
from pathlib import Path

from kvstore.kvd._generated import raft
from kvstore.kvd.storage import directory as small_files
from kvstore.kvd.storage.layout import SMALL_FILES
from kvstore.kvd.storage.segment_format import TERM, LogOwner, RecordKind, pack_batch
from kvstore.kvd.storage.snapshots import SnapshotStore, snapshot_name
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs
from kvstore.kvd.storage.wal import Wal

OWNER = LogOwner(cluster_id=0x0123456789ABCDEF, node_id=0x8000000000000001)
SNAPSHOT_POINT = raft.snapshot_metadata(
    index=107,
    term=9,
    members=raft.conf_state(
        voters=(1, 2, OWNER.node_id),
        unused_1=(1, 2),
        learners=(4,),
        unused_2=(2,),
        unused_3=True,
    ),
)
LAST_STATE = raft.hard_state(term=9, vote=OWNER.node_id, commit=107)


def entry(term: int, index: int, data: bytes, kind: int = raft.ENTRY_NORMAL) -> raft.entry:
    version = 1 if kind == raft.ENTRY_NORMAL and data else 0
    return raft.entry(term=term, index=index, type=kind, command_version=version, data=data)


def write_log(directory: Path) -> None:
    """Write entries and a snapshot point, and compact the log. Two of three segments remain."""
    salts = iter([0x00000001, 0x89ABCDEF, 0xFFFFFFFF, 0x7F000000])
    with Wal.create(directory, OWNER, segment_size=4096, new_salt=lambda: next(salts)) as wal:
        member = raft.conf_change(type=raft.CONF_CHANGE_ADD_NODE, node=OWNER.node_id, context=b"")
        change = entry(1, 1, member.to_xdr(), raft.ENTRY_CONF_CHANGE)
        wal.append(
            [change, entry(1, 2, b"")], raft.hard_state(term=1, vote=OWNER.node_id, commit=0)
        )
        wal.append([entry(1, 3, b"one"), entry(1, 4, b"lost"), entry(1, 5, b"lost")])
        wal.append([entry(2, 4, b"two" * 500)], raft.hard_state(term=2, vote=5, commit=3))
        wal.append([entry(8, 101, b"x" * 1500)], restored=SnapshotPoint(index=100, term=7))
        wal.append([entry(8, 102, b"y" * 1000), entry(8, 103, b"")])
        wal.compact(SnapshotPoint(index=101, term=8))
        wal.append([entry(9, 104, bytes(range(256)) * 4), entry(9, 105, b"z" * 1000)])
        wal.append([entry(9, 106, b"w" * 900), entry(9, 107, b"end")], LAST_STATE)


SALT = 0x89ABCDEF
SEQUENCE = 5
BATCHES = {
    "entry": (RecordKind.ENTRY, 7, entry(3, 7, b"value").to_xdr()),
    "hard-state": (RecordKind.HARD_STATE, 0, LAST_STATE.to_xdr()),
    "compacted": (RecordKind.COMPACTED, 101, TERM.pack(8)),
    "restored": (RecordKind.RESTORED, 100, TERM.pack(7)),
    "continued": (RecordKind.CONTINUED, 2, b""),
}
"""Kind, index and payload of the record in each batch."""

SPACED_PAYLOAD = entry(3, 7, bytes(600)).to_xdr()
"""A payload with enough zeros to fill a disk sector, so it is stored with spacers."""


def pack_batches() -> dict[str, bytes]:
    records = BATCHES | {"spaced-entry": (RecordKind.ENTRY, 7, SPACED_PAYLOAD)}
    return {name: pack_batch(SEQUENCE, SALT, [record]) for name, record in records.items()}


SNAPSHOT_PIECES = (b"one", bytes(range(64)), b"three" * 9)


def write_snapshot(directory: Path) -> bytes:
    """Write a snapshot, and return the bytes of its file."""
    writer = SnapshotStore(OsVfs(), directory, OWNER).create(SNAPSHOT_POINT)
    for piece in SNAPSHOT_PIECES:
        writer.write(piece)
    writer.finish()
    return (directory / snapshot_name(SNAPSHOT_POINT)).read_bytes()


def write_small_files(directory: Path) -> str:
    """Write the small files of a data directory, and return a line with the bytes of each."""
    vfs = OsVfs()
    small_files.write_identity(vfs, directory, small_files.DirectoryIdentity(bytes(range(16)), 2))
    small_files.write_expected_log(vfs, directory, small_files.ExpectedLog(OWNER.cluster_id, 2))
    small_files.write_newest_segment(vfs, directory, small_files.ExpectedLog(OWNER.cluster_id, 3))
    with closing(small_files.NewestBatch(vfs, directory)) as newest_batch:
        newest_batch.write(SEQUENCE)
    small_files.write_last_led_term(vfs, directory, LAST_STATE.term)
    small_files.write_shared_memory_id(vfs, directory, 7)
    paths = [directory / name for name in SMALL_FILES if name != "lock"]
    return "".join(f"{path.name}:{path.read_bytes().hex()}\n" for path in paths)


def write_files(directory: Path) -> None:
    storage = directory / "storage"
    write_log(storage / "log")
    lines = [f"{name}:{data.hex()}\n" for name, data in pack_batches().items()]
    (storage / "batches.txt").write_text("".join(lines))
    with tempfile.TemporaryDirectory() as temporary:
        data = write_snapshot(Path(temporary))
        (storage / "directory.txt").write_text(write_small_files(Path(temporary)))
    (storage / "snapshot.txt").write_text(f"{snapshot_name(SNAPSHOT_POINT)}:{data.hex()}\n")
