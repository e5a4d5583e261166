"""The pages on which an application runs as another user than its node."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.operator_hosts import service_hosts
from tests.docs.pages import PATH, blocks, page, run, section, steps, typed_commands
from tests.support.environment.network_namespaces import PrivateHost
from tests.support.environment.other_users import as_user

pytestmark = [pytest.mark.deep, pytest.mark.needs("other users", "socket owners")]


def test_systemd_node_serves_the_user_who_set_it_up(tmp_path: Path) -> None:
    with service_hosts(tmp_path) as hosts:
        hosts.follow(section(page("install"), "## Installing on a server"))
        terminal = hosts.terminals["host1"]
        assert terminal.type("useradd --user-group alice && export USER=alice")[0] == 0
        for step in steps(page("systemd").partition("\n## ")[0]):
            # The terminal is root's, which stands in for sudo. The other commands are Alice's.
            words = [] if "sudo " in step.command else as_user(65534)
            prefix = shlex.join(words).replace("65534", "alice")
            terminal.follow(step._replace(command=f"{prefix} {step.command}"))
        code, output = terminal.type(f"{shlex.join(as_user(61002))} kvctl get mykey")
        assert (code, "--allow-user=61002" in output[0]) == (4, True)


def test_web_application_runs_as_the_allowed_user(tmp_path: Path) -> None:
    pytest.importorskip("flask")
    (start,) = blocks(page("web-servers"))
    (tmp_path / "app.py").write_text(blocks(page("web-servers"), "python")[0])
    visit = [sys.executable, "-c", "import app; print(app.app.test_client().post('/visits').text)"]
    script = f"""
        export PATH={PATH} XDG_STATE_HOME={tmp_path}; cd {tmp_path}
        {typed_commands(start)}
        {shlex.join([*as_user("www-data"), *visit])}
        {shlex.join([*as_user(61002), *visit])}
        kvctl cluster stop
    """
    with PrivateHost(rpcbind=False) as host:
        result = run(*host.inside("bash", "-c", script), stderr=subprocess.DEVNULL)
    allowed, refused = result.stdout.split("\n", 1)
    assert (allowed, "500 Internal Server Error" in refused) == ("1", True)
