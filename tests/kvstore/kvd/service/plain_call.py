"""A call for tests that have no connection."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from kvstore._generated import kv
from kvstore.kvd.service.forwarding import AUTHORIZED
from kvstore.kvd.service.in_process_calls import HEADER
from rpcgen_py import Identity, Peer


@dataclass(eq=False)
class PlainCall:
    """A `CallContext`, and a `ReadCall`, that is never cancelled."""

    peer: Peer = AUTHORIZED.peer
    identity: Identity = AUTHORIZED
    wait_deadline: float = 0.0
    deadline: float | None = None
    xid: int = 0
    size: int = 0
    age_ms: int = 0
    header: kv.kv_request_header = HEADER
    state: dict[str, Any] = field(default_factory=dict)

    def cancelled(self) -> bool:
        return False

    def on_cancel(self, callback: Callable[[], object]) -> None:
        pass
