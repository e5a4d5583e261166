"""Parsing of the JSON that `kvctl txn` reads."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.client.calls import changes
from kvstore.errors import InvalidRequestError
from kvstore.kvctl.commands import txn
from tests.kvstore.changes import (
    compare,
    delete_op,
    interval,
    prefix,
    put_op,
    range_op,
    single,
    txn_op,
)

pytestmark = pytest.mark.core

ALL_FIELDS = """{
    "compare": [
        {"key": "user/1", "target": "value", "value": "two words"},
        {"key": {"base64": "/w=="}, "target": "lease", "relation": "!=", "lease": "ff"},
        {"key": "a", "end": "d", "target": "version", "relation": ">", "number": 2},
        {"key": "a", "from_key": true, "target": "create", "relation": "<", "number": 3},
        {"key": "a", "prefix": true, "target": "mod", "number": 0}
    ],
    "success": [
        {"put": {"key": "a", "value": "", "lease": "ff", "previous": true}},
        {"put": {"key": "a", "ignore_value": true, "ignore_lease": true}},
        {"del": {"key": "tmp/", "prefix": true, "previous": true}},
        {"del": {"all": true}}
    ],
    "failure": [
        {"get": {"key": "a", "end": "b", "limit": 2, "revision": 7}},
        {"get": {"key": "a", "keys_only": true}},
        {"get": {"key": "a", "prefix": true, "count": true}}
    ]
}"""


def test_parse_every_field() -> None:
    version, create, mod, lease = (
        kv.KV_TARGET_KEY_VERSION,
        kv.KV_TARGET_CREATE_REVISION,
        kv.KV_TARGET_MOD_REVISION,
        kv.KV_TARGET_LEASE,
    )
    assert txn.parse(ALL_FIELDS) == txn_op(
        put_op(b"a", lease=255, flags=kv.KV_PREVIOUS),
        put_op(b"a", flags=kv.KV_KEEP_VALUE | kv.KV_KEEP_LEASE),
        delete_op(prefix(b"tmp/"), kv.KV_PREVIOUS),
        delete_op(),
        compares=[
            compare(single(b"user/1"), kv.KV_TARGET_VALUE, value=b"two words"),
            compare(single(b"\xff"), lease, 255, relation=kv.KV_NOT_EQUAL),
            compare(interval(b"a", b"d"), version, 2, relation=kv.KV_GREATER),
            compare(interval(b"a", b""), create, 3, relation=kv.KV_LESS),
            compare(prefix(b"a"), mod),
        ],
        failure=[
            range_op(interval(b"a", b"b"), limit=2, revision=7),
            range_op(single(b"a"), want=kv.KV_WANT_KEYS),
            range_op(prefix(b"a"), want=kv.KV_WANT_COUNT),
        ],
    )


@pytest.mark.parametrize("text", ['value("a") = "1"\n\nput a 2\n\nget a\n', "", "put a 2"])
def test_error_for_other_format_has_example(text: str) -> None:
    with pytest.raises(InvalidRequestError) as exc_info:
        txn.parse(text)
    message, _, example = str(exc_info.value).partition(", such as ")
    assert message == "write the transaction in JSON"
    assert txn.parse(example).compares


INVALID_JSON = [
    ("{", "truncated"),
    ('{"compares": []}', "unknown field `compares`"),
    ('{"success": {}}', "Expected `array`, got `object` - at `$.success`"),
    ('{"success": [1]}', "`$.success[0]`"),
    ('{"success": [{"put": {"key": "k"}}]}', "success[0]: give either value or ignore_value"),
    ('{"success": [{"put": {"value": "v"}}]}', "field `key` - at `$.success[0].put`"),
    ('{"success": [{"get": {"key": 1}}]}', "`$.success[0].get.key`"),
    ('{"success": [{"get": {"key": {"base64": "%"}}}]}', "Invalid base64"),
    ('{"success": [{"get": {"key": "k", "limit": -1}}]}', ">= 0 - at `$.success[0].get.limit`"),
    ('{"success": [{"get": {"key": "k", "limit": true}}]}', "got `bool`"),
    (
        '{"success": [{"get": {"key": "k"}, "del": {"key": "k"}}]}',
        "success[0]: use exactly one of put",
    ),
    ('{"success": [{"del": {"key": "", "prefix": true}}]}', "success[0]: KEY is missing or empty"),
    ('{"success": [{"del": {"all": true, "end": "m"}}]}', "success[0]: --all deletes all keys"),
    ('{"compare": [], "success": [], "compare": []}', "the field 'compare' appears twice"),
    ('{"success": [{"del": {"key": "a", "key": "b"}}]}', "the field 'key' appears twice"),
    ('{"failure": [{"get": {"key": ""}}]}', "failure[0]: the key is empty"),
    ('{"compare": [{"key": "k", "target": "age", "number": 1}]}', "`$.compare[0].target`"),
    (
        '{"compare": [{"key": "k", "target": "mod", "value": "1"}]}',
        "compare[0]: to compare mod, give the field 'number' only",
    ),
    ("[" * 100_000, "Expected `object`"),
]


@pytest.mark.parametrize(("text", "message"), INVALID_JSON)
def test_error_names_field(text: str, message: str) -> None:
    with pytest.raises(InvalidRequestError) as exc_info:
        txn.parse(text)
    assert message in str(exc_info.value)


def test_long_transaction_gets_advice() -> None:
    operation = txn.parse(json.dumps({"failure": [{"get": {"key": "k"}}] * 129}))
    with pytest.raises(InvalidRequestError, match=r"has 129 .* 128; split it"):
        changes.txn(operation, "all")


@pytest.mark.deep
@given(st.text(max_size=40))
def test_random_text_raises_request_error(text: str) -> None:
    try:
        txn.parse(text)
    except InvalidRequestError:
        return
