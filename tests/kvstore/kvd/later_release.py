"""A kvd from a hypothetical future release, for upgrade tests.

Its feature level adds a checksum to each entry, and a new command: a put whose key begins with
`append/` appends to the value.
"""

import struct
import sys
import zlib
from collections.abc import Callable
from typing import Any, cast

import msgspec

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.replica.options import THIS_RELEASE, SoftwareRelease
from kvstore.kvd.engine.interface import Caller
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc import log_commands
from kvstore.kvd.mvcc.command_results import CommandResult, RequestError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.server import raft_backend
from kvstore.kvd.server.main import main
from tests.kvstore.changes import as_command, put, put_op, txn_op

LATER_LEVEL = log_commands.FEATURE_LEVEL_MAX + 1
COMMAND_APPEND = 1000
COMMAND_VERSION = 2
"""The `command_version` of entries with a checksum."""


class Append(msgspec.Struct, frozen=True):
    """A change that does not exist in command version 1."""

    key: bytes
    value: bytes
    kind: int = COMMAND_APPEND


def _as_txn(change: Append) -> kv.kv_txn_op:
    return txn_op(put_op(change.key, change.value))


_APPEND: Any = Append  # it is no arm of this release's `command_change`
log_commands.KINDS[COMMAND_APPEND] = log_commands.KeyKind(_APPEND, LATER_LEVEL, _as_txn)


def _append_change(key: bytes, value: bytes) -> commands.command_change:
    return cast("commands.command_change", Append(key, value))  # in the later release, it is one


def append(key: bytes, value: bytes) -> commands.command:
    """Return a command that appends to a value."""
    return as_command(_append_change(key, value))


def encode(command: commands.command) -> bytes:
    change: Any = command.change
    if isinstance(change, Append):
        body = command.origin.to_xdr() + struct.pack(">i", COMMAND_APPEND)
        body += msgspec.msgpack.encode([change.key, change.value])
    else:
        body = command.to_xdr()
    return body + struct.pack(">I", zlib.crc32(body))


def decode(entry: raft.entry) -> commands.command | None:
    if not entry.data or entry.command_version != COMMAND_VERSION:
        return log_commands.decode(entry)
    body, (checksum,) = entry.data[:-4], struct.unpack(">I", entry.data[-4:])
    assert zlib.crc32(body) == checksum
    origin, offset = commands.unpack_command_origin(body, 0, len(body))
    if struct.unpack_from(">i", body, offset) == (COMMAND_APPEND,):
        key, value = msgspec.msgpack.decode(body[offset + 4 :])
        return commands.command(origin, _append_change(key, value))
    return commands.command.from_xdr(body)


class LaterStateMachine(StateMachine):
    feature_level_max = LATER_LEVEL

    def apply(self, entry: raft.entry, command: commands.command | None) -> CommandResult | None:
        change: Any = None if command is None else command.change
        if command is not None and isinstance(change, Append):
            old = self.store.get(command.origin.name_space, change.key, revision=0)
            value = (old.value if old is not None else b"") + change.value
            command = commands.command(command.origin, put(change.key, value))
        return super().apply(entry, command)


LATER_RELEASE = SoftwareRelease(
    state_machine=LaterStateMachine,
    encodings=(*THIS_RELEASE.encodings, (COMMAND_VERSION, encode)),
    decode=decode,
)


class LaterNode(Node):
    release = LATER_RELEASE

    async def propose(
        self, command: commands.command, deadline: float, wait: int = kv.KV_WAIT_QUORUM
    ) -> Commit:
        return await super().propose(_with_append(command), deadline, wait)

    def start_change(
        self,
        command: commands.command,
        deadline: float,
        wait: int,
        callback: Callable[[Commit | RequestError], None],
        caller: Caller | None = None,
        *,
        has_slot: bool = False,
    ) -> None:
        super().start_change(
            _with_append(command), deadline, wait, callback, caller, has_slot=has_slot
        )


def _with_append(command: commands.command) -> commands.command:
    """Replace a put whose key begins with `append/` with the new command."""
    change = command.change
    if not isinstance(change, commands.command_change_COMMAND_PUT):
        return command
    put_op = change.put
    if not put_op.key.startswith(b"append/"):
        return command
    return commands.command(command.origin, _append_change(put_op.key, put_op.value))


if __name__ == "__main__":
    raft_backend.Node = LaterNode  # the class that `main` instantiates
    sys.exit(main())
