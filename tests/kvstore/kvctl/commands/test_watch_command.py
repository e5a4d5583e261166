"""The commands of `kvctl watch` share a witness process, but are independent of each other."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvstore
from tests.kvstore.cluster import Kvd, freeze, kvctl, resident_memory, started, within
from tests.support.environment.network_namespaces import command, first_line

TIMEOUT = 60.0

PRINT_WITNESS = "read _ _ _ witness _ </proc/$PPID/stat; echo $witness"
"""A script that prints the parent of its parent, the watchdog."""


def children(pid: int) -> list[str]:
    """Return the children of a process, including zombies."""
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()


class Watcher:
    """A `kvctl watch` that runs each new value of its key as a shell script."""

    def __init__(self, store: kvstore.Store, process: subprocess.Popen[str]) -> None:
        self._store, self.process = store, process

    def run(self, script: str) -> str:
        """Start a script, and return the first line that it prints."""
        self._store.put("script", script)
        return first_line(self.process.stdout)

    def idle_witness(self) -> int:
        """Run a command, and return its witness once the watchdog is gone."""
        witness = int(self.run(PRINT_WITNESS))
        assert within(TIMEOUT, lambda: not children(witness))
        return witness

    def wait(self) -> tuple[int, str, str]:
        """Wait for kvctl and all processes that have its pipes. Return its code and the output."""
        output, errors = self.process.communicate(timeout=TIMEOUT)
        return self.process.returncode, output, errors


@contextmanager
def watching(kvd: Kvd, *wrapper: str) -> Iterator[Watcher]:
    with kvstore.connect(kvd.server, timeout=TIMEOUT) as store:
        revision = store.put("script", "").revision + 1
        words = f"--server={kvd.server}", "watch", "script", f"--rev={revision}", "--"
        shell = "sh", "-c", 'eval "$KVCTL_WATCH_VALUE"'
        with started(*wrapper, command("kvctl"), *words, *shell, stdin=subprocess.PIPE) as process:
            yield Watcher(store, process)


@pytest.fixture
def watcher(kvd: Kvd) -> Iterator[Watcher]:
    with watching(kvd) as running_watcher:
        yield running_watcher


def test_variables_do_not_reach_next_command(kvd: Kvd) -> None:
    large = "x" * 100_000
    with kvstore.connect(kvd.server, timeout=TIMEOUT) as store:
        first, *_ = (store.put("k", v).revision for v in (b"a=\xff\n", large, large, "\0", ""))
        store.delete("k")
        store.put("k", "new")
    script = 'printf "%s,%s,%s|" "${KVCTL_WATCH_VALUE-no}" "${KVCTL_WATCH_PREVIOUS_VALUE-no}" "$#"'
    words = "watch", "k", "--prev", f"--rev={first}", "--count=7", "--", "sh", "-c", script
    result = kvctl(*words, "", "", "", server=kvd.server)  # empty arguments are kept too
    values = ["a=\xff\n", large, large, "no", "", "", "new"]
    previous_values = ["no", *values[:-2], "no"]
    expected = "".join(f"{new},{old},2|" for new, old in zip(values, previous_values, strict=True))
    is_equal = result.stdout.decode("latin-1") == expected
    assert is_equal


def test_command_inherits_no_descriptor_and_no_blocked_signal(watcher: Watcher) -> None:
    for _ in range(2):
        pid = int(watcher.run("echo $$; read _"))
        assert {path.name for path in Path(f"/proc/{pid}/fd").iterdir()} == {"0", "1", "2"}
        assert f"SigBlk:\t{0:016}" in Path(f"/proc/{pid}/status").read_text()
        print(file=watcher.process.stdin, flush=True)


@pytest.mark.deep
def test_one_witness_serves_all_commands_without_growing(watcher: Watcher) -> None:
    witness = watcher.idle_witness()
    pids = watcher.process.pid, witness

    def count_descriptors() -> list[int]:
        assert watcher.run("echo waiting; read _") == "waiting"
        counts = [len([*Path(f"/proc/{pid}/fd").iterdir()]) for pid in pids]
        print(file=watcher.process.stdin, flush=True)
        return counts

    descriptors, memory = count_descriptors(), sum(map(resident_memory, pids))
    assert {watcher.run(PRINT_WITNESS) for _ in range(100)} == {str(witness)}
    # The witness may still be about to close its copy of the watchdog's socket.
    assert all(new <= old + 1 for new, old in zip(count_descriptors(), descriptors, strict=True))
    assert sum(map(resident_memory, pids)) < memory + (2 << 20)
    assert children(watcher.process.pid) == [str(watcher.idle_witness())]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_background_job_is_not_killed_with_later_command(watcher: Watcher, number: int) -> None:
    watcher.idle_witness()
    assert watcher.run("exec 3<&0; (read line <&3; echo $line) & echo left") == "left"
    pid = int(watcher.run("echo $$; exec sleep 300"))
    watcher.process.send_signal(number)
    assert within(TIMEOUT, lambda: not Path(f"/proc/{pid}").exists())
    assert watcher.process.communicate("alive\n", timeout=TIMEOUT) == ("alive\n", "")


@pytest.mark.parametrize("wrapper", ["", "env --ignore-signal=CHLD"])
def test_witness_that_is_killed_while_idle_is_replaced(kvd: Kvd, wrapper: str) -> None:
    with watching(kvd, *wrapper.split()) as watcher:
        old_witness = watcher.idle_witness()
        os.kill(old_witness, signal.SIGKILL)
        new_witness = watcher.idle_witness()
        assert new_witness != old_witness
        assert children(watcher.process.pid) == [str(new_witness)]


def test_witness_that_is_stopped_while_idle_is_resumed(watcher: Watcher) -> None:
    witness = watcher.idle_witness()
    assert within(TIMEOUT, lambda: is_asleep(witness))
    freeze(witness)
    assert watcher.idle_witness() == witness
    assert within(TIMEOUT, lambda: is_asleep(witness))
    freeze(witness)
    watcher.process.terminate()
    assert watcher.wait() == (128 + signal.SIGTERM, "", "")


def is_asleep(pid: int) -> bool:
    return "State:\tS" in Path(f"/proc/{pid}/status").read_text()


def test_earlier_signal_to_witness_does_not_count_for_later_command(watcher: Watcher) -> None:
    """Otherwise, kvctl would believe that the whole group has got its SIGTERM."""
    os.kill(watcher.idle_witness(), signal.SIGTERM)
    assert watcher.run("trap 'echo told; exit' TERM; echo up; sleep 300 & wait") == "up"
    watcher.process.terminate()
    assert watcher.wait() == (128 + signal.SIGTERM, "told\n", "")


@pytest.mark.parametrize("script", ["echo up", "echo up; exec sleep 300"], ids=["idle", "busy"])
@pytest.mark.parametrize("how", ["Ctrl-C", "kill -9"])
def test_no_process_outlives_kvctl(watcher: Watcher, script: str, how: str) -> None:
    watcher.idle_witness()
    assert watcher.run(script) == "up"
    send, number = (os.killpg, signal.SIGINT) if how == "Ctrl-C" else (os.kill, signal.SIGKILL)
    send(watcher.process.pid, number)
    assert watcher.wait() == (-number, "", "")
