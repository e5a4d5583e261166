"""Plain calls that carry TLS records: the cost of OpenSSL without a TLS connection.

`openssl_alone serve CERT KEY` and `openssl_alone call ADDRESS CA SIZE CALLS`. `call` prints the
seconds that the calls took.
"""

import ssl
import sys
import threading
import time

from ipc_suite.benchmark._generated.echo import ECHO_V1Client, ECHO_V1Server
from rpcgen_py import Context, Server, connect


class Session:
    """A TLS session of Python's ssl module, whose records the caller sends."""

    def __init__(self, context: ssl.SSLContext, server_name: str | None = None) -> None:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        session = context.wrap_bio(
            incoming, outgoing, server_side=server_name is None, server_hostname=server_name
        )
        self.feed, self.records = incoming.write, outgoing.read
        self.read, self.write = session.read, session.write
        self._handshake = session.do_handshake

    def begin(self, received: bytes) -> tuple[bytes, bool]:
        """Continue the handshake. Return the bytes to send, and whether this side has finished."""
        self.feed(received)
        try:
            self._handshake()
        except ssl.SSLWantReadError:
            return self.records(), False
        return self.records(), True


class Echo(ECHO_V1Server):
    """Returns the content of TLS records in new TLS records."""

    def __init__(self, cert: str, key: str) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(cert, key)

    def SEND(self, arg: bytes, context: Context) -> bytes:
        state = context.state
        session = state.get("session")
        if session is None:  # the handshake takes several calls, and "begun" is its session
            session = state["begun"] = state.get("begun") or Session(self._context)
            records, is_finished = session.begin(arg)
            if is_finished:
                state["session"] = session
            return bytes(records)
        session.feed(arg)
        session.write(session.read(len(arg)))
        return bytes(session.records())


def _call(address: str, ca: str, message: bytes, calls: int) -> float:
    session = Session(ssl.create_default_context(cafile=ca), "127.0.0.1")
    with ECHO_V1Client(connect(address)) as client:
        reply, is_finished = b"", False
        while not is_finished:
            records, is_finished = session.begin(reply)
            reply = client.SEND(records)
        session.feed(reply)  # session tickets

        def call() -> bytes:
            session.write(message)
            session.feed(client.SEND(session.records()))
            return session.read(len(message))

        assert call() == message
        start = time.perf_counter()
        for _ in range(calls):
            call()
        return time.perf_counter() - start


def main() -> None:
    """Serve until killed, or call."""
    match sys.argv[1:]:
        case ["serve", cert, key]:
            with Server() as server:
                server.add(Echo(cert, key))
                print(server.listen("tcp://127.0.0.1:0"), flush=True)
                server.start()
                threading.Event().wait()
        case ["call", address, ca, size, calls]:
            print(_call(address, ca, b"x" * int(size), int(calls)))


if __name__ == "__main__":
    main()
