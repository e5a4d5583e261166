"""The lock keys that a rule covers because it names their locks."""

import pytest

from kvstore._generated import kv
from kvstore.kvd.access.lease_rights import LeaseRights
from kvstore.kvd.access.policy import Operation, parse_policy
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.leases import allows_all
from kvstore.lock_keys import END, PREFIX, Span, lock_key, lock_names
from rpcgen_py import Identity, Peer
from tests.kvstore.changes import interval, prefix, single

POLICY = parse_policy('[[allow]]\noperations = ["write"]\nkeys = ["k"]\nprefixes = ["app/", "x~"]')
CALLER = Identity(0, Peer("tcp", "192.0.2.1"))


def may_write(keys: kv.kv_key_range) -> bool:
    try:
        POLICY.authorize(CALLER, Operation.WRITE, b"", keys)
    except RequestError as error:
        if error.code != kv.KV_DENIED:
            raise
        return False
    return True


@pytest.mark.parametrize("name", [b"k", b"app/", b"app/a", b"j", b"k2", b"app", b"app0", b"x"])
def test_keys_and_leases_of_a_lock_follow_its_name(name: bytes) -> None:
    """The prefix `x~` covers no lock, although the keys of the lock `x` continue with it."""
    key, is_allowed = lock_key(name, 5), name in {b"k", b"app/", b"app/a"}
    assert may_write(single(key)) == is_allowed
    rights = LeaseRights(POLICY).rights(bytes([1]), Operation.WRITE)
    assert allows_all(rights, [(key, b"")]) == is_allowed


@pytest.mark.parametrize(
    ("keys", "is_allowed"),
    [
        (prefix(PREFIX + b"k~"), True),
        (prefix(PREFIX + b"app/"), True),
        (prefix(PREFIX + b"k"), False),
        (prefix(PREFIX), False),
        (interval(PREFIX + b"k", PREFIX + b"k\x7f"), False),
        (interval(PREFIX + b"k~", PREFIX + b"z"), False),
        (interval(PREFIX + b"app/", END), False),
    ],
)
def test_range_needs_rights_on_all_its_locks(keys: kv.kv_key_range, is_allowed: bool) -> None:
    assert may_write(keys) == is_allowed


@pytest.mark.parametrize("span", [(b"__lock.", END), (PREFIX, END + b"\0"), (PREFIX, None)])
def test_span_with_ordinary_keys_has_no_lock_names(span: Span) -> None:
    assert lock_names(span) is None
