"""`kvctl txn`, and the JSON format of transactions:

    {"compare": [{"key": "user/1", "target": "value", "relation": "=", "value": "bad"}],
     "success": [{"put": {"key": "a", "value": {"base64": "/w=="}}}, {"del": {"key": "b"}}],
     "failure": [{"get": {"key": "user/", "prefix": true}}]}

Keys and values are strings, or `{"base64": …}`. A comparison's operand goes in `value` for the
value target, in `lease` (a hex string) for the lease target, and in `number` for all others.
"""

import argparse
import json
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Struct, field

from _sunrpc_stdlib.text_files import TextError, check_text, decode_text, read_limited
from kvstore._generated import kv
from kvstore.client.base.validation import checked_value, key_range, range_to_delete
from kvstore.client.calls import changes, reads
from kvstore.client.results import TxnDelete, TxnPut, TxnRange, TxnResult
from kvstore.errors import InvalidRequestError, KvError, ProtocolError
from kvstore.item import Base64, bytes_of, to_int64
from kvstore.kvctl import format_change_result
from kvstore.kvctl.base.arguments import (
    CommandParser,
    add_durable_option,
    keys_to_delete,
    lease_id,
    open_input,
    selected_keys,
)
from kvstore.kvctl.base.connections import open_store
from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvctl.base.output import (
    item_as_json,
    print_items,
    print_message,
    write,
    write_json,
    write_table,
)

_Data = str | Base64
_Number = Annotated[int, Meta(ge=0)]


class _Keys(Struct, forbid_unknown_fields=True, kw_only=True):
    key: _Data
    end: _Data | None = None
    prefix: bool = False
    from_key: bool = False


class _Comparison(_Keys):
    target: Literal["value", "version", "create", "mod", "lease"]
    relation: Literal["=", "!=", "<", ">"] = "="
    value: _Data | None = None
    number: int | None = None
    lease: str | None = None


class _Put(Struct, forbid_unknown_fields=True, kw_only=True):
    key: _Data
    value: _Data | None = None
    lease: str = "0"
    previous: bool = False
    keep_value: bool = field(default=False, name="ignore_value")
    keep_lease: bool = field(default=False, name="ignore_lease")


class _Get(_Keys):
    limit: _Number = 0
    revision: _Number = 0
    keys_only: bool = False
    count: bool = False


class _Delete(_Keys):
    key: _Data | None = None  # type: ignore[assignment]  # omitted with `all`
    everything: bool = field(default=False, name="all")
    previous: bool = False


class _Operation(Struct, forbid_unknown_fields=True):
    put: _Put | None = None
    get: _Get | None = None
    delete: _Delete | None = field(default=None, name="del")


class _Transaction(Struct, forbid_unknown_fields=True):
    compare: tuple[_Comparison, ...] = ()
    success: tuple[_Operation, ...] = ()
    failure: tuple[_Operation, ...] = ()


EXAMPLE: Final = (
    '{"compare": [{"key": "a", "target": "value", "value": "1"}], '
    '"success": [{"put": {"key": "a", "value": "2"}}], "failure": [{"get": {"key": "a"}}]}'
)


def parse(text: str) -> kv.kv_txn_op:
    """Return the transaction. Raises `InvalidRequestError`, which names the field."""
    if text.strip()[:1] not in ("{", "["):  # perhaps etcdctl's own format
        raise InvalidRequestError(f"write the transaction in JSON, such as {EXAMPLE}")
    try:
        transaction = msgspec.json.decode(text, type=_Transaction)
        json.loads(text, object_pairs_hook=_reject_duplicates)  # msgspec keeps only the last one
    except msgspec.MsgspecError as error:
        raise InvalidRequestError(f"not a transaction in JSON: {error}") from None
    except RecursionError:
        raise InvalidRequestError("the JSON is nested too deeply") from None
    return kv.kv_txn_op(
        compares=tuple(_build_parts("compare", transaction.compare, _build_comparison)),
        success=tuple(_build_parts("success", transaction.success, _build_operation)),
        failure=tuple(_build_parts("failure", transaction.failure, _build_operation)),
    )


def _reject_duplicates(fields: list[tuple[str, object]]) -> None:
    names = set()
    for name, _ in fields:
        if name in names:
            raise InvalidRequestError(
                f"the field {name!r} appears twice in one object; remove one, or give each "
                "operation an object of its own"
            )
        names.add(name)


