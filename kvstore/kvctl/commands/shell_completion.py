"""`kvctl completion`, which prints one of the scripts in `kvstore/kvctl/completion`."""

import argparse
from pathlib import Path
from typing import Final

from kvstore import kvctl
from kvstore.kvctl.base.arguments import CommandParser
from kvstore.kvctl.base.output import write

SHELLS: Final = ("bash", "zsh", "fish")


def configure_completion(parser: CommandParser) -> None:
    """Add the arguments of `completion`."""
    parser.add_argument("shell", metavar="SHELL", choices=SHELLS, help="bash, zsh or fish")
    parser.examples = (
        "source <(kvctl completion bash)",
        'eval "$(kvctl completion zsh)"',
        "kvctl completion fish | source",
    )


def run_completion(options: argparse.Namespace) -> None:
    """Print the completion script for a shell."""
    write((Path(kvctl.__file__).parent / f"completion/kvctl.{options.shell}").read_bytes())
