"""A client that prints the board's notice, after posting a new one if you pass a text."""

import sys
from argparse import ArgumentParser

from board import BOARD_V1Client

from rpcgen_py import AuthSys, RpcError


def main() -> None:
    """Call the board with the user and the groups of this process."""
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="TCP port on localhost")
    parser.add_argument("text", nargs="?")
    options = parser.parse_args()
    try:
        with BOARD_V1Client("127.0.0.1", options.port, auth=AuthSys.of_process()) as board:
            if options.text is not None:
                board.POST_NOTICE(options.text)
            notice = board.READ_NOTICE()
    except RpcError as error:
        sys.exit(f"client.py: {error}")
    print(f"user {notice.author}: {notice.text}")


if __name__ == "__main__":
    main()
