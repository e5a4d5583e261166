"""A notice board that admits only some users, and the members of some groups."""

from argparse import ArgumentParser
from typing import Any

from board import BOARD_V1Server, notice

from rpcgen_py import Context, Identity, Policy, Procedure, serve, verify_auth_sys
from rpcgen_py.errors import AuthStat


def admit_only(users: set[int], groups: set[int]) -> Policy:
    """Return a policy that admits these users, and the members of these groups."""

    def policy(caller: Identity, procedure: Procedure[..., Any]) -> bool | AuthStat:
        # A local user can forge the source of a datagram, and with it the kernel's answer.
        if caller.peer.transport == "udp" or not verify_auth_sys(caller, procedure):
            return AuthStat.AUTH_TOOWEAK
        # `gid` is the caller's first group, and `gids` are its other groups.
        if caller.uid in users or not groups.isdisjoint([caller.gid, *caller.gids]):
            return True
        return AuthStat.AUTH_REJECTEDCRED

    return policy


class Board(BOARD_V1Server):
    """The procedures of board.x. Only calls that the policy admits get here."""

    latest = notice(author=0, text="")

    def READ_NOTICE(self, context: Context) -> notice:
        """Return the latest notice."""
        return self.latest

    def POST_NOTICE(self, arg: str, context: Context) -> None:
        """Replace the notice, and record the caller as its author."""
        assert context.identity.uid is not None  # AUTH_SYS always names a user
        self.latest = notice(author=context.identity.uid, text=arg)


def main() -> None:
    """Serve until Ctrl-C."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="TCP port on localhost")
    parser.add_argument("--users", type=int, nargs="+", default=[], metavar="UID")
    parser.add_argument("--groups", type=int, nargs="+", default=[], metavar="GID")
    options = parser.parse_args()
    policy = admit_only(set(options.users), set(options.groups))
    serve(Board(), host="tcp://127.0.0.1", port=options.port, register=False, policy=policy)


if __name__ == "__main__":
    main()
