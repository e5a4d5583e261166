"""Output of kvctl: plain text, JSON, tables, prompts, and messages about long waits."""

from __future__ import annotations

import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from _sunrpc_stdlib.cmdline import cell, progress, table
from kvstore.errors import InvalidRequestError
from kvstore.item import as_json
from kvstore.kvctl import escape

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable, Iterator, Sequence

    from kvstore.item import Item

is_escaping = False
"""True if standard output is a terminal, and `--raw` is not given. Set before each command."""


def write(data: bytes) -> None:
    """Print bytes, which are escaped only for a terminal."""
    sys.stdout.buffer.write(escape(data) if is_escaping else data)


def flush() -> None:
    """Write buffered output now, because more may come much later."""
    sys.stdout.buffer.flush()


def write_line(text: str) -> None:
    """Print a line, and flush the output."""
    write(text.encode("utf-8", "surrogateescape") + b"\n")
    flush()


def print_message(text: object) -> None:
    """Print a message on standard error. If that fails, the exit code still tells the outcome."""
    with suppress(OSError):
        sys.stderr.write(escape(f"kvctl: {text}\n".encode(errors="backslashreplace")).decode())
        sys.stderr.flush()


def format_key_count(count: int) -> str:
    """Return "1 key", "2 keys" and so on."""
    return "1 key" if count == 1 else f"{count} keys"


def format_lease_id(lease: int) -> str:
    """Return a lease id as kvctl prints and accepts it."""
    return f"{lease:016x}"


def item_as_json(item: Item, *, keys_only: bool = False) -> dict[str, Any]:
    """Convert an item to JSON fields."""
    fields = {
        "key": as_json(item.key),
        "value": as_json(item.value),
        "create_revision": item.create_revision,
        "mod_revision": item.mod_revision,
        "key_version": item.key_version,
        "lease": format_lease_id(item.lease) if item.lease else None,
    }
    return {k: v for k, v in fields.items() if k != "value"} if keys_only else fields


def write_json(value: Any) -> None:
    """Print one JSON value on one line."""
    import json

    write(json.dumps(value, ensure_ascii=False, default=as_json).encode() + b"\n")


def write_json_list(values: Iterable[Any]) -> None:
    """Print a JSON list, one `json_line` per element. Print each as soon as it is known."""
    opening = b"["
    for value in values:
        write(opening + b"\n  " + json_line(value))
        opening = b","
    write(b"[]\n" if opening == b"[" else b"\n]\n")


def json_line(value: Any) -> bytes:
    """Return the text that `write_json` prints for a value, several times as fast.

    The value must contain no bytes and no floats, because msgspec writes those differently.
    """
    return msgspec.json.format(msgspec.json.encode(value), indent=0)  # adds spaces after , and :


def write_pairs(pairs: Iterable[tuple[str, Any]]) -> None:
    """Print names and values, one pair per line."""
    for name, value in pairs:
        write(f"{name}: {cell(value)}\n".encode())


def print_result(options: argparse.Namespace, fields: dict[str, Any], text: str) -> None:
    """Print `fields` if the output format is JSON, and otherwise the line `text`."""
    if options.output == "json":
        write_json(fields)
    else:
        write_line(text)


def print_items(
    items: Iterable[Item], options: argparse.Namespace, *, keys_only: bool = False
) -> None:
    """Print items in the format that the options select."""
    keys_only = keys_only or getattr(options, "keys_only", False)
    values_only = getattr(options, "print_value_only", False)
    if options.output == "json":
        write_json_list(item_as_json(item, keys_only=keys_only) for item in items)
    elif options.output == "table":
        rows = (item_as_json(item) | {"key": item.key, "value": item.value} for item in items)
        write_columns(_KEY_COLUMNS if keys_only else _COLUMNS, rows)
    else:
        for item in items:
            if not values_only:
                write(item.key + b"\n")
            if not keys_only:
                write(item.value + b"\n")


_COLUMNS: Final = ("key", "value", "create_revision", "mod_revision", "key_version", "lease")
_KEY_COLUMNS: Final = tuple(name for name in _COLUMNS if name != "value")


def column_titles(names: Iterable[str]) -> list[str]:
    """Return the titles of columns: the names of the JSON fields in capitals."""
    return [name.upper().replace("_", " ") for name in names]


def write_table(titles: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print rows in aligned columns."""
    write(table(titles, rows).encode() + b"\n")


def write_columns(columns: Sequence[str], rows: Iterable[dict[str, Any]]) -> None:
    """Write a table with these fields of each row."""
    write_table(column_titles(columns), ([row.get(name) for name in columns] for row in rows))


def print_node_results(results: list[dict[str, Any]], output: str, columns: Sequence[str]) -> None:
    """Print a table with a row for each node, or all their fields as JSON."""
    if output == "json":
        write_json(results)
    else:
        write_columns(columns, results)


def confirm(question: str, *, yes: bool) -> bool:
    """Return whether the user confirms; with `yes`, do not ask.

    Raises `InvalidRequestError` if there is no terminal to ask on.
    """
    if yes:
        return True
    if not sys.stdin.isatty():
        reason = "there is no terminal to ask for confirmation; to continue without it, use --yes"
        raise InvalidRequestError(reason)
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    return sys.stdin.readline().strip().lower() in {"y", "yes"}


_WAIT_MESSAGE_DELAY: Final = 1.0
"""Seconds after which `show_waiting` prints its message."""


@contextmanager
def show_waiting(target: str) -> Iterator[None]:
    """Show "waiting for `target`" if the block takes longer than a second."""
    if not sys.stderr.isatty():
        yield
        return
    from threading import Timer

    with progress("kvctl: waiting for") as show:
        timer = Timer(_WAIT_MESSAGE_DELAY, show, (cell(target),))
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
