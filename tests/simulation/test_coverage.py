"""The simulator commits every kind of command in command.x, with every option."""

import logging
import sys
from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

import pytest
from msgspec import Struct

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from tests.simulation.scenario import NodeScenario
from tests.simulation.store import Nodes
from tests.simulation.world import MS

MAX_SEEDS = 30
"""Most sequences of seeds need two or three."""

SCENARIO = NodeScenario(
    duration=2_000 * MS, random_writers=6, think_time=4 * MS, clients=0, read_only_clients=0,
    local_clients=0, spare_nodes=0, full_disk=1000, fault_interval=500 * MS, sync_failure=0.0,
)  # fmt: skip
"""Only random calls, for long enough that leases expire. Full disks raise alarms."""

# The constants of a field, which XDR declares as an `int`.
CHOICES = {
    "kv_key_range.kind": ("KV_SINGLE", "KV_PREFIX", "KV_INTERVAL"),
    "kv_put_op.flags": ("KV_PREVIOUS", "KV_KEEP_VALUE", "KV_KEEP_LEASE"),
    "kv_compare.relation": ("KV_EQUAL", "KV_NOT_EQUAL", "KV_LESS", "KV_GREATER"),
    "kv_compare.target": [name for name in vars(kv) if name.startswith("KV_TARGET_")],
    "kv_range_op.sort": [name for name in vars(kv) if name.startswith("KV_SORT_")],
    "kv_range_op.want": ("KV_WANT_ITEMS", "KV_WANT_KEYS", "KV_WANT_COUNT"),
}


@pytest.fixture(autouse=True)
def _disable_logging() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def declared_fields(annotation: Any) -> Iterator[str]:
    """Yield the fields of all structs and union arms in a type, except the `default` arms."""
    for argument in get_args(annotation):
        yield from declared_fields(argument)
    is_struct = isinstance(annotation, type) and issubclass(annotation, Struct)
    if is_struct and not annotation.__name__.endswith("_default"):
        hints = get_type_hints(annotation, vars(sys.modules[annotation.__module__]))
        for field in annotation.__struct_fields__:
            yield f"{annotation.__name__}.{field}"
            yield from declared_fields(hints[field])


def used_fields(value: object) -> Iterator[str]:
    """Yield the fields in a value that are neither zero nor empty, and their `CHOICES`."""
    if isinstance(value, tuple):
        for element in value:
            yield from used_fields(element)
    elif isinstance(value, Struct):
        for field in value.__struct_fields__:
            name, content = f"{type(value).__name__}.{field}", getattr(value, field)
            yield from (f"{name}={c}" for c in CHOICES.get(name, ()) if getattr(kv, c) == content)
            if content:
                yield name
                yield from used_fields(content)


@pytest.mark.deep
def test_simulator_sends_every_command_and_option() -> None:
    missing = set(declared_fields(commands.command))
    assert {"command_change_COMMAND_TIME.second", "command_span.stop"} <= missing
    missing |= {f"{field}={choice}" for field, choices in CHOICES.items() for choice in choices}
    for seed in range(MAX_SEEDS):
        world = Nodes(seed, SCENARIO)
        world.run_to_end()
        missing.difference_update(used_fields(tuple(world.model.commands.values())))
        if not missing:
            return
    pytest.fail(
        f"no simulated client sends {sorted(missing)}; add it to tests/simulation/random_calls.py, "
        "and to the reference state machine in tests/kvstore/kvd/mvcc"
    )
