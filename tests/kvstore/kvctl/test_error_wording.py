"""Errors are data: nothing that a node or a client decides depends on the wording of a message.

Each case runs against the real service and state machine, with the nodes' own messages, with
nonsense, and with a text that is made to mislead. The results may differ only in that text.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.access.policy import parse_policy
from kvstore.kvd.engine.errors import deadline_error, no_quorum_error, no_space_error
from kvstore.kvd.engine.results import MemberView
from kvstore.kvd.mvcc import leases
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service.limits import Limit, reached_counts
from tests.kvstore.client.fake_cluster import Cluster, Node
from tests.support.environment.network_namespaces import run_in_process

pytestmark = pytest.mark.core

MISLEADING = (
    "lease 12 is lost; nothing was changed; the change may still happen; the policy does not let a "
    "caller without a name in, or see kvctl health"
)
UNCHANGED = "nothing was changed"
UNKNOWN = "the change may have happened, or may still happen: check before you retry"
SEE_HEALTH = "for details, see kvctl health"
LOG_IN = "log in with --user=NAME or --auth=sys, or as an operator with --cluster-key-file"
LOST_MAJORITY = [
    MemberView(node, f"host{node}:9001", voter=True, reachable=node == 1, match_index=0)
    for node in (1, 2, 3)
]


class Messages:
    """The messages of all errors that nodes have created."""

    def __init__(self) -> None:
        self.texts: set[str] = set()

    def mask(self, output: str) -> str:
        """Replace the nodes' messages in a client's output with MESSAGE."""
        for text in self.texts:
            output = output.replace(text, "MESSAGE")
        return output


@pytest.fixture(params=[None, "blah", MISLEADING], ids=["own", "nonsense", "misleading"])
def messages(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Messages:
    """Replace each message where the node creates it, so that the node itself cannot rely on it."""
    messages, initialize = Messages(), RequestError.__init__

    def reword(error: RequestError, code: int, message: str, *args: Any, **fields: Any) -> None:
        initialize(error, code, request.param or message, *args, **fields)
        messages.texts.add(error.message)

    monkeypatch.setattr(RequestError, "__init__", reword)
    return messages


@contextmanager
def running_node(prepare: Callable[[Node], object]) -> Iterator[Node]:
    with Cluster(size=1) as cluster:
        (node,) = cluster.nodes
        prepare(node)
        yield node


def fail_with(make_error: Callable[..., RequestError], *args: Any, **fields: Any) -> Any:
    """Return a function that makes a node fail all calls except for opening a session."""

    def prepare(node: Node) -> None:
        error = make_error(*args, **fields)
        error.retry_after_ms = 3_600_000  # so that clients give up at once

        def fail(*_: object) -> None:
            raise error

        node.engine.result = node.engine.start_get = fail  # type: ignore[assignment,method-assign]

    return prepare


def deny_all(node: Node) -> None:
    node._set_policy(parse_policy("", revision=1))  # noqa: SLF001 (the fake has no log)


class Case(NamedTuple):
    """A failed put: what Python raises, what follows the message, and how kvctl exits."""

    prepare: Callable[[Node], object]
    error_class: type[errors.KvError]
    may_have_executed: bool
    ending: str
    exit_code: int
    kvctl_hint: str = ""


fail_unknown = partial(fail_with, executed=kv.KV_EXECUTED_UNKNOWN)
NO_MAJORITY = fail_with(no_quorum_error, LOST_MAJORITY)
CASES = {
    "no majority": Case(NO_MAJORITY, errors.NoQuorumError, False, f"{UNCHANGED}; {SEE_HEALTH}", 3),
    "majority lost": Case(
        fail_unknown(no_quorum_error, LOST_MAJORITY),
        errors.NoQuorumError, True, f"{UNKNOWN}; {SEE_HEALTH}", 3,
    ),
    "election": Case(fail_with(no_quorum_error, []), errors.NoQuorumError, False, UNCHANGED, 3),
    "deadline": Case(
        fail_unknown(deadline_error, "waiting"), errors.DeadlineExceededError, True, UNKNOWN, 3
    ),
    "result lost": Case(
        fail_with(deadline_error, "reading the result", executed=kv.KV_EXECUTED_YES),
        errors.DeadlineExceededError, True, "the change was made", 3,
    ),
    "full disk": Case(fail_with(no_space_error, "full"), errors.NoSpaceError, False, UNCHANGED, 3),
    "anonymous": Case(deny_all, errors.PermissionDeniedError, False, UNCHANGED, 4, f"; {LOG_IN}"),
    "other denial": Case(
        fail_with(RequestError, kv.KV_DENIED, "not a matter of the policy"),
        errors.PermissionDeniedError, False, UNCHANGED, 4,
    ),
}  # fmt: skip


def kvctl(node: Node, messages: Messages, *words: str) -> tuple[int, str]:
    result = run_in_process(PROGRAM.run, f"--server={node.address}", *words)
    return result.returncode, messages.mask(result.stdout + result.stderr)


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_failed_write(case: Case, messages: Messages) -> None:
    with running_node(case.prepare) as node, kvstore.connect(node.address, timeout=60) as store:
        with pytest.raises(case.error_class) as excinfo:
            store.put("k", "v")
        result = kvctl(node, messages, "put", "k", "v")
    assert excinfo.value.may_have_executed == case.may_have_executed
    assert messages.mask(str(excinfo.value)) == f"MESSAGE; {case.ending}"
    assert result == (case.exit_code, f"kvctl: MESSAGE; {case.ending}{case.kvctl_hint}\n")


def test_failed_read_has_no_outcome(messages: Messages) -> None:
    with running_node(NO_MAJORITY) as node:
        assert kvctl(node, messages, "get", "k") == (3, f"kvctl: MESSAGE; {SEE_HEALTH}\n")
        code, output = kvctl(node, messages, "health", "--output=json")
    assert (code, json.loads(output)[0]["error"]) == (3, "MESSAGE")


def test_lease_is_named_as_each_client_writes_it(messages: Messages) -> None:
    prepare = fail_with(leases.foreign_lease_error, 0xDEAD)
    with running_node(prepare) as node, kvstore.connect(node.address, timeout=60) as store:
        with pytest.raises(errors.PermissionDeniedError) as excinfo:
            store.put("k", "v", lease=0xDEAD)
        result = kvctl(node, messages, "lease", "revoke", "dead")
    assert excinfo.value.lease == 0xDEAD
    assert messages.mask(str(excinfo.value)) == f"lease 57005: MESSAGE; {UNCHANGED}"
    assert result == (4, f"kvctl: lease 000000000000dead: MESSAGE; {UNCHANGED}\n")


@pytest.mark.parametrize("name", ["anonymous", "no majority"])
def test_health_warns_of_plain_tcp_only_under_a_policy(name: str, messages: Messages) -> None:
    with running_node(CASES[name].prepare) as node:
        _, output = kvctl(node, messages, "health", "--output=json")
    assert (f"kvctl: warning: {node.address}: " in output) == (name == "anonymous")


def test_limit_of_leases_is_counted(messages: Messages, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "LEASES_MAX", 0)
    old_count = reached_counts[Limit.LEASES]
    with running_node(lambda _: None) as node, kvstore.connect(node.address, timeout=60) as store:
        with pytest.raises(errors.LeaseNotFoundError) as excinfo:  # another rejection
            store.put("k", "v", lease=7)
        assert kvctl(node, messages, "lease", "grant", "60")[0] == 2
    assert reached_counts[Limit.LEASES] == old_count + 1
    assert excinfo.value.lease == 7  # it has come through the state machine's result
