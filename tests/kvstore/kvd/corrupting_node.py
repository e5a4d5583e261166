"""A kvd with faulty RAM: it corrupts the last byte of every value written to `CORRUPTED_KEY`."""

import sys

import msgspec

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.replica.options import SoftwareRelease
from kvstore.kvd.mvcc.command_results import CommandResult
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.server import raft_backend
from tests.kvstore.kvd.kvd_with_settings import main

CORRUPTED_KEY = b"fragile"


class CorruptingStateMachine(StateMachine):
    def apply(self, entry: raft.entry, command: commands.command | None) -> CommandResult | None:
        change = None if command is None else command.change
        if (
            command is not None
            and isinstance(change, commands.command_change_COMMAND_PUT)
            and change.put.key == CORRUPTED_KEY
        ):
            put = msgspec.structs.replace(change.put, value=change.put.value[:-1] + b"?")
            command = commands.command(command.origin, commands.command_change_COMMAND_PUT(put=put))
        return super().apply(entry, command)


class CorruptingNode(Node):
    # A node takes its state machine class from its software release.
    release = SoftwareRelease(state_machine=CorruptingStateMachine)


if __name__ == "__main__":
    raft_backend.Node = CorruptingNode  # `main` starts this class
    sys.exit(main())
