"""A kvd with a planted bug, which the comparison must find. The first argument names the bug.

Each mutant replaces one function, and receives the original as its first argument.
"""

import sys
from typing import Any

import pytest

from kvstore.kvd import entry_point
from kvstore.kvd.service.event_feed import EventBatch, revision_of
from tests.simulation.mutants import replaces


@replaces("kvstore.kvd.mvcc.compares.to_int64")
def _keep_unsigned(_: Any, number: int) -> int:
    return number


@replaces("kvstore.kvd.api.etcd_compat.ranges.has_filters")
def _overlook_filters(_: Any, _op: Any) -> bool:
    return False


@replaces("kvstore.kvd.api.etcd_compat.watches._Watch.push")
def _send_last_event_alone(push: Any, watch: Any, batch: Any) -> Any:
    if len(batch.events) > 1:
        *first_events, last_event = batch.events
        push(watch, EventBatch(first_events, revision_of(first_events[-1]), {}))
        batch = EventBatch([last_event], batch.revision, {})
    return push(watch, batch)


MUTANTS = {
    "compare lease ids without their sign": _keep_unsigned,
    "count only the keys that pass the filters": _overlook_filters,
    "split a revision between responses": _send_last_event_alone,
}

if __name__ == "__main__":
    MUTANTS[sys.argv.pop(1)](pytest.MonkeyPatch())
    sys.exit(entry_point.kvd())
