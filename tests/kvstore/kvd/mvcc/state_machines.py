"""Helpers that apply changes to state machines, and strategies for random commands and ranges.

The strategies draw from a small set of keys, so that commands often collide.
"""

from functools import partial

from hypothesis import strategies as st
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import CommandResult, RequestError
from kvstore.kvd.mvcc.log_commands import check_change
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore.changes import (
    EVERYTHING,
    advance_lease_clock,
    alarm,
    as_command,
    compact,
    delete,
    delete_op,
    grant,
    increment,
    keepalive,
    operation,
    prefix,
    put,
    put_op,
    range_op,
    revoke,
    set_unix_time,
    single,
    txn,
)
from tests.kvstore.kvd.records import entry, members


def apply(
    state_machine: StateMachine,
    change: commands.command_change,
    session: int = 0,
    sequence: int = 0,
    lowest_unanswered: int = 0,
    session_opened: int = 1,
) -> CommandResult:
    """Apply a change as the next entry."""
    command = as_command(
        change,
        session=session,
        session_opened=session_opened,
        sequence=sequence,
        lowest_unanswered=lowest_unanswered,
    )
    result = state_machine.apply(next_entry(state_machine), command)
    assert result is not None
    return result


def next_entry(state_machine: StateMachine, kind: int = raft.ENTRY_NORMAL) -> raft.entry:
    return entry(
        state_machine.applied_index + 1, term=max(state_machine.applied_term, 1), kind=kind
    )


def content(state_machine: StateMachine) -> bytes:
    """Return the complete state as a snapshot."""
    pinned = state_machine.pin()
    try:
        return b"".join(pinned.pieces())
    finally:
        pinned.release()


KEYS = st.sampled_from(
    [
        b"a",
        b"a\0",
        b"ab",
        b"b",
        b"b\xff",
        b"b\xff\xff",
        b"c",
        b"\xff",
        b"\xff\xff",
    ]
)

SPACES = st.sampled_from([b"", b"team"])

VALUES = st.sampled_from([b"", b"1", b"2"])
AMOUNTS = st.sampled_from([1, -1, 0, (1 << 63) - 2, -(1 << 63)])

key_ranges = st.one_of(
    KEYS.map(single),
    st.one_of(KEYS, st.just(b"")).map(prefix),
    st.builds(
        kv.kv_key_range,
        kind=st.just(kv.KV_INTERVAL),
        key=st.one_of(KEYS, st.just(b"")),
        end=st.one_of(KEYS, st.just(b"")),
    ),
)

NO_LEASE = st.just(0)

LEASES = st.sampled_from([0, 0, 1, 2])


@st.composite
def puts(draw: st.DrawFn, leases: st.SearchStrategy[int]) -> kv.kv_put_op:
    flags = draw(st.sampled_from([0, 0, 0, kv.KV_PREVIOUS, kv.KV_KEEP_VALUE, kv.KV_KEEP_LEASE]))
    value = b"" if flags & kv.KV_KEEP_VALUE else draw(VALUES)
    lease = 0 if flags & kv.KV_KEEP_LEASE else draw(leases)
    return put_op(draw(KEYS), value, lease=lease, flags=flags)


deletes = st.builds(kv.kv_delete_op, keys=key_ranges, flags=st.sampled_from([0, kv.KV_PREVIOUS]))

ONE_KEY = KEYS.map(single)

compares = partial(
    st.builds,
    kv.kv_compare,
    target=st.sampled_from(
        [
            kv.KV_TARGET_KEY_VERSION,
            kv.KV_TARGET_CREATE_REVISION,
            kv.KV_TARGET_MOD_REVISION,
            kv.KV_TARGET_LEASE,
            kv.KV_TARGET_VALUE,
        ]
    ),
    relation=st.sampled_from([kv.KV_EQUAL, kv.KV_NOT_EQUAL, kv.KV_LESS, kv.KV_GREATER]),
    number=st.integers(0, 5),
    value=VALUES,
)

