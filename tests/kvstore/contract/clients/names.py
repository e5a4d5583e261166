"""Host names whose addresses a scenario can change, for clients in any process.

The name `x.test` has the addresses that the file `$TEST_HOSTS/x.test` lists. The C driver has the
same resolver.
"""

import _socket
import os
import socket
from pathlib import Path
from typing import Any

VARIABLE = "TEST_HOSTS"

_original = _socket.getaddrinfo


def getaddrinfo(host: Any, *args: Any) -> Any:
    """Replace `_socket.getaddrinfo`, which kvctl's shortcut uses too."""
    name, flags = os.fsdecode(host or ""), args[4] if len(args) > 4 else 0
    if not name.endswith(".test") or flags & socket.AI_NUMERICHOST:
        return _original(host, *args)
    addresses = Path(os.environ[VARIABLE], name).read_text().split()
    return [addrinfo for address in addresses for addrinfo in _original(address, *args)]
