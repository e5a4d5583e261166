"""libFuzzer against the C library, with replies and with a segment. c/*_fuzzer.c has the checks.

A run has a fixed seed and a fixed length. `make soak` uses a new seed, and sets SUNRPC_KV_SOAK to
its number of rounds, each of which adds 1,000 inputs. To see a failure again, run the command in
its message with the input that libFuzzer has saved.
"""

import os
import re
import shutil
import socket
import struct
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import asdict, replace

from kvstore._generated import admin, kv
from kvstore.hotcache.layout import Geometry
from kvstore.kvd.access.accounts import hash_password
from tests.interop.c_library import GUARDED_MMAP, CLibrary, build_library_for_fuzzers
from tests.interop.c_operations import (
    ACCEPTED,
    Call,
    Operations,
    answering,
    encode_reply,
    fragment,
    receive_record,
)
from tests.interop.c_programs import SOURCES
from tests.interop.c_store import KV_CONFLICT, KV_LOCK_TIMEOUT
from tests.kvstore.cluster import Kvd
from tests.kvstore.hotcache.in_memory_cache import FAR, InMemoryCache
from tests.kvstore.kvctl.scripted_server import HEADER, error, item, members_at, status_fields

pytestmark = pytest.mark.deep

SOAK = int(os.environ.get("SUNRPC_KV_SOAK") or 0)
FAKED = "connect close send recv ppoll clock_gettime getrandom getpid getaddrinfo"
FAKE_NETWORK = (SOURCES / "fake_network.c", *(f"-Wl,--wrap={name}" for name in FAKED.split()))
FAKE_TIME = 1000 * 10**9

# The options in reply_fuzzer.c, and the actions in fake_network.h.
LOGIN, RPCBIND, TWO_NODES, MAX_AGE, UNIX_SOCKET = 1, 2, 4, 8, 16
ANSWER, ANSWER_PREVIOUS, FRAGMENT, TRICKLE, REPEAT, SEND, FLOOD, CLOSE, SIGNAL, REFUSE = range(10)
RPCBIND_REPLY = ACCEPTED + struct.pack(">I16s", 15, b"127.0.0.1.35.41")
SHORT_STATUS = encode_reply("STATUS", status_fields(members_at("127.0.0.2:1", "host:1")))
PROCEDURES = {
    (procedure.program, procedure.number): procedure
    for procedure in (*kv.KV_V1.procedures, *admin.ADMIN_V1.procedures)
}
GETADDR = 100000, 3
FAKE_LEASE = b"~40e0e0e0e0e0e0e0"
"""The end of a lock's key, given the random numbers of fake_network.c."""
SECOND_XID = (5).to_bytes(4)


