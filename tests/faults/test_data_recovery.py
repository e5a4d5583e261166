"""Every documented runbook to save, move or repair data, in every state of a cluster.

No acknowledged change may be lost.
"""

import re
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from tests.faults.data_recovery import NEW, RUNBOOKS, STATES, Scenario, contents
from tests.faults.network import CLIENT_HOST, Network, RemoteCluster, address, thread_on


@pytest.fixture(scope="module")
def scenario(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scenario]:
    """Yield a cluster with a client that writes continuously."""
    directory = tmp_path_factory.mktemp("recovery")
    with Network(NEW) as network, thread_on(network.hosts[CLIENT_HOST]):
        for old in range(1, CLIENT_HOST):
            route = ("ip", "route", "add", "unreachable", address(old))
            assert network.hosts[NEW].run(*route).returncode == 0
        with RemoteCluster(network, directory) as cluster, Scenario(cluster, directory) as scenario:
            yield scenario


@pytest.mark.deep
@pytest.mark.parametrize(("state_name", "runbook_name"), [*product(STATES, RUNBOOKS)])
def test_acknowledged_changes_survive(
    scenario: Scenario, state_name: str, runbook_name: str
) -> None:
    state, runbook = STATES[state_name], RUNBOOKS[runbook_name]
    scenario.enter_state(state)
    # Without a majority, only the changes that all nodes had on disk are sure to survive.
    is_majority_lost = "the directories of a majority" in state.unmet
    first_change = scenario.client.replicated if is_majority_lost else scenario.client.acknowledged
    output, content = scenario.run_commands(runbook, fails=runbook.requirement in state.unmet)
    if runbook.requirement in state.unmet:
        assert content is None, output
        assert re.search(runbook.error_pattern, output), output
        return
    assert content is not None, output
    if not runbook.keeps_leases:
        assert " with a lease; to include them" in output
    assert content in [
        {
            key: (value, has_lease)
            for key, (value, has_lease) in expected.items()
            if runbook.keeps_leases or not has_lease
        }
        for expected in contents(first_change, scenario.client.sent)
    ], output


PAGES = ("backup", "disaster-recovery", "etcd", "first-cluster")

OTHER_COMMANDS = {
    "kvctl get",
    "kvctl put",
    "kvctl del",
    "kvctl lease list",
    "kvctl status",
    "kvctl endpoint status",
    "kvctl member list",
    "kvctl member add",
    "kvctl member promote",
    "kvctl member remove",
    "kvctl move-leader",
    "kvctl compact",
    "kvctl policy",
    "kvctl cluster",
}
"""Commands in the pages that do not save, restore, move, compare or repair data."""

COMMAND_GROUPS = {"snapshot", "member", "endpoint", "lease"}
"""Commands that take a subcommand."""

COMMON_OPTIONS = {"--server", "--id", "--port", "--listen", "--advertise", "--no-rpcbind"}


def commands(text: str) -> Iterator[tuple[str, frozenset[str]]]:
    """Yield the kvctl and kvd commands in some code, each with its options."""
    text = text.replace("\\\n", " ").replace("--entrypoint=kvctl sunrpc-kv", "kvctl")
    text = re.sub(r"etcdctl (role|user) .*", "", text)  # they name the account kvd
    for program, arguments in re.findall(r"\b(kvctl|kvd)((?:[ ]+[^\s|;&>]+)+)", text):
        words = arguments.partition(" -- ")[0].split()
        options = {word.partition("=")[0] for word in words if word.startswith("--")}
        names = [word for word in words if not word.startswith("-")]
        if program == "kvd" or not names:
            names = []
        elif names[0] not in COMMAND_GROUPS:
            names = names[:1]
        yield " ".join((program, *names[:2])), frozenset(options - COMMON_OPTIONS)


@pytest.mark.parametrize("name", PAGES)
def test_documented_commands_are_covered(name: str) -> None:
    page = (Path(__file__).parents[2] / f"docs/operations/{name}.md").read_text()
    code = re.findall(r"^ *```\w*\n(.*?)^ *```|`([^`]+)`", page, re.MULTILINE | re.DOTALL)
    documented = {command for block, span in code for command in commands(block or span)}
    covered = [command for runbook in RUNBOOKS.values() for command in commands(runbook.commands)]
    assert documented
    for command, options in documented:
        assert command in OTHER_COMMANDS or any(
            command == other and options <= with_options for other, with_options in covered
        ), f"{name}.md: add {command} {' '.join(options)} to a runbook in data_recovery.RUNBOOKS"
