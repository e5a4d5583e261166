"""What the tests need from the machine. Each need is provided, or its tests skip with the reason.

`prepare` provides a home directory, a short temporary directory, and open files. For the rest, a
test names its entries of `NEEDS`:

    @pytest.mark.needs("::1", "namespaces")     on a test, a case or a file
    require("other users")                      in a fixture or a helper

Ask for the right, never for the user id: in a container, root may do little more than others.
A test that runs another program skips if `shutil.which` does not find it.
"""

import atexit
import ctypes
import math
import os
import platform
import resource
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import pytest

NOBODY = 65534
"""The id of a user and a group that own nothing."""

_USERS_SETTINGS = (
    *("KVCTL_", "KVD_", "CALC_", "ETCD_", "ETCDCTL_"),  # they could lead to the user's own cluster
    *("XDG_", "HIST", "ZDOTDIR", "BASH_ENV", "KRB5"),  # they name the user's files
    "GIT_DIR",  # a hook of git sets these three, and tests would commit to the user's repository
    "GIT_INDEX_FILE",
    "GIT_WORK_TREE",
    *("MAKEFLAGS", "MAKELEVEL", "FORCE_COLOR", "NO_COLOR"),  # they change what commands print
)
"""The prefixes of the variables that tests do not inherit."""

_MAX_TEMPORARY_PATH = len("/var/tmp")  # noqa: S108 (only its length)
"""The path of a Unix socket has at most 107 bytes, and pytest's directories take most of them."""

_OPEN_FILES = 16_384
"""Most shells allow 1,024 open files, and let a process raise that."""

# capabilities(7)
_CHOWN, _DAC_OVERRIDE, _FOWNER, _KILL, _SETGID, _SETUID = 0, 1, 3, 5, 6, 7
_NET_BIND_SERVICE, _NET_ADMIN, _NET_RAW = 10, 12, 13


# ---------------------------------------------------------------------- provided


def prepare() -> None:
    """Set up this process and its children. Call it before any module copies `os.environ`."""
    # A shell starts background jobs with SIGINT ignored, and their children inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if "PYTEST_XDIST_WORKER" in os.environ:
        return  # it has inherited the rest
    for variable in [name for name in os.environ if name.startswith(_USERS_SETTINGS)]:
        del os.environ[variable]
    os.environ["no_proxy"] = "localhost,127.0.0.1,::1," + os.environ.get("no_proxy", "")
    os.umask(0o022)
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(
        resource.RLIMIT_NOFILE, (max(soft_limit, min(hard_limit, _OPEN_FILES)), hard_limit)
    )
    _choose_temporary_directory()
    _make_home()


def _choose_temporary_directory() -> None:
    """Keep the paths that pytest gives to tests short enough for sockets, and safe for a shell."""
    for directory in (tempfile.gettempdir(), "/tmp", "/var/tmp"):  # noqa: S108 (for tempfile)
        is_plain = len(directory) <= _MAX_TEMPORARY_PATH and directory.replace("/", "").isalnum()
        if is_plain and os.access(directory, os.W_OK):
            os.environ["TMPDIR"] = tempfile.tempdir = directory
            os.environ["LOGNAME"] = str(os.getuid())  # pytest puts this name into each path
            return
    raise pytest.UsageError(
        "cannot write to /tmp; set TMPDIR to a directory whose path has at most "
        f"{_MAX_TEMPORARY_PATH} letters, digits and slashes"
    )


def _make_home() -> None:
    """Give this run a home and a runtime directory of its own, and remove them at its end."""
    directory, owner = Path(tempfile.mkdtemp(prefix="sunrpc-kv-")), os.getpid()

    @atexit.register
    def remove_directory() -> None:
        if os.getpid() == owner:
            shutil.rmtree(directory, ignore_errors=True)

    # It says which engine Docker uses, and has the plugin `compose`.
    docker = Path(os.environ.get("HOME", "/"), ".docker")
    if os.access(docker, os.R_OK):
        os.environ.setdefault("DOCKER_CONFIG", str(docker))
    for variable, name in (("HOME", "home"), ("XDG_RUNTIME_DIR", "run")):
        (directory / name).mkdir(mode=0o700)
        os.environ[variable] = str(directory / name)


def usable_cores(root: Path = Path("/")) -> int:
    """Return how many cores this process may use. `os.cpu_count` counts all of the host's.

    A container has either a set of cores, or a quota of CPU time (cgroups(7), versions 1 and 2).
    """
    cores = len(os.sched_getaffinity(0))
    for line in (root / "proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        top = root / "sys/fs/cgroup" / controllers
        files = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            with suppress(OSError, ValueError):  # another controller, or the quota is "max"
                text = " ".join((top / directory / file).read_text() for file in files)
                quota, period = map(int, text.split())
                if quota > 0:
                    cores = min(cores, math.ceil(quota / period))
    return cores


# ---------------------------------------------------------------------- asked for


def _has_ipv6_loopback() -> bool:
    with suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


def _is_root_with(*capabilities: int) -> bool:
    mask = int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16)
    return os.geteuid() == 0 and all(mask >> capability & 1 for capability in capabilities)


