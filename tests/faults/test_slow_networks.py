"""Links of 4 Mbit/s to the clients or to one of the nodes. A large value takes seconds to send."""

import pytest

import kvstore
from tests.faults.clients import TIMEOUT, Recorder
from tests.faults.load import Load
from tests.faults.network import CLIENT_HOST, RemoteCluster
from tests.kvstore.cluster import kvctl

LARGE_SIZE = 1_000_000


class LargeValueClient(Recorder):
    """A client that replaces a large value, and reads it."""

    def _step(self, store: kvstore.Store) -> None:
        self._sent += 1
        key, value = f"own/{self.name}/large", b"%d" % self._sent * LARGE_SIZE
        self._put_own(store, key, value[:LARGE_SIZE])
        self._read(store, key)


def test_large_value_is_sent_once(remote: RemoteCluster) -> None:
    def sent_bytes() -> int:
        """Return the bytes that the client's host has sent."""
        host = remote.network.hosts[CLIENT_HOST]
        _, counters = host.run("cat", "/proc/net/dev").stdout.split("eth0:")
        return int(counters.split()[8])  # after eight columns about received data

    before = sent_bytes()
    with remote.network.slow_link(CLIENT_HOST):
        result = kvctl(
            "--timeout=30", "put", "photo", server=remote.servers, stdin=b"x" * LARGE_SIZE
        )
        assert result.returncode == 0, result.stderr
        assert sent_bytes() - before < 1.5 * LARGE_SIZE
        result = kvctl("--timeout=30", "get", "photo", server=remote.servers)
        assert result.stdout == b"x" * LARGE_SIZE + b"\n", result.stderr


@pytest.mark.deep
def test_clients_survive_any_slow_link(remote: RemoteCluster) -> None:
    leader = remote.leader()
    follower, _ = remote.others(leader)
    with kvstore.connect(remote.servers, timeout=TIMEOUT) as store:
        with Load(remote.servers, clients=3, others=[LargeValueClient]) as load:
            for host in (CLIENT_HOST, follower, leader):
                load.use_new_keys()
                load.wait_for_progress()
                with remote.network.slow_link(host):
                    # Wait for a put and a read of the large value.
                    load.wait_for_progress()
                    load.wait_for_progress()
        load.verify(store)
