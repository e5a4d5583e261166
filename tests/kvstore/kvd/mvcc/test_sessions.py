"""Retried writes, and which sessions the cluster forgets when it has too many."""

from itertools import count
from random import Random

import pytest

from kvstore._generated import kv
from kvstore.kvd.mvcc import sessions
from kvstore.kvd.mvcc.command_results import (
    POLICY_CHANGED,
    RESULT_OVERHEAD,
    SEQUENCE_REUSED,
    ErrorResult,
    PutDone,
)
from kvstore.kvd.mvcc.log_commands import replace_policy
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore import changes
from tests.kvstore.changes import Change, as_command, compact, put, set_unix_time
from tests.kvstore.kvd import records
from tests.kvstore.kvd.mvcc.state_machines import apply, content, next_entry

pytestmark = pytest.mark.core

LARGE_PUT = put(b"k", bytes(1000), flags=kv.KV_PREVIOUS)


class SmallStateMachine(StateMachine):
    sessions_max = 6


class Clients:
    """A state machine, and callers who open sessions in it."""

    def __init__(self) -> None:
        self.state_machine: StateMachine = SmallStateMachine()
        self._ids = count(1)
        self.apply(set_unix_time(1000))

    def apply(self, change: Change, **origin: int) -> object:
        index = self.state_machine.applied_index
        command = as_command(change, session_opened=index, **origin)  # type: ignore[arg-type]
        return self.state_machine.apply(records.entry(index + 1, command.to_xdr()), command)

    def open(self, caller: int, change: Change = LARGE_PUT) -> int:
        """Make the first change of a new session, and return its id."""
        session = next(self._ids)
        assert isinstance(self.apply(change, session=session, sequence=1, caller=caller), PutDone)
        return session

    def can_retry(self, session: int) -> bool:
        command = as_command(LARGE_PUT, session=session, sequence=1)
        return isinstance(self.state_machine.known_result(command), PutDone)


@pytest.mark.parametrize("is_restored", [False, True])
def test_retried_write_is_applied_once(is_restored: bool) -> None:
    clients = Clients()
    origin = {"session": 1, "sequence": 1, "lowest_unanswered": 1}
    result = clients.apply(put(b"k"), checksum=7, **origin)
    clients.apply(put(b"k"), session=1, sequence=2, lowest_unanswered=1)
    if is_restored:
        clients.state_machine = StateMachine.restore([content(clients.state_machine)])
    assert clients.apply(put(b"k"), checksum=7, **origin) == result
    assert clients.apply(put(b"other"), checksum=8, **origin) == SEQUENCE_REUSED
    clients.apply(put(b"k"), session=1, sequence=3, lowest_unanswered=2)
    assert clients.apply(put(b"k"), checksum=7, **origin).code == kv.KV_OUTCOME_FORGOTTEN
    assert clients.state_machine.revision == 4


@pytest.mark.parametrize("is_restored", [False, True])
def test_forgotten_session_does_not_start_again(is_restored: bool) -> None:
    clients = Clients()
    first, *_ = [clients.open(caller=1) for _ in range(SmallStateMachine.sessions_max + 1)]
    state_machine = clients.state_machine
    if is_restored:
        state_machine = StateMachine.restore([content(state_machine)])
    assert apply(state_machine, LARGE_PUT, first, sequence=1).code == kv.KV_SESSION_UNKNOWN


def test_session_stays_forgotten_after_an_older_one_is() -> None:
    """Sessions are evicted in the order of their last use, which is not that of their opening."""
    clients = Clients()
    older = clients.open(caller=1)
    opened = clients.state_machine.applied_index
    newer = clients.open(caller=1)
    clients.apply(put(b"k"), session=older, sequence=2)
    for _ in range(SmallStateMachine.sessions_max):
        clients.open(caller=1)
    retry = as_command(LARGE_PUT, session=newer, sequence=1, session_opened=opened)
    entry = records.entry(clients.state_machine.applied_index + 1, retry.to_xdr())
    assert clients.state_machine.apply(entry, retry).code == kv.KV_SESSION_UNKNOWN


