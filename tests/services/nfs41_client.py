"""An NFSv4.1 client that uses generated stubs and runs on the server's host.

    nfs41_client.py DIRECTORY NAME

Prints the file DIRECTORY/NAME. The generated nfs41.py must be next to this script.
"""

import asyncio
import sys
from typing import Any

import nfs41 as x

from rpcgen_py import AuthSys, connect_async, expect, find

CALLBACK_PROGRAM = 0x40000005
# No header padding; the maximum sizes of a request, a reply and a cached reply in bytes; at most 8
# operations in a compound, and 1 compound at a time; no RDMA (RFC 5661 §18.36).
CHANNEL = x.channel_attrs4(0, 65536, 65536, 4096, 8, 1, ())
ANONYMOUS = x.stateid4(0, bytes(12))


class Session:
    """A session with a single slot, which allows one compound at a time.

    The server may make callbacks over the same connection.
    """

    def __init__(self, connection: Any) -> None:
        connection.serve(x.NFS_CBAsyncServer(), program=CALLBACK_PROGRAM)
        self._client = x.NFS_V4AsyncClient(connection)
        self._id = b""
        self._sequence = 0

    async def create(self) -> None:
        client_id = x.EXCHANGE_ID4args(
            b"verifier", b"a test", x.EXCHGID4_FLAG_USE_NON_PNFS, x.state_protect_how4.SP4_NONE, ()
        )
        (result,) = await self._compound(x.nfs_argop4_OP_EXCHANGE_ID(client_id))
        client = expect(result.opexchange_id, x.EXCHANGE_ID4res_NFS4_OK).eir_resok4
        flags = x.CREATE_SESSION4_FLAG_CONN_BACK_CHAN
        request = x.CREATE_SESSION4args(
            client.eir_clientid,
            client.eir_sequenceid,
            flags,
            CHANNEL,
            CHANNEL,
            CALLBACK_PROGRAM,
            csa_sec_flavors=(0,),  # AUTH_NONE
        )
        (result,) = await self._compound(x.nfs_argop4_OP_CREATE_SESSION(request))
        session = expect(result.opcreate_session, x.CREATE_SESSION4res_NFS4_OK).csr_resok4
        assert session.csr_flags & flags, "the server does not call back over this connection"
        self._id = session.csr_sessionid
        await self.run(x.nfs_argop4_OP_RECLAIM_COMPLETE(rca_one_fs=False))

    async def _compound(self, *operations: Any) -> Any:
        reply = await self._client.NFSPROC4_COMPOUND(
            x.COMPOUND4args(tag=b"", minorversion=1, argarray=operations)
        )
        assert reply.status == x.NFS4_OK, reply
        return reply.resarray

    async def run(self, *operations: Any) -> Any:
        """Run operations in one compound, and return their results."""
        self._sequence += 1
        sequence = x.SEQUENCE4args(
            self._id, self._sequence, sa_slotid=0, sa_highest_slotid=0, sa_cachethis=False
        )
        return (await self._compound(x.nfs_argop4_OP_SEQUENCE(sequence), *operations))[1:]

    async def close(self) -> None:
        await self._compound(x.nfs_argop4_OP_DESTROY_SESSION(self._id))


async def main(directory: str, name: str) -> None:
    # `find` asks rpcbind for the server's address.
    address = await asyncio.to_thread(find, "localhost", x.NFS_V4)
    async with connect_async(address, auth=AuthSys.of_process()) as connection:
        session = Session(connection)
        await session.create()
        path = [x.nfs_argop4_OP_LOOKUP(component.encode()) for component in (directory, name)]
        offset, eof = 0, False
        while not eof:
            read = x.nfs_argop4_OP_READ(x.READ4args(ANONYMOUS, offset, count=32768))
            *_, read_result = await session.run(x.nfs_argop4_OP_PUTROOTFH(), *path, read)
            resok = expect(read_result.opread, x.READ4res_NFS4_OK).resok4
            sys.stdout.buffer.write(resok.data)
            offset, eof = offset + len(resok.data), resok.eof
        await session.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
