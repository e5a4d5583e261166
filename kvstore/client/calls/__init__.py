"""The calls, without I/O: what each one sends and returns, and how it is queued and retried.

A call is a description or a generator of steps (`kvstore.client.base.flow`). It never touches a
socket or sleeps, so both clients share it, and tests can script each step.

To keep `kvctl` quick, the modules below are attributes that this package imports on first use.
Unlike an `import` in a method, that lets `__del__` make a last write while Python shuts down.
"""

from typing import TYPE_CHECKING

from _sunrpc_stdlib.lazy_names import export_lazily
from kvstore._generated.public_names import PUBLIC_NAMES

if TYPE_CHECKING:
    from kvstore.client.calls import batch_reads as batch_reads
    from kvstore.client.calls import changes as changes
    from kvstore.client.calls import leases as leases

export_lazily(globals(), PUBLIC_NAMES)