def _build_parts[Part, T](
    name: str, parts: Iterable[Part], build: Callable[[Part], T]
) -> Iterator[T]:
    """Yield `build(part)` for each part. Errors name the part, such as `success[0]`."""
    for index, part in enumerate(parts):
        try:
            yield build(part)
        except KvError as error:
            raise InvalidRequestError(f"{name}[{index}]: {error}") from None


def _decode_data(data: _Data | None) -> bytes | None:
    return None if data is None else bytes_of(data)


def _parse_lease(text: str) -> int:
    try:
        return lease_id(text)
    except argparse.ArgumentTypeError as error:
        raise InvalidRequestError(str(error)) from None


_TARGETS: Final = {
    "value": kv.KV_TARGET_VALUE,
    "version": kv.KV_TARGET_KEY_VERSION,
    "create": kv.KV_TARGET_CREATE_REVISION,
    "mod": kv.KV_TARGET_MOD_REVISION,
    "lease": kv.KV_TARGET_LEASE,
}
_RELATIONS: Final = changes.RELATIONS | {"=": kv.KV_EQUAL}


def _build_comparison(part: _Comparison) -> kv.kv_compare:
    operand = part.target if part.target in {"value", "lease"} else "number"
    operands = {"value": part.value, "lease": part.lease, "number": part.number}
    if [name for name, value in operands.items() if value is not None] != [operand]:
        raise InvalidRequestError(f"to compare {part.target}, give the field {operand!r} only")
    return kv.kv_compare(
        keys=_key_range(part),
        target=_TARGETS[part.target],
        relation=_RELATIONS[part.relation],
        number=(part.number or 0) if part.lease is None else to_int64(_parse_lease(part.lease)),
        value=checked_value(_decode_data(part.value) or b""),
    )


def _key_range(part: _Keys) -> kv.kv_key_range:
    key, end = _decode_data(part.key) or b"", _decode_data(part.end)
    return key_range(**selected_keys(key, end, prefix=part.prefix, from_key=part.from_key))


def _build_operation(part: _Operation) -> kv.kv_operation:
    match part.put, part.get, part.delete:
        case _Put() as put, None, None:
            return _build_put(put)
        case None, _Get() as get, None:
            want = kv.KV_WANT_KEYS if get.keys_only else kv.KV_WANT_ITEMS
            read = reads.range_op(
                _key_range(get),
                revision=get.revision,
                limit=min(get.limit, kv.KV_ITEMS_MAX),
                want=kv.KV_WANT_COUNT if get.count else want,
            )
            return kv.kv_operation_KV_OPERATION_RANGE(range=read)
        case None, None, _Delete() as delete:
            keys = keys_to_delete(
                _decode_data(delete.key),
                _decode_data(delete.end),
                prefix=delete.prefix,
                from_key=delete.from_key,
                everything=delete.everything,
            )
            deletion = changes.delete_op(range_to_delete(**keys), previous=delete.previous)
            return kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion)
    raise InvalidRequestError("use exactly one of put, get and del")


def _build_put(part: _Put) -> kv.kv_operation:
    if part.keep_value == (part.value is not None):
        raise InvalidRequestError("give either value or ignore_value")
    put = changes.put_op(
        _decode_data(part.key) or b"",
        _decode_data(part.value),
        lease=_parse_lease(part.lease),
        keep_value=part.keep_value,
        keep_lease=part.keep_lease,
        previous=part.previous,
    )
    return kv.kv_operation_KV_OPERATION_PUT(put=put)


READ_LIMIT = 8 << 20
"""Maximum size of the JSON in bytes: twice the request limit, to allow for escaping."""


def configure_txn(parser: CommandParser) -> None:
    """Add the arguments of `txn`."""
    parser.set_defaults(is_write=True)
    parser.add_argument(
        "file",
        metavar="FILE",
        nargs="?",
        default="-",
        help="file with the transaction, a JSON object (default: standard input)",
    )
    add_durable_option(parser)
    parser.examples = (
        "kvctl txn change.json",
        """echo '{"success": [{"put": {"key": "k", "value": "v"}}]}' | kvctl txn""",
    )


