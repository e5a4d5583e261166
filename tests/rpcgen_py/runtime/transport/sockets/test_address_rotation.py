"""The order in which the addresses of one name are tried, when several threads share it."""

import socket
from types import SimpleNamespace

from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.transport.sockets.address_rotation import RotatingAddress

BAD, GOOD = ((socket.AF_INET, (host, 9001)) for host in ("127.0.0.1", "127.0.0.2"))


def test_late_connection_does_not_lead_back_to_a_failed_address():
    name, late_core = RotatingAddress("cluster:9001"), ClientCore()
    to_bad = SimpleNamespace(getpeername=lambda: BAD[1])
    assert name.sort([BAD, GOOD]) == [BAD, GOOD]
    move_time = name.move_time
    name.record_connection(to_bad, ClientCore(), move_time)
    name.move_on(1.0, 2.0)
    name.record_connection(to_bad, late_core, move_time)
    assert name.sort([BAD, GOOD]) == [GOOD, BAD]
    assert late_core.may_have_moved
