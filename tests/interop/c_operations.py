"""Each public function of the C library as a command, and servers that work on single records."""

import os
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from kvstore._generated import kv
from tests.interop.c_library import CLibrary
from tests.interop.c_programs import SOURCES
from tests.kvstore.kvctl.scripted_server import HEADER, ScriptedServer

LAST_FRAGMENT = 1 << 31
ACCEPTED = struct.pack(">5I", 1, 0, 0, 0, 0)
"""The header of a successful RPC reply, without its xid."""


class Operations:
    """The program c/operation_driver.c."""

    def __init__(self, library: CLibrary) -> None:
        wrapped = ["malloc", "calloc", "realloc", "mmap", "getaddrinfo", "send", "clock_gettime"]
        wrapped += ["BIO_meth_new", "BIO_new", "SSL_CTX_new", "SSL_new"] * library.has_tls
        options = [f"-Wl,--wrap={name}" for name in wrapped] + ["-DWRAPS_OPENSSL"] * library.has_tls
        sources = (SOURCES / "operation_driver.c", SOURCES / "operations.c")
        self._program = library.link("operation_driver", *options, *sources)

    def names(self) -> list[str]:
        return self.drive("list", "", "").split()

    def drive(
        self, mode: str, name: str, server: str, max_age_ms: int = 0, **variables: str
    ) -> str:
        """Return the program's output. It must pass its own checks, and print no error."""
        environment = os.environ | {"KVCTL_SERVER": server, "KVCTL_TIMEOUT": "20s"} | variables
        words = [str(self._program), mode, str(max_age_ms), name]
        process = subprocess.run(words, env=environment, capture_output=True, check=False)
        assert (process.returncode, process.stderr.decode()) == (0, ""), name
        return process.stdout.decode(errors="replace")

    def run(self, name: str, server: str, **variables: str) -> tuple[int, str]:
        """Run an operation once. Return its code and the text of its error."""
        code, _, error = self.drive("run", name, server, 0, **variables).partition(" ")
        return int(code), error.strip()


class Call(NamedTuple):
    """The record of a call."""

    record: bytes

    @property
    def xid(self) -> bytes:
        return self.record[:4]

    @property
    def program(self) -> int:
        return int.from_bytes(self.record[12:16])

    @property
    def procedure(self) -> int:
        return int.from_bytes(self.record[20:24])


def encode_reply(name: str, result: object, header: kv.kv_reply_header = HEADER) -> bytes:
    """Return what follows the xid in a reply to KV_`name`. `result` is as in a `Script`."""
    server = ScriptedServer({name: result})
    server.header = header
    return ACCEPTED + bytes(server.make_reply(name, None).to_xdr())


def fragment(data: bytes, *, is_last: bool = True) -> bytes:
    return (len(data) | LAST_FRAGMENT * is_last).to_bytes(4) + data


def receive_record(connection: socket.socket) -> bytes:
    """Return a record that has one fragment, or nothing if the connection was closed."""
    size = int.from_bytes(connection.recv(4, socket.MSG_WAITALL)) & ~LAST_FRAGMENT
    return connection.recv(size, socket.MSG_WAITALL) if size else b""


@contextmanager
def answering(answer: Callable[[Call], bytes]) -> Iterator[str]:
    """Yield the address of a server that sends whatever `answer` returns for a call."""

    def serve() -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                with listener.accept()[0] as client, suppress(OSError):
                    while record := receive_record(client):
                        client.sendall(answer(Call(record)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
