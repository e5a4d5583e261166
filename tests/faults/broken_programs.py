"""A kvd or a local reader with one injected bug.

Run it as `python -m tests.faults.broken_programs RULE PROGRAM ...`. RULE names a function in
`tests.simulation.node_mutants` or in this module. PROGRAM is kvd or local_reader, and gets the
remaining arguments.
"""

import sys
import threading
from typing import Any

import pytest

from kvstore.kvd.entry_point import kvd
from kvstore.kvd.mvcc.log_commands import ANY_POLICY
from tests.faults import hot_key_reader
from tests.simulation import node_mutants
from tests.simulation.mutants import replaces


@replaces("kvstore.kvd.engine.cluster.replica.reads.ReadLease.__init__")
def extend_read_lease(start: Any, self: Any, election_ticks: int, *rest: Any) -> None:
    """Extend the leader's read lease far beyond the election timeout of the other nodes."""
    start(self, 30 * election_ticks, *rest)


@replaces("kvstore.kvd.engine.cluster.replica.reads.ReadLease.__init__")
def keep_read_lease(start: Any, *rest: Any) -> None:
    """Keep the read lease when leadership ends or is transferred."""
    *options, publish = rest
    # A deadline of 0 would revoke the read lease.
    start(*options, lambda deadline: deadline and publish(deadline))


@replaces("kvstore.kvd.service.kv_service.KvService._check_again")
def check_reads_once(*_: Any) -> None:
    """Serve a read even if the policy changed while it was pending."""


@replaces("kvstore.kvd.service.kv_service.KvService._command")
def check_changes_once(command: Any, service: Any, request: Any) -> Any:
    """Apply a change even if the policy changed while the request was being forwarded."""
    request.policy_revision = ANY_POLICY
    return command(service, request)


@replaces("kvstore.kvd.engine.etcd.sessions.EtcdSessions.run_once")
def leave_no_receipt(_run_once: Any, _self: Any, _origin: Any, txn: Any, send: Any, _: Any) -> Any:
    """Send a change in a session to etcd like any other."""
    return send(txn)


@replaces("kvstore.kvd.engine.etcd.hot_keys.EtcdHotKeys.apply")
def keep_changed_keys(apply: Any, self: Any, _changes: Any) -> None:
    """Follow the revisions of etcd, but leave the keys that they change in the shared memory."""
    apply(self, [])


@replaces("kvstore.kvd.engine.etcd.engine.EtcdEngine._check_policy")
async def assume_etcd_is_unchanged(check_policy: Any, engine: Any) -> Any:
    """Renew the age of the shared memory without asking etcd for its revision."""
    return engine.hot_keys.revision or await check_policy(engine)


@replaces("kvstore.kvd.engine.cluster.replica.replica.Replica._change_members")
def hang_disk_after_removal(change_members: Any, self: Any, entry: Any) -> None:
    """On the leader, let no write end once a member is removed. This is a fault, not a bug."""
    member_count = len(self.state_machine.members)
    change_members(self, entry)
    if self.raft.is_leader and len(self.state_machine.members) < member_count:
        self._interfaces.log.write = lambda _: threading.Event().wait()


def main(rule: str, program: str, *arguments: str) -> int:
    with pytest.MonkeyPatch.context() as patch:
        # A function decorated with `replaces` installs itself in place of the original.
        (globals().get(rule) or getattr(node_mutants, rule))(patch)
        if program == "kvd":
            sys.argv = [program, *arguments]
            return kvd()
        hot_key_reader.main(*arguments)
        return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
