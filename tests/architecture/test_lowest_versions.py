"""The lock file of `make lowest`, which must follow the lower bounds in pyproject.toml."""

import re
import tomllib
from pathlib import Path

from packaging.version import Version

PROJECT = Path(__file__).parents[2]


def _versions(operator: str, lines: list[str]) -> dict[str, Version]:
    matches = (re.match(rf"([\w-]+){operator}([\d.]+)", line) for line in lines)
    return {match[1]: Version(match[2]) for match in matches if match}


def test_each_lower_bound_is_installed() -> None:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    # gssapi takes minutes to build, and the other two extras hold only our tools.
    names = extras.keys() - {"kerberos", "bench", "dev"}
    requirements = project["dependencies"] + [line for name in names for line in extras[name]]
    bounds = _versions(">=", requirements)
    pins = _versions("==", (PROJECT / ".ci/lock/lowest.txt").read_text().splitlines())
    differences = {name for name, bound in bounds.items() if pins.get(name) != bound}
    # pyqwest requires a newer OpenTelemetry than we do.
    assert differences == {"opentelemetry-api", "opentelemetry-sdk"}, "run: make lock"
