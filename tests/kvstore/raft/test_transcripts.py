"""The core's output compared with transcripts.

The transcripts are in `testdata`, and in the directory given by the pytest option `--goldens`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kvstore.raft.transcripts import play

pytestmark = pytest.mark.core


_TESTDATA = Path(__file__).parent / "testdata"


def _transcripts(directory: Path) -> list[Path]:
    return sorted(directory.rglob("*.txt"))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "golden" in metafunc.fixturenames:
        directory = metafunc.config.getoption("goldens")
        # Without a directory, generate a single test, which the `goldens` fixture skips.
        files = [] if directory is None else _transcripts(Path(directory))
        metafunc.parametrize("golden", files or [None], ids=lambda file: file and file.stem)


def test_golden(goldens: Path, golden: Path | None) -> None:
    assert golden is not None, f"{goldens} contains no transcript"
    play(golden)


@pytest.mark.parametrize("transcript", _transcripts(_TESTDATA), ids=lambda file: file.stem)
def test_transcript(transcript: Path) -> None:
    play(transcript)
