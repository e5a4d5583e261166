"""The state of the store that `make record` writes."""

from pathlib import Path

from tests.kvstore.kvd.mvcc.state_machines import content, full_state_machine


def write_files(directory: Path) -> None:
    (directory / "state.txt").write_text(f"{content(full_state_machine()).hex()}\n")
