"""The parts of their JSON that kvctl and the status page have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore._generated.admin import admin_changes_ok

ROLES: Final = ("follower", "candidate", "leader", "learner")
"""Role names, indexed by their numbers in kv.x."""


ALARMS: Final = {
    1: "no space",
    2: "corrupt",
    3: "damaged files",
    4: "copy",  # another process runs on a copy of the data directory
    5: "lost changes",  # the node has committed changes that the cluster lacks
    6: "other cluster",  # a node of another cluster uses the node's address
    7: "slow disk",
}
"""Kinds of alarms, by their numbers in kv.x. Scripts may depend on these texts."""


def write_rate_fields(rates: admin_changes_ok, convert: Callable[[bytes], Any]) -> dict[str, Any]:
    """Return a node's write rates, with `convert` applied to namespaces and prefixes."""
    from msgspec import structs

    return {
        "callers": [structs.asdict(caller) for caller in rates.callers],
        "keys": [
            {
                "namespace": convert(row.name_space),
                "prefix": convert(row.prefix),
                "changes_per_second": row.changes_per_second,
                "bytes_per_second": row.bytes_per_second,
            }
            for row in rates.keys
        ],
        "hidden_per_second": rates.hidden_per_second,
    }
