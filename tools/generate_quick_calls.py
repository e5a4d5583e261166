"""Record the calls that the client sends for a plain get and put, so that kvctl needs no codecs.

    python generate_quick_calls.py [ROOT]

writes below ROOT (default: the project). A test passes another ROOT, and compares the modules.
"""

import sys
from pathlib import Path
from threading import Event
from typing import Any

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.cli.base.arguments import DEFAULT_TIMEOUT
from kvstore.client.base.flow import LINEARIZABLE
from kvstore.client.base.settings import Settings
from kvstore.client.calls import changes, reads
from kvstore.client.calls.call_runner import CallRunner
from rpcgen_py.lowlevel import PLAIN_SUCCESS
from rpcgen_py.runtime._generated import rpc_msg

PROJECT = Path(__file__).resolve().parent.parent
TARGET = Path("kvstore", "cli", "_generated", "calls.py")

TEMPLATE = '''\
# Generated from kv.x and rpc_msg.x by `make generate`.
"""Calls without their xid and without credentials, and the fixed parts of their replies.

Each call has two forms: for a client that knows one node, and for one that knows several.
"""

GET = {get!r}
"""%b is the key."""

SESSION_OPEN = {session_open!r}

PUT = {put!r}
"""The first %b is the cluster's id and the session. The second is the key and the value."""

SUCCESS = {success!r}
"""What follows the xid in a reply that has a result."""

OUTCOME_OFFSET = {outcome_offset}
"""Where `OK` or `NOT_FOUND` begins in a result, in bytes."""

OK = {ok!r}
"""A reply header's empty list of extensions, and KV_OK."""

NOT_FOUND = {not_found!r}
"""A reply header's empty list of extensions, and KV_NOT_FOUND."""
'''

KEY, VALUE, CLUSTER_ID, SESSION = b"<the key...>", b"<the value.>", b"<the id>", b"<the session...>"
"""Placeholders that become %b."""


def encode_opaque(data: bytes) -> bytes:
    """Return the XDR of a placeholder, which needs no padding."""
    return len(data).to_bytes(4) + data


def encode_call(procedure: Any, arguments: bytes, *placeholders: bytes) -> bytes:
    """Return a call without its xid, with %b for each placeholder."""
    numbers = kv.KV_V1.program, kv.KV_V1.number, procedure.number
    no_auth = rpc_msg.opaque_auth(rpc_msg.auth_flavor.AUTH_NONE, b"")
    body = rpc_msg.call_body(rpc_msg.RPC_MSG_VERSION, *numbers, no_auth, no_auth)
    call = rpc_msg.pack_msg_body(rpc_msg.msg_body_CALL(body)) + arguments
    for placeholder in placeholders:
        call = call.replace(placeholder, b"%b")
    return call


def record_calls(*addresses: str) -> tuple[bytes, bytes, bytes]:
    """Return the first attempts of a get, and of the two calls of a put."""
    runner = CallRunner(addresses, Settings(), new_event=Event, clock=lambda: 0.0)
    get: Any = next(runner.run(reads.get(KEY, 0, LINEARIZABLE), DEFAULT_TIMEOUT))
    flow: Any = runner.run(changes.put(changes.put_op(KEY, VALUE), "all"), DEFAULT_TIMEOUT)
    session_open = next(flow)
    header, _ = kv.unpack_kv_reply_header(CLUSTER_ID + bytes(1024), 0, 1024)
    session = kv.kv_session_open_ok(int.from_bytes(SESSION[:8]), int.from_bytes(SESSION[8:]))
    put = flow.send(kv.kv_session_open_reply(header, kv.kv_session_open_result_KV_OK(session)))
    arguments, _ = kv.unpack_kv_put_args(put.arguments, 0, len(put.arguments))
    # A follower must forward the put, because only the client can follow a redirect.
    forwardable = replace(arguments, header=replace(arguments.header, hops=0)).to_xdr()
    item = encode_opaque(KEY) + encode_opaque(VALUE)
    return (
        encode_call(get.procedure, get.arguments, encode_opaque(KEY)),
        encode_call(session_open.procedure, session_open.arguments),
        encode_call(put.procedure, forwardable, CLUSTER_ID + SESSION, item),
    )


def main() -> None:
    """Write the module."""
    first, second = "localhost:1", "localhost:2"
    get, session_open, put = zip(record_calls(first), record_calls(first, second), strict=True)
    _, header_size = kv.unpack_kv_reply_header(bytes(1024), 0, 1024)
    no_extensions = bytes(4)  # the header's last field
    text = TEMPLATE.format(
        get=get,
        session_open=session_open,
        put=put,
        success=PLAIN_SUCCESS,
        outcome_offset=header_size - len(no_extensions),
        ok=no_extensions + kv.KV_OK.to_bytes(4),
        not_found=no_extensions + kv.KV_NOT_FOUND.to_bytes(4),
    )
    target = (Path(sys.argv[1]) if len(sys.argv) > 1 else PROJECT) / TARGET
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(text)


if __name__ == "__main__":
    main()
