"""The uses of `kvctl`, beside `etcdctl` and `etcdutl`."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from benchmarks.everyday.measure import Side, Use, repeated
from benchmarks.everyday.stores import TXN_SIZE, VALUE_SIZES, Store, draw_items, draw_text, encode

PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
LEASES = 300


def run_command(
    line: str, directory: Path, variables: dict[str, str] | None = None, lines: int = 0
) -> None:
    """Run a command, whose last word may be `<FILE`. Stop it after `lines` lines, if not 0."""
    command, _, input_name = line.partition(" <")
    with (
        (directory / (input_name or os.devnull)).open("rb") as stdin,
        (directory / "errors").open("w+") as stderr,
        subprocess.Popen(
            shlex.split(command),
            cwd=directory,
            env=os.environ | {"PATH": PATH} | (variables or {}),
            stdin=stdin,
            stdout=subprocess.PIPE if lines else subprocess.DEVNULL,
            stderr=stderr,
        ) as process,
    ):
        if process.stdout:
            while lines > 0 and (output := os.read(process.stdout.fileno(), 1 << 20)):
                lines -= output.count(b"\n")
            process.terminate()
        if lines > 0 if process.stdout else process.wait():
            stderr.seek(0)
            raise RuntimeError(f"{command}: failed: {stderr.read()}")


@dataclass
class Commands:
    """The uses for a pair of stores. The commands run in `directory`."""

    interface: str
    kvd: Store
    etcd: Store
    directory: Path
    random: Random

    def _use(
        self,
        feature: str,
        size: str,
        ours: str,
        theirs: str = "",
        lines: tuple[int, int] = (0, 0),
        prepare: Callable[[Store], object] | None = None,
    ) -> Use:
        """Compare `kvctl OURS` with `etcdctl THEIRS`, which has the same words by default."""
        theirs = theirs or ours
        is_offline = theirs.startswith(("snapshot status", "snapshot restore"))
        peer = "etcdutl" if is_offline and shutil.which("etcdutl") else "etcdctl"  # etcd 3.4
        our_side = self._side(self.kvd, f"kvctl {ours}", lines[0], prepare)
        their_side = self._side(self.etcd, f"{peer} {theirs}", lines[1], prepare)
        return Use(self.interface, feature, size, peer, our_side, their_side)

    def _side(
        self, store: Store, line: str, lines: int, prepare: Callable[[Store], object] | None
    ) -> Side:
        job = partial(run_command, line, self.directory, store.variables, lines)
        return repeated(job, store.pids, prepare and partial(prepare, store))

    def get_prefix(self, prefix: str, count: int) -> Use:
        """Return the use that prints the `count` keys below `prefix`, and their values."""
        return self._use("get --prefix", f"{count:,} keys", f"get --prefix {prefix}")

    def read_prefix(self, prefix: str, count: int) -> Iterator[Use]:
        """Yield the uses that read the `count` keys below `prefix`."""
        size, get = f"{count:,} keys", f"get --prefix {prefix}"
        yield self.get_prefix(prefix, count)
        yield self._use("get --prefix -o json", size, f"{get} -w json")
        yield self.ls(prefix, size)
        yield self._use("export", size, f"export {prefix}", f"{get} -w json")
        ours, theirs = (
            f"watch --prefix {prefix} --rev={store.first_revisions[prefix]}"
            for store in (self.kvd, self.etcd)
        )
        initial = f"watch --prefix {prefix} --initial --count={count}"
        yield self._use("watch --initial", size, initial, get)
        size = f"{count:,} changes"
        yield self._use("watch", size, f"{ours} --count={count}", theirs, lines=(0, 3 * count))

    def ls(self, prefix: str, size: str) -> Use:
        """Return the use that lists one level below `prefix`. etcdctl has to list all keys."""
        return self._use("ls", size, f"ls {prefix}", f"get --prefix {prefix} --keys-only")

    def administer(self, count: int, key_file: Path) -> Iterator[Use]:
        """Yield the uses of operators, for stores that hold `count` keys."""
        size, key = f"{count:,} keys", f"--cluster-key-file {shlex.quote(str(key_file))}"
        yield self._use("status", size, "status", "endpoint status --cluster")
        yield self._use("member list", size, f"{key} member list", "member list")
        yield self._use("hash", size, f"{key} hash", "endpoint hashkv --cluster")

        def remove_backup(store: Store) -> None:
            (self.directory / ("ours" if store is self.kvd else "theirs")).unlink(missing_ok=True)

        ours, theirs = f"{key} snapshot save ours", "snapshot save theirs"
        yield self._use("snapshot save", size, ours, theirs, prepare=remove_backup)
        yield self._use("snapshot status", size, "snapshot status ours", "snapshot status theirs")
        yield self._use(
            "snapshot restore",
            size,
            "snapshot restore ours --dir restored",
            "snapshot restore theirs --data-dir restored",
            prepare=lambda _: shutil.rmtree(self.directory / "restored", ignore_errors=True),
        )

    def put_and_get(self) -> Iterator[Use]:
        """Yield the two most common uses."""
        key, value = draw_text(self.random, 20), draw_text(self.random, 100)
        yield self._use("put", "100 B", f"put {key} {value}")
        yield self._use("get", "100 B", f"get {key}")

    def single_keys(self) -> Iterator[Use]:
        """Yield the other uses with one key."""
        key, value = draw_text(self.random, 20), draw_text(self.random, 100)
        size = "100 B"
        yield self._use("put -- K V", size, f"put -- {key} {value}")
        yield self._use("incr", "1 key", "incr visits 5", "put visits 5")
        yield self._use("get -o json", size, f"get {key} -w json")
        ours = f"--server {self.kvd.address} get {key}"
        yield self._use("--server HOST get", size, ours, f"get {key}")
        yield self._use("del", size, f"del {key}", prepare=lambda store: store.put(key, value))
        size = "1 MB"
        (self.directory / "value").write_text(draw_text(self.random, VALUE_SIZES[size]))
        yield self._use("put from stdin", size, f"put {key} <value")
        yield self._use("get", size, f"get {key}")

    def many_writes(self, count: int) -> Iterator[Use]:
        """Yield the uses that write `count` keys."""
        items = draw_items(self.random, f"written{count}/", count)
        size, prefix = f"{count:,} keys", f"written{count}/"
        self.kvd.fill(prefix, items)
        self._side(self.kvd, f"kvctl export {prefix} -o {count}.jsonl", 0, None)(1)
        ours = self._side(self.kvd, f"kvctl import {count}.jsonl", 0, None)
        # etcdctl can't import, and this peer starts no process.
        theirs = repeated(partial(self.etcd.fill, prefix, items), self.etcd.pids)
        yield Use(self.interface, "import", size, "http.client", ours, theirs)
        delete = f"del --prefix {prefix}"
        yield self._use("del --prefix", size, delete, prepare=lambda s: s.fill(prefix, items))
        pairs = list(items.items())[:TXN_SIZE]
        puts = [{"put": {"key": key, "value": value}} for key, value in pairs]
        (self.directory / "txn.json").write_text(json.dumps({"success": puts}))
        lines = "".join(f"put {key} {value}\n" for key, value in pairs)
        (self.directory / "txn.txt").write_text(f"\n{lines}\n\n")
        yield self._use("txn", f"{len(pairs)} keys", "txn <txn.json", "txn <txn.txt")

    def history(self, count: int) -> Iterator[Use]:
        """Yield the uses for a key that has changed `count` times."""
        key, size = draw_text(self.random, 20), f"{count:,} changes"
        values = [draw_text(self.random, 100) for _ in range(count)]
        ours, theirs = (
            f"watch {key} --rev={min(store.put(key, value) for value in values)}"
            for store in (self.kvd, self.etcd)
        )
        yield self._use("history", size, f"history {key}", theirs, lines=(0, 3 * count))
        # etcdctl prints three lines for a change before it runs the command.
        ours, theirs = f"{ours} --count={count} -- echo", f"{theirs} -- echo"
        yield self._use("watch -- CMD", size, ours, theirs, lines=(0, 4 * count))

    def coordination(self) -> Iterator[Use]:
        """Yield the uses of leases and locks. Call it while the stores have no leases."""
        for store in (self.kvd, self.etcd) * LEASES:
            store.grant_lease()
        yield self._use("lease list", f"{LEASES} leases", "lease list")
        yield self._use("lock", "1 lock", "lock name true")

        def resign(_: Store) -> None:  # etcdctl doesn't if it is stopped just after it has won
            self.etcd.post("kv/deleterange", key=encode("name/"), range_end=encode("name0"))

        yield self._use("elect", "1 candidate", "elect name value", lines=(1, 1), prepare=resign)
