"""Record the files that all later versions must be able to read: `make record`.

The files of a released version never change. Until the release, this command replaces those whose
format has changed. A version counts as released once CHANGELOG.md gives its date, since a checkout
may lack the Git tags.
"""

import sys
import tempfile
from pathlib import Path

from tests.recorded import (
    cluster,
    etcd_keys,
    ipc_files,
    local_cluster,
    messages,
    module,
    state,
    storage,
)
from tests.recorded.versions import HERE, PROJECT, THIS_VERSION

CHANGELOG = PROJECT / "CHANGELOG.md"


def _read_files(directory: Path) -> dict[Path, bytes]:
    files = [path for path in directory.rglob("*") if path.is_file()]
    return {path.relative_to(directory): path.read_bytes() for path in files}


def update_files(recorded: Path, fresh: Path) -> list[Path]:
    """Bring the `recorded` directory up to date with a `fresh` one. Return the files that changed.

    A cluster's files differ on every run, because they hold random ids and depend on timing. The
    store's other samples cover the same formats with fixed inputs, so we keep the recorded cluster
    unless one of those has changed, or its outline has.
    """
    old, new = _read_files(recorded), _read_files(fresh)
    changed = sorted(path for path in old | new if old.get(path) != new.get(path))
    unrelated = {"ipc", "_generated", "etcd", "local_cluster"}
    has_same_formats = {path.parts[0] for path in changed} <= {"cluster", *unrelated}
    if has_same_formats and cluster.has_same_outline(recorded, fresh):
        changed = [path for path in changed if path.parts[0] != "cluster"]
    for path in changed:
        if path in new:
            (recorded / path).parent.mkdir(parents=True, exist_ok=True)
            (recorded / path).write_bytes(new[path])
        else:
            (recorded / path).unlink()
    return changed


def main() -> None:
    """Update the files of the version that pyproject.toml names. A failure changes nothing."""
    heading = f"## {THIS_VERSION} (DATE)"
    if heading not in CHANGELOG.read_text().splitlines():
        sys.exit(
            f"CHANGELOG.md: no line {heading!r}; if version {THIS_VERSION} is released, its files "
            "never change, so first set the next version in pyproject.toml; then add the line"
        )
    with tempfile.TemporaryDirectory() as temporary:
        fresh = Path(temporary, THIS_VERSION)
        for part in messages, storage, state, ipc_files, module, local_cluster, etcd_keys, cluster:
            part.write_files(fresh)
        changed = update_files(HERE / THIS_VERSION, fresh)
    for path in changed:
        print(f"Updated tests/recorded/{THIS_VERSION}/{path}")
    if not changed:
        print(f"tests/recorded/{THIS_VERSION} is up to date")


if __name__ == "__main__":
    main()
