"""nfs-ganesha on a private host, which exports the empty directory /files from memory."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from tests.support.environment.network_namespaces import PrivateHost

if TYPE_CHECKING:
    from pathlib import Path

NFS = 100003

CONFIGURATION = """
NFS_CORE_PARAM { Protocols = 3, 4; Enable_NLM = false; Enable_RQUOTA = false; }
NFSV4 { Graceless = true; RecoveryRoot = /run/ganesha; }
EXPORT {
    Export_Id = 1; Path = /files; Pseudo = /files;
    Access_Type = RW; Squash = none; SecType = sys, none;
    FSAL { Name = MEM; }
}
MEM { Inode_Size = 1048576; }
LOG { Default_Log_Level = EVENT; }
"""


@contextmanager
def ganesha(directory: Path, *, reserved_ports: bool = False) -> Iterator[PrivateHost]:
    """Run nfs-ganesha until the block ends. It registers with the host's rpcbind.

    If `reserved_ports` is true, it accepts only source ports below 1024.
    """
    for tool in ("ganesha.nfsd", "nfs-cp"):
        if not shutil.which(tool):
            pytest.skip(f"needs {tool}")
    configuration = directory / "ganesha.conf"
    export = f"EXPORT {{ PrivilegedPort = {str(reserved_ports).lower()};"
    configuration.write_text(CONFIGURATION.replace("EXPORT {", export))
    with PrivateHost(rpcbind=True) as host:
        assert not host.run("mkdir", "/run/ganesha").returncode
        files = ("-L", "/run/ganesha/log", "-p", "/run/ganesha/pid")
        host.start("ganesha.nfsd", "-F", "-f", configuration, *files)
        host.wait_for_service(NFS, 4)  # version 4 is registered last
        yield host


def put(host: PrivateHost, directory: Path, name: str, content: bytes) -> None:
    """Store a file on the server with libnfs."""
    (directory / name).write_bytes(content)
    process = host.run("nfs-cp", directory / name, f"nfs://127.0.0.1/files/{name}")
    assert not process.returncode, process.stderr
