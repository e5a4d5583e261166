"""A server that offers only one version of the calculator, and is registered with rpcbind.

Run it as `python -m tests.calc.old_server VERSION [ADDRESS...]`.
"""

import signal
import sys

from rpcgen_py import Registration, Server
from sunrpc_calc.service import Calculator1, Calculator2


def main(version: str, *addresses: str) -> None:
    # Unwind the `with` blocks on SIGTERM too, so that the registration is removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    handler = Calculator1() if version == "1" else Calculator2()
    with Server() as server:
        server.add(handler)
        for address in addresses or ("tcp://localhost:0", "udp://localhost:0"):
            server.listen(address)
        with Registration(server):
            print(f"Registered version {version}", flush=True)
            server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
