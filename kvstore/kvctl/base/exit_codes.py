"""Exit codes, error messages and signals of kvctl."""

import argparse
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

from _sunrpc_stdlib.cmdline import cell
from kvstore import errors
from kvstore.kvctl.base.output import format_lease_id, print_message


class ExitCode(IntEnum):
    """The exit codes. `NEGATIVE_RESULT` means, for example, that a key does not exist.

    If kvctl runs another command, it returns that command's code. Its own failures then use 124 to
    127, like timeout(1) and env(1), because few commands return those. `FAILED` covers any failure
    without a code of its own.
    """

    SUCCESS = 0
    NEGATIVE_RESULT = 1
    USAGE = 2
    UNAVAILABLE = 3
    DENIED = 4
    LOCK_TAKEN = 124
    FAILED = 125
    NOT_RUNNABLE = 126
    COMMAND_NOT_FOUND = 127


def print_failure(reason: object, code: ExitCode = ExitCode.NEGATIVE_RESULT) -> ExitCode:
    """Print why the command failed, and return `code`."""
    print_message(reason)
    return code


@contextmanager
def convert_os_errors(action: str, path: object) -> Iterator[None]:
    """Convert file system errors to `InvalidRequestError`. `action` is a verb, such as "read"."""
    try:
        yield
    except errors.KvError:  # some errors of the store are also `OSError`s
        raise
    except OSError as error:
        raise errors.InvalidRequestError(f"cannot {action} {path}: {error.strerror}") from None


_USAGE_ERRORS = (
    errors.InvalidRequestError,
    errors.SizeLimitError,
    errors.UnsupportedError,
    errors.WrongClusterError,
)
_NEGATIVE_RESULTS = (
    errors.CompactedError,
    errors.ConflictError,
    errors.FutureRevisionError,
    errors.KeyNotFoundError,
    errors.LeaseExistsError,
    errors.LeaseNotFoundError,
    errors.LockTimeout,
)


def exit_code_for(error: errors.KvError) -> ExitCode:
    """Return the exit code for a client library error."""
    if isinstance(error, errors.PermissionDeniedError):
        return ExitCode.DENIED
    if isinstance(error, _USAGE_ERRORS):
        return ExitCode.USAGE
    if isinstance(error, _NEGATIVE_RESULTS):
        return ExitCode.NEGATIVE_RESULT
    return ExitCode.UNAVAILABLE


def describe_error(
    error: errors.KvError, options: argparse.Namespace, *, with_outcome: bool = False
) -> str:
    """Return an error as one line. `with_outcome` adds whether a write may have happened.

    If no store replies at the default server, or at local addresses from KVCTL_SERVER, the line
    says where to find one.
    """
    from kvstore._generated import kv

    if error.reason == kv.KV_REASON_PRIVATE:
        from kvstore.cluster_key import KVD_ENV

        error.details = (f'to log in, run eval "$({KVD_ENV})"',)
    text = error.describe(with_outcome=with_outcome, format_lease=format_lease_id)
    if error.reason == kv.KV_REASON_ANONYMOUS:
        text += "; log in with --user=NAME or --auth=sys, or as an operator with --cluster-key-file"
    elif isinstance(error, errors.PermissionDeniedError) and error.needs_cluster_key:
        text += "; pass the node's key file with --cluster-key-file"
    server = options.server
    # A store's addresses begin with tcp://, but those of an operator's connection are as typed.
    failed, *unreachable = (
        url.removeprefix("tcp://") for url in (error.server, *error.unreachable)
    )
    is_silent = failed == server and exit_code_for(error) == ExitCode.UNAVAILABLE
    # KVCTL_SERVER stays set after a local cluster has been stopped.
    is_stopped = isinstance(error, errors.NodeUnreachableError) and all(
        address.startswith("localhost:") and address in unreachable for address in server.split(",")
    )
    is_default = options.has_default_server and is_silent
    if is_default or (is_stopped and server == os.environ.get("KVCTL_SERVER")):
        text += _local_cluster_hint()
    return cell(" ".join(text.split()))  # escape untrusted text from the server


def _local_cluster_hint() -> str:
    """Return the end of an error that names the running local clusters, or how to start one."""
    if sys.platform != "linux":
        return ""
    from kvstore.kvd.local_cluster.processes import running_clusters

    hints = [
        f"; a local cluster runs in {directory}: export KVCTL_SERVER="
        + ",".join(f"localhost:{port}" for port in ports.values())
        for directory, ports in running_clusters().items()
    ]
    return "".join(hints) or '; to start a local cluster, run eval "$(kvctl cluster start)"'


class SignalInterrupt(BaseException):
    """A signal that stops the command, which then releases its locks."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.signal = number


class StopSignal:
    """The signal that stops kvctl, if one has arrived.

    The signal raises `SignalInterrupt` immediately. Inside `delay`, it is deferred until `check`.
    """

    def __init__(self) -> None:
        self._is_delayed = False
        self._signal = 0

    @contextmanager
    def delay(self) -> Iterator[None]:
        """Defer `SignalInterrupt` until the end of the block."""
        self._is_delayed = True
        try:
            yield
        finally:
            self._is_delayed = False
        self.check()

    def check(self) -> None:
        """Raise `SignalInterrupt` if a signal has arrived."""
        if self._signal:
            raise SignalInterrupt(self._signal)

    def handle_signal(self, number: int, _frame: object) -> None:
        """Handle a signal. A second signal kills kvctl immediately."""
        for signal_number in _stop_signals():
            signal.signal(signal_number, signal.SIG_DFL)
        self._signal = number
        if not self._is_delayed:
            self.check()


def _stop_signals() -> list[signal.Signals]:
    """Return the signals that stop kvctl, except those ignored by `nohup` or a script's `&`."""
    numbers = [signal.SIGINT]
    if sys.platform != "win32":
        numbers.append(signal.SIGHUP)
    return [signal.SIGTERM, *(n for n in numbers if signal.getsignal(n) is not signal.SIG_IGN)]


@contextmanager
def interruptible() -> Iterator[StopSignal]:
    """Make the signals that stop kvctl raise `SignalInterrupt`."""
    stop_signal = StopSignal()
    old_handlers = {
        number: signal.signal(number, stop_signal.handle_signal) for number in _stop_signals()
    }
    try:
        yield stop_signal
    finally:
        for number, handler in old_handlers.items():
            signal.signal(number, handler)
