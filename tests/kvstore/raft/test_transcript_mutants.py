"""Mutants of the core that each break one rule, and the transcripts that catch them.

These faults show so rarely that the simulator would need far more seeds than a test can run. Each
mutant replaces one function of the core, and receives the original as its first argument.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kvstore._generated import raft
from kvstore.raft import replication
from kvstore.raft.state import Role
from tests.kvstore.raft.transcripts import play
from tests.simulation.mutants import Mutation, elect_by_incoming_half, replaces

pytestmark = pytest.mark.core

TESTDATA = Path(__file__).parent / "testdata"


@replaces("kvstore.raft.messages._handle_lower_term")
def _accept_appends_of_earlier_terms(handle: Any, r: Any, message: raft.message) -> None:
    if message.type == raft.MESSAGE_APPEND and r.role is Role.FOLLOWER:
        replication.handle_append(r, message)
    else:
        handle(r, message)


@replaces("kvstore.raft.election._has_unapplied_conf_change")
def _campaign_before_change_is_applied(_: Any, r: Any) -> bool:
    return False


@replaces("kvstore.raft.replication.acknowledge_read_index")
def _read_by_incoming_half(acknowledge: Any, *arguments: Any) -> None:
    with pytest.MonkeyPatch.context() as patch:
        elect_by_incoming_half(patch)
        acknowledge(*arguments)


@replaces("kvstore.raft.replication._start_read")
def _read_without_last_voter(begin: Any, r: Any, read: Any) -> None:
    if r.tracker.singleton:
        read.index = r.log.committed
        replication._respond_to_read(r, read)
    else:
        begin(r, read)


@pytest.mark.parametrize(
    ("mutate", "transcript"),
    [
        (_accept_appends_of_earlier_terms, "append_of_earlier_term"),
        (_campaign_before_change_is_applied, "no_campaign_before_change_is_applied"),
        (_read_by_incoming_half, "reads_need_both_majorities"),
        (_read_without_last_voter, "removed_leader_reads_with_its_last_voter"),
    ],
)
def test_mutant_changes_transcript(
    mutate: Mutation, transcript: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = TESTDATA / f"{transcript}.txt"
    play(file)  # passes without the mutation
    mutate(monkeypatch)
    with pytest.raises(AssertionError, match=transcript):
        play(file)
