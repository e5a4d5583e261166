"""The operators' pages, whose commands run unchanged on three hosts."""

import json
import re
import shutil
from collections.abc import Iterator

import pytest

from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX as LEVEL
from tests.docs.operator_hosts import (
    CLIENT,
    NAMES,
    ServiceHosts,
    service_hosts,
    write_later_wheel,
)
from tests.docs.pages import Step, Terminal, blocks, page, section, steps
from tests.kvstore.cluster import within
from tests.recorded.versions import THIS_VERSION

pytestmark = pytest.mark.deep

ADD_A_HOST = "## Add a host"
INSTALL = section(page("install"), "## Installing on a server")


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServiceHosts]:
    """Yield hosts that run the cluster of docs/operations/first-cluster.md."""
    with service_hosts(tmp_path_factory.mktemp("hosts")) as running_hosts:
        running_hosts.follow(INSTALL)
        running_hosts.follow(page("first-cluster").partition(ADD_A_HOST)[0])
        yield running_hosts


def test_first_cluster(hosts: ServiceHosts) -> None:
    code, output = hosts.terminals["host1"].type("kvctl get mykey")
    assert (code, output) == (0, ["Hello World"])


def test_backup_and_restore(hosts: ServiceHosts) -> None:
    text = page("backup")
    save_section, rest = text.split("## Restore some keys")
    restore_keys, _ = rest.split("## Restore the whole cluster")
    terminal = hosts.terminals["host1"]
    output_of(terminal, "kvctl put config/colour blue; kvctl put config/size 1")
    hosts.follow(save_section)
    run_cron_job(terminal, save_section)
    output_of(terminal, "kvctl del --prefix config/; kvctl put later x")
    hosts.follow(restore_keys)
    assert output_of(terminal, "kvctl get --prefix config/ --print-value-only") == ["blue", "1"]
    assert output_of(terminal, "kvctl get later") == ["x"]
    hosts.follow(section(rest, "## Restore the whole cluster"))
    assert exit_code_of(terminal, "kvctl get later") == ExitCode.NEGATIVE_RESULT
    assert output_of(terminal, "kvctl get config/colour") == ["blue"]


def output_of(terminal: Terminal, command: str) -> list[str]:
    """Run a command that must succeed, and return the lines of its output."""
    code, lines = terminal.type(command)
    assert code == 0, (command, lines)
    return lines


def exit_code_of(terminal: Terminal, command: str) -> int:
    code, _ = terminal.type(command)
    return code


def run_cron_job(terminal: Terminal, page: str) -> None:
    """Run the cron job of a page as cron(8) does: with sh, and the variables of the crontab."""
    (table,) = re.findall(r"^```\n(MAILTO=.*?)^```", page, re.MULTILINE | re.DOTALL)
    *variables, job = table.splitlines()
    command = re.fullmatch(r"(?:\S+ ){5}root (.*)", job)[1].replace("\\%", "%")  # type: ignore[index]
    words = " ".join(variables)
    assert output_of(terminal, f"sudo env -i PATH=/usr/bin:/bin {words} sh -c '{command}'") == []
    (find,) = re.findall(r"`(find .*?)`", page)
    (file,) = output_of(terminal, find)
    assert output_of(terminal, f"kvctl snapshot status {file}")


def test_sizing_commands(hosts: ServiceHosts) -> None:
    hosts.follow(page("sizing"))


def test_prometheus_reaches_nodes(hosts: ServiceHosts) -> None:
    if not shutil.which("prometheus"):
        pytest.skip("needs prometheus")
    text = section(page("monitoring"), "## Setup")
    copy, rest = text.split("3. On host4")
    hosts.follow(copy)
    (job,) = blocks(rest, "yaml")
    terminal = hosts.terminals[CLIENT]
    file = "/etc/prometheus/prometheus.yml"
    output_of(terminal, f"cat > {file} <<'END'\n{DEBIAN_CONFIGURATION}END")
    job = re.sub("^ {3}", "", job, flags=re.MULTILINE)  # as a browser shows it
    output_of(terminal, f"cat > kvd.yml <<'END'\n{job}END")
    add, check, _, query = steps(rest)
    terminal.follow(add)
    terminal.follow(check)
    options = f"--config.file={file} --storage.tsdb.path=metrics"
    output_of(terminal, f"prometheus {options} > prometheus.log 2>&1 &")
    assert within(
        60, lambda: reachable_nodes(terminal.type(query.command)[1]) == {f"{n}:9101" for n in NAMES}
    )


