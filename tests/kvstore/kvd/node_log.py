"""The Raft log of a running node."""

from pathlib import Path

from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.log_commands import decode
from kvstore.kvd.storage.layout import LOG_DIRECTORY
from kvstore.kvd.storage.recovery import LogReader, list_segments
from kvstore.kvd.storage.vfs import OsVfs


def client_commands(directory: Path, index: int) -> list[commands.command]:
    """Return the commands of clients after the entry at `index`.

    The leader adds its own at any time, such as a tick of the clock while there is a lease.
    """
    reader = LogReader(OsVfs(), list_segments(OsVfs(), directory / LOG_DIRECTORY))
    reader.read()
    return [
        command
        for command in map(decode, reader.log.entries[index + 1 - reader.log.first :])
        # Client commands have the lowest kind numbers.
        if command is not None and command.change.kind <= commands.COMMAND_LEASE_KEEPALIVE
    ]
