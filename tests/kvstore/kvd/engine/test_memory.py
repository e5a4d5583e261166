"""Memory limits of cgroup v2, read from fake files."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.kvd.engine import memory

MB = 1_000_000


@pytest.fixture
def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Yield the directory of a fake cgroup that is an ancestor of this process's cgroup.

    It uses 90 MB, of which 30 MB is page cache and counts as free memory.
    """
    monkeypatch.setattr(memory, "_CGROUP_ROOT", tmp_path)
    (tmp_path / "memory.current").write_text(f"{90 * MB}\n")
    (tmp_path / "memory.stat").write_text(
        f"file {50 * MB}\nshmem {20 * MB}\ninactive_file {10 * MB}\nactive_file {20 * MB}\n"
    )
    memory.read_cgroups.cache_clear()
    yield tmp_path
    memory.read_cgroups.cache_clear()


@pytest.mark.parametrize(
    ("maximum", "high", "free", "limit"),
    [("100000000", "max", 40 * MB, 100 * MB), ("max", "95000000", 35 * MB, 95 * MB)],
)
def test_lower_memory_limit_applies(
    group: Path, maximum: str, high: str, free: int, limit: int
) -> None:
    (group / "memory.max").write_text(f"{maximum}\n")
    (group / "memory.high").write_text(f"{high}\n")
    assert memory.available_memory() == memory.Memory(free, limit)


def test_shares_follow_the_limit(group: Path) -> None:
    (group / "memory.max").write_text(f"{160 * MB}\n")
    assert memory.Share.HISTORY.size(256 * MB) == 10 * MB
    assert memory.Share.HISTORY.size(MB) == MB


def test_host_memory_applies_without_limit(group: Path) -> None:
    (group / "memory.max").write_text("max\n")
    assert memory.available_memory().limit > 100 * MB


def test_memory_is_unlimited_without_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "_MEMINFO", tmp_path / "missing")
    monkeypatch.setattr(memory, "Path", lambda _: tmp_path / "missing")
    assert memory.Share.HISTORY.size(256 * MB) == 256 * MB
    assert memory.resident_bytes() == 0