DEBIAN_CONFIGURATION = """\
global:
  scrape_interval: 15s

# Load rules once and periodically evaluate them according to the global 'evaluation_interval'.
rule_files:
  # - "first_rules.yml"

scrape_configs:
  # The job name is added as a label `job=<job_name>` to any timeseries scraped from this config.
  - job_name: 'prometheus'
    static_configs:
      - targets: ['localhost:9090']

  - job_name: node
    static_configs:
      - targets: ['localhost:9100']
"""
"""The file that Debian's package installs, without most of its comments."""


def reachable_nodes(lines: list[str]) -> set[str]:
    """Return the nodes that Prometheus reaches, from the output of promtool."""
    return set(re.findall(r'instance="(\S+)".* => 1 @', "\n".join(lines)))


def start_node(terminal: Terminal, node: int, host: str) -> None:
    """Start a node on a new host with the page's commands for the first nodes."""
    output_of(terminal, f"ln -sf /opt/sunrpc-kv/bin/kv* /usr/local/bin/; ID={node} HOST={host}")
    for step in steps(section(page("first-cluster"), "## Start the nodes")):
        if step.host == "each host":
            terminal.follow(step)


def test_replace_dead_host(hosts: ServiceHosts) -> None:
    """Replace a host that has lost everything, and then one that has lost its data directory."""
    host1, host3 = hosts.terminals["host1"], hosts.terminals["host3"]
    copy, remove, add, promote, compare, change, restart = steps(
        section(page("first-cluster"), "## Replace a failed host")
    )
    *_, options, _, _ = steps(section(page("first-cluster"), ADD_A_HOST))
    output_of(host1, "echo --log-level=INFO | sudo tee -a /etc/sunrpc-kv/kvd.options")
    directories = "/etc/sunrpc-kv /var/lib/sunrpc-kv /etc/systemd/system/kvd.service"
    output_of(host3, f"systemctl stop kvd; userdel --force sunrpc-kv; rm -r {directories} ~/*")
    for step in (copy, remove, add):
        host1.follow(step)
    start_node(host3, 4, "host3")
    host3.follow(options)
    host3.follow(restart)
    assert "--log-level=INFO" in output_of(host3, "cat /etc/sunrpc-kv/kvd.options")
    host1.follow(promote)
    host1.follow(compare)

    output_of(host3, "systemctl stop kvd; rm -r /var/lib/sunrpc-kv/node-4")
    for step in (remove, add):
        host1.follow(for_next_member(step))
    host3.follow(for_next_member(change))
    host3.follow(restart)
    host1.follow(for_next_member(promote))
    host1.follow(compare)


def for_next_member(step: Step) -> Step:
    """Return a step with the ids of the next member: 4 instead of 3, and 5 instead of 4."""

    def increase_ids(text: str) -> str:
        ids = r"(member (?:remove |promote )?|--id=)(\d)"
        return re.sub(ids, lambda match: f"{match[1]}{int(match[2]) + 1}", text)

    return step._replace(
        command=increase_ids(step.command),
        expected_output=[*map(increase_ids, step.expected_output)],
    )


def test_restore_after_replacing_host(hosts: ServiceHosts) -> None:
    """Restore when a node has a new id and the previous restore's directories still exist."""
    save_section, rest = page("backup").split("## Restore some keys")
    terminal = hosts.terminals["host1"]
    hosts.follow(save_section)
    output_of(terminal, "kvctl put later x")
    hosts.follow(section(rest, "## Restore the whole cluster"))
    assert exit_code_of(terminal, "kvctl get later") == ExitCode.NEGATIVE_RESULT


