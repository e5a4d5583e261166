"""The tables of procedures and commands are complete, and say what the state machine really does.

`make check` runs these tests. They find a new procedure by themselves; see
.github/CONTRIBUTING.md.
"""

import ast
import re
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest
from msgspec import structs

import kvstore
from kvstore._generated import admin, kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.access.policy import Operation
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc import log_commands
from kvstore.kvd.mvcc.command_results import CommandResult, ErrorResult, items_of
from kvstore.kvd.mvcc.keyspace import bounds, covers
from kvstore.kvd.mvcc.log_commands import CLIENT_KINDS, KINDS, KeyChange, KeyKind
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.service import procedures
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.requests import reply_header, to_kv_error
from tests.kvstore.changes import grant, put
from tests.kvstore.kvd.access import requests as random_requests
from tests.kvstore.kvd.engine.etcd.both_engines import calls as random_calls
from tests.kvstore.kvd.mvcc.state_machines import NO_LEASE, apply, content, key_changes_by_kind
from tests.kvstore.kvd.service.calls import KEY_WRITES, PROCEDURES, arguments
from tests.kvstore.kvd.service.fake_node import FakeNode

PACKAGE = Path(kvstore.__file__).parent
ARMS = {arm.kind: arm for arm in get_args(commands.command_change)}
ROWS = {spec.procedure.name: spec for spec in procedures.TABLE}
CHANGES = [name for name, spec in ROWS.items() if spec.change is not None]
_ARM = re.compile(r"(?!trace\.)[\w.]+\(")
"""The pattern of a class, other than an event of the Raft core, whose set is open."""
HARMLESS_TO_REPEAT = {"KV_COMPACT", "KV_LEASE_KEEPALIVE"}
LAST_OF_LEVEL_1 = commands.COMMAND_TIME
LEASE = 6
"""The lease that exists in every trial."""


@pytest.mark.parametrize("kind", ARMS, ids=lambda kind: ARMS[kind].__name__)
def test_kind_of_command_has_a_row(kind: int) -> None:
    assert kind in KINDS, "add a row to KINDS in log_commands.py"
    assert isinstance(KINDS[kind], KeyKind) == (ARMS[kind] in get_args(KeyChange))


def test_each_later_kind_has_a_feature_level_of_its_own() -> None:
    """A node of an earlier release would stop at the new kind, if a leader proposed it."""
    levels = [KINDS[kind].level for kind in sorted(ARMS) if kind >= LAST_OF_LEVEL_1]
    assert levels == sorted(set(levels)), "give the new row a level above all others"


def test_each_command_of_a_client_has_a_procedure_and_a_result() -> None:
    sent = {_change(name).kind for name in CHANGES}
    assert sent == CLIENT_KINDS, "only a client's commands are protected by its session"
    results = {arm.kind for arm in get_args(commands.command_result)}
    assert results - {commands.RESULT_REFUSED} == sent, "see command_result in command.x"


@pytest.mark.parametrize("name", PROCEDURES)
def test_procedure_has_a_row_a_handler_and_a_client(name: str) -> None:
    assert name in ROWS, "add a row to procedures.py"
    assert name in vars(KvService), "add it to KvService"
    client = "".join(path.read_text() for path in (PACKAGE / "client").rglob("*.py"))
    assert f"KV_V1.{name}" in client, "add a method to client/async_store.py"


def test_random_policies_cover_every_procedure() -> None:
    advice = "add it to WEIGHTS, `request` and `needs_of` in tests/kvstore/kvd/access/requests.py"
    assert random_requests.WEIGHTS.keys() == PROCEDURES.keys(), advice


def test_comparison_of_engines_covers_every_procedure() -> None:
    assert random_calls.WEIGHTS.keys() == PROCEDURES.keys(), (
        "add it to WEIGHTS and `_arguments` in tests/kvstore/kvd/engine/etcd/both_engines/calls.py"
        ", or give it the weight 0 if etcd doesn't support it"
    )


def test_random_commands_include_every_write_of_keys() -> None:
    kinds = {arm.kind for arm in get_args(KeyChange)}
    advice = "add it to state_machines.py and reference_store.py in tests/kvstore/kvd/mvcc"
    assert key_changes_by_kind(NO_LEASE).keys() == kinds, advice