_filtered_ranges = st.builds(
    kv.kv_range_op,
    keys=key_ranges,
    revision=st.just(0),
    limit=st.integers(0, 4),
    want=st.sampled_from([kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT]),
    sort=st.integers(kv.KV_SORT_KEY, kv.KV_SORT_VALUE),
    descending=st.booleans(),
    min_create_revision=st.integers(0, 3),
    max_create_revision=st.integers(0, 9),
    min_mod_revision=st.integers(0, 3),
    max_mod_revision=st.integers(0, 9),
    page=st.just(kv.kv_page(revision=0, after=b"")),
)

_NO_FILTERS = dict.fromkeys(
    ("min_create_revision", "max_create_revision", "min_mod_revision", "max_mod_revision"), 0
)

ranges = _filtered_ranges | _filtered_ranges.map(lambda op: replace(op, **_NO_FILTERS))


def key_changes(
    leases: st.SearchStrategy[int], compared: st.SearchStrategy[kv.kv_key_range] = ONE_KEY
) -> st.SearchStrategy[commands.command_change]:
    """Return a strategy for all writes of keys. Puts draw from `leases`."""
    strategies = key_changes_by_kind(leases, compared)
    put = strategies[commands.COMMAND_PUT]
    return st.one_of(put, put, *strategies.values())


def key_changes_by_kind(
    leases: st.SearchStrategy[int], compared: st.SearchStrategy[kv.kv_key_range] = ONE_KEY
) -> dict[int, st.SearchStrategy[commands.command_change]]:
    """Return a strategy for each kind of command that writes keys."""
    operations = st.one_of(
        puts(leases).map(operation), deletes.map(operation), ranges.map(operation)
    )
    branches = st.lists(operations, max_size=3).map(tuple)
    txns = st.builds(
        kv.kv_txn_op,
        compares=st.lists(compares(keys=compared), max_size=2).map(tuple),
        success=branches,
        failure=branches,
    )
    return {
        commands.COMMAND_PUT: puts(leases).map(commands.command_change_COMMAND_PUT),
        commands.COMMAND_DELETE: deletes.map(commands.command_change_COMMAND_DELETE),
        commands.COMMAND_TXN: txns.map(commands.command_change_COMMAND_TXN),
        commands.COMMAND_INCREMENT: st.builds(increment, KEYS, AMOUNTS),
    }


def is_valid(change: commands.command_change) -> bool:
    """Return True if a node would accept the change into its log."""
    try:
        check_change(change)
    except RequestError:
        return False
    return True


changes = key_changes(NO_LEASE)

all_commands = st.builds(as_command, changes, namespace=SPACES)

valid_commands = st.builds(as_command, changes.filter(is_valid), namespace=SPACES)


def full_state_machine() -> StateMachine:
    """Return a state machine with data of every kind, and a stored result of every kind."""
    state_machine = StateMachine()
    info = raft.member_info(node=1, address="a:1", directory_id=bytes(16))
    state_machine.apply_members(
        next_entry(state_machine, raft.ENTRY_CONF_CHANGE),
        members(1),
        raft.conf_change(type=raft.CONF_CHANGE_ADD_NODE, node=1, context=info.to_xdr()),
    )
    apply(state_machine, advance_lease_clock(1234))
    apply(state_machine, alarm(1, message="full"))
    apply(state_machine, set_unix_time(50))
    session_changes: list[commands.command_change] = [
        grant(5),
        put(b"t", b"0"),
        put(b"leased", lease=5),
        put(b"k"),
        put(b"k", b"2", flags=kv.KV_PREVIOUS),
        txn(
            put_op(b"t", b"1", flags=kv.KV_PREVIOUS),
            delete_op(single(b"k"), kv.KV_PREVIOUS),
            range_op(EVERYTHING),
        ),
        put(b"absent", flags=kv.KV_KEEP_VALUE),
        compact(3),
        keepalive(5),
        grant(6),
        revoke(6),
        delete(single(b"t"), kv.KV_PREVIOUS),
        increment(b"n", -7),
    ]
    for sequence, change in enumerate(session_changes, 1):
        apply(state_machine, change, session=7, sequence=sequence)
    apply(state_machine, set_unix_time(60))
    return state_machine
