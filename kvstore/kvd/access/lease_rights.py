"""The rights of a caller on the keys of leases.

A caller who revokes a lease deletes its keys, and one who attaches a key can shut its owner out. So
a caller needs `write` on all keys of a lease to use it. These keys may change until a command is
applied. So the command carries the caller's rights, and the state machine checks them:

    caller ──► rule set ──(forwarded call)──► command_rights ──(log)──► `mvcc.leases.allows_all`

The command carries them only if the call needs `Operation.LEASE`, because rights can be large.

A rule set names the rules that apply to a caller, with one bit for each rule of the policy. Unlike
the rights, it always fits into the header of a call.
"""

from functools import lru_cache

from kvstore.kvd._generated import command as commands
from kvstore.kvd.access.policy import MAX_CACHED, Operation, Policy, Rule
from kvstore.lock_keys import lock_keys_of


class LeaseRights:
    """The rule sets and the rights of the callers under one policy, cached."""

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self.rule_set = lru_cache(MAX_CACHED)(policy.rule_set)
        self.rights = lru_cache(MAX_CACHED)(self._rights)

    def _rights(self, rule_set: bytes, operation: Operation) -> commands.command_rights:
        """Return the keys on which a rule set allows an operation."""
        rules = (rule for rule in self._policy.rules_in(rule_set) if operation in rule.operations)
        return commands.command_rights(tuple(map(_allowed_keys, rules)))


def _allowed_keys(rule: Rule) -> commands.command_rule:
    """Return the keys of a rule, with those of the locks that are named after them."""
    spans = (*rule.spans, *filter(None, map(lock_keys_of, rule.spans)))
    return commands.command_rule(
        namespaces=tuple(sorted(rule.namespaces or ())),
        spans=tuple(commands.command_span(start, stop or b"") for start, stop in spans),
    )
