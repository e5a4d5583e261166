"""`kvctl import`, which runs several transactions at a time to put many keys."""

from __future__ import annotations

import os
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from io import BufferedReader, BytesIO
from itertools import chain, groupby, islice
from operator import attrgetter
from tempfile import SpooledTemporaryFile
from threading import Lock
from typing import TYPE_CHECKING, Final, TextIO, cast

from _sunrpc_stdlib.cmdline import add_option, progress
from _sunrpc_stdlib.locks import signal_safe
from _sunrpc_stdlib.text_files import open_text
from kvstore._generated import kv
from kvstore.client.base import validation
from kvstore.client.base.flow import LINEARIZABLE
from kvstore.client.base.validation import checked_key, checked_value
from kvstore.client.calls import reads
from kvstore.errors import InvalidRequestError, KvError, PermissionDeniedError, SizeLimitError
from kvstore.item import prefix_end
from kvstore.kvctl.base.arguments import non_empty, open_input
from kvstore.kvctl.base.connections import open_store
from kvstore.kvctl.base.data_files import MAX_LINE_LENGTH, ImportFileError, KeyFilter, read_file
from kvstore.kvctl.base.exit_codes import (
    ExitCode,
    SignalInterrupt,
    convert_os_errors,
    interruptible,
    print_failure,
)
from kvstore.kvctl.base.origin import check_target
from kvstore.kvctl.base.output import format_key_count, print_message, print_result

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Iterable, Iterator
    from concurrent.futures import Future
    from io import RawIOBase

    from kvstore.client._generated.store import Store
    from kvstore.item import Item
    from kvstore.kvctl.base.arguments import CommandParser
    from kvstore.kvctl.base.data_files import KeyRecord
    from kvstore.kvctl.base.store import LowLevelStore

RERUN_HINT = "run the same command again to import the rest"

MAX_SPOOLED_BYTES: Final = 64 << 20
"""The size up to which the input from a pipe stays in memory, and needs no writable disk."""

MAX_PIPED_BYTES: Final = 16 << 30
"""Maximum size of the input from a pipe, so that an endless one does not fill the disk."""


def configure_import(parser: CommandParser) -> None:
    """Add the arguments of `import`."""
    parser.set_defaults(is_write=True)
    parser.add_argument(
        "file",
        metavar="FILE",
        help="output of 'kvctl export' or 'etcdctl get --write-out=json'; - reads standard input",
    )
    add_option(
        parser, "--strip-prefix=PREFIX", "remove this from the beginning of all keys", non_empty
    )
    add_option(
        parser,
        "--add-prefix, --dest-prefix=PREFIX",
        "prepend this to every key (applied after --strip-prefix)",
        non_empty,
    )
    add_option(
        parser, "--skip-existing", "keep the values of keys that exist (default: replace them)"
    )
    add_option(
        parser,
        "--include-leased",
        "include keys that have a lease in etcd; after the import they no longer expire",
    )
    add_option(
        parser,
        "--allow-lower-revisions",
        "import even if this cluster's revision is below that of the export, so that revisions "
        "and the fencing tokens of locks go back",
    )
    add_option(
        parser,
        "--ignore-policy",
        "import even if this cluster does not have the policy that protected the keys",
    )
    add_option(parser, "--dry-run", "print what would happen, but write nothing")
    parser.examples = (
        "kvctl import data.jsonl",
        "kvctl import data.jsonl --dry-run",
        "kvctl import data.jsonl --allow-lower-revisions --ignore-policy",
        "kvctl import config.jsonl --strip-prefix=config/ --add-prefix=test/",
        'etcdctl get --prefix "" --write-out=json | kvctl import -',
    )


def run_import(options: argparse.Namespace) -> ExitCode:
    """Put the keys of a file. The exit code is 1 if it is damaged, or does not fit the cluster."""
    with interruptible():
        bulk = BulkPut(keep_existing=options.skip_existing, dry_run=options.dry_run)
        try:
            with _open_seekable(options.file) as file:
                key_filter = _import(file, bulk, options)
        except ImportFileError as error:
            return print_failure(f"{options.file}: {error}; {_describe_progress(bulk, options)}")
        except SignalInterrupt:
            print_message(f"interrupted; {_describe_progress(bulk, options)}; {RERUN_HINT}")
            raise
        except KvError as error:
            if (bulk.put_count or bulk.unknown_count) and not options.dry_run:
                error.set_progress(f"{_describe_progress(bulk, options)}; {RERUN_HINT}")
            raise
    _print_summary(bulk, key_filter, options)
    return ExitCode.SUCCESS


