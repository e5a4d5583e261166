"""Three fresh hosts on one network, for the commands of the operators' pages.

Each has its own network, /etc, /run, /usr/local, /var and home directory. pip installs the package
from a wheel of this source. `systemctl` is a stand-in, and `scp` copies between the home
directories.
"""

import re
import shutil
import site
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT, Step, Terminal, steps
from tests.faults.network import Network, address
from tests.support.environment.source_tree import copy_source
from tests.support.plugins.logged_tracebacks import scan_output

NAMES = ("host1", "host2", "host3")
CLIENT = "host4"
"""A host without a node, for programs that use the store."""

_OWN_DIRECTORIES = f"""\
for directory in etc usr/local var; do
    own=/run/own/$directory
    mkdir -p $own/files $own/work
    mount -t overlay -o lowerdir=/$directory,upperdir=$own/files,workdir=$own/work own /$directory
done
python="{Path(sys.base_prefix).resolve()}"
case "$python" in /opt/*) mount --mkdir --bind -o ro "$python" "$1/${{python#/opt/}}" ;; esac
mount --rbind "$1" /opt
cat "$2" >> /etc/hosts
"""


class ServiceHosts:
    """The terminals of all hosts, by host name. The home directory on host1 has the wheel."""

    def __init__(self, directory: Path, terminals: dict[str, Terminal]) -> None:
        self._directory = directory
        self.terminals = terminals

    def home(self, name: str) -> Path:
        """Return the home directory of a host's user."""
        return self._directory / name

    def follow(self, text: str) -> None:
        """Run the commands of a page on the hosts that it names."""
        for step in steps(text):
            for name in NAMES if step.host == "each host" else [step.host or "host1"]:
                self.follow_step(name, step)

    def follow_step(self, name: str, step: Step) -> None:
        """Run one command. The hosts share /opt, so only host1 installs the package."""
        if name == "host1" or not re.search("venv|pip install", step.command):
            self.terminals[name].follow(step)


@contextmanager
def service_hosts(directory: Path) -> Iterator[ServiceHosts]:
    """Create the hosts. All their processes are killed when the block exits."""
    for program in ("openssl", "setpriv", "useradd"):
        if not shutil.which(program):
            pytest.skip(f"needs {program}")
    build_wheel(directory / "source", directory / NAMES[0])
    commands = _make_commands(directory)
    (directory / "opt").mkdir()
    hosts_file = directory / "hosts"
    names = (*NAMES, CLIENT)
    hosts_file.write_text("".join(f"{address(n)} {name}\n" for n, name in enumerate(names, 1)))
    with Network(len(names)) as network, ExitStack() as stack:
        terminals = {}
        for number, name in enumerate(names, 1):
            host = network.hosts[number]
            result = host.run("sh", "-ec", _OWN_DIRECTORIES, "sh", directory / "opt", hosts_file)
            assert result.returncode == 0, result.stderr
            (home := directory / name).mkdir(exist_ok=True)
            environment = {
                "HOME": str(home),
                "PATH": f"{commands}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "PIP_NO_INDEX": "1",
                "KVCTL_TIMEOUT": "60",  # the machine may be busy
            }
            terminal = Terminal(host.inside("env", f"--chdir={home}", "bash", "-m"), environment)
            terminals[name] = stack.enter_context(terminal)
        yield ServiceHosts(directory, terminals)
        for host in network.hosts.values():
            scan_output(host.run("cat", "/run/kvd.log").stdout)


def build_wheel(source: Path, wheels: Path) -> None:
    """Copy this project to `source`, and write its wheel to `wheels`."""
    copy_source(source)
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check"]
    options = ["--no-deps", "--no-build-isolation", "--no-index", f"--wheel-dir={wheels}"]
    subprocess.run([*pip, *options, source], check=True, capture_output=True)


def _make_commands(directory: Path) -> Path:
    """Write replacements for the commands that do not work on these hosts."""
    (commands := directory / "commands").mkdir()
    # The dependencies come from this environment, since pip cannot download them here.
    (dependencies := directory / "dependencies").mkdir()
    for path in Path(site.getsitepackages()[0]).iterdir():
        if not path.name.startswith(("sunrpc_kv", "_sunrpc_kv")):
            (dependencies / path.name).symlink_to(path)
    for name, script in {
        # Like the real sudo, this drops the user's KVCTL_* variables.
        "sudo": 'unset ${!KVCTL_*}; exec "$@"',
        "systemctl": f'exec "{sys.executable}" "{PROJECT}/tests/docs/systemctl.py" "$@"',
        # The home directory of each host has the host's name.
        "scp": f'eval "to=\\${{$#}}"; cp -r "${{@:1:$#-1}}" "{directory}/${{to%:}}/"',
        # Installing pip takes most of venv's time, so use the pip among the dependencies.
        "python3": f"""\
[ "$2" = venv ] || exec "{Path(sys.executable).resolve()}" "$@"
"{Path(sys.executable).resolve()}" -m venv --without-pip "$3" || exit
echo {dependencies} > "$(echo "$3"/lib/python*/site-packages)/dependencies.pth"
printf '#!/bin/sh\nexec %s -m pip "$@"\n' "$3/bin/python3" > "$3/bin/pip"
chmod +x "$3/bin/pip"
""",
    }.items():
        (commands / name).write_text(f"#!/bin/bash\n{script}\n")
        (commands / name).chmod(0o755)
    return commands


KVD_MODULE = """\
import runpy


def kvd():
    runpy.run_module("tests.kvstore.kvd.later_release", run_name="__main__")
"""


def write_later_wheel(wheels: Path) -> None:
    """Write the wheel of a fake release 99.0, which runs later_release.py as kvd."""
    (wheel_path,) = wheels.glob("*.whl")
    release = wheel_path.name.split("-")[1]
    files = {}
    with zipfile.ZipFile(wheel_path) as wheel:
        for name in wheel.namelist():
            files[name.replace(f"-{release}.dist-info", "-99.0.dist-info")] = wheel.read(name)
    for name in ("tests/kvstore/changes.py", "tests/kvstore/kvd/later_release.py"):
        files[name] = (PROJECT / name).read_bytes()
    files["later_kvd.py"] = KVD_MODULE.encode()
    metadata = "sunrpc_kv-99.0.dist-info/"
    for name, old, new in (
        ("METADATA", rf"^Version: {release}$", "Version: 99.0"),
        ("entry_points.txt", r"^kvd = .*", "kvd = later_kvd:kvd"),
    ):
        text, count = re.subn(old, new, files[metadata + name].decode(), flags=re.MULTILINE)
        assert count == 1, name
        files[metadata + name] = text.encode()
    files[metadata + "RECORD"] = "".join(f"{name},,\n" for name in files).encode()
    with zipfile.ZipFile(wheels / wheel_path.name.replace(release, "99.0"), "w") as wheel:
        for name, data in files.items():
            wheel.writestr(name, data)
