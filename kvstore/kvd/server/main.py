"""The command `kvd`."""

import logging
import os
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from _sunrpc_stdlib.entry_points import replace_closed_streams
from _sunrpc_stdlib.guards.probes import exists
from kvstore.cluster_key import ClusterKeyError
from kvstore.kvd.access.policy import PolicyError, read_policy
from kvstore.kvd.engine.cluster.peers.discovery import MemberRefusedError, StartupError
from kvstore.kvd.engine.cluster.replica.interfaces import NodeUnavailableError
from kvstore.kvd.engine.memory import memory_limit
from kvstore.kvd.server.environment import name_variable
from kvstore.kvd.server.event_loop import run_in_loop
from kvstore.kvd.server.listeners import ListenError, accepted_flavors, load_certificates
from kvstore.kvd.server.logs import BackgroundLogHandler, StatusOutput, configure
from kvstore.kvd.server.options import KvdOptions, parse
from kvstore.kvd.server.process import Backend, load_cluster_key, run
from kvstore.kvd.storage.errors import CorruptionError, StorageError, directory_error_message
from rpcgen_py.errors import RpcError

log = logging.getLogger(__name__)

FAILED: Final = 1
"""Exit code of a node that could not start, continue, or stop in time."""

REFUSED: Final = 4
"""Exit code of a node that was removed, or whose data is old or damaged. A restart cannot help."""

MIN_MEMORY: Final = 96 << 20
"""The lowest memory limit in bytes. The program takes 56 MiB, and the reserve a quarter."""

STOP_LIMIT: Final = 25.0
"""Shutdown timeout in seconds.

All steps together take less, unless the disk hangs. systemd waits for 30 s (`TimeoutStopSec` in
deploy/systemd/kvd.service), and would then kill the process with no explanation in its log.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a node until it receives a signal to stop. Return the exit code."""
    replace_closed_streams()
    options = parse(arguments)
    node_id = options.config.node_id
    output = StatusOutput(options.log_format, node_id)
    log_handler = configure(options.log_level, options.log_format, node_id)
    stop_timer = StopTimer(log_handler)
    try:
        for warning in options.warnings:
            output.warn(warning)
        _check_memory()
        if options.check:
            return _check(options, output)
        failure = run_in_loop(run(options, output, _create_backend, stop_timer.start))
    except MemberRefusedError as error:
        output.fail(str(error))
        return REFUSED
    except CorruptionError as damage:
        output.fail(name_variable(damage.message(node_id), options.variables))
        return REFUSED
    except (
        StartupError,
        ListenError,
        ClusterKeyError,
        NodeUnavailableError,
        PolicyError,
        RpcError,
        StorageError,
    ) as error:
        failure = str(error)
    except OSError as error:
        failure = directory_error_message(error, options.config.data_dir, "--data-dir")
    finally:
        stop_timer.cancel()
        log_handler.close()
    if failure is None:
        return 0
    output.fail(name_variable(failure, options.variables))
    return FAILED


class StopTimer(threading.Timer):
    """Terminates the process `STOP_LIMIT` seconds after `start`, unless `cancel` is called.

    It has a thread of its own, because the event loop may hang, too.
    """

    def __init__(self, log_handler: BackgroundLogHandler) -> None:
        self._log_handler = log_handler
        super().__init__(STOP_LIMIT, self._end_process)
        self.daemon = True

    def start(self) -> None:
        """Start the timer unless it has already started. Call this from the main thread."""
        if self.ident is None:
            super().start()

    def _end_process(self) -> None:
        log.error(
            "the node has not stopped within %g s, so it exits now; no data is lost", STOP_LIMIT
        )
        self._log_handler.close()
        os._exit(FAILED)  # `sys.exit` would wait for threads, which may be what hangs


def _check_memory() -> None:
    """Raise `StartupError` if the kernel would kill the node, or if it could not store anything."""
    limit = memory_limit()
    if limit < MIN_MEMORY:
        raise StartupError(
            f"the memory is limited to {limit >> 20} MiB, but a node needs {MIN_MEMORY >> 20} MiB "
            "to start; give it 256 MiB or more"
        )


def _create_backend(options: KvdOptions, output: StatusOutput) -> Backend:
    """Return the backend that the user chose, importing only the modules it needs."""
    if options.etcd is not None:
        from kvstore.kvd.server.etcd_backend import EtcdBackend

        return EtcdBackend(options, options.etcd, output)
    from kvstore.kvd.server.raft_backend import RaftBackend

    return RaftBackend(options, output)


def _check(options: KvdOptions, output: StatusOutput) -> int:
    """Validate the files that `parse` does not read. Return 0, or raise the errors of `run`."""
    if options.initial_policy is not None:
        read_policy(options.initial_policy)
    load_certificates(options)
    accepted_flavors(options.keytab)
    with suppress(OSError):  # `load_cluster_key` explains it
        if not exists(options.cluster_key_file):  # the first start creates it
            return 0
    load_cluster_key(options.cluster_key_file, output)
    return 0


if __name__ == "__main__":
    sys.exit(main())
