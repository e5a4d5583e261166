"""Generated clients of a NIS server. YPPROC_ALL returns several results in one reply."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.environment.network_namespaces import PrivateHost, command

INTERFACE = Path("/usr/include/rpcsvc/yp.x")
YPPROG = 100004
MAP = {f"colour{number:03}": f"value {number}" for number in range(300)}

MAKE_MAP = """
mount -t tmpfs tmpfs /var/yp && mkdir /var/yp/lab &&
exec /usr/lib/yp/makedbm - /var/yp/lab/colours <"$1"
"""

CLIENT = """
import asyncio, sys
import yp
from rpcgen_py import connect, connect_async, find

request = yp.ypreq_nokey("lab", "colours")
address = find("localhost", yp.YPVERS, sys.argv[1])

def show(results):
    *entries, last = results
    assert last == yp.ypresp_all_FALSE()
    for entry in entries:
        print(entry.val.key.decode(), entry.val.val.decode(), sep="=")

async def main():
    async with await connect_async(address) as connection:
        show(await connection.submit(yp.YPVERS.YPPROC_ALL.with_multiple_results(), request))

with connect(address) as connection:
    assert yp.YPVERSClient(connection).YPPROC_DOMAIN("lab")
    show(connection.submit(yp.YPVERS.YPPROC_ALL.with_multiple_results(), request).result())
asyncio.run(main())
"""


def test_client_lists_nis_map(tmp_path: Path) -> None:
    if not shutil.which("ypserv"):
        pytest.skip("needs ypserv")
    entries = tmp_path / "colours"
    entries.write_text("".join(f"{key} {value}\n" for key, value in MAP.items()))
    (tmp_path / "client.py").write_text(CLIENT)
    with PrivateHost(rpcbind=True) as host:
        makedbm = host.run("sh", "-c", MAKE_MAP, "sh", entries)
        assert not makedbm.returncode, makedbm.stderr
        compiler = host.run(command("rpcgen-py"), "compile", INTERFACE, "-o", tmp_path / "yp.py")
        assert not compiler.returncode, compiler.stderr
        host.start("ypserv", "--foreground")
        host.wait_for_service(YPPROG, 2)
        client = host.run(sys.executable, tmp_path / "client.py", "tcp")
        assert not client.returncode, client.stderr
        pairs = [line.split("=") for line in client.stdout.splitlines()]
        items = [(key, value) for key, value in pairs if not key.startswith("YP_")]
        assert sorted(items) == sorted([*MAP.items()] * 2)

        call = (command("rpcgen-py"), "call", "localhost", INTERFACE, "YPPROC_ALL")
        command_client = host.run(*call, '{"domain": "lab", "map": "colours"}', "--multiple")
        assert not command_client.returncode, command_client.stderr
        # The Python client prints each entry twice, but not the end marker.
        assert len(json.loads(command_client.stdout)) == len(pairs) // 2 + 1
