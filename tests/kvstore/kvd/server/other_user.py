"""A helper process that makes operator-only calls as another user.

`python -m tests.kvstore.kvd.server.other_user UID SERVER CLAIM…` switches to that user and makes
every operator-only call once per CLAIM, the uid to claim with AUTH_SYS ("-" for no credential). It
prints one line per call: claim, procedure, reply.
"""

import os
import sys
from collections.abc import Callable

from kvstore._generated import admin
from kvstore.kvd._generated import raft
from rpcgen_py.runtime.auth.flavor import AuthSys
from rpcgen_py.runtime.errors import RpcError
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.connection import Connection
from tests.kvstore.kvd.service.calls import Calls, header

FORWARDED = raft.forwarded_call(
    program_number=admin.ADMIN_V1.program,
    procedure_number=admin.ADMIN_V1.ADMIN_MEMBER_LIST.number,
    deadline_ms=1000,
    arguments=b"",
)

NEW_MEMBER = "localhost:1"
"""The address of the member that a call tries to add."""

CALL_COUNT = 8
"""The number of calls for each claim."""


def operator_calls(connection: Connection) -> dict[str, Callable[[], object]]:
    """Return all operator-only calls, plus one that only cluster members may make."""
    request_header = header()
    client = Calls(admin.ADMIN_V1, connection)
    peer = Calls(raft.RAFT_V2, connection)
    return {
        "MEMBER_LIST": lambda: client.ADMIN_MEMBER_LIST(admin.admin_call(request_header)),
        "MEMBER_ADD": lambda: client.ADMIN_MEMBER_ADD(
            admin.admin_member_add_args(request_header, node_id=0, address=NEW_MEMBER)
        ),
        "MEMBER_PROMOTE": lambda: client.ADMIN_MEMBER_PROMOTE(
            admin.admin_member_args(request_header, node_id=1)
        ),
        "MEMBER_REMOVE": lambda: client.ADMIN_MEMBER_REMOVE(
            admin.admin_member_args(request_header, node_id=1)
        ),
        "MOVE_LEADER": lambda: client.ADMIN_MOVE_LEADER(
            admin.admin_move_leader_args(request_header, node_id=0)
        ),
        "SNAPSHOT": lambda: client.ADMIN_SNAPSHOT(
            admin.admin_snapshot_args(request_header, snapshot_id=0, offset=0)
        ),
        "HASH": lambda: client.ADMIN_HASH(admin.admin_hash_args(request_header, revision=0)),
        "FORWARD": lambda: peer.RAFT_FORWARD(FORWARDED),
    }


def main() -> None:
    """Switch to another user, make the calls and print the replies."""
    uid, server, *claims = sys.argv[1:]
    with connect(server, auth=AuthSys(uid=1, gid=1), timeout=10.0) as connection:
        Calls(admin.ADMIN_V1, connection).ADMIN_CHALLENGE()  # trigger lazy imports before setuid
    os.setgroups([])
    os.setgid(int(uid))
    os.setuid(int(uid))
    for claim in claims:
        auth = None if claim == "-" else AuthSys(uid=int(claim), gid=int(claim))
        with connect(server, auth=auth, timeout=10.0) as connection:
            for name, call in operator_calls(connection).items():
                try:
                    reply = f"answered {call()}"
                except RpcError as error:
                    reply = f"{type(error).__name__}: {error}"
                sys.stdout.write(f"{claim} {name} {reply}\n")


if __name__ == "__main__":
    main()