CLIENT_PROGRAM = """\
import kvstore, pathlib, rpcgen_py, time
tls = rpcgen_py.TlsOptions(ca="tls.pem", cert="tls.pem")
with kvstore.connect("host1:9001,host2:9001,host3:9001", tls=tls, timeout=30) as store:
    while not pathlib.Path("enough").exists():
        store.put("written", str(store.get("written", consistency="lease") is not None))
        print(flush=True)
        time.sleep(0.05)
"""


def test_upgrade_without_downtime(hosts: ServiceHosts) -> None:
    text = section(page("systemd"), "## Upgrade without downtime")
    (old,) = (step for step in steps(INSTALL) if "pip install" in step.command)
    new = old._replace(command=old.command.replace(THIS_VERSION, "99.0"))
    check, *upgrade = steps(section(text, "### Upgrade a node"))
    upgrade = [new, *upgrade]
    downgrade = [old, *steps(section(text, "### Roll back"))]
    show_level, compare = steps(section(text, "### After the last node"))
    host1, client = hosts.terminals["host1"], hosts.terminals[CLIENT]
    write_later_wheel(hosts.home("host1"))
    output_of(host1, "scp tls.pem host4:")
    (hosts.home(CLIENT) / "application.py").write_text(CLIENT_PROGRAM)
    output_of(client, "/opt/sunrpc-kv/bin/python3 application.py > calls 2> errors &")
    before = output_of(host1, show_level.command)
    for name in NAMES:
        host1.follow(check)
        # On the first host, also roll back and upgrade again.
        for step in (*upgrade, *downgrade, *upgrade) if name == "host1" else upgrade:
            hosts.follow_step(name, step)
        assert output_of(hosts.terminals[name], "/opt/sunrpc-kv/bin/kvd --version") == ["kvd 99.0"]
    assert within(
        60, lambda: output_of(host1, show_level.command) == [f'"feature_level": "{LEVEL + 1}"']
    )
    assert before == [f'"feature_level": "{LEVEL}"']
    host1.follow(compare)
    output_of(client, "touch enough; wait $!")
    assert output_of(client, "cat errors") == []
    assert len(output_of(client, "cat calls")) > 50


def test_set_policy_and_revoke_right(hosts: ServiceHosts) -> None:
    text = page("auth-kv").partition("## Local users")[0]
    (rules,) = blocks(text, "toml")
    host1 = hosts.terminals["host1"]
    output_of(host1, f"cat > policy.toml <<'END'\n{rules}END")
    hosts.follow(text)
    web = "env -u KVCTL_CLUSTER_KEY_FILE KVCTL_TLS_CERT=web.pem KVCTL_TLS_CA=web.pem kvctl"
    assert "certificate: CN=web" in output_of(host1, f"{web} whoami")
    output_of(host1, f"{web} put shop/open yes")
    assert exit_code_of(host1, f"{web} put mykey no") == ExitCode.DENIED
    assert output_of(host1, "kvctl put mykey 'Hello World'") == ["OK (replicated to 3 nodes)"]
    hosts.follow(section(page("auth-kv"), "### Revoke a permission"))
    assert exit_code_of(host1, f"{web} put shop/open no") == ExitCode.DENIED
    assert output_of(host1, f"{web} get shop/open") == ["yes"]


def test_add_host(hosts: ServiceHosts) -> None:
    """Add a fourth node. This must be the last test, since the others expect three."""
    *add, options, restart, promote = steps(section(page("first-cluster"), ADD_A_HOST))
    host1, new_host = hosts.terminals["host1"], hosts.terminals[CLIENT]
    for step in add:
        host1.follow(step)
    node = max(
        member["node_id"]
        for member in json.loads(*output_of(host1, "kvctl -o json member list"))["members"]
    )
    start_node(new_host, node, "host4")
    new_host.follow(options)
    new_host.follow(restart)
    host1.follow(promote._replace(command=f"kvctl member promote {node}"))