@contextmanager
def _open_seekable(path: str) -> Iterator[TextIO]:
    """Yield the text of a file. A pipe is copied, because only its end shows that it is complete.

    So is standard input that has been partly read, since text can only be rewound to its start.
    """
    with open_input(path) as file, SpooledTemporaryFile(MAX_SPOOLED_BYTES) as copy:
        if file.seekable() and not file.tell():
            with open_text(file) as text:
                yield text
            return
        with convert_os_errors("copy the input to", "a temporary file in $TMPDIR"):
            chunk = file.read(2 * MAX_LINE_LENGTH)
            read_file(open_text(BufferedReader(BytesIO(chunk))))  # refuse other formats at once
            while copy.write(chunk):
                if copy.tell() > MAX_PIPED_BYTES:
                    raise ImportFileError(f"more than {MAX_PIPED_BYTES} bytes; save them in a file")
                chunk = file.read(MAX_LINE_LENGTH)
            copy.seek(0)
        yield open_text(BufferedReader(cast("RawIOBase", copy)))


def _import(file: TextIO, bulk: BulkPut, options: argparse.Namespace) -> KeyFilter:
    """Check the whole file, and then import it."""
    total = 0
    with progress("kvctl: checked") as show:
        for _, records in _group_by_namespace(read_file(file)[1], options):
            for batch in _batches(_pairs_to_put(records, _new_filter(options), options)):
                total += len(batch)
                show(format_key_count(total))
    file.seek(0)
    all_records = _read_for_target(file, options)
    key_filter = _new_filter(options)
    with progress("kvctl: compared" if options.dry_run else "kvctl: imported") as show:
        for namespace, records in _group_by_namespace(all_records, options):
            pairs = _pairs_to_put(records, key_filter, options)
            with open_store(options, namespace=namespace) as store:
                bulk.run(store, _batches(pairs), lambda count: show(f"{count} of {total} keys"))
    return key_filter


def _read_for_target(file: TextIO, options: argparse.Namespace) -> Iterator[KeyRecord]:
    """Return the records of a file, after checking that the cluster fits its origin."""
    origin, records = read_file(file)
    first = list(islice(records, 1))
    namespace, _ = next(_group_by_namespace(iter(first), options), (b"", None))
    with open_store(options, namespace=namespace) as store:
        check_target(origin, store, options)
    return chain(first, records)


def _new_filter(options: argparse.Namespace) -> KeyFilter:
    return KeyFilter(with_leased=options.include_leased)


def _group_by_namespace(
    records: Iterator[KeyRecord], options: argparse.Namespace
) -> Iterator[tuple[bytes, Iterator[KeyRecord]]]:
    """Yield each target namespace with its records, in the order of the file."""
    return groupby(_assign_namespaces(records, options), attrgetter("namespace"))


def _assign_namespaces(
    records: Iterator[KeyRecord], options: argparse.Namespace
) -> Iterator[KeyRecord]:
    """Yield the records with their target namespaces.

    With --namespace, all keys go into that namespace. The file must then have only one namespace,
    or keys from different ones could overwrite each other.
    """
    if options.namespace is None:
        yield from records
        return
    first: bytes | None = None
    for record in records:
        if first is None:
            first = record.namespace
        if record.namespace != first:
            raise ImportFileError(
                f"{record.location}: the file has keys of several namespaces; to restore each key "
                "to its own, import without --namespace"
            )
        yield record._replace(namespace=os.fsencode(options.namespace))


