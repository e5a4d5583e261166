"""Derive the blocking client, kvstore/client/_generated, from the asyncio client.

    python generate_blocking.py [ROOT]

writes below ROOT (default: the project). A test passes another ROOT, and compares the modules.
"""

import re
import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
CLIENT = Path("kvstore", "client")

MODULES = ("leases", "locks", "store", "txn_and_watch", "view")
"""The modules to derive. The others, which use sockets and threads, are written by hand."""

RULES = (
    # what threads cannot do: these lines are dropped, with the lines that are indented below them
    (r"(?m)^( *)(\S.*  # asyncio only|- `cancel_on_loss`.*)\n(\1 .*\n)*", ""),
    # Python
    (r"\basync (?=def|for|with)", ""),
    (r"\bawait ", ""),
    (r"(?s)    def __await__\(.*?\n\n", ""),
    (r"\b__a(?=enter|exit|iter|next)", "__"),
    (r"\bStopAsync", "Stop"),
    # names of this project and of collections.abc
    (r"\bAsync(?=[A-Z])", ""),
    (rf"\basync_({'|'.join(MODULES)})\b", r"_generated.\1"),
    (r"\basync_(?=[a-z]+\b)", "sync_"),  # such as the module async_driver
    (r"\bconnect_async\b", "connect"),
    # words
    (r"\bFlowTask\b", "FlowThread"),
    (r"\basyncio client\b", "blocking client"),
    (r"\bTasks of one event loop\b", "Threads"),
    (r"\bThe event loop calls\b", "Another thread calls"),
    (r"\banother task\b", "another thread"),
)
"""Regular expressions and their replacements, applied in this order."""

HEADER = "# Generated from {}: change that file, then run `make generate`.\n"


def to_blocking(source: Path) -> str:
    """Return the blocking version of an asyncio module."""
    text = source.read_text()
    for pattern, replacement in RULES:
        text = re.sub(pattern, replacement, text)
    return HEADER.format(source.name) + text


def main() -> None:
    """Write the modules, and let ruff tidy their imports and wrap their lines."""
    directory = (Path(sys.argv[1]) if len(sys.argv) > 1 else PROJECT) / CLIENT / "_generated"
    directory.mkdir(parents=True, exist_ok=True)
    targets = [directory / f"{name}.py" for name in MODULES]
    for name, target in zip(MODULES, targets, strict=True):
        target.write_text(to_blocking(PROJECT / CLIENT / f"async_{name}.py"))
    ruff = [sys.executable, "-m", "ruff"]
    arguments = ["--quiet", f"--config={PROJECT / 'pyproject.toml'}", *targets]
    fix_imports = ["check", "--fix-only", "--select=I,F401"]
    subprocess.run([*ruff, *fix_imports, *arguments], check=True, cwd=PROJECT)
    subprocess.run([*ruff, "format", *arguments], check=True, cwd=PROJECT)


if __name__ == "__main__":
    main()
