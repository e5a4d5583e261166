"""The shell recipes of the store's pages."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import (
    AWKWARD_KEYS,
    PATH,
    blocks,
    expected_output,
    page,
    run,
    section,
    typed_commands,
)
from tests.kvstore.cluster import ENVIRONMENT, Kvd, started, within
from tests.support.environment.network_namespaces import first_line

needs_jq = pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")) as kvd:
        yield kvd


def run_script(
    script: str, directory: Path, server: str, *words: str, timeout: int = 60
) -> subprocess.CompletedProcess[str]:
    """Run a script with `words` as its arguments."""
    variables = {"PATH": PATH, "KVCTL_SERVER": server, "KVCTL_TIMEOUT": str(timeout)}
    return run("sh", "-c", script, "sh", *words, cwd=directory, env=ENVIRONMENT | variables)


@pytest.mark.deep
@needs_jq
def test_bulk_loading(node: Kvd, tmp_path: Path) -> None:
    (transcript,) = blocks(section(page("kvctl"), "### Bulk loading"))
    result = run_script(typed_commands(transcript), tmp_path, node.server)
    assert (result.stdout, result.stderr) == (expected_output(transcript), "")
    assert node.ctl("get", "users/9999") == b"new\n"


def test_seed_data_keeps_later_writes(node: Kvd, tmp_path: Path) -> None:
    text = section(page("cluster"), "### Seed data")
    (seed,), (transcript,) = blocks(text, "json"), blocks(text)
    (tmp_path / "seed.jsonl").write_text(seed)
    script = typed_commands(transcript)
    assert run_script(script, tmp_path, node.server).stdout == expected_output(transcript)
    with kvstore.connect(node.server, timeout=60) as store:
        store.put("config/colour", "red")
        assert run_script(script, tmp_path, node.server).returncode == 0
        assert [item.text for item in store.range(prefix="config/")] == ["red", "8080"]


(EXPORT_SCRIPT,) = blocks(section(page("kvctl"), "### Keys as environment variables"), "sh")


def run_with_keys(
    node: Kvd, directory: Path, values: dict[bytes, bytes], *command: str
) -> subprocess.CompletedProcess[str]:
    """Replace the keys under env/, and run a command through the page's script."""
    with kvstore.connect(node.server, timeout=60) as store:
        store.delete(prefix="env/")
        for name, value in values.items():
            store.put(b"env/" + name, value)
    return run_script(EXPORT_SCRIPT, directory, node.server, *command)


@needs_jq
def test_exported_values_arrive_unchanged(node: Kvd, tmp_path: Path) -> None:
    values = {
        b"QUOTES": b"""it's "quoted" '; touch hacked; ' \\n \\""",
        b"COMMANDS": b"$(touch hacked) `touch hacked` $HOME *",
        b"LINES": b"one\n\ntouch hacked\n\n",
        b"EMPTY": b"",
        b"_text2": "grüße\t\x1b".encode(),
        b"PATH": b"/nowhere",
    }
    result = run_with_keys(node, tmp_path, values, "env", "-0")
    assert (result.returncode, result.stderr) == (0, "")
    environment = dict(entry.split("=", 1) for entry in result.stdout.split("\0") if entry)
    for name, value in values.items():
        assert environment[f"APP_{name.decode()}"] == os.fsdecode(value)
    assert environment["PATH"] == PATH
    assert list(tmp_path.iterdir()) == []


@needs_jq
@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        (b"X=$(touch hacked)", b"v", "not a shell identifier"),
        (b"X\n", b"v", "not a shell identifier"),
        (b"X\0;touch hacked", b"v", "not a shell identifier"),
        (b"\ntouch hacked\nenv/X", b"v", "not a shell identifier"),
        (b"\xff", b"v", "not a shell identifier"),
        (b"X", b"a\0b", "the value is binary"),
        (b"X", b"\xff", "the value is binary"),
    ],
)
def test_unsafe_key_stops_command(
    node: Kvd, tmp_path: Path, name: bytes, value: bytes, message: str
) -> None:
    # A valid key comes last, because jq's exit code may reflect only its last input.
    result = run_with_keys(node, tmp_path, {name: value, b"z": b"v"}, "touch", "ran")
    assert (result.returncode, message in result.stderr) == (5, True), result.stderr
    assert list(tmp_path.iterdir()) == []


