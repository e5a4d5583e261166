"""Descriptions of calls, and the flows that run them.

A flow is a generator that leaves all I/O and waiting to a driver. It yields a step. The
driver performs it, and sends back the result or throws a `KvError` into the generator. The flow's
return value is the result of the call. Blocking and asyncio drivers differ only in how they perform
the three kinds of steps.
"""

from collections.abc import Callable, Generator, Hashable
from typing import Any, Final, NamedTuple, Protocol

from msgspec import Struct

from kvstore._generated import kv
from rpcgen_py import Procedure

READ: Final = 0
"""The call changes nothing, and can always be retried."""

IDEMPOTENT: Final = 1
"""The call can be retried, because a second execution changes nothing."""

CHANGE: Final = 2
"""The call must run at most once. It is retried only in its session, with its sequence number."""


class Freshness(NamedTuple):
    """The freshness that a read requires. All but the last field are those of kv.x's header."""

    consistency: int = kv.KV_LINEARIZABLE
    min_revision: int = 0
    max_age_ms: int = 0
    sees_own_writes: bool = False
    """If True, `min_revision` is raised to that of the client's last write."""


LINEARIZABLE: Final = Freshness()
"""The default: a read sees every change that was acknowledged before it began."""


class StoreCall[R](NamedTuple):
    """The description of a call. `parse_reply` converts a successful reply to the result.

    `kind` is `READ`, `IDEMPOTENT` or `CHANGE`, and decides when the call may be retried.
    `max_node_wait` is how many seconds a node may hold the call before replying, for example while
    it waits for an event. A call `is_urgent` if it must arrive before a lease expires, and
    `is_page` if its reply may have many values. For `overlapped_work`, see `Send`. Unless a change
    `has_receipt`, its repetition may fail because an earlier attempt has succeeded.
    """

    procedure: Procedure[..., Any]
    make_arguments: Callable[[kv.kv_request_header], Any]
    parse_reply: Callable[[Any], R]
    kind: int
    freshness: Freshness = LINEARIZABLE
    max_node_wait: float = 0.0
    is_urgent: bool = False
    is_page: bool = False
    overlapped_work: Callable[[], None] | None = None
    has_receipt: bool = True


def store_call[Args, Reply, R](
    procedure: Procedure[[Args], Reply],
    make_arguments: Callable[[kv.kv_request_header], Args],
    parse_reply: Callable[[Reply], R],
    kind: int,
    freshness: Freshness = LINEARIZABLE,
) -> StoreCall[R]:
    """Return a `StoreCall`. Type checkers verify that both functions fit the procedure."""
    return StoreCall(procedure, make_arguments, parse_reply, kind, freshness)


class _Success[R](Protocol):
    @property
    def ok(self) -> R: ...


class _Failure(Protocol):
    @property
    def error(self) -> kv.kv_error: ...


def success[R](result: _Success[R] | _Failure) -> R:
    """Return the `ok` of a reply's result, for which `check_reply` has raised no error."""
    return result.ok  # type: ignore[union-attr]


class Send(Struct, frozen=True, kw_only=True):
    """The step that sends a call to `address`. Its result is the reply, even an error reply.

    `arguments` are packed. The driver gives up after `seconds`, or earlier if neither the call nor
    the reply makes progress for `stall_timeout` seconds. Connecting may take at most
    `connect_timeout` seconds. `is_write` is true if the call may change something. While the
    cluster is slow, a silent node counts as alive for `slowness` times as long as usual.

    `overlapped_work` is a short job that the driver should run while the node executes the call. It
    must not raise an exception. The driver may skip it, repeat it, or run it after the call ends.
    """

    address: str
    seconds: float
    stall_timeout: float
    connect_timeout: float
    procedure: Any
    arguments: bytes
    is_write: bool
    is_long_poll: bool = False
    slowness: float = 1.0
    overlapped_work: Callable[[], None] | None = None


class WakeEvent(Protocol):
    """An `asyncio.Event`, or an event for threads."""

    def set(self) -> None:
        """Wake the waiting task or thread."""


class Sleep(NamedTuple):
    """The step that waits for `seconds`, or until `event` is set.

    `event` is an `asyncio.Event`, or for the blocking driver a `SignalSafeEvent`.
    """

    seconds: float
    event: Any = None


class Share(NamedTuple):
    """The step that runs a flow, and has its result.

    If a flow with the same `key` is running, the driver may wait for its result instead.
    """

    key: Hashable
    make_flow: Callable[[], Flow[Any]]


type Step = Send | Sleep | Share
type Flow[R] = Generator[Step, Any, R]
