"""A hook for hatchling that installs the completion scripts where the shells look for them.

One script for each shell completes all commands. But bash and fish load a script only if it is
named after the command, so the wheel gets a copy for each.
"""

import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

DESTINATIONS = {
    "kvctl.bash": "bash-completion/completions/{command}",
    "kvctl.fish": "fish/vendor_completions.d/{command}.fish",
    "kvctl.zsh": "zsh/site-functions/_kvctl",
}
"""Where each script goes, below `share`."""


class CompletionHook(BuildHookInterface):
    """Adds the copies to the wheel's shared data."""

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        """Write the copies to a temporary directory."""
        self._share = TemporaryDirectory()
        for script, destination in DESTINATIONS.items():
            for command in self.metadata.core.scripts:
                copy = Path(self._share.name, destination.format(command=command))
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(Path(self.root, "kvstore/kvctl/completion", script), copy)
        build_data["shared_data"][self._share.name] = "share"

    def finalize(self, _version: str, _build_data: dict[str, Any], _wheel: str) -> None:
        """Delete the copies."""
        self._share.cleanup()