def _pairs_to_put(
    records: Iterator[KeyRecord], key_filter: KeyFilter, options: argparse.Namespace
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys to put, with their new prefix, and their values."""
    strip, add = os.fsencode(options.strip_prefix or ""), os.fsencode(options.add_prefix or "")
    for record in records:
        if not record.key.startswith(strip):
            raise ImportFileError(
                f"{record.location}: the key does not begin with {options.strip_prefix}"
            )
        try:
            key = checked_key(add + record.key[len(strip) :])
            value = checked_value(record.value)
        except (InvalidRequestError, SizeLimitError) as error:
            raise ImportFileError(f"{record.location}: {error}") from None
        if key_filter.accepts(key, has_lease=record.has_lease):
            yield key, value


def _describe_progress(bulk: BulkPut, options: argparse.Namespace) -> str:
    if bulk.unknown_count:
        unknown = f"{bulk.unknown_count} more may have been imported"
        return f"imported {format_key_count(bulk.put_count)} before that, and {unknown}"
    if options.dry_run or not bulk.put_count:
        return "nothing was imported"
    return f"imported {format_key_count(bulk.put_count)} before that"


def _print_summary(bulk: BulkPut, key_filter: KeyFilter, options: argparse.Namespace) -> None:
    fields = {
        "imported": bulk.put_count,
        "unchanged": bulk.unchanged_count,
        "kept": bulk.kept_count,
        "left_out": key_filter.skipped_leased + key_filter.skipped_locks,
        "dry_run": options.dry_run,
    }
    verb = "would import" if options.dry_run else "imported"
    text = f"{verb} {format_key_count(bulk.put_count)}"
    if bulk.unchanged_count:
        text += f"; {bulk.unchanged_count} have the same value already"
    if bulk.kept_count:
        text += f"; kept {bulk.kept_count} that exist with another value"
    print_result(options, fields, text)
    key_filter.report()


type Batch = dict[bytes, bytes]
type Pending = deque[tuple[Future[None], Batch]]

MAX_PENDING_BATCHES: Final = 8
"""Maximum number of batches that are sent at the same time."""

MAX_BATCH_KEYS: Final = kv.KV_TXN_MAX - 8
"""Maximum number of keys in a batch. With the data in etcd, a session needs some operations."""

MAX_BATCH_BYTES: Final = 1 << 20
"""Maximum bytes of keys and values in a batch, unless it is a single key."""


def _batches(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[Batch]:
    """Group keys and values so that each batch fits a transaction."""
    batch: Batch = {}
    size = 0
    for key, value in pairs:
        size += len(key) + len(value)
        if batch and (len(batch) == MAX_BATCH_KEYS or size > MAX_BATCH_BYTES or key in batch):
            yield batch
            batch, size = {}, len(key) + len(value)
        batch[key] = value
    if batch:
        yield batch


class BulkPut:
    """An import that puts only keys whose value differs, so that repeating it changes nothing.

    `unchanged_count` counts the keys that already had the new value. `kept_count` counts those with
    another value that were left alone because of `keep_existing`. `unknown_count` counts those that
    were sent, but whose outcome is unknown. With `dry_run`, nothing is put.
    """

    def __init__(self, *, keep_existing: bool, dry_run: bool) -> None:
        self._keep_existing = keep_existing
        self._dry_run = dry_run
        self._mutex = signal_safe(Lock())
        self.put_count = 0
        self.unchanged_count = 0
        self.kept_count = 0
        self.unknown_count = 0

    def run(
        self, store: LowLevelStore, batches: Iterable[Batch], progress: Callable[[int], object]
    ) -> None:
        """Put all batches into a store. Batches with a key in common are put in order.

        `progress` is called with the number of processed keys. After an error, the pending batches
        are finished and counted first. Raises `KvError`, and the errors of `batches`.
        """
        pending: Pending = deque()
        with ThreadPoolExecutor(MAX_PENDING_BATCHES) as pool:
            try:
                for batch in batches:
                    while len(pending) == MAX_PENDING_BATCHES or any(
                        not batch.keys().isdisjoint(earlier) for _, earlier in pending
                    ):
                        future, _ = pending.popleft()
                        future.result()
                        progress(self.put_count + self.unchanged_count + self.kept_count)
                    pending.append((pool.submit(self._put, store, batch), batch))
            except Exception:
                _wait_for_all(pending)
                raise
            _wait_for_all(pending)

    def _put(self, store: LowLevelStore, batch: Batch) -> None:
        """Put the keys whose values differ. Start over if another client creates one first."""
        while True:
            existing = _read_existing(store, batch)
            # A key with a lease is put again so that it no longer expires, unless it must be kept.
            unchanged = {
                key
                for key, item in existing.items()
                if item.value == batch[key] and (self._keep_existing or not item.lease)
            }
            kept = existing.keys() - unchanged if self._keep_existing else set()
            keys = [key for key in batch if key not in unchanged and key not in kept]
            if not keys or self._dry_run or self._commit(store, batch, keys):
                break
        with self._mutex:
            self.put_count += len(keys)
            self.unchanged_count += len(unchanged)
            self.kept_count += len(kept)

    def _commit(self, store: Store, batch: Batch, keys: list[bytes]) -> bool:
        """Put keys; return False if another client has just created one that must be kept."""
        txn = store.txn()
        for key in keys:
            if self._keep_existing:
                txn.when(key, create_revision=0)
            txn.then.put(key, batch[key])
        self._add_unknown(len(keys))
        try:
            succeeded = txn.commit().succeeded
        except KvError as error:
            if not error.may_have_executed:
                self._add_unknown(-len(keys))
            raise
        self._add_unknown(-len(keys))
        return succeeded

    def _add_unknown(self, count: int) -> None:
        with self._mutex:
            self.unknown_count += count


def _read_existing(store: LowLevelStore, batch: Batch) -> dict[bytes, Item]:
    """Return the items that already exist for the keys of a batch.

    In a sorted file, the keys of a batch are neighbours, so one range contains them all. If its
    first page ends before the last of them, read the rest by their keys.
    """
    # The range must include the last key. `prefix_end` never makes a key that is too long.
    keys = validation.key_range(start=min(batch), end=prefix_end(max(batch)))
    try:
        page = store.run(reads.page(reads.range_op(keys, limit=2 * len(batch)), LINEARIZABLE))
    except PermissionDeniedError:  # the policy may allow these keys, but not those between them
        return {item.key: item for item in store.get_many(list(batch)) if item}
    items = {item.key: item for item in page.items if item.key in batch}
    if page.more:
        rest = [key for key in batch if key > page.items[-1].key]
        # Large values take long, and all keys of a call share one timeout.
        count = MAX_BATCH_BYTES // max(len(item.key) + len(item.value) for item in page.items) + 1
        for start in range(0, len(rest), count):
            items |= {i.key: i for i in store.get_many(rest[start : start + count]) if i}
    return items


def _wait_for_all(pending: Pending) -> None:
    for future, _ in pending:
        future.result()
