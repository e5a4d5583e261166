"""Packages and operating systems that some commands need. pyproject.toml lists the packages."""

import sys
from typing import Final, NoReturn

_EXTRAS: Final = {"google": "etcd", "pyqwest": "etcd", "PIL": "pictures"}
"""The extra that installs each package that only some commands import."""


def system_name() -> str:
    """Return the name of this operating system, as people write it."""
    names = {"darwin": "macOS", "linux": "Linux", "win32": "Windows"}
    return names.get(sys.platform, sys.platform)


def install_advice(extra: str) -> str:
    """Return the end of an error message, which names an extra and a command that installs it.

    The command names these packages instead of `sunrpc-kv[EXTRA]`, so that it also works for a
    checkout or a wheel.
    """
    import re
    import shlex
    from importlib.metadata import PackageNotFoundError, requires

    try:
        requirements = requires("sunrpc-kv") or []
    except PackageNotFoundError:  # not installed: Python imports the source directory
        return f"install the '{extra}' extra: pip install '.[{extra}]'"
    pattern = re.compile(rf"([^; ]+) *;.*\bextra == .{extra}\W")
    matches = filter(None, map(pattern.match, requirements))
    return f"install the '{extra}' extra: pip install {shlex.join(match[1] for match in matches)}"


def report_missing_package(program: str, error: ModuleNotFoundError) -> int:
    """Print how to install the optional package that is missing, and return the exit code.

    If another package is missing, the installation is broken, so re-raise the error.
    """
    extra = _EXTRAS.get(str(error.name).partition(".")[0])
    if extra is None:
        raise error
    advice = install_advice(extra)
    sys.stderr.write(f"{program}: the Python package {error.name} is missing; {advice}\n")
    return 1


def exit_unsupported_system(program: str, systems: str, feature: str = "this command") -> NoReturn:
    """Print which operating systems a command or feature needs, and exit.

    Call it under `if sys.platform == "win32"`, so that mypy treats the rest as unreachable there.
    """
    alternative = "WSL" if sys.platform == "win32" else "a container"
    message = f"{feature} needs {systems}; on {system_name()}, run it in {alternative}"
    sys.stderr.write(f"{program}: {message}\n")
    raise SystemExit(2)
