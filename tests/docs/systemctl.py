"""A stand-in for systemctl on hosts whose init process is not systemd.

It runs the command of a node's unit as the unit's user, with its environment and state directory,
and waits until the node reports that it is ready.
"""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

TIMEOUT = 60.0


def main() -> None:
    """Run one systemctl command."""
    command, *words = (word for word in sys.argv[1:] if not word.startswith("-"))
    if command == "daemon-reload":
        return
    (unit,) = map(Path, words)  # a name, or the path of a file elsewhere
    name = unit.name.removesuffix(".service")
    installed = Path(f"/etc/systemd/system/{name}.service")
    if command == "enable" and unit.is_absolute() and not installed.is_symlink():
        installed.symlink_to(unit)
    pid_file = Path(f"/run/{name}.pid")
    if command in {"stop", "restart"} and _is_running(pid := int(pid_file.read_text())):
        _stop(pid)
    if command in {"enable", "start", "restart"}:
        text = installed.read_text().replace("%N", name)
        settings = dict(re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE))
        pid_file.write_text(str(_start(name, settings)))


def _start(name: str, settings: dict[str, str]) -> int:
    user, state = settings["User"], Path("/var/lib", settings["StateDirectory"])
    subprocess.run(["install", "-d", "-m", settings["StateDirectoryMode"], state], check=True)
    if state.owner() != user:
        subprocess.run(["chown", "-R", f"{user}:", state], check=True)
    # Let the user read all files, since this Python may be in root's home directory.
    run_as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    run_as_user += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    variable, _, value = settings["Environment"].partition("=")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(TIMEOUT)
        with Path(f"/run/{name}.log").open("a") as log:
            node = subprocess.Popen(
                [*run_as_user, *settings["ExecStart"].split()],
                env={"PATH": "/usr/bin:/bin", variable: value, "NOTIFY_SOCKET": f"@{name}"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        while manager.recv(4096) != b"READY=1":
            pass
    return node.pid


def _stop(pid: int) -> None:
    os.kill(pid, signal.SIGTERM)
    end = time.monotonic() + TIMEOUT
    while _is_running(pid):
        if time.monotonic() > end:
            sys.exit(f"process {pid} does not end")
        time.sleep(0.02)


def _is_running(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError:
        return False


if __name__ == "__main__":
    main()
