"""A kvd that breaks one rule of access, which a run must find. The first argument names the bug.

Each mutant replaces one function, and receives the original as its first argument.
"""

import sys
from typing import Any

import pytest

from kvstore.kvd import entry_point
from tests.simulation.mutants import replaces


@replaces("kvstore.kvd.mvcc.leases.allows_all")
def _check_first_key(allows_all: Any, rights: Any, keys: Any) -> Any:
    return allows_all(rights, keys[:1])


@replaces("kvstore.kvd.api.etcd_compat.transactions._authorize")
async def _check_nothing(*_: Any) -> None:
    return


@replaces("kvstore.kvd.access.lease_rights.lock_keys_of")
def _forget_locks(*_: Any) -> None:
    return


MUTANTS = {
    "check only the first key of a lease": _check_first_key,
    "check only the nested branches that run": _check_nothing,
    "deny the leases of locks": _forget_locks,
}

if __name__ == "__main__":
    MUTANTS[sys.argv.pop(1)](pytest.MonkeyPatch())
    sys.exit(entry_point.kvd())
