"""Each limit in sizing.md has the value of the code, and a test that goes beyond it."""

import re
from pathlib import Path

import pytest

from kvstore._generated import admin, kv
from kvstore.client.base import validation
from kvstore.kvctl.commands import import_, txn
from kvstore.kvd.access import toml_text
from kvstore.kvd.api.http import http2, messages, quotas, requests
from kvstore.kvd.config import MAX_WATCHES, NodeConfig
from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
from kvstore.kvd.mvcc import command_results
from kvstore.kvd.server import event_loop, http_listener, options_file, rpc_server
from kvstore.kvd.service import forwarding
from kvstore.kvd.service.limits import Limit
from kvstore.kvd.service.watch_quota import CALLER_SHARE
from rpcgen_py.runtime.transport.server.limits import Limits
from rpcgen_py.runtime.transport.sockets.system import MIN_PROGRESS
from tests.kvstore.kvd.limits.page import ROWS, SECTION, documented, numbers_in

CONFIG, OPTIONS = NodeConfig(node_id=1, data_dir=Path()), ReplicaOptions(node_id=1)

LIMITS: dict[str, tuple[object, ...]] = {
    "a key": ("test_oversized_field_gets_garbage_args", kv.KV_KEY_MAX),
    "a value": ("test_oversized_field_gets_garbage_args", kv.KV_VALUE_MAX),
    "a transaction": ("test_longer_transaction_is_rejected", kv.KV_TXN_MAX),
    "a request": ("test_request_size_is_limited", kv.KV_REQUEST_MAX),
    "a write": ("test_change_of_more_keys_is_rejected", kv.KV_CHANGE_KEYS_MAX),
    "a lease": ("test_keys_of_a_lease_are_limited", command_results.LEASE_KEYS_MAX),
    "a policy": ("test_file_size_is_limited", admin.ADMIN_POLICY_MAX, toml_text.MAX_DEPTH),
    "an options file or a login": ("test_file_size_is_limited", options_file.MAX_FILE_SIZE),
    "a transaction in JSON": ("test_endless_input_is_refused", txn.READ_LIMIT),
    "an import": ("test_piped_import_is_limited", import_.MAX_LINE_LENGTH, import_.MAX_PIPED_BYTES),
    "a TTL": ("test_value_is_kept_or_refused", 0.001, command_results.LEASE_TTL_MAX_MS / 1000),
    "a maximum age": ("test_value_is_kept_or_refused", 0.001, validation.MAX_AGE),
    "calls_per_connection": (
        "test_calls_of_a_connection_wait",
        rpc_server.MAX_CALLS_PER_CONNECTION,
    ),
    "calls": ("test_calls_of_all_connections_wait", rpc_server.MAX_CALLS),
    "call_bytes": ("test_large_calls_wait", rpc_server.MAX_BYTES),
    "forwarded_calls": (
        "test_excess_calls_wait_until_their_deadline",
        forwarding.MAX_CALLS,
        forwarding.MAX_CALLS_PER_CONNECTION,
    ),
    "range writes and lease revocations": (
        "test_scanning_changes_do_not_block_others",
        CONFIG.max_scanning_changes,
    ),
    "writes in the log": (
        "test_changes_wait_for_room_in_the_log",
        OPTIONS.max_in_log,
        OPTIONS.max_backlog_bytes,
    ),
    "leases": ("test_excess_lease_is_rejected", command_results.LEASES_MAX),
    "watches": ("test_excess_watch_is_rejected", MAX_WATCHES, MAX_WATCHES * CALLER_SHARE),
    "sessions": (
        "test_new_session_replaces_the_idlest",
        command_results.SESSIONS_MAX,
        command_results.RESULT_BYTES_MAX,
    ),
    "connections": ("test_new_connection_replaces_the_idlest", event_loop.MAX_CONNECTIONS),
    "incomplete_call_bytes": ("test_largest_incomplete_call_is_dropped", rpc_server.MAX_BYTES),
    "unread_reply_bytes": ("test_client_with_most_unread_replies_is_dropped", rpc_server.MAX_BYTES),
    "memory": ("test_writes_are_rejected_when_memory_is_full",),
    "a call without a deadline": ("test_call_without_a_deadline_ends", CONFIG.default_deadline),
    "any call": ("test_longer_deadline_is_shortened", CONFIG.max_deadline),
}
"""For each row: the test that reaches the limit, and its numbers in the code."""


def test_each_row_has_a_test() -> None:
    assert {name.strip("`") for name in ROWS} == LIMITS.keys()
    sources = "".join(
        file.read_text("utf-8") for file in Path(__file__).parents[2].rglob("test_*.py")
    )
    assert {test for test, *_ in LIMITS.values()} <= set(re.findall(r"def (test_\w+)", sources))


@pytest.mark.parametrize("name", LIMITS)
def test_row_has_the_numbers_of_the_code(name: str) -> None:
    assert documented(name) == LIMITS[name][1:]


def test_http_port_has_the_numbers_of_the_code() -> None:
    (text,) = re.findall(r"In addition:\n(.*?)\n\n\[", SECTION, re.DOTALL)
    limits = Limits(max_connections=1, max_queued=1, max_record=1, max_buffered=1)
    assert numbers_in(text) == (
        http2.MAX_STREAMS,
        messages.MAX_HEADERS,
        messages.MAX_HEAD,
        messages.MAX_BODY,
        rpc_server.MAX_BYTES // http2.WAITING_DIVISOR,
        http_listener.IDLE_TIMEOUT,
        MIN_PROGRESS,
        limits.send_timeout,
        requests.MAX_BACKLOG,
        rpc_server.MAX_BYTES // quotas.UNTRUSTED_DIVISOR,
        quotas.RESERVED_CONNECTIONS,
    )


def test_history_has_the_numbers_of_the_code() -> None:
    (line,) = re.findall(r"\*\*History.*", SECTION)
    assert numbers_in(line) == (CONFIG.kept_revisions, CONFIG.kept_bytes)


def test_named_rows_are_those_of_the_metric() -> None:
    assert {name for name in ROWS if "`" in name} == {f"`{limit.label}`" for limit in Limit}