def test_snapshot_has_no_results_of_later_writes() -> None:
    clients = Clients()
    session = clients.open(caller=1)
    expected, pinned = content(clients.state_machine), clients.state_machine.pin()
    clients.apply(set_unix_time(1001))
    clients.apply(put(b"k"), session=session, sequence=2)
    assert b"".join(pinned.pieces()) == expected


@pytest.mark.parametrize("is_restored", [False, True])
def test_write_under_outdated_policy_may_be_retried(is_restored: bool) -> None:
    clients = Clients()
    for text in ("first", "based on no policy, so ignored"):
        clients.state_machine.apply(next_entry(clients.state_machine), replace_policy(text, 0))
    if is_restored:
        clients.state_machine = StateMachine.restore([content(clients.state_machine)])
    assert clients.apply(put(b"k"), session=1, sequence=1, policy=1) == POLICY_CHANGED
    assert clients.apply(put(b"k"), session=1, sequence=1, policy=2) == PutDone(3, None)


@pytest.mark.parametrize("is_restored", [False, True])
def test_least_recently_used_session_is_forgotten(is_restored: bool) -> None:
    clients = Clients()
    first, second, *others = [clients.open(caller) for caller in (1, 1, 1, 2, 2, 3)]
    clients.apply(set_unix_time(1001))
    if is_restored:
        clients.state_machine = SmallStateMachine.restore([content(clients.state_machine)])
    clients.apply(put(b"k"), session=first, sequence=2)
    others.append(clients.open(caller=3))
    assert not clients.can_retry(second)
    assert all(map(clients.can_retry, (first, *others)))


def test_write_in_session_needs_sequence_number() -> None:
    assert Clients().apply(put(b"k"), session=1, sequence=0).code == kv.KV_INVALID


def test_results_within_limit_survive_compaction() -> None:
    clients = Clients()
    *_, session = [clients.open(caller=1) for _ in range(2)]
    clients.apply(compact(0))
    assert clients.can_retry(session)


@pytest.mark.parametrize("max_bytes", [1 << 20, 5000], ids=["count", "bytes"])
def test_caller_with_most_sessions_loses_its_own(
    max_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX", max_bytes)
    clients = Clients()
    modest = clients.open(caller=1)
    greedy = [clients.open(caller=2) for _ in range(20)]
    newcomer = clients.open(caller=3)
    assert all(map(clients.can_retry, (modest, newcomer, greedy[-1])))
    assert not any(map(clients.can_retry, greedy[:-4]))


def test_abandoned_sessions_go_first() -> None:
    """Otherwise, the last sessions of former hosts would leave a busy host only one or two."""
    clients = Clients()
    abandoned = [clients.open(caller) for caller in range(1, 6)]
    clients.apply(set_unix_time(1001))
    recent = clients.open(caller=6)  # the time in the log may be old, as leases do not set it
    clients.apply(set_unix_time(1001 + sessions.ABANDONED_AFTER))
    busy = [clients.open(caller=7) for _ in range(6)]
    assert not any(map(clients.can_retry, abandoned))
    assert all(map(clients.can_retry, (recent, *busy[1:])))


def test_session_in_use_again_is_not_abandoned() -> None:
    clients = Clients()
    modest = clients.open(caller=1)
    clients.apply(set_unix_time(1001))
    clients.apply(set_unix_time(1001 + sessions.ABANDONED_AFTER))
    clients.apply(put(b"k"), session=modest, sequence=2)
    for _ in range(SmallStateMachine.sessions_max):
        clients.open(caller=2)
    assert clients.can_retry(modest)


@pytest.fixture
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "COMPACTED_RESULT_BYTES_MAX", 2000)


