"""A server for inventory.x, which registers with rpcbind.

Run this in the directory of this file, and then inventory_client.py in another terminal:

    $ rpcgen-py compile inventory.x
    $ python3 inventory_server.py
    Serving INVENTORY_V1 at tcp://localhost:40123 udp://localhost:51234

The ports differ each time. Ctrl-C stops the server.
"""

from collections import Counter
from threading import Lock

from inventory import (
    INVENTORY_V1Server,
    order,
    take_result,
    take_result_TAKEN,
    take_result_TOO_FEW,
)

from rpcgen_py import Context, serve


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


if __name__ == "__main__":
    serve(Inventory())