def test_failed_kvctl_stops_command(tmp_path: Path) -> None:
    result = run_script(EXPORT_SCRIPT, tmp_path, "localhost:1", "touch", "ran", timeout=1)
    assert result.returncode == 3
    assert list(tmp_path.iterdir()) == []


@pytest.mark.deep
@needs_jq
def test_deleting_by_pattern(node: Kvd, tmp_path: Path) -> None:
    (script,) = blocks(section(page("kvctl"), "### Deleting many keys"), "sh")
    matching = [b"user:" + key[:8000] + b":tmp" for key in (*AWKWARD_KEYS, b"a\nvictim")]
    others = [b"user:\xff", b"user:b:tmp\n", b"victim:tmp"]
    with kvstore.connect(node.server, timeout=60) as store:
        for key in matching + others:
            store.put(key, "x")
        assert run_script(script, tmp_path, node.server).stderr == ""
        assert [key for key in matching + others if store.get(key)] == others


# ---------------------------------------------------------------------- cron

CRON = section(page("recipes"), "## Cron jobs on several hosts")

DATE = f'#!/bin/sh\nexec {shutil.which("date")} -d "$(cat now)" "$@"\n'

REPORT = '#!/bin/sh\necho started; read -r code; exit "$code"\n'


@pytest.mark.deep
def test_cron_job_runs_once_for_each_date(node: Kvd, tmp_path: Path) -> None:
    (script,), (crontab,) = blocks(CRON, "sh"), blocks(CRON, "text")
    command = crontab.splitlines()[-1].split(maxsplit=5)[5]
    assert "%" not in command.replace(r"\%", "")  # cron would end the command there
    for name, text in {"nightly.sh": script, "report.sh": REPORT, "date": DATE}.items():
        (tmp_path / name).write_text(text)
    (chmod,) = re.findall(r"`(chmod .*?)`", CRON)
    run("sh", "-c", f"{chmod} date", cwd=tmp_path)
    environment = ENVIRONMENT | {"PATH": f"{tmp_path}:{PATH}", "KVCTL_SERVER": node.server}
    with ExitStack() as stack, kvstore.connect(node.server, timeout=60) as store:

        def cron(now: str, zone: str = "UTC") -> subprocess.Popen[str]:
            (tmp_path / "now").write_text(now)
            options = {"cwd": tmp_path, "env": environment | {"TZ": zone, "KVCTL_TIMEOUT": "60"}}
            words = "sh", "-c", "exec " + command.replace(r"\%", "%")
            return stack.enter_context(started(*words, stdin=subprocess.PIPE, **options))

        hosts: list[subprocess.Popen[str]] = []
        for count in (1, 2, 3):
            hosts.append(cron("2027-01-04 03:00 +0900", "JST-9"))
            assert within(60, lambda: store.count(prefix="__lock/nightly~") == count)  # noqa: B023
        killed, successor, waiting = hosts
        assert first_line(killed.stdout) == "started"
        (tmp_path / "now").write_text("2027-01-05 01:00 +0900")  # the report runs past midnight
        lease = store.election("nightly").leader().lease
        killed.kill()
        with suppress(kvstore.errors.LeaseNotFoundError):
            store.lease_revoke(lease)  # instead of waiting until it expires
        assert successor.communicate("0\n") == ("started\n", "")
        assert waiting.communicate("0\n") == ("", "")
        # In this time zone, the same night has another date in UTC.
        assert cron("2027-01-04 03:00 -1100", "SST11").communicate("0\n") == ("", "")
        for code in (1, 0):  # the next night's report runs until it succeeds
            host = cron("2027-01-05 03:00")
            assert (host.communicate(f"{code}\n"), host.returncode) == (("started\n", ""), code)
        # No record expires, so the length of the period doesn't matter.
        assert [item.lease for item in store.range(prefix="nightly/")] == [0, 0]
