"""`make record`, which saves files that all later versions must read.

It must never change the files of a released version.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.recorded import __main__ as command
from tests.recorded.versions import THIS_VERSION

pytestmark = pytest.mark.core


def test_released_version_is_not_recorded_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded_file = tmp_path / THIS_VERSION / "file"
    recorded_file.parent.mkdir()
    recorded_file.touch()
    changelog = tmp_path / "CHANGELOG.md"
    changelog.write_text(f"# Changelog\n\n## {THIS_VERSION} (2 January 2027)\n")
    monkeypatch.setattr(command, "HERE", tmp_path)
    monkeypatch.setattr(command, "CHANGELOG", changelog)
    with pytest.raises(SystemExit, match="its files never change"):
        command.main()
    assert recorded_file.exists()
