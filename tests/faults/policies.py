"""An access policy that keeps changing, and clients whose calls it allows or denies.

Each policy applies from its revision up to that of the next one. So for each call that
succeeded, `PolicyChanger.verify` knows which policy must have allowed it. If a denied change has
taken effect, a read finds a value that no recorded call wrote.
"""

import random
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

from kvstore._generated import kv
from kvstore.errors import KvError
from tests.faults.clients import TIMEOUT, TRANSIENT_ERRORS, SessionlessClient, Worker
from tests.faults.load import KEY_COUNT, LOAD_NUMBERS
from tests.kvstore.cluster import Cluster, Server
from tests.kvstore.kvd.service.calls import Calls
from tests.linearizability.checker import check

GUARDED = "guarded/"
"""The prefix of the keys whose permissions change."""

OTHER_RULES = """\
[[allow]]
operations = ["read", "write", "lease", "compact", "status"]
prefixes = ["load-", "own/", "large/"]
"""
"""The fixed permissions of all other clients."""

POSSIBLE_RIGHTS = [("read", "write"), ("read",), ("write",), ()]


class AllowedCall(NamedTuple):
    """An operation that succeeded at a revision. `start` is 0.0 if it may have seen stale state."""

    operation: str
    revision: int
    start: float = 0.0


class PolicyChanger(Worker):
    """An operator who keeps changing the permissions on the guarded keys.

    `policies` maps each policy's revision to its text and the time when it was first seen.
    """

    def __init__(self, servers: str, seed: int) -> None:
        super().__init__(servers, "policy")
        self._operator = partial(Server(servers).operator, timeout=2.0)
        self._random = random.Random(seed)  # noqa: S311 (must be repeatable)
        self.policies: dict[int, tuple[str, float]] = {}

    def work(self) -> None:
        with self._operator() as operator:
            while not self._stopped.wait(self._random.uniform(0.1, 1.0)):
                try:
                    # The outcome of the last `set_policy` may be unknown. But it is a
                    # compare-and-swap on the revision, so if it has not taken effect yet, the next
                    # call makes sure that it never will.
                    old_revision = self._record(operator.policy())
                    self._record(operator.set_policy(self._create_policy(), old_revision))
                except KvError:
                    continue

    def _create_policy(self) -> str:
        """Return a policy with random permissions on the guarded keys."""
        rights = self._random.choice(POSSIBLE_RIGHTS)
        if not rights:
            return OTHER_RULES
        return f'{OTHER_RULES}[[allow]]\noperations = {[*rights]}\nprefixes = ["{GUARDED}"]\n'

    def _record(self, policy: Any) -> int:
        self.policies.setdefault(policy.revision, (policy.text, time.monotonic()))
        return int(policy.revision)

    def verify(self, calls: Iterable[AllowedCall]) -> None:
        """Raise `AssertionError` if a call succeeded that the policy in force did not allow."""
        with self._operator(timeout=TIMEOUT) as operator:
            self._record(operator.policy())
        for call in calls:
            revision = max(
                (revision for revision in self.policies if revision <= call.revision), default=0
            )
            text, _ = self.policies.get(revision, ("", 0.0))
            rules = text.removeprefix(OTHER_RULES)
            assert not revision or call.operation in rules, (
                f"{call} was not allowed by policy {revision}: {rules or 'nothing'}"
            )
            for later_policy, (_, known_since) in self.policies.items():
                assert later_policy <= call.revision or known_since > call.start, (
                    f"{call} ignores policy {later_policy}"
                )


class GuardedClient(SessionlessClient):
    """A client of guarded keys on one node. `allowed` lists its permitted operations."""

    expected_errors = TRANSIENT_ERRORS | {kv.KV_DENIED: "denied"}

    def __init__(self, server: str, name: str, keys: Callable[[], list[str]]) -> None:
        super().__init__(server, name, keys)
        self.allowed: list[AllowedCall] = []

    def _get(self, node: Calls, key: bytes) -> bool:
        start = time.monotonic()
        if self._random.random() < 0.3:
            return self._get_serializable(node, key)
        if succeeded := super()._get(node, key):
            self._record_read(start)
        return succeeded

    def _get_serializable(self, node: Calls, key: bytes) -> bool:
        """Read the node's local state, which may be stale."""
        result, _ = self._call(node.KV_GET, "KV_GET", kv.KV_SERIALIZABLE, key=key)
        if result is None or hasattr(result, "error"):
            return False
        self._record_read(0.0)
        return True

    def _record_read(self, start: float) -> None:
        """Record a read, and the change that wrote its value. Both must have been allowed."""
        result = self.reply.result
        self.allowed.append(AllowedCall("read", self.reply.header.revision, start))
        if isinstance(result, kv.kv_get_result_KV_OK):
            self.allowed.append(AllowedCall("write", result.item.mod_revision))


@contextmanager
def changing_policy(cluster: Cluster, seed: int, clients_per_node: int = 1) -> Iterator[None]:
    """Change the policy while clients use guarded keys. Check their calls after the block."""
    number = next(LOAD_NUMBERS)
    keys = [f"{GUARDED}{number}/{key}" for key in range(KEY_COUNT)]
    changer = PolicyChanger(cluster.servers, seed)
    clients = [
        GuardedClient(node.server, f"guarded-{number}/{node_id}.{index}", lambda: keys)
        for node_id, node in cluster.nodes.items()
        for index in range(clients_per_node)
    ]
    with ExitStack() as stack:
        for worker in (changer, *clients):
            stack.enter_context(worker)
        yield
    failures = [failure for worker in (changer, *clients) for failure in worker.failures]
    assert not failures, failures
    changer.verify([allowed for client in clients for allowed in client.allowed])
    check([call for client in clients for call in client.calls])
