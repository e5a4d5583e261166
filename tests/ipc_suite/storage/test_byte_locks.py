"""The locks of files, which an exception from a signal handler must never leave held."""

import signal
from collections.abc import Callable
from concurrent.futures import Future
from itertools import count
from pathlib import Path
from threading import Thread

import pytest

import ipc_suite
from ipc_suite import MappedDatabase, RecordFile
from tests.support.processes.breakpoints import run_with_breakpoint
from tests.support.processes.interrupts import repeat_until_interrupted

CODE = str(Path(ipc_suite.__file__).parent)


def check_others_can_write(*files: MappedDatabase | RecordFile) -> None:
    def write() -> None:
        for file in files:
            file["key"] = "other"
        values.set_result([file["key"] for file in files])

    values: Future[list[bytes]] = Future()
    Thread(target=write, daemon=True).start()
    assert not values.exception(60)
    assert values.result() == [b"other"] * len(files)


# The profiler also reports the steps of generators that are being finalized.
@pytest.mark.filterwarnings("ignore:Exception ignored while closing generator")
@pytest.mark.parametrize(
    ("kind", "options", "value"),
    [
        (RecordFile, {"records": 10}, "value"),
        (MappedDatabase, {}, "value"),
        (MappedDatabase, {"size": 1}, "v" * 100_000),
    ],
    ids=["record file", "database", "database that grows"],
)
def test_interrupted_write_holds_no_lock(
    tmp_path: Path, kind: Callable[..., RecordFile], options: dict[str, int], value: str
) -> None:
    """Others write while the exception is alive, as it is in an `except` block or a console."""
    for step in count():
        path = tmp_path / "file"
        with kind(path, **options) as file, kind(path) as other:
            try:
                _, is_reached = run_with_breakpoint(
                    lambda: file.__setitem__("key", value),
                    step,
                    lambda: signal.default_int_handler(signal.SIGINT, None),
                    code=CODE,
                    kind="handler",
                )
                if not is_reached:
                    break
            except KeyboardInterrupt:
                check_others_can_write(other, file)
        path.unlink()
    assert step > 20


def test_interrupted_block_holds_no_lock(tmp_path: Path) -> None:
    def change() -> None:
        with file.locked("key") as record:
            record.set("value")

    with RecordFile(tmp_path / "file", records=10) as file, RecordFile(file.path) as other:
        for i in range(300):
            repeat_until_interrupted(change, 0.0001 + i * 1e-6)
            check_others_can_write(other, file)