def test_admin_procedures_have_rows() -> None:
    names = {procedure.name for procedure in admin.ADMIN_V1.procedures}
    assert names - ROWS.keys() == {"ADMIN_CHALLENGE", "ADMIN_PROVE"}  # these have no header


@pytest.mark.parametrize("name", ROWS)
def test_row_has_the_types_of_its_procedure(name: str) -> None:
    spec = ROWS[name]
    result = spec.error_result(kv.KV_BUSY, to_kv_error(NodeError(kv.KV_BUSY, "busy")))
    reply = spec.reply(reply_header(FakeNode(), age_ms=0), result)
    data = spec.procedure.pack_result(reply, 100)
    assert spec.procedure.unpack_result(data, 0, len(data), 100) == (reply, len(data))


# ---------------------------------------------------------------------- what changes really do


class Trial(NamedTuple):
    """A state after a change in session 5, with the change's result and the items that it wrote."""

    state: StateMachine
    result: CommandResult
    written: list[kv.kv_item]


def _change(name: str, arg: Any = None) -> Any:
    change = ROWS[name].change
    assert change is not None
    return change.command(arg or arguments(name))


def _with_lease(value: Any) -> Any:
    """Return a copy of some arguments in which every field for a lease's id is `LEASE`."""
    if isinstance(value, tuple):
        return tuple(map(_with_lease, value))
    fields = {
        name: LEASE if "lease" in name and type(field) is int else _with_lease(field)
        for name in getattr(value, "__struct_fields__", ())
        if (field := getattr(value, name)) is not None
    }
    return structs.replace(value, **fields) if fields else value


def _opaques(value: object) -> set[bytes]:
    if isinstance(value, bytes):
        return {value} - {b""}
    parts = [getattr(value, field) for field in getattr(value, "__struct_fields__", ())]
    return set().union(*map(_opaques, value if isinstance(value, tuple) else parts))


def _trials(change: commands.command_change, value: bytes = b"1", lease: int = 0) -> list[Trial]:
    """Apply a change where none, one or all of its keys exist. Return the states that take it."""
    keys, trials = _opaques(change), []
    for existing in (set(), *({key} for key in sorted(keys)), keys):
        state = StateMachine()
        apply(state, grant(LEASE, 4000))
        for key in (*[b"other"] * 5, *sorted(existing)):
            apply(state, put(key, value, lease=lease))
        written: list[kv.kv_item] = []
        state.store.on_change = lambda _, items, written=written: written.extend(items)
        result = apply(state, change, session=5, sequence=1)
        if not isinstance(result, ErrorResult):
            trials.append(Trial(state, result, written))
    assert trials, f"{result}; add valid arguments to DEFAULTS in calls.py"
    return trials


@pytest.mark.parametrize("name", CHANGES)
def test_repeated_change_is_applied_once_also_after_a_restart(name: str) -> None:
    change, spec = _change(name), ROWS[name].change
    for state, result, _ in _trials(change):
        assert spec is not None
        assert spec.result(result, 1).code == kv.KV_OK
        restored = StateMachine.restore([content(state)])
        assert apply(restored, change, session=5, sequence=1) == result
        assert restored.revision == state.revision


@pytest.mark.parametrize("name", CHANGES)
def test_row_of_a_command_names_what_it_writes(name: str) -> None:
    change = _change(name)
    log_commands.check_change(change)
    touched = log_commands.touched_keys(change)
    for _, _, written in _trials(change):
        keys = {item.key for item in written}
        assert touched is None or keys <= set(touched), f"as_txn in log_commands.py lacks {keys}"
        if any(item.key_version for item in written):
            assert log_commands.takes_space(change), "as_txn must have a put"


@pytest.mark.parametrize("name", CHANGES)
def test_change_needs_rights_on_what_it_writes_and_returns(name: str) -> None:
    rights = ROWS[name].rights
    assert rights is not None
    needed = [(operation, bounds(keys)) for operation, keys in rights(arguments(name)) if keys]
    for _, result, written in _trials(_change(name)):
        for operation, items in ((Operation.WRITE, written), (Operation.READ, items_of(result))):
            spans = [span for right, span in needed if right is operation]
            for item in items:
                assert any(covers(span, item.key) for span in spans), (
                    f"the row in procedures.py lacks the right to {operation}"
                )


