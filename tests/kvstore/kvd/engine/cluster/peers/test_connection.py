"""The connection over which a node calls another."""

import asyncio
import gc
import socket
import weakref

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import PeerConnection, PeerCredentials
from rpcgen_py.errors import ConnectionLostError
from rpcgen_py.runtime.wire.address import parse_address
from tests.rpcgen_py.runtime.transport.harness import fake_server, receive_call


def test_call_that_loses_its_connection_leaves_no_cycle():
    def hang_up(sock):
        receive_call(sock)
        sock.shutdown(socket.SHUT_WR)

    async def lose_call(address):
        connection = await PeerConnection.open(parse_address(address), PeerCredentials(b""), 30)
        try:
            await connection.call(raft.RAFT_V2.RAFT_MEMBERSHIP, 30)
        except ConnectionLostError:
            await connection.close()
            return weakref.ref(connection)
        raise AssertionError("the call has succeeded")

    gc.disable()
    try:
        with fake_server(hang_up) as address:
            assert asyncio.run(lose_call(address))() is None
    finally:
        gc.enable()
