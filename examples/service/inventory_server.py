"""A server for inventory.x. If the host runs rpcbind, the server registers there.

Run this in the directory of this file, and then inventory_client.py in another terminal:

    $ rpcgen-py compile inventory.x
    $ python3 inventory_server.py
    Serving at tcp://127.0.0.1:40123
    Registered with rpcbind

The port differs each time. Ctrl-C stops the server.
"""

from collections import Counter
from contextlib import ExitStack
from threading import Lock

from inventory import (
    INVENTORY_V1,
    INVENTORY_V1Server,
    order,
    take_result,
    take_result_TAKEN,
    take_result_TOO_FEW,
)

from rpcgen_py import Context, Registration, Server, services_of
from rpcgen_py.errors import ConnectError


class Inventory(INVENTORY_V1Server):
    """The procedures of inventory.x."""

    def __init__(self) -> None:
        self._stock: Counter[str] = Counter()
        self._lock = Lock()  # calls of several clients can run at once

    def ADD(self, arg: order, context: Context) -> None:
        """Add articles to the stock."""
        with self._lock:
            self._stock[arg.article] += arg.count

    def TAKE(self, arg: order, context: Context) -> take_result:
        """Take all articles of the order, or none."""
        with self._lock:
            if self._stock[arg.article] < arg.count:
                return take_result_TOO_FEW(available=self._stock[arg.article])
            self._stock[arg.article] -= arg.count
            return take_result_TAKEN(remaining=self._stock[arg.article])


def main() -> None:
    """Serve at any free port until Ctrl-C."""
    with Server() as server, ExitStack() as stack:
        server.add(Inventory())
        print("Serving at", server.listen("tcp://127.0.0.1:0"), flush=True)
        services = services_of([INVENTORY_V1], server.addresses)
        try:
            # Without `start=False`, a host that has no rpcbind gets a portmapper for this user.
            stack.enter_context(Registration(services, start=False))
            print("Registered with rpcbind", flush=True)
        except ConnectError:
            print("No rpcbind runs here; pass the address to the client", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
