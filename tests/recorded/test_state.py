"""A recorded state of the store, covering every kind of data and of stored result."""

from pathlib import Path

import pytest

from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore.kvd.mvcc.state_machines import content
from tests.recorded.versions import for_each_version

pytestmark = pytest.mark.core


@for_each_version
def test_recorded_state_is_restored(files: Path) -> None:
    data = bytes.fromhex((files / "state.txt").read_text())
    assert content(StateMachine.restore([data])) == data
