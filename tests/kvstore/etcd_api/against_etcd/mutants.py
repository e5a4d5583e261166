"""A kvd with a planted bug, which the comparison must find. The first argument names the bug.

Each mutant replaces one function, and receives the original as its first argument.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from kvstore import entry_points
from kvstore._generated import etcd_pb2 as pb
from tests.simulation.mutants import replaces


@replaces("kvstore.mvcc.store.to_int64")
def _keep_unsigned(_: Any, number: int) -> int:
    return number


@replaces("kvstore.etcd_api.keys.has_filters")
def _overlook_filters(_: Any, _op: Any) -> bool:
    return False


@replaces("kvstore.etcd_api.watches.WatchStream.responses")
async def _send_last_event_alone(responses: Any, *arguments: Any) -> AsyncIterator[Any]:
    async with aclosing(responses(*arguments)) as originals:
        async for response in originals:
            if len(response.events) > 1:
                first_part = pb.WatchResponse()
                first_part.CopyFrom(response)
                del first_part.events[-1], response.events[:-1]
                first_part.header.revision = first_part.events[-1].kv.mod_revision
                yield first_part
            yield response


MUTANTS = {
    "compare lease ids without their sign": _keep_unsigned,
    "count only the keys that pass the filters": _overlook_filters,
    "split a revision between responses": _send_last_event_alone,
}

if __name__ == "__main__":
    MUTANTS[sys.argv.pop(1)](pytest.MonkeyPatch())
    sys.exit(entry_points.kvd())
