"""Reads with a maximum age as they are deployed: from Python and C, next to every node."""

import shutil
import time
from bisect import bisect_left
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.hit_share.applications import (
    MAX_AGE,
    PYTHON_READER,
    Batch,
    build_c_reader,
    read_batches,
    reading,
    writing,
)
from tests.faults.network import CLIENT_HOST, Network, thread_on
from tests.faults.three_hosts import (
    APPLICATION_USER,
    HOSTS,
    MAY_READ_PYTHON,
    Deployment,
    EtcdDeployment,
    as_user,
)
from tests.interop.c_programs import require_tools
from tests.kvstore.cluster import within

pytestmark = [
    pytest.mark.needs("hot keys", "namespaces", "other users"),
    pytest.mark.deep,
]

TIMEOUT = 30.0


@pytest.fixture(scope="module")
def c_reader(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require_tools()
    return build_c_reader(tmp_path_factory.mktemp("c"))


class Applications:
    """A writer, and two readers on each host. All readers get the same list of addresses."""

    def __init__(
        self, stack: ExitStack, cluster: Deployment, c_reader: Path, directory: Path
    ) -> None:
        self._ack_times = stack.enter_context(writing(cluster.servers_of(HOSTS[::-1])))
        self._outputs: dict[int, list[Path]] = {number: [] for number in HOSTS}
        programs = {"Python": (*MAY_READ_PYTHON, *PYTHON_READER), "C": ("/run/reader",)}
        for number in HOSTS:
            host = cluster.hosts[number]
            Path(shutil.copy(c_reader, host.root / "run")).chmod(0o755)
            for language, words in programs.items():
                program = host.inside(*as_user(APPLICATION_USER, *words))
                self._outputs[number].append(output := directory / f"{language} on host {number}")
                stack.enter_context(reading(program, cluster.servers, output, reads=1, pause=0.01))

    def expect_hits(self, *hosts: int) -> None:
        """Wait until the readers on these hosts get a hit with a value written after this call."""
        self._expect_new_value(hosts, lambda get: get.hits == 1)

    def expect_only_calls(self, host: int, fault_time: float) -> None:
        """Wait until a host's readers get new values from other nodes, and no longer hit."""
        deadline = fault_time + MAX_AGE
        self._expect_new_value((host,), lambda get: get.start > deadline)
        for output in self._outputs[host]:
            assert not any(get.hits for get in read_batches(output, deadline)), output.name

    def _expect_new_value(self, hosts: tuple[int, ...], condition: Callable[[Batch], bool]) -> None:
        now, value = time.monotonic(), len(self._ack_times)  # this one may be on its way
        for output in (output for host in hosts for output in self._outputs[host]):

            def has_new_value(output: Path = output) -> bool:
                return any(g.value > value and condition(g) for g in read_batches(output, now))

            is_found = within(TIMEOUT, has_new_value)
            self._check_ages(output)
            assert is_found, (output.name, read_batches(output)[:3])

    def _check_ages(self, output: Path) -> None:
        for get in read_batches(output):
            oldest_allowed = bisect_left(self._ack_times, get.start - MAX_AGE) - 1
            assert get.value >= oldest_allowed, f"{output.name} read a value that was too old"


@pytest.mark.parametrize("deployment", [Deployment, EtcdDeployment], ids=["cluster", "etcd"])
def test_every_host_hits_within_max_age(
    deployment: type[Deployment], c_reader: Path, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        network = stack.enter_context(Network(CLIENT_HOST))
        stack.enter_context(thread_on(network.hosts[CLIENT_HOST]))
        cluster = stack.enter_context(deployment(network))
        cluster.move_leader(1)
        applications = Applications(stack, cluster, c_reader, tmp_path)
        applications.expect_hits(*HOSTS)

        cluster.move_leader(2)
        applications.expect_hits(*HOSTS)

        cluster.nodes[2].kill()
        applications.expect_only_calls(2, time.monotonic())
        applications.expect_hits(1, 3)
        cluster.start(2)
        applications.expect_hits(*HOSTS)

        # First a follower, so that writes continue while its segment still counts as alive, and
        # only the age keeps readers from old values. Then the leader.
        for host in (1, 2):
            cluster.move_leader(2)
            cluster.cut_off(host)
            applications.expect_only_calls(host, time.monotonic())
            applications.expect_hits(*cluster.others(host))
            cluster.reconnect(host)
            applications.expect_hits(*HOSTS)
