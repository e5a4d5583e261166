"""Removal of passwords from the command line that `ps` shows to all users of the host."""

import os
import re
import sys
from pathlib import Path
from typing import Final

from kvstore.kvctl.base.output import print_message

_PASSWORD: Final = re.compile(rb"(\0--user[=\0][^\0:]*:|\0--password[=\0])([^\0]+)")

_ARG_START: Final = 45
"""Position of `arg_start` in /proc/PID/stat, counted from the field after the name (proc(5))."""


def hide_passwords() -> None:
    """Overwrite the passwords in this process's arguments. Warn if the system does not let us."""
    if not _PASSWORD.search(os.fsencode("\0".join(sys.orig_argv))):
        return
    try:
        arguments = Path("/proc/self/cmdline").read_bytes()
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        hidden = _PASSWORD.sub(lambda match: match[1] + b"*" * len(match[2]), arguments)
        with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
            memory.seek(int(fields[_ARG_START]))
            memory.write(hidden)
    except OSError, IndexError:
        print_message(
            "warning: other users can see the password with ps; set KVCTL_PASSWORD instead"
        )
