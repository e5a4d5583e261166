"""A client for inventory.x, which adds 5 bolts, and then tries twice to take 3.

Start inventory_server.py first. The client asks the host's rpcbind for the server's port:

    $ python3 inventory_client.py localhost
    took 3 bolts, 2 remain
    cannot take 3 bolts, there are only 2

To skip rpcbind, pass an address that the server printed, such as tcp://localhost:40123.
"""

import sys
from argparse import ArgumentParser

from inventory import (
    INVENTORY_V1Client,
    order,
    take_result_TAKEN,
    take_result_TOO_FEW,
)

from rpcgen_py import RpcError


def take_bolts(inventory: INVENTORY_V1Client, count: int) -> None:
    """Take bolts from the stock, and print the result."""
    match inventory.TAKE(order("bolt", count)):
        case take_result_TAKEN(remaining):
            print(f"took {count} bolts, {remaining} remain")
        case take_result_TOO_FEW(available):
            print(f"cannot take {count} bolts, there are only {available}")


def main() -> None:
    """Find the server, and call it."""
    parser = ArgumentParser(description="Add 5 bolts, and try twice to take 3.")
    parser.add_argument("server", help="a host that runs rpcbind, or tcp://HOST:PORT")
    server = parser.parse_args().server
    try:
        with INVENTORY_V1Client(server) as inventory:
            inventory.ADD(order("bolt", 5))
            take_bolts(inventory, 3)
            take_bolts(inventory, 3)
    except RpcError as error:
        sys.exit(f"inventory_client.py: {error}")


if __name__ == "__main__":
    main()