def _may_act_as_others() -> bool:
    """Return True for root, unless it is the only user of a user namespace."""
    ranges = [line.split() for line in Path("/proc/self/uid_map").read_text().splitlines()]
    has_nobody = any(0 <= NOBODY - int(first) < int(count) for first, _, count in ranges)
    return has_nobody and _is_root_with(_CHOWN, _DAC_OVERRIDE, _FOWNER, _KILL, _SETGID, _SETUID)


def _may_create_namespaces() -> bool:
    """Try it, since seccomp and AppArmor may forbid what the capabilities allow."""
    if not all(map(shutil.which, ("unshare", "nsenter", "mount"))) or not _is_root_with(_NET_ADMIN):
        return False
    probe = ["unshare", "--net", "--ipc", "--pid", "--fork", "--mount-proc", "true"]
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0


def _has_reserved_ports() -> bool:
    """Return True if root may use the ports below 1024, and others may not. Docker lets all."""
    setting = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    is_open = setting.exists() and int(setting.read_text()) < 1024
    return not is_open and _is_root_with(_NET_BIND_SERVICE)


def _has_hot_keys() -> bool:
    from kvstore.hotcache.segments import unsupported_reason  # it cannot be imported on macOS

    return not unsupported_reason()


def _has_robust_futexes() -> bool:
    """Return False in QEMU's emulation of ARM64, where get_robust_list(2) fails."""
    if platform.machine() != "aarch64":
        return True
    head, size = ctypes.c_void_p(), ctypes.c_size_t()
    return bool(ctypes.CDLL(None).syscall(100, 0, ctypes.byref(head), ctypes.byref(size)) == 0)


def _names_socket_owners() -> bool:
    """Return False in sandboxes without sock_diag(7). The product's lookup may not decide this."""
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 4) as kernel:
            # Ask for all listening TCP sockets of IPv4. NLMSG_DONE carries an error if it cannot.
            kernel.send(struct.pack("=IHH8xBB2xI48x", 72, 20, 0x301, socket.AF_INET, 6, 1 << 10))
            kind, code = struct.unpack_from("=4xH10xi", kernel.recv(1 << 16))
    except AttributeError, OSError:
        return False
    return bool(kind == 20 or code == 0)


class Need(NamedTuple):
    is_met: Callable[[], bool]
    reason: str
    """The reason to skip. CI accepts those in .ci/accepted-skips from a user who is not root."""


NEEDS = {
    "::1": Need(_has_ipv6_loopback, "needs the IPv6 address ::1"),
    "namespaces": Need(
        _may_create_namespaces, "needs root's right to mount and to create namespaces"
    ),
    "other users": Need(_may_act_as_others, "needs root's right to act as other users"),
    "socket owners": Need(_names_socket_owners, "needs a kernel that names the owners of sockets"),
    "packet captures": Need(
        lambda: _is_root_with(_NET_RAW, _NET_ADMIN), "needs root's right to capture packets"
    ),
    "reserved ports": Need(_has_reserved_ports, "needs ports that only root may use"),
    "many files": Need(
        lambda: resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= _OPEN_FILES,
        f"needs {_OPEN_FILES:,} open files (ulimit -Hn)",
    ),
    "hot keys": Need(
        _has_hot_keys, "needs hot keys, which this processor or Python does not support"
    ),
    "dev extra": Need(
        lambda: all(map(find_spec, ("eventlet", "gevent", "mypy", "ruff"))),
        "needs the dev extra: run make develop, or pip install -e '.[dev]'",
    ),
    "robust futexes": Need(_has_robust_futexes, "needs robust futexes, which QEMU lacks"),
    "large /dev/shm": Need(
        lambda: not 0 < shutil.disk_usage("/dev/shm").total < 1 << 30,  # noqa: S108 (only its size)
        "needs 1 GiB in /dev/shm (docker run --shm-size=1g)",
    ),
}


@cache
def has(need: str) -> bool:
    """Return True if the machine meets an entry of `NEEDS`."""
    return NEEDS[need].is_met()


def require(*needs: str) -> None:
    """Skip the current test unless the machine meets all of these entries of `NEEDS`."""
    for need in needs:
        if not has(need):
            pytest.skip(NEEDS[need].reason)


@pytest.hookimpl(tryfirst=True)  # before the fixtures
def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        require(*marker.args)
