"""The documented backup and restore of the cluster of compose.yaml."""

from __future__ import annotations

import os
import secrets
import shlex
from pathlib import Path

import pytest

from tests.containers.containers import build_kvd, docker, running
from tests.docs.pages import Terminal, page, section, steps
from tests.kvstore.cluster import kvctl, within

pytestmark = pytest.mark.slow


def test_backup_is_restored(tmp_path: Path) -> None:
    build_kvd()
    volume = f"sunrpc-kv-test-{secrets.token_hex(4)}"
    with (
        running(tmp_path, "compose.yaml") as containers,
        Terminal(["bash"], {**os.environ}) as bash,
    ):
        text = (
            section(page("backup"), "## Containers")
            .replace("docker compose", shlex.join(containers.command))
            .replace("kvd-restored", volume)
        )
        # Docker would read the shell's next commands from its standard input.
        save, *restore = (
            step._replace(command=f"{{ {step.command}; }} < /dev/null") for step in steps(text)
        )

        def put(value: str) -> bytes:
            servers = ",".join(containers.servers)
            return kvctl("--timeout=60", "put", "mykey", value, server=servers).stdout

        bash.type(f"cd {shlex.quote(str(tmp_path))}")
        assert put("Hello World")
        bash.follow(save)
        assert put("a mistake")
        try:
            for step in restore:
                bash.follow(step)
        finally:
            docker("volume", "rm", "--force", volume)
        assert within(60, lambda: put("new") == b"OK (replicated to 3 nodes)\n")
