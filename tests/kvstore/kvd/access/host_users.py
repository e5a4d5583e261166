"""Invented users and groups of a host, for tests that must not need root."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from kvstore.kvd.access.local_users import LocalUsers

TRUSTED, MEMBER, READER, STRANGER, UNMAPPED = range(63001, 63006)
"""The users of `--allow-user=USER`, of `--allow-user=group:GROUP` and of `--cache-group`, one with
no rights, and the id that stands for all users outside the node's namespace."""

_ALLOWED_GROUP, _CACHE_GROUP = 63101, 63102
_GROUPS = {MEMBER: [_ALLOWED_GROUP], READER: [_CACHE_GROUP], UNMAPPED: [_ALLOWED_GROUP]}


@contextmanager
def local_users(**options: Any) -> Iterator[LocalUsers]:
    """Yield the rule of a node on a host that has these users."""
    with (
        patch("pwd.getpwuid", lambda uid: SimpleNamespace(pw_name=uid, pw_gid=uid)),
        patch("os.getgrouplist", lambda uid, gid: [gid, *_GROUPS.get(uid, ())]),
        patch("kvstore.kvd.access.local_users.overflow_id", lambda _: UNMAPPED),
    ):
        yield LocalUsers(frozenset({TRUSTED}), frozenset({_ALLOWED_GROUP}), _CACHE_GROUP, **options)