def run_txn(options: argparse.Namespace) -> ExitCode:
    """Run a transaction. The exit code is 1 if a comparison fails."""
    operation = parse(_read_text(options))
    with open_store(options) as store:
        result = store.run(changes.txn(operation, options.durable))
    if options.output == "json":
        write_json(_result_fields(result, operation))
    else:
        _print_result(result, operation, options)
    return ExitCode.SUCCESS if result.succeeded else ExitCode.NEGATIVE_RESULT


def _read_text(options: argparse.Namespace) -> str:
    with open_input(options.file) as file:
        if file.isatty():
            print_message(f"reading a transaction in JSON, such as {EXAMPLE}")
        try:
            return check_text(decode_text(read_limited(file, READ_LIMIT)))
        except TextError as error:
            raise InvalidRequestError(f"{options.file}: {error}") from None


def _results_with_wants(
    txn_result: TxnResult, operation: kv.kv_txn_op
) -> Iterator[tuple[TxnRange | TxnPut | TxnDelete, int]]:
    """Yield each result with a `KV_WANT_*` that says which parts to print.

    For a read, this is what the operation asked for; for a change, it is `KV_WANT_ITEMS`.
    """
    branch = operation.success if txn_result.succeeded else operation.failure
    if len(branch) != len(txn_result.results):
        raise ProtocolError(f"{len(txn_result.results)} results came for {len(branch)} operations")
    for result, step in zip(txn_result.results, branch, strict=True):
        if isinstance(step, kv.kv_operation_KV_OPERATION_RANGE):
            yield result, step.range.want
        else:
            yield result, kv.KV_WANT_ITEMS


def _print_result(
    txn_result: TxnResult, operation: kv.kv_txn_op, options: argparse.Namespace
) -> None:
    write(b"SUCCESS\n" if txn_result.succeeded else b"FAILURE\n")
    if options.output == "table":
        rows = [
            (number, *_result_row(result, want))
            for number, (result, want) in enumerate(_results_with_wants(txn_result, operation), 1)
        ]
        write_table(["OPERATION", "KIND", "RESULT"], rows)
        return
    for result, want in _results_with_wants(txn_result, operation):
        write(b"\n")
        if isinstance(result, TxnPut):
            write(format_change_result(txn_result.durable_nodes, txn_result.revision))
            if result.previous is not None:
                write(result.previous.value + b"\n")
        elif isinstance(result, TxnDelete):
            write(b"%d\n" % result.deleted)
            print_items(result.previous, options)
        elif want == kv.KV_WANT_COUNT:
            write(b"%d\n" % result.total)
        else:
            print_items(result.items, options, keys_only=want == kv.KV_WANT_KEYS)


def _result_row(result: TxnRange | TxnPut | TxnDelete, want: int) -> tuple[str, object]:
    if isinstance(result, TxnPut):
        return "put", "" if result.previous is None else result.previous.value
    if isinstance(result, TxnDelete):
        return "del", f"{result.deleted} deleted"
    if want == kv.KV_WANT_COUNT:
        return "get", result.total
    if want == kv.KV_WANT_KEYS:
        return "get", b" ".join(item.key for item in result.items)
    return "get", b" ".join(item.key + b"=" + item.value for item in result.items)


def _result_fields(txn_result: TxnResult, operation: kv.kv_txn_op) -> dict[str, Any]:
    return {
        "succeeded": txn_result.succeeded,
        "revision": txn_result.revision or None,
        "durable_nodes": txn_result.durable_nodes,
        "results": [
            _result_as_json(result, want)
            for result, want in _results_with_wants(txn_result, operation)
        ],
    }


def _result_as_json(result: TxnRange | TxnPut | TxnDelete, want: int) -> dict[str, Any]:
    if isinstance(result, TxnPut):
        return {"put": {"previous": result.previous and item_as_json(result.previous)}}
    if isinstance(result, TxnDelete):
        previous = [item_as_json(item) for item in result.previous]
        return {"del": {"deleted": result.deleted, "previous": previous}}
    if want == kv.KV_WANT_COUNT:
        return {"get": {"count": result.total}}
    keys_only = want == kv.KV_WANT_KEYS
    items = [item_as_json(item, keys_only=keys_only) for item in result.items]
    return {"get": {"items": items, "more": result.more}}
