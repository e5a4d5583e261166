"""A node that keeps its data in an existing etcd cluster. It has no files of its own."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.access.policy import read_policy
from kvstore.kvd.engine.cluster.peers.discovery import StartupError
from kvstore.kvd.engine.etcd import EtcdOptions
from kvstore.kvd.engine.etcd.client import EtcdClient
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.errors import PermissionDeniedError
from kvstore.kvd.engine.etcd.operations import EtcdOperations
from kvstore.kvd.engine.interface import StatusSource
from kvstore.kvd.mvcc.command_results import RequestError, TxnDone
from kvstore.kvd.mvcc.log_commands import replace_policy
from kvstore.kvd.server.listeners import load_certificates
from kvstore.kvd.server.logs import StatusOutput
from kvstore.kvd.server.options import KvdOptions
from kvstore.kvd.server.process import POLICY_IGNORED, Frontend, load_cluster_key

POLICY_TIMEOUT: Final = 5.0
"""Timeout in seconds for storing the initial policy."""

RETRY_INTERVAL: Final = 1.0
"""Seconds between attempts to reach etcd at startup."""

_TEMPORARY: Final = frozenset({kv.KV_NO_QUORUM, kv.KV_DEADLINE, kv.KV_BUSY})


class EtcdBackend:
    """The etcd-backed engine. Implements `Backend`."""

    def __init__(self, options: KvdOptions, etcd: EtcdOptions, output: StatusOutput) -> None:
        self.tls_contexts = load_certificates(options)  # fail early if the files are unusable
        self.config = options.config
        self.key = load_cluster_key(options.cluster_key_file, output)
        self._etcd = etcd
        self._initial_policy = options.initial_policy
        self._output = output

    async def open(self, stack: AsyncExitStack) -> None:
        """Keep `stack`, so that `start` can add its cleanup to it."""
        self._stack = stack

    async def start(self, frontend: Frontend) -> StatusSource | None:
        """Wait for etcd, and serve. Raises `StartupError` if etcd rejects this node's user."""
        client = EtcdClient(self._etcd)
        engine = self._engine = EtcdEngine(client, self._etcd.prefix, self.config, frontend.address)
        self._stack.push_async_callback(engine.stop)
        if not await frontend.unless_stopped(self._connect(engine, frontend)):
            return None
        if self._initial_policy is not None:
            await self._store_policy(engine, self._initial_policy)
        operations = EtcdOperations(client, self._etcd.prefix)
        self._stack.callback(operations.stop)
        frontend.kv_service.attach(engine, address=frontend.address)
        frontend.kv_service.start()
        frontend.admin_service.serve(engine, operations)
        endpoints = ", ".join(self._etcd.endpoints)
        self._output.info(f"node {engine.node_id}, data in etcd at {endpoints}")
        return engine

    async def _store_policy(self, engine: EtcdEngine, file: Path) -> None:
        """Store the initial policy, unless there already is a policy. Raises `PolicyError`."""
        if engine.has_policy:  # so the file may be gone, or no longer valid
            self._output.info(POLICY_IGNORED)
            return
        command = replace_policy(read_policy(file).source, replaces=0)
        deadline = asyncio.get_running_loop().time() + POLICY_TIMEOUT
        try:
            commit = await engine.propose(command, deadline)
        except RequestError as error:
            raise StartupError(f"cannot store the initial policy: {error.message}") from None
        if isinstance(commit.result, TxnDone) and not commit.result.succeeded:
            self._output.info(POLICY_IGNORED)

    async def _connect(self, engine: EtcdEngine, frontend: Frontend) -> bool:
        last_reason = ""
        frontend.health.set_waiting(f"connecting to etcd at {', '.join(self._etcd.endpoints)}")
        while True:
            try:
                await engine.start()
            except RequestError as error:
                if isinstance(error, PermissionDeniedError):
                    keys = self._etcd.prefix.removesuffix("/")
                    raise StartupError(
                        f"etcd's user {self._etcd.user!r} may not use {keys}; grant it a role, and "
                        f"run: etcdctl role grant-permission ROLE --prefix=true readwrite {keys}"
                    ) from None
                if error.code not in _TEMPORARY:
                    raise StartupError(error.message) from None
                reason = f"waiting for etcd: {error.message}"
            else:
                return True
            if reason != last_reason:
                frontend.report_waiting(reason)
                last_reason = reason
            await asyncio.sleep(RETRY_INTERVAL)

    async def wait_for_failure(self) -> str:
        """Return why the node has failed. If etcd fails, it only rejects calls meanwhile."""
        return await self._engine.wait_for_failure()

    async def transfer_leadership(self) -> None:
        """Do nothing, because clients can use any other node in front of etcd."""
