"""A server that closes each connection after one reply: `python closing_server.py [PATH]`.

It listens on a Unix socket or on a free port, and prints the address. At EOF on stdin, it
prints the number of replies sent. It runs in a separate process, in parallel with the client.
"""

import os
import socket
import sys
import threading

SUCCESS = bytes.fromhex("00000001 00000000 0000000000000000 00000000")
"""The words of a successful reply between its xid and its result."""

HEADER_SIZE = 40  # bytes of a call before its arguments


def reply_to_call(sock: socket.socket) -> bool:
    """Send the argument of one call back to the client. Return False if there was no call."""
    data = sock.recv(65536)
    while data and len(data) < 4 + (int.from_bytes(data[:4]) & 0x7FFFFFFF):
        data += sock.recv(65536)
    if data:
        reply = data[4:8] + SUCCESS + data[4 + HEADER_SIZE :]
        sock.sendall((0x80000000 | len(reply)).to_bytes(4) + reply)
    return bool(data)


def print_count_at_end(replies: list[None]) -> None:
    sys.stdin.read()
    print(len(replies), flush=True)
    os._exit(0)


def main(path: str | None = None) -> None:
    listener = socket.socket(socket.AF_INET if path is None else socket.AF_UNIX)
    listener.bind(("127.0.0.1", 0) if path is None else path)
    listener.listen(64)
    print(f"unix://{path}" if path else f"tcp://127.0.0.1:{listener.getsockname()[1]}", flush=True)
    replies: list[None] = []  # one element per reply, counted by the other thread
    threading.Thread(target=print_count_at_end, args=(replies,)).start()
    while True:
        with listener.accept()[0] as sock:
            if sock.recv(1, socket.MSG_PEEK):
                replies.append(None)  # first, as the client may finish as soon as it has the reply
                reply_to_call(sock)


if __name__ == "__main__":
    main(*sys.argv[1:])
