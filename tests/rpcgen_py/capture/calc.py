"""Calls of CALC_V1.ADD and their replies, built by hand."""

from pathlib import Path

from tests.rpcgen_py.runtime.wire import messages
from tests.rpcgen_py.runtime.wire.messages import SUCCESS, words

CALC = Path(__file__).parents[3] / "interfaces" / "calc.x"

PROGRAM = 0x31230000


def call(xid: int, first: int = 1, second: int = 2) -> bytes:
    """Return a call without its record mark."""
    return messages.call(PROGRAM, version=1, procedure=1, args=words(first, second), xid=xid)


def reply(xid: int, result: int = 3) -> bytes:
    """Return a reply with a result, without its record mark."""
    return messages.accepted(SUCCESS, words(result), xid=xid)