@pytest.fixture(scope="module")
def instrumented(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    return build_library_for_fuzzers(tmp_path_factory)


def run_fuzzer(program: Path, directory: Path, *arguments: str, **variables: str) -> str:
    """Run a fuzzer, which must find nothing. Return what it has printed itself."""
    # A record has at most 16 MiB, and inputs are too short to fill more than that.
    words = [str(program), "-malloc_limit_mb=17", "-timeout=60", "-reload=0", "-print_funcs=0"]
    words += arguments
    variables["ASAN_SYMBOLIZER_PATH"] = shutil.which("addr2line") or ""  # LLVM's is a large package
    process = subprocess.run(
        words, cwd=directory, env=os.environ | variables, capture_output=True, check=False
    )
    log = process.stderr.decode(errors="replace")
    findings = re.sub(r"(?m)^#\d+\t.*\n", "", log)
    assert process.returncode == 0, f"cd {directory}; {' '.join(words)}\n{findings[-6000:]}"
    return process.stdout.decode()


def fuzz(program: Path, directory: Path, runs: int, max_size: int, **variables: str) -> str:
    options = f"-seed={int(not SOAK)}", f"-runs={runs + 1000 * SOAK}", f"-max_len={max_size}"
    return run_fuzzer(program, directory, *options, "inputs", **variables)


def write_inputs(directory: Path, inputs: list[bytes]) -> list[str]:
    (directory / "inputs").mkdir(exist_ok=True)
    names = [f"inputs/{number:03}" for number in range(len(inputs))]
    for name, data in zip(names, inputs, strict=True):
        (directory / name).write_bytes(data)
    return names


def write_reply(directory: Path, procedure: tuple[int, int], reply: bytes) -> None:
    (directory / "reply-{}-{}".format(*procedure)).write_bytes(reply)


# ---------------------------------------------------------------------- replies


def step(reply: bytes = b"", action: int = ANSWER, number: int = 0) -> bytes:
    return b"STEP" + bytes([action, number]) + reply


def make_repeatable(value: Any, name: str = "") -> Any:
    """Replace what differs between nodes and runs: ids, times, counters, and numbers in texts."""
    if isinstance(value, Struct):
        fields = asdict(value).items()
        return replace(value, **{name: make_repeatable(field, name) for name, field in fields})
    if isinstance(value, tuple):
        return tuple(map(make_repeatable, value))
    if isinstance(value, str):
        return re.sub(r"\w*\d\w*", "1", value)
    if isinstance(value, bytes):
        return re.sub(rb"~[0-9a-f]{16}$", FAKE_LEASE, value)
    if isinstance(value, int) and (value > 1000 or name in {"value", "uptime_ms", "age_ms"}):
        return {"age_ms": 0, "ttl_ms": 3_600_000}.get(name, 1)  # a lock must not expire at once
    return value


def record(operations: Operations, directory: Path) -> dict[str, list[bytes]]:
    """Return a real node's replies to each operation, and to a get with a login.

    Also save the first reply to each procedure, with which the fake node recovers.
    """
    replies: list[bytes] = []
    first_replies = {GETADDR: RPCBIND_REPLY}

    def relay(call: Call) -> bytes:
        with socket.create_connection(("127.0.0.1", node.port)) as connection:
            connection.sendall(fragment(call.record))
            reply = receive_record(connection)
        procedure = PROCEDURES[call.program, call.procedure]
        result, _ = procedure.unpack_result(reply, 4 + len(ACCEPTED), len(reply))
        replies.append(ACCEPTED + make_repeatable(result).to_xdr())
        first_replies.setdefault((call.program, call.procedure), replies[-1])
        return fragment(reply)

    def run(name: str, **variables: str) -> list[bytes]:
        replies.clear()
        code, text = operations.run(name, address, WITNESS=node.server, **variables)
        assert code in {kv.KV_OK, KV_CONFLICT, KV_LOCK_TIMEOUT}, text
        # Most of a status is counters, on which most mutations would otherwise be wasted.
        return replies.copy() if variables else [SHORT_STATUS, *replies[1:]]

    with Kvd(directory / "node") as node, answering(relay) as address:
        names = [name for name in operations.names() if name != "watch_until_signal"]
        recordings = {name: run(name) for name in names}
        node.set_policy(f"""
            [[account]]
            name = "app"
            password = "{hash_password("app")}"

            [[allow]]
            operations = ["read", "write", "status"]
            """)
        recordings["login"] = run("get", KVCTL_USER="app:app")
    for procedure, reply in first_replies.items():
        write_reply(directory, procedure, reply)
    return recordings


def unusual_inputs(names: list[str], recordings: dict[str, list[bytes]]) -> list[bytes]:
    """Return scripts with what one healthy node doesn't send, for the fuzzer to start from."""

    def script(name: str, options: int, *steps: bytes) -> bytes:
        return bytes([names.index(name), options]) + b"".join(steps)

    status, value = map(step, recordings["get"])
    login, restored = step(recordings["login"][0]), error(kv.KV_FUTURE_REVISION, "restored")
    reconnection = login, status, step(encode_reply("GET", restored)), step(action=REFUSE)
    _, session, written = map(step, recordings["put"])
    hosts = [f"127.0.0.{number}:9001" for number in range(2, 64)] + ["/socket", "[::1]:9001"]
    members = step(encode_reply("STATUS", status_fields(members_at(*hosts), engine="etcd")))
    probe, events = step(ACCEPTED), recordings["watch"][-1]
    inputs = [
        script("get", LOGIN, *map(step, recordings["login"])),
        script("get", RPCBIND, step(RPCBIND_REPLY), status, value),
        script("get", MAX_AGE | UNIX_SOCKET, status, status, value),
        script("get", TWO_NODES, members, step(action=REFUSE, number=3), members, value),
        script("get", 0, status, step(b"HTTP/1.1 400 Bad Request\r\n", CLOSE)),
        script("get", 0, status, step(fragment(b"", is_last=False), FLOOD)),
        script("get", UNIX_SOCKET, status, step(fragment(SECOND_XID + value[6:]) * 2, SEND)),
        script("get", 0, step(struct.pack(">4I", 1, 1, 1, 5))),  # AUTH_TOOWEAK
        script("watch", 0, status, step(action=SIGNAL), probe),
        script("watch", 0, status, step(action=SEND), step(events, ANSWER_PREVIOUS)),
        script("watch_until_signal", 0, status, step(action=SEND), probe),
        script("lock_in_vain", 0, *map(step, recordings["lock_in_vain"])),
        script("list", 0, status, step(recordings["call_range"][-1], REPEAT)),
    ]
    inputs += [script("get", 0, status, step(value[6:], action, 3)) for action in range(REFUSE)]
    for code in range(kv.KV_NOT_FOUND, kv.KV_FAILED + 1):
        failure = step(encode_reply("PUT", error(code, "no", retry_after_ms=10)))
        inputs.append(script("put", TWO_NODES, status, session, failure, session, written))
        inputs.append(script("get", MAX_AGE, status, status, failure, value))
        inputs.append(script("get", LOGIN | MAX_AGE | UNIX_SOCKET, *reconnection, failure))
    return inputs


def test_replies(instrumented: CLibrary, operations: Operations, tmp_path: Path) -> None:
    sources = SOURCES / "reply_fuzzer.c", SOURCES / "operations.c", *FAKE_NETWORK
    program = instrumented.link("reply_fuzzer", "-fsanitize=fuzzer", *sources)
    names, recordings = operations.names(), record(operations, tmp_path)
    inputs = [
        bytes([number, 0]) + b"".join(map(step, recordings[name]))
        for number, name in enumerate(names)
        if name in recordings and name != "lock_in_vain"  # whose calls depend on the clock
    ]
    files = write_inputs(tmp_path, inputs + unusual_inputs(names, recordings))
    output = run_fuzzer(program, tmp_path, *files[: len(inputs)], PRINT_CODES="1")
    failures = {line for line in output.splitlines() if not line.endswith(" 0")}
    assert failures == {f"put_if_absent {KV_CONFLICT}"}, "the fake node must act as the real one"
    fuzz(program, tmp_path, runs=5000, max_size=8192)


# ---------------------------------------------------------------------- the segment


def write_segment(directory: Path) -> None:
    """Write the files that segment_fuzzer.c describes, and the replies of their node."""
    cache = InMemoryCache(geometry=Geometry(buckets=2, ways=8, slot_bytes=128))
    for number, letter in enumerate(b"abcdefg"):
        key = bytes([letter])
        assert cache.writer.put(b"\0" + key, item(key, key * 9 * number, mod_revision=100 + number))
    assert cache.writer.put(b"\0h", None)
    cache.writer.published.set_known_current_at(FAKE_TIME)
    cache.writer.published.set_alive(FAR)
    cache.writer.published.set_state((7, 0, 9, 2))
    (directory / "data").write_bytes(cache.memory.data[:])
    (directory / "stats").write_bytes(cache.memory.stats[: cache.header.geometry.stats_bytes])
    header = replace(HEADER, cluster_id=cache.header.cluster, node_id=cache.header.node_id)
    status = status_fields(cache_segment="/sunrpc-kv-fuzzed", cache_proof="?" * 64)
    for procedure, name, result in (1, "STATUS", status), (2, "GET", item(b"k", b"from the node")):
        write_reply(
            directory, (kv.KV_PROGRAM.number, procedure), encode_reply(name, result, header)
        )


def test_segment(instrumented: CLibrary, tmp_path: Path) -> None:
    if not instrumented.has_tls:
        pytest.skip("needs OpenSSL's headers")
    sources = SOURCES / "segment_fuzzer.c", *FAKE_NETWORK, *GUARDED_MMAP
    program = instrumented.link("segment_fuzzer", "-fsanitize=fuzzer", "-Wl,--wrap=open", *sources)
    write_segment(tmp_path)
    offset = "0 0"
    with suppress(OSError):  # this kernel has no time namespaces
        offset = " ".join(Path("/proc/self/timens_offsets").read_text().split()[-2:])
    # Each kind of edit on the words in use, both before and after the first reads.
    read, resize = bytes([5]).ljust(12, b"\0"), bytes([4]).ljust(12, b"\0")
    edits = [
        struct.pack(">BBHQ", kind, 0, i, 1 << 56) for kind in range(3) for i in range(kind, 100, 2)
    ]
    write_inputs(tmp_path, [data for edit in edits for data in (edit + resize, read + edit + b"1")])
    output = fuzz(program, tmp_path, runs=1000, max_size=240, CLOCK_OFFSET=offset)
    hits, misses = map(int, output.split())
    assert min(hits, misses) > 1000
