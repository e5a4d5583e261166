"""A sandbox whose kernel does not name the owners of sockets, like gVisor's.

    python -m tests.support.environment.sandbox COMMAND...

A seccomp(2) filter makes `socket(AF_NETLINK, ..., NETLINK_SOCK_DIAG)` fail in the command and in
all its children.
"""

import ctypes
import errno
import os
import platform
import socket
import struct
import sys

SANDBOX = (sys.executable, os.path.abspath(__file__))  # noqa: PTH100
"""The words that run a command in the sandbox."""

_SOCKET_CALLS = {"x86_64": 41, "aarch64": 198}
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_FAIL, _ALLOW = 0x50000, 0x7FFF0000
_SET_NO_NEW_PRIVS, _SET_SECCOMP, _MODE_FILTER = 38, 22, 2


def main() -> None:
    """Install the filter, and run the command."""
    instructions = [
        (_LOAD, 0, 0, 0),  # the system call's number
        (_JUMP_IF_EQUAL, 0, 5, _SOCKET_CALLS[platform.machine()]),
        (_LOAD, 0, 0, 16),  # its first argument
        (_JUMP_IF_EQUAL, 0, 3, socket.AF_NETLINK),
        (_LOAD, 0, 0, 32),  # its third argument
        (_JUMP_IF_EQUAL, 0, 1, 4),
        (_RETURN, 0, 0, _FAIL | errno.EPROTONOSUPPORT),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *i) for i in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(_SET_NO_NEW_PRIVS, word(1), word(0), word(0), word(0)) == 0
    assert prctl(_SET_SECCOMP, word(_MODE_FILTER), program) == 0
    os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606


if __name__ == "__main__":
    main()
