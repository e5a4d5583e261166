"""The key and the security options reach a node's services, which run here without an engine."""

import asyncio
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from kvstore.client.admin import prove_cluster_key
from kvstore.cluster_key import DEFAULT_USER, default_password
from kvstore.kvd.access.accounts import Authenticator
from kvstore.kvd.access.policy import ALL_KEYS, Operation
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.server import process
from kvstore.kvd.server.options import parse
from kvstore.kvd.server.process import Frontend
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import Peer, connect
from rpcgen_py.errors import AuthError, CredentialsError
from tests.kvstore.cluster import tls_flags
from tests.kvstore.kvd.access.host_users import STRANGER
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports

KEY = bytes(range(32))


@pytest.fixture(autouse=True)
def _leave_process_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(process, "raise_connection_limit", lambda _: 100)
    monkeypatch.setattr(process, "stop_signal", asyncio.Future)


@asynccontextmanager
async def starting(*words: str) -> AsyncIterator[Frontend]:
    """Run a node with these options up to the point where its engine would start."""
    (port,) = free_ports(1)
    options = parse([f"--listen=127.0.0.1:{port}", *words])
    started: asyncio.Future[Frontend] = asyncio.Future()

    async def start(frontend: Frontend) -> None:
        started.set_result(frontend)
        await frontend.stopped

    backend = Mock(key=KEY, tls_contexts=None, config=options.config, open=AsyncMock(), start=start)
    node = asyncio.create_task(process.run(options, Mock(), lambda *_: backend, Mock()))
    await asyncio.wait((started, node), return_when=asyncio.FIRST_COMPLETED)
    try:
        if started.done():
            yield started.result()
    finally:
        if started.done():
            started.result().stopped.set_result(None)
        await node


def prove(frontend: Frontend, key: bytes) -> bool:
    with connect(f"tcp://{frontend.address}", timeout=60) as connection:
        return prove_cluster_key(key, connection, "tcp", 60)


@pytest.mark.needs("socket owners")
async def test_node_is_private_before_its_engine_starts() -> None:
    async with starting() as frontend:
        users = frontend.kv_service.local_users
        assert users is not None
        with pytest.raises(RequestError, match=f"user {STRANGER} may not"):
            users.check(Peer("tcp", tcp_owner=STRANGER), [(Operation.READ, ALL_KEYS)])


async def test_password_and_tokens_depend_on_the_cluster_key() -> None:
    async with starting("--password=auto") as frontend:
        service, password = frontend.kv_service, default_password("auto", KEY)
        accounts = service.policy.accounts
        token = await service.authenticator.authenticate(DEFAULT_USER, password, "", accounts)
        assert token is not None
        assert Authenticator(KEY).identify(token, Peer("tcp"), accounts) is not None


async def test_only_the_cluster_key_proves_an_operator() -> None:
    async with starting() as frontend:
        assert await asyncio.to_thread(prove, frontend, KEY)
        assert not await asyncio.to_thread(prove, frontend, b"")


async def test_node_with_a_certificate_rejects_plain_calls() -> None:
    async with starting(*tls_flags(authority().server)) as frontend:
        with pytest.raises(AuthError):
            await asyncio.to_thread(prove, frontend, KEY)


async def test_keytab_is_loaded(tmp_path: Path) -> None:
    pytest.importorskip("gssapi", reason="needs gssapi")
    (keytab := tmp_path / "empty.keytab").touch(0o600)
    with pytest.raises(CredentialsError, match="keytab cannot be used"):
        async with starting(f"--keytab={keytab}"):
            pass


@pytest.mark.needs("::1")
async def test_both_ports_are_reserved_at_the_other_localhost() -> None:
    (http_port,) = free_ports(1)
    async with starting(f"--http-port={http_port}") as frontend:
        for port in frontend.server.addresses[0].port, http_port:
            with pytest.raises(OSError, match="in use"):
                socket.create_server(("::1", port), family=socket.AF_INET6).close()


async def test_sighup_looks_up_the_policy_again(monkeypatch: pytest.MonkeyPatch) -> None:
    follow_policy, add_handler = Mock(), Mock()
    monkeypatch.setattr(KvService, "follow_policy", follow_policy)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", add_handler)
    async with starting():
        add_handler.assert_any_call(signal.SIGHUP, follow_policy)
