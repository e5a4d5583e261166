"""A store of snapshots on any disk, and a membership for its snapshots."""

from pathlib import Path

from kvstore.kvd.storage.snapshots import SnapshotStore
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.kvd import records
from tests.kvstore.kvd.storage.faulty_disk import FaultyDisk
from tests.kvstore.kvd.storage.reference_log import OWNER

DIRECTORY = Path("/data/snapshots")
MEMBERS = records.members(1, 2, 3, learners=(4,))


def open_store(disk: FaultyDisk | OsVfs, directory: Path = DIRECTORY) -> SnapshotStore:
    return SnapshotStore(disk, directory, OWNER)
