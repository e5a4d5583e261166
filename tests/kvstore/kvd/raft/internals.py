"""The private parts of a Raft core, for its own tests and for the simulator's checks."""

# ruff: noqa: SLF001 (that is what this module is for)

from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.election import Candidate
from kvstore.kvd.raft.follower import Follower
from kvstore.kvd.raft.leader import Leader
from kvstore.kvd.raft.state import State


def state_of(core: Raft) -> State:
    return core._state


def role_of(core: Raft) -> Follower | Candidate | Leader:
    return core._role
