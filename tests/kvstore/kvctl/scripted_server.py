"""A fake kv server that returns scripted replies and records the calls."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BufferedReader, BytesIO, TextIOWrapper
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service.requests import to_kv_error
from rpcgen_py.runtime.programs import program
from rpcgen_py.runtime.transport.server.blocking.server import Server
from tests.support.environment.network_namespaces import run_in_process

HEADER = kv.kv_reply_header(
    cluster_id=1,
    node_id=1,
    term=2,
    revision=7,
    compacted_revision=0,
    applied_index=9,
    age_ms=0,
    extensions=(),
)

Script = dict[str, Any]
"""The reply for each procedure, keyed by the procedure's name without `KV_`.

A reply is a dict with the fields of `ok`, an error, or a function that takes the call's arguments
and returns either. A list holds the replies to successive calls.
"""


def error(code: int, message: str, **fields: Any) -> tuple[int, kv.kv_error]:
    return code, replace(to_kv_error(RequestError(code, message)), **fields)


def item(key: bytes, value: bytes = b"", **fields: int) -> kv.kv_item:
    numbers = {"create_revision": 3, "mod_revision": 5, "key_version": 2, "lease": 0}
    return kv.kv_item(key=key, value=value, **(numbers | fields))


def commit(nodes: int, revision: int = 7) -> kv.kv_commit:
    return kv.kv_commit(revision=revision, durable_nodes=nodes)


class ScriptedServer(program.GeneratedServer):
    """A server that follows a script. `calls` records each call's arguments, by procedure."""

    version = kv.KV_V1
    procedure_methods = tuple((procedure, procedure.name) for procedure in version.procedures)

    def __init__(self, script: Script) -> None:
        self.script = {"SESSION_OPEN": {"session": 5, "session_opened": 1}} | script
        self.header = HEADER
        self.calls: dict[str, list[Any]] = {name: [] for name in self.script}

    def make_reply(self, name: str, arg: Any) -> Any:
        self.calls[name].append(arg)
        reply = self.script[name]
        if isinstance(reply, list):
            reply = reply[min(len(self.calls[name]), len(reply)) - 1]
        if callable(reply):
            reply = reply(arg)
        stem = f"kv_{name.lower()}"
        if isinstance(reply, tuple):
            code, details = reply
            result = getattr(kv, f"{stem}_result_default")(code=code, error=details)
        else:
            result_class = getattr(kv, f"{stem}_result_KV_OK")
            if reply is None:
                result = result_class()
            elif isinstance(reply, dict):
                result = result_class(ok=getattr(kv, f"{stem}_ok")(**reply))
            else:
                result = result_class(reply)
        return getattr(kv, f"{stem}_reply")(header=self.header, result=result)


def _handler(name: str) -> Callable[[ScriptedServer, Any, object], Any]:
    def handle(self: ScriptedServer, arg: Any, context: object) -> Any:
        return self.make_reply(name, arg)

    return handle


for _procedure in kv.KV_V1.procedures:
    setattr(ScriptedServer, _procedure.name, _handler(_procedure.name.removeprefix("KV_")))


def range_result(*items: kv.kv_item, count: int = 0) -> kv.kv_range_ok:
    """Return the last page of a range, with these items."""
    end = kv.kv_page(revision=0, after=b"")
    return kv.kv_range_ok(revision=7, items=items, more=False, next=end, count=count)


def run_scripted(
    script: Script, *arguments: str, stdin: bytes = b"", **variables: str
) -> tuple[subprocess.CompletedProcess[bytes], Any]:
    """Run kvctl in-process against a scripted server; return its result and the calls it made."""
    standard_input = TextIOWrapper(BufferedReader(BytesIO(stdin)))
    with (
        serving(script) as (server, scripted),
        patch.object(sys, "stdin", standard_input),
        patch.dict(os.environ, variables),
    ):
        result = run_in_process(PROGRAM.run, f"--server={server}", *arguments)
    output, errors = result.stdout.encode(), result.stderr.encode()
    process = subprocess.CompletedProcess(result.args, result.returncode, output, errors)
    return process, scripted.calls


@contextmanager
def serving(
    script: Script, *programs: Any, at: str = "127.0.0.1:0"
) -> Iterator[tuple[str, ScriptedServer]]:
    """Serve a script and any other RPC programs; yield the address and the scripted server."""
    scripted = ScriptedServer(script)
    with Server() as server:
        for handler in (scripted, *programs):
            server.add(handler)
        address = server.listen(f"tcp://{at}")
        server.start()
        yield str(address).removeprefix("tcp://"), scripted


def members_at(*addresses: str) -> tuple[kv.kv_member, ...]:
    return tuple(
        kv.kv_member(node=kv.kv_node(id=number, address=address), voter=True, reachable=True)
        for number, address in enumerate(addresses, 1)
    )


def status_fields(
    members: tuple[kv.kv_member, ...] = (),
    *,
    counters: dict[str, int] | None = None,
    **properties: str,
) -> dict[str, Any]:
    counts = (counters or {}).items()
    return {
        "role": kv.KV_LEADER,
        "leader": kv.kv_node(id=1, address="localhost:9001"),
        "commit_index": 9,
        "first_index": 1,
        "last_index": 9,
        "keys": 1,
        "data_bytes": 2,
        "log_bytes": 3,
        "uptime_ms": 4,
        "members": members,
        "alarms": (),
        "counters": tuple(kv.kv_counter(name=name, value=number) for name, number in counts),
        "properties": tuple(
            kv.kv_property(name=name, value=text) for name, text in properties.items()
        ),
    }
