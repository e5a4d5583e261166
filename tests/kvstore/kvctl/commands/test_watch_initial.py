"""`kvctl watch --initial`, which reports the current keys before their changes."""

import json
from collections.abc import Iterator

import pytest

import kvstore
from tests.kvstore.cluster import Kvd, kvctl, started
from tests.support.environment.network_namespaces import command, first_line


@pytest.fixture
def store(kvd: Kvd) -> Iterator[kvstore.Store]:
    with kvstore.connect(kvd.server, timeout=60) as store:
        for key in "config/b", "config/a", "other":
            store.put(key, "old")
        yield store


def test_current_keys_come_before_changes(kvd: Kvd, store: kvstore.Store) -> None:
    words = "watch", "config/a", "--initial", "--count=2", "-o", "json"
    with started(command("kvctl"), f"--server={kvd.server}", *words) as process:
        assert json.loads(first_line(process.stdout))["value"] == "old"
        store.delete("config/a")
        output, errors = process.communicate(timeout=60)
    assert (process.returncode, json.loads(output)["kind"], errors) == (0, "delete", "")


@pytest.mark.usefixtures("store")
def test_command_runs_at_the_start(kvd: Kvd) -> None:
    script = 'echo $KVCTL_WATCH_EVENT_TYPE $KVCTL_WATCH_KEY; [ "$KVCTL_WATCH_KEY" != other ]'
    result = kvctl("watch", "--initial", "--", "sh", "-c", script, server=kvd.server)
    assert (result.returncode, result.stdout) == (1, b"PUT config/a\nPUT config/b\nPUT other\n")
    assert b"start over" in result.stderr


@pytest.mark.parametrize("option", ["--rev=1", "--prev"])
def test_history_options_are_rejected(kvd: Kvd, option: str) -> None:
    result = kvctl("watch", "k", "--initial", option, server=kvd.server)
    assert (result.returncode, b"cannot be combined" in result.stderr) == (2, True)
