"""The NFS, MOUNT and NIS interfaces that Debian installs."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from tests.services.conftest import SYSTEM_INTERFACES

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path
    from types import ModuleType


@pytest.mark.parametrize(
    ("file", "version"),
    [
        ("nfs_prot.x", "NFS_VERSION"),
        ("mount.x", "MOUNTVERS"),
        ("yp.x", "YPVERS"),
        ("yp.x", "YPBINDVERS"),
    ],
)
def test_procedure_0_needs_no_handler(
    compile_file: Callable[[Path], ModuleType], file: str, version: str
) -> None:
    if not SYSTEM_INTERFACES.is_dir():
        pytest.skip("needs rpcsvc-proto")
    module = compile_file(SYSTEM_INTERFACES / file)
    handler, async_handler = (
        getattr(module, f"{version}{kind}")() for kind in ("Server", "AsyncServer")
    )
    procedure, name = handler.procedure_methods[0]
    assert procedure.number == 0
    assert getattr(handler, name)(None) is None
    assert asyncio.run(getattr(async_handler, name)(None)) is None
