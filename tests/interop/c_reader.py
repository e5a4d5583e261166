"""The C library as a reader of hot keys in its own process, and a fake node for it."""

import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.hotcache.layout import Geometry
from kvstore.hotcache.segments import boot_clock
from kvstore.kvd.cache_writer.node_segment import CacheSegment
from kvstore.kvd.cache_writer.writer import SegmentWriter
from tests.interop.c_library import GUARDED_MMAP, LIBRARY, CLibrary
from tests.interop.c_programs import SOURCES
from tests.kvstore.cluster import within
from tests.kvstore.hotcache.real_segments import clean_host, writing
from tests.kvstore.kvctl.scripted_server import ScriptedServer, item, serving, status_fields

SECOND = 10**9
LONG_MS = 300_000
FROM_NODE = b"from the node"
GEOMETRY = Geometry(buckets=1, ways=8, slot_bytes=128)


def build_driver(library: CLibrary) -> Path:
    """Return c/cache_driver.c as a program."""
    objects = [path for path in library.objects if path.name != "segment.o"]
    sources = (f"-I{LIBRARY}/src", SOURCES / "cache_driver.c", *GUARDED_MMAP)
    return library.link("cache_driver", *sources, *objects, with_archive=False)


class Result(NamedTuple):
    """The outcome of `kv_store_read`."""

    code: int
    value: bytes | None
    mod_revision: int
    is_hit: bool
    miss_reason: str
    error: str
    create_revision: int


@dataclass
class CReader:
    """One `kv_store`."""

    process: subprocess.Popen[str]

    def _send(self, line: str) -> str:
        assert self.process.stdout is not None
        print(line, file=self.process.stdin, flush=True)
        reply: str = self.process.stdout.readline()
        assert reply, f"the reader exited with {self.process.wait()}"
        return reply.removesuffix("\n")

    def run(self, command: str, number: int = 0) -> None:
        """Run one of the driver's other commands."""
        assert self._send(f"{command} {number}") == "done"

    def acquire(self) -> bool:
        """Try to take the semaphore of the segment that the reader has open."""
        return self._send("acquire 0") == "done"

    def get(
        self, key: bytes, max_age_ms: int = LONG_MS, on_load: Callable[[int], None] | None = None
    ) -> Result:
        """Get a key. Call `on_load` before each load from DATA, with the index of the word."""
        reply = self._send(f"{'step' if on_load else 'get'} {max_age_ms} {key.hex()}")
        while on_load and reply.startswith("load"):
            _, index, is_acquire = reply.split()
            assert is_acquire == "1"
            on_load(int(index))
            reply = self._send("")
        code, digits, revision, created, is_hit, reason, error = reply.split("\t")
        value = bytes.fromhex(digits) if int(code) == kv.KV_OK else None
        return Result(int(code), value, int(revision), is_hit == "1", reason, error, int(created))

    def wait_for_hit(self, key: bytes, max_age_ms: int = LONG_MS) -> Result:
        results = []

        def is_hit() -> bool:
            results.append(self.get(key, max_age_ms))
            return results[-1].is_hit

        assert within(30, is_hit), results[-1]
        return results[-1]


@contextmanager
def c_reader(
    driver: Path,
    servers: str,
    *,
    namespace: str = "",
    cluster: int = 0,
    timeout_ms: int = 100_000,
    wrapper: Sequence[str] = (),
) -> Iterator[CReader]:
    """Yield a reader, and check at the end that the sanitizers found nothing."""
    words = [*wrapper, str(driver), servers, namespace, str(cluster), str(timeout_ms)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        try:
            yield CReader(child)
            child.communicate(timeout=60)
            assert child.returncode == 0
        finally:
            child.kill()


@dataclass
class FakeNode:
    """A real segment that the test writes, and a server that answers each get with `FROM_NODE`."""

    address: str
    server: ScriptedServer
    segment: CacheSegment
    writer: SegmentWriter

    def announce(self, **changes: str) -> None:
        """Put the segment's properties, with `changes`, into the status."""
        properties = {
            "cache_segment": self.segment.name,
            "cache_proof": self.segment.proof,
            "cache_owner": str(os.geteuid()),
        }
        self.server.script["STATUS"] = status_fields((), counters=None, **(properties | changes))

    def put(self, key: bytes, value: bytes | None) -> None:
        assert self.writer.put(b"\0" + key, None if value is None else item(key, value))

    def set_age(self, seconds: int) -> None:
        self.writer.published.set_known_current_at(max(boot_clock() - seconds * SECOND, 1))


@contextmanager
def fake_node() -> Iterator[FakeNode]:
    """Yield a node of a new cluster, whose segment is current, and has b"v" for the key b"k"."""
    with (
        clean_host() as host,
        writing(host, GEOMETRY) as (segment, writer),
        serving({"STATUS": None, "GET": item(b"k", FROM_NODE)}) as (address, server),
    ):
        server.header = replace(server.header, cluster_id=host.cluster)
        node = FakeNode(address, server, segment, writer)
        node.announce()
        node.put(b"k", b"v")
        node.set_age(0)
        writer.published.set_alive(boot_clock() + 3600 * SECOND)
        writer.published.set_state((7, 0, 9, 2))
        yield node
