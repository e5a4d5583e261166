"""Options and output that subcommands share."""

import json
import os
import sys
from collections.abc import Iterable, Mapping
from typing import Any


def print_error(command: str, problem: object, *, exit_code: int) -> int:
    """Print why a command failed, and return `exit_code`."""
    print(f"ipc_suite {command}: {problem}", file=sys.stderr)
    return exit_code


def write_json(value: Any) -> None:
    """Print a value as one line of JSON."""
    print(json.dumps(value))


def write_checks(
    checks: Mapping[str, bool], output: str, figures: Mapping[str, float] | None = None
) -> int:
    """Print figures and whether each check passed, as text or JSON.

    Return the exit code: 0 if all passed.
    """
    figures = {name: round(value, 6) for name, value in (figures or {}).items()}
    if output == "json":
        write_json({**figures, "checks": checks, "passed": all(checks.values())})
    else:
        for name, value in figures.items():
            print(f"{name.replace('_', ' ')}: {value}")
        for name, has_passed in checks.items():
            print(f"{'PASS' if has_passed else 'FAIL'}: {name}")
    return 0 if all(checks.values()) else 1


def write_items(items: Iterable[tuple[bytes, bytes]], output: str) -> None:
    """Print keys and values sorted by key, as text or JSON."""
    texts = {os.fsdecode(key): os.fsdecode(value) for key, value in sorted(items)}
    if output == "json":
        write_json(texts)
    else:
        sys.stdout.writelines(f"{key}\t{value}\n" for key, value in texts.items())
