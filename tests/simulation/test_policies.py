"""Nodes whose access policy changes all the time, with all kinds of faults."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator
from typing import ClassVar
from unittest.mock import patch

import pytest

from kvstore._generated import kv
from kvstore.engine.results import Commit
from kvstore.mvcc import store
from kvstore.mvcc.command_results import POLICY_CHANGED, PutDone, RequestError, TxnDone
from kvstore.mvcc.log_commands import replace_policy
from tests.kvstore import changes as make
from tests.simulation.store import Nodes
from tests.simulation.world import MS, Activity

pytestmark = pytest.mark.never_retried

_TIMEOUT = 200 * MS


@pytest.fixture(autouse=True)
def _disable_logging() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


class PolicyCluster(Nodes):
    """A cluster whose access policy either allows or forbids changes of one key."""

    policies: ClassVar[dict[int, bytes]] = {}
    """Revision → the policy that took effect at that revision."""

    def begin(self) -> None:
        super().begin()
        self.run_activity(self._replace_policies())
        for _ in range(6):
            self.run_activity(self._change_if_allowed())

    @classmethod
    def note_policy(cls, policy: kv.kv_item) -> None:
        assert cls.policies.setdefault(policy.mod_revision, policy.value) == policy.value

    def _replace_policies(self) -> Activity:
        while not self.is_stopping:
            leader = self.leader()
            if leader is not None:
                policy = "allow" if self.rng.random() < 0.6 else "forbid"
                old_revision = leader.replica.state_machine.store.policy_revision
                leader.change(replace_policy(policy, old_revision), _TIMEOUT, self._on_replaced)
            yield int(80 * MS * self.rng.random())

    def _on_replaced(self, result: Commit | RequestError) -> None:
        if isinstance(result, Commit) and isinstance(result.result, TxnDone):
            self.counts["policies replaced"] += result.result.succeeded

    def _change_if_allowed(self) -> Activity:
        """Check the policy on a random, possibly stale node, then send a change to the leader."""
        while not self.is_stopping:
            node = self.any_node()
            policy = node.replica.state_machine.store.policy if node.up else None
            yield int(10 * MS * self.rng.random())
            leader = self.leader()
            if leader is not None and policy is not None and policy.value == b"allow":
                command = make.as_command(make.put(b"guarded"), policy=policy.mod_revision)
                leader.change(command, _TIMEOUT, self._on_changed)

    def _on_changed(self, result: Commit | RequestError) -> None:
        if not isinstance(result, Commit):
            return
        if result.result == POLICY_CHANGED:
            self.counts["changes checked again"] += 1
        elif isinstance(result.result, PutDone):
            revision = result.result.revision
            policy_revision = max(policy for policy in self.policies if policy < revision)
            if self.policies[policy_revision] != b"allow":
                self.report_violation(
                    f"revision {revision} was made against the policy of revision {policy_revision}"
                )
            self.counts["changes allowed"] += 1


@pytest.mark.slow
def test_changes_obey_newest_policy() -> None:
    total: Counter[str] = Counter()
    for seed in range(4):
        PolicyCluster.policies.clear()
        with patch.object(
            store, "_ignore", PolicyCluster.note_policy
        ):  # called with each new policy
            total.update(PolicyCluster.play(seed))
    for event in ("policies replaced", "changes allowed", "changes checked again"):
        assert total[event] > 20, total
