"""Record the files that all later versions must be able to read: `make record`.

The files of a released version never change. Until the release, this command replaces them. A
version counts as released once CHANGELOG.md gives its date, since a checkout may lack the Git tags.
"""

from __future__ import annotations

import shutil
import sys

from tests.recorded import cluster, ipc_files, messages, module, state, storage
from tests.recorded.versions import HERE, PROJECT, THIS_VERSION

CHANGELOG = PROJECT / "CHANGELOG.md"


def main() -> None:
    """Replace the files of the version that pyproject.toml names."""
    heading = f"## {THIS_VERSION} (DATE)"
    if heading not in CHANGELOG.read_text().splitlines():
        sys.exit(
            f"CHANGELOG.md: no line {heading!r}; if version {THIS_VERSION} is released, its files "
            "never change, so first set the next version in pyproject.toml; then add the line"
        )
    directory = HERE / THIS_VERSION
    shutil.rmtree(directory, ignore_errors=True)
    for part in (messages, storage, state, ipc_files, module, cluster):
        part.write_files(directory)


if __name__ == "__main__":
    main()
