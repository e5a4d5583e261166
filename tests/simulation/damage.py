"""Trial restarts on a copy of a node's disk, after a power loss or with a damaged file.

They use a copy because a node that refuses to start would need an operator, and the run would end.
"""

import random
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

from kvstore.kvd.engine.cluster.node.recovery import Recovered
from kvstore.kvd.engine.cluster.replica.interfaces import NodeUnavailableError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.storage.errors import StorageError
from tests.kvstore.kvd.storage.faulty_disk import SECTOR, FaultyDisk
from tests.simulation.world import World


class ObservedDisk(FaultyDisk):
    """A disk that reports when new names have become durable. Its copies report nothing."""

    on_directory_synced: Callable[[], None] | None = None

    def sync_directory(self, directory: Path) -> None:
        super().sync_directory(directory)
        if self.on_directory_synced is not None:
            self.on_directory_synced()

    def copy(self) -> FaultyDisk:
        with patch.object(self, "on_directory_synced", None):
            return super().copy()


def recover_after_power_loss(
    world: World, disk: FaultyDisk, recover: Callable[[FaultyDisk], Recovered]
) -> Recovered | None:
    """Cut the power of a copy of a disk, and start on it. Return None after a violation."""
    disk = disk.copy()
    disk.capacity = None
    disk.lose_power()
    world.counts["trial power losses"] += 1
    try:
        return recover(disk)
    except (StorageError, NodeUnavailableError) as error:
        world.report_violation(f"a node cannot open its directory after a power loss: {error!r}")
        return None


def check_recovery_is_durable(
    world: World, disk: FaultyDisk, intact: Recovered, recover: Callable[[FaultyDisk], Recovered]
) -> None:
    """Check that a power loss takes nothing from a node that has just recovered `intact`.

    The node treats all of it as durable, even if the previous process died before its fsync.
    """
    recovered = recover_after_power_loss(world, disk, recover)
    if recovered is not None and not _has_same_data(recovered, intact):
        world.report_violation("a node has lost data that it had recovered, in a power loss")


def check_damage_is_noticed(
    world: World, disk: FaultyDisk, intact: Recovered, recover: Callable[[FaultyDisk], Recovered]
) -> None:
    """Damage a copy of the disk from which a node has just recovered `intact`, and start on it."""
    disk = disk.copy()
    disk.capacity = None
    disk.kill()
    damage = _damage_one_file(world.rng, disk)
    try:
        damaged = recover(disk)
    except StorageError, NodeUnavailableError:
        world.counts["damaged files noticed"] += 1
        return
    world.counts["damaged files that were not needed"] += 1
    if not _has_same_data(damaged, intact):
        world.report_violation(f"a node has silently lost data, because {damage}")


def _damage_one_file(rng: random.Random, disk: FaultyDisk) -> str:
    """Change a bit, zero a sector, truncate a file or remove it. Return what was done."""
    files = {path: data for path, data in sorted(disk.files().items()) if any(data)}
    # Most of a segment may be unused.
    sizes = [len(data.rstrip(b"\0")) for data in files.values()]
    ((path, size),) = rng.choices(list(zip(files, sizes, strict=True)), sizes)
    data, offset = bytearray(files[path]), rng.randrange(size)
    kind = rng.choice(("changed", "changed", "zeroed", "truncated", "removed"))
    if kind == "removed":
        disk.forget(path)
        return f"{path} was removed"
    if kind == "changed":
        data[offset] ^= 1 << rng.randrange(8)
    elif kind == "zeroed":
        sector = slice(offset - offset % SECTOR, offset - offset % SECTOR + SECTOR)
        data[sector] = bytes(len(data[sector]))
    else:
        del data[offset:]
    disk.put(path, bytes(data))
    return f"{path} was {kind} at offset {offset} of {size}"


def _has_same_data(first: Recovered, second: Recovered) -> bool:
    base = max(first.saved_log.base, second.saved_log.base)
    if _stored_log(first, base) != _stored_log(second, base):
        return False
    if first.state_machine.applied_index != second.state_machine.applied_index:
        # A snapshot may be ahead of the log's commit index. Without it, a node applies these later.
        return first.wal.hard_state == second.wal.hard_state
    return content_of(first.state_machine) == content_of(second.state_machine)


def _stored_log(recovered: Recovered, base: int) -> object:
    log, state = recovered.saved_log, recovered.wal.hard_state
    entries = [entry for entry in log.entries if entry.index > base]
    return state.term, state.vote, log.base + len(log.entries), entries


def content_of(state_machine: StateMachine) -> bytes:
    """Return the snapshot of a state."""
    pin = state_machine.pin()
    content = b"".join(pin.pieces())
    pin.release()
    return content
