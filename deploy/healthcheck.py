#!/usr/bin/env -S python3 -IS
"""The image's health check, which queries the node's /readyz endpoint and exits with 0 or 1.

The port and TLS settings come from the command line and environment of the running `kvd`. The check
runs every few seconds, so it keeps imports to a minimum; `kvctl health` takes several times as long
to start.
"""

# ruff: noqa: PTH115, PTH118, PTH123, PTH208 (pathlib is slow to import)

import os
import socket
import sys

TIMEOUT = 4.0
"""Seconds to wait for the node, slightly less than Docker's timeout for the check."""


def read_text(path: str) -> str:
    """Return the content of a file."""
    with open(path, "rb") as file:
        return os.fsdecode(file.read())


def find_node() -> str:
    """Return the /proc directory of the first `kvd` process in this container."""
    container = os.readlink("/proc/self/ns/mnt")  # with --pid=host, /proc also lists other nodes
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdecimal()):
        process = f"/proc/{pid}"
        try:
            is_node = read_text(f"{process}/comm") == "kvd\n"
            if is_node and os.readlink(f"{process}/ns/mnt") == container:
                return process
        except OSError:  # the process has exited or belongs to another user
            continue
    sys.exit("kvd is not running")


def option_values(process: str, option: str) -> list[str]:
    """Return an option's values from the command line of `process`, or else its environment."""
    words: list[str] = []
    for word in read_text(f"{process}/cmdline").split("\0"):
        if word.startswith("@"):
            import json

            # This is how kvd decodes the file, but -S keeps its package out of reach.
            with open(os.path.join(process, "cwd", word[1:]), "rb") as file:
                data = file.read()
            words += map(str.strip, data.decode(json.detect_encoding(data), "replace").splitlines())
        else:
            words.append(word)
    values = [
        words[i + 1] if word == option else word.partition("=")[2]
        for i, word in enumerate(words)
        if word.partition("=")[0] == option
    ]
    prefix = f"KVD_{option[2:].replace('-', '_').upper()}="
    for variable in read_text(f"{process}/environ").split("\0"):
        if not values and variable.startswith(prefix) and variable != prefix:
            values = [value.strip() for value in variable.removeprefix(prefix).split(",")]
    return values


def http_address(process: str) -> tuple[str, int]:
    """Return the host and port at which the node serves HTTP."""
    text = ["", *option_values(process, "--http-port")][-1]
    host, _, port = text.rpartition(":")
    if not port.isdecimal() or not int(port) or "/" in text:
        sys.exit("the health check needs a fixed --http-port; set one, or turn the check off")
    if not host:
        listen = option_values(process, "--listen")
        tcp = (address.removeprefix("tcp://") for address in listen if "unix:" not in address)
        host = next(tcp, "localhost")
        if "]:" in host or host.count(":") == 1:
            host = host.rpartition(":")[0]
    return host.strip("[]") or "localhost", int(port)  # on Linux, 0.0.0.0 and :: lead to loopback


def main() -> int:
    """Print the node's reply, and return 0 if it is ready."""
    process = find_node()
    host, port = http_address(process)
    # With a `str`, Python would import the IDNA codec.
    connection = socket.create_connection((host.encode(), port), TIMEOUT)
    if option_values(process, "--tls-cert"):
        import ssl

        # Skip verification: the request holds no secrets and never leaves the container.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection = context.wrap_socket(connection)
    with connection, connection.makefile("rb") as reply:
        connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        head, _, body = reply.read().partition(b"\r\n\r\n")
    sys.stdout.buffer.write(body)
    return 0 if head.startswith(b"HTTP/1.1 200 ") else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OSError as error:
        sys.exit(f"cannot ask kvd: {error}")