@pytest.mark.usefixtures("little_room")
def test_large_results_go_with_the_history() -> None:
    """Otherwise, they would fill a node with little memory for good."""
    clients = Clients()
    small = clients.open(caller=1, change=put(b"k", bytes(1000)))
    old = [clients.open(caller=1) for _ in range(3)]
    recent = [clients.open(caller=1) for _ in range(2)]
    clients.apply(compact(clients.state_machine.revision - 1))
    assert not any(map(clients.can_retry, old))
    assert all(map(clients.can_retry, (small, *recent)))
    # The session goes on, so logs that were written without this rule replay to the same keys.
    next_write = as_command(LARGE_PUT, session=old[0], session_opened=1, sequence=2)
    assert clients.state_machine.known_result(next_write) is None


def test_session_within_its_share_keeps_old_results(monkeypatch: pytest.MonkeyPatch) -> None:
    share = 2 * RESULT_OVERHEAD + len(b"k") + 1000  # the result, and the previous item in it
    monkeypatch.setattr(
        sessions, "COMPACTED_RESULT_BYTES_MAX", share * SmallStateMachine.sessions_max
    )
    clients = Clients()
    clients.apply(LARGE_PUT)
    modest = clients.open(caller=1, change=put(b"k", bytes(9000), flags=kv.KV_PREVIOUS))
    greedy = clients.open(caller=1)
    clients.apply(compact(0))
    assert (clients.can_retry(modest), clients.can_retry(greedy)) == (True, False)


def random_change(rng: Random, revision: int) -> Change:
    key, value = b"%d" % rng.randrange(3), bytes(rng.choice((0, 300, 1500)))
    return rng.choice(
        (
            put(key, value),
            put(key, value, flags=kv.KV_PREVIOUS),
            put(key, value, flags=kv.KV_PREVIOUS),
            put(key, lease=99),  # its result is an error
            changes.delete(changes.single(key), kv.KV_PREVIOUS),
            changes.txn(changes.range_op()),
            changes.txn(changes.range_op(), changes.put_op(key, value)),
            compact(max(revision - rng.randrange(4), 1)),
        )
    )


@pytest.mark.core(False)
@pytest.mark.usefixtures("little_room")
@pytest.mark.parametrize("seed", range(5))
def test_all_nodes_drop_the_same_results_and_apply_once(seed: int) -> None:
    """One node never collects, and the others collect, and load snapshots, at random times."""
    rng = Random(seed)  # noqa: S311 (must be repeatable)
    nodes = [StateMachine() for _ in range(3)]
    leader = nodes[0]
    opened: dict[int, int] = {}
    sent, first_results, rejected_retries = [], {}, 0
    leader_commands = [as_command(set_unix_time(1))]
    for step in range(1, 300):
        if leader_commands:
            command = leader_commands.pop()
        elif sent and rng.random() < 0.3:
            command = rng.choice(sent)
        else:
            session = 1 + step // 8 + rng.randrange(4)
            command = as_command(
                random_change(rng, leader.revision),
                session=session,
                session_opened=opened.setdefault(session, leader.applied_index),
                sequence=step,
                lowest_unanswered=rng.choice((0, step)),
                caller=session % 3,
            )
            sent.append(command)
            if rng.random() < 0.1:
                leader_commands += [as_command(compact(0)), as_command(set_unix_time(step))]
        entry, revision = next_entry(leader), leader.revision
        result, *others = (node.apply(entry, command) for node in nodes)
        assert others == [result, result]
        if command.origin.session and command in first_results:
            assert leader.revision == revision, "a retry was applied"
            if result != first_results[command]:
                assert isinstance(result, ErrorResult)
                assert result.code == kv.KV_OUTCOME_FORGOTTEN
                rejected_retries += "compacted" in result.message
        first_results.setdefault(command, result)
        number = rng.choice((1, 2))
        nodes[number].collect(rng.randrange(6))
        if rng.random() < 0.2:
            snapshot = content(rng.choice(nodes))
            assert snapshot == content(nodes[number])
            nodes[number] = StateMachine.restore([snapshot])
    assert rejected_retries