@pytest.mark.parametrize("source", ["arguments", "state"])
@pytest.mark.parametrize("name", sorted(KEY_WRITES))
def test_write_that_attaches_a_key_needs_the_lease_right(name: str, source: str) -> None:
    """Otherwise its command carries no `lease_rights`, and the store allows any lease."""
    arg = _with_lease(arguments(name)) if source == "arguments" else arguments(name)
    rights = ROWS[name].rights
    assert rights is not None
    needed = {operation for operation, _ in rights(arg)}
    for state, _, written in _trials(_change(name, arg), lease=LEASE if source == "state" else 0):
        for item in written:
            old = state.get(b"", item.key, item.mod_revision - 1)
            if item.lease and (old is None or old.lease != item.lease):
                assert Operation.LEASE in needed, "the row in procedures.py lacks Operation.LEASE"


@pytest.mark.parametrize("name", CHANGES)
def test_change_whose_result_depends_on_a_value_needs_the_right_to_read(name: str) -> None:
    change, rights = _change(name), ROWS[name].rights
    assert rights is not None
    results = [[trial.result for trial in _trials(change, value)] for value in (b"1", b"22")]
    if results[0] != results[1]:
        needed = {operation for operation, _ in rights(arguments(name))}
        assert Operation.READ in needed, "the row in procedures.py lacks the right to read"


@pytest.mark.parametrize("name", sorted(KEY_WRITES))
def test_write_that_copies_a_value_needs_the_right_to_read(name: str) -> None:
    """Otherwise a caller could move a secret to a key that it may read."""
    rights = ROWS[name].rights
    assert rights is not None
    needed = {operation for operation, _ in rights(arguments(name))}
    for trial in _trials(_change(name), value=b"secret"):
        if any(item.key_version == 1 and b"secret" in item.value for item in trial.written):
            assert Operation.READ in needed, "the row in procedures.py lacks the right to read"


@pytest.mark.parametrize("name", CHANGES)
def test_change_is_repeated_only_in_its_session(name: str) -> None:
    spec = ROWS[name].change
    assert spec is not None
    calls = [
        ast.unparse(node)
        for path in (PACKAGE / "client").rglob("*.py")
        if f"KV_V1.{name}" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and f"KV_V1.{name}" in ast.unparse(node)
    ]
    if name not in HARMLESS_TO_REPEAT:
        assert not spec.replay_safe, "a duplicate datagram would be applied again"
        assert calls, "no function of the client makes this call"
        assert all("CHANGE" in call for call in calls), "the client's call needs the kind CHANGE"


@pytest.mark.parametrize("name", CHANGES)
def test_change_of_keys_can_wait_for_all_members(name: str) -> None:
    if isinstance(_change(name), KeyChange):
        assert hasattr(arguments(name), "wait"), "the arguments in kv.x need `wait`, as KV_PUT's"


@pytest.mark.parametrize("name", CHANGES)
def test_write_cannot_exceed_the_largest_value(name: str) -> None:
    """No reply or snapshot could encode such a value."""
    for trial in _trials(_change(name), value=b"1" * kv.KV_VALUE_MAX):
        size = max((len(item.value) for item in trial.written), default=0)
        assert size <= kv.KV_VALUE_MAX, (
            "raise RequestError(kv.KV_TOO_LARGE, ...) in VersionedStore._write"
        )


@pytest.mark.parametrize("name", CHANGES)
def test_result_of_a_write_has_its_revision(name: str) -> None:
    """Sessions need it to drop large results once their revision is compacted."""
    for state, result, written in _trials(_change(name)):
        if written:
            assert getattr(result, "revision", 0) == state.revision, "see command_put_done"


# ---------------------------------------------------------------------- closed unions


def test_match_over_a_closed_union_ends_with_assert_never() -> None:
    """Then mypy names each `match` that lacks a new arm, instead of letting it decide silently."""
    lacking = []
    for path in PACKAGE.rglob("*.py"):
        source = path.read_text()
        if "_generated" in path.parts or "    case " not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Match):
                first, last = (
                    ast.unparse(node.cases[0].pattern),
                    ast.unparse(node.cases[-1].body[0]),
                )
                if _ARM.match(first) and not last.startswith("assert_never("):
                    lacking.append(f"{path.relative_to(PACKAGE)}:{node.lineno}")
    assert lacking == []
