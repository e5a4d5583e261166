"""Keys and values cannot send commands to a terminal, and pipes get their exact bytes."""

import json
import os
import re
import tty
import unicodedata
from contextlib import suppress
from pathlib import Path

import pytest

import kvstore
from tests.kvstore.cluster import Kvd, kvctl, started
from tests.support.environment.network_namespaces import command

TEXT = "evil\x1b]0;title\x07\r\x7f\x9b2J"
"""Both a key and its value."""


def on_terminal(kvd: Kvd, *words: str, until: bytes | None = None) -> bytes:
    """Return what kvctl prints on a terminal, until it exits or has printed `until`."""
    screen, terminal = os.openpty()
    tty.setraw(terminal)
    words = (command("kvctl"), f"--server={kvd.server}", *words)
    output = b""
    with started(*words, stdout=terminal, stderr=terminal), suppress(OSError):  # EIO at the end
        os.close(terminal)
        while not (until and until in output) and (data := os.read(screen, 1 << 16)):
            output += data
    os.close(screen)
    return output


def without_progress(output: bytes) -> bytes:
    """Remove the progress lines, which kvctl overwrites with carriage returns."""
    return re.sub(rb"\r +\r|\rkvctl: [ -~]*", b"", output)


def has_controls(output: bytes) -> bool:
    return any(unicodedata.category(c) == "Cc" and c not in "\t\n" for c in output.decode())


@pytest.mark.parametrize(
    "line",
    [
        "get KEY", "get KEY --timeout=60", "get evil --prefix", "get KEY -o table", "ls",
        "put KEY new --prev", "del KEY --prev", "history KEY", "watch KEY --rev=1 --count=1",
        "export", "export -o /dev/stdout", "txn TXN", "lock KEY", "elect KEY2 KEY",
        "put key --file=KEY", "ls --KEY",
    ],
)  # fmt: skip
def test_command_escapes_control_characters(kvd: Kvd, line: str, tmp_path: Path) -> None:
    with kvstore.connect(kvd.server, timeout=60) as store:
        store.put(TEXT, TEXT)
    (txn := tmp_path / "txn").write_text(json.dumps({"success": [{"get": {"key": TEXT}}]}))
    words = [word.replace("KEY", TEXT).replace("TXN", str(txn)) for word in line.split()]
    output = without_progress(on_terminal(kvd, *words, until=b"revision: "))
    assert b"evil\\" in output
    assert not has_controls(output)


@pytest.mark.parametrize("options", [(), ("--timeout=60",)], ids=["quick", "parsed"])
def test_only_terminal_without_raw_gets_escapes(kvd: Kvd, options: tuple[str, ...]) -> None:
    value = bytes(range(256)) + "".join(map(chr, range(256))).encode()
    with kvstore.connect(kvd.server, timeout=60) as store:
        store.put("all", value)
    output = without_progress(on_terminal(kvd, "get", "all", *options))
    assert not has_controls(output)
    assert b"\\x08\t\n\\x0b" in output
    assert output.endswith("þÿ\n".encode())
    assert kvctl("get", "all", *options, server=kvd.server).stdout == value + b"\n"
    assert on_terminal(kvd, "--raw", "get", "all").endswith(value)
    assert on_terminal(kvd, "get", "all", "--prefix", "--raw") == b"all\n" + value + b"\n"


def test_escaped_json_has_the_same_value(kvd: Kvd) -> None:
    kvd.ctl("put", "json", TEXT)
    output = without_progress(on_terminal(kvd, "get", "json", "-o", "json"))
    assert not has_controls(output)
    assert json.loads(output)["value"] == TEXT
