"""A VXI-11 instrument, called by python-vxi11 and by generated clients.

The instrument is a generated server. Some real instruments never mark the last fragment of a reply.
A proxy in front of the server imitates them.
"""

import json
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from rpcgen_py import connect, connect_async
from rpcgen_py.cli.main import main
from rpcgen_py.errors import ReplyTimeout
from rpcgen_py.vxi11 import Instrument
from tests.rpcgen_py.runtime.transport.harness import fake_server, hosting, raw_socket, receive_call
from tests.rpcgen_py.runtime.wire.messages import fragment, record

INTERFACES = Path(__file__).parents[2] / "interfaces"

NAME = b"Example,Oscilloscope,0,1.0\n"
WAVEFORM = bytes(range(256)) * 300

VXI11_CLIENT = """
import sys, warnings
warnings.simplefilter("ignore")
import xdrlib3
sys.modules["xdrlib"] = xdrlib3  # removed in Python 3.13
from vxi11.vxi11 import CoreClient, Device
device = Device("127.0.0.1")
device.client = CoreClient("127.0.0.1", int(sys.argv[1]))
print(device.ask("*IDN?"))
device.write("CURVE?")
print(device.read_raw() == bytes(range(256)) * 300)
device.close()
"""


@pytest.fixture(scope="module")
def vxi11(compile_file: Callable[[Path], ModuleType]) -> Any:
    return compile_file(INTERFACES / "vxi11.x")


@pytest.fixture
def instrument(vxi11: Any) -> Iterator[str]:
    """Yield the address of an instrument that supports two queries."""

    class Instrument(vxi11.DEVICE_CORE_1Server):
        def CREATE_LINK(self, arg: Any, context: Any) -> Any:
            context.state["response"] = b""
            error = vxi11.NO_ERROR if arg.device == "inst0" else vxi11.DEVICE_NOT_ACCESSIBLE
            return vxi11.link_answer(error, link=7, abort_port=0, max_write=1024)

        def DEVICE_WRITE(self, arg: Any, context: Any) -> Any:
            responses = {b"*IDN?": NAME, b"CURVE?": WAVEFORM}
            context.state["response"] = responses.get(arg.data, b"")
            return vxi11.write_answer(vxi11.NO_ERROR, len(arg.data))

        def DEVICE_READ(self, arg: Any, context: Any) -> Any:
            response = context.state["response"]
            data, context.state["response"] = response[: arg.size], response[arg.size :]
            if not data:
                return vxi11.read_answer(vxi11.IO_TIMEOUT, 0, b"")
            has_more = bool(context.state["response"])
            reason = vxi11.READ_COUNT_REACHED if has_more else vxi11.READ_TO_END
            return vxi11.read_answer(vxi11.NO_ERROR, reason, data)

        def DESTROY_LINK(self, arg: int, context: Any) -> int:
            return 0 if arg == 7 else int(vxi11.INVALID_LINK)

    with hosting(Instrument()) as address:
        yield str(address)


@pytest.mark.skipif(find_spec("vxi11") is None, reason="python-vxi11 is not installed")
def test_python_vxi11_queries_generated_server(instrument: str) -> None:
    port = instrument.rpartition(":")[2]
    client = subprocess.run(
        [sys.executable, "-c", VXI11_CLIENT, port],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert (client.stdout, client.stderr) == (f"{NAME.decode()}True\n", "")


def test_documented_program_queries_instrument(instrument: str) -> None:
    page = (INTERFACES.parent / "docs/rpc/instruments.md").read_text()
    program = page.split("```python\n")[1].partition("```")[0]
    assert "192.168.1.20" in program
    client = subprocess.run(
        [sys.executable, "-c", program.replace("192.168.1.20", instrument)],
        capture_output=True, text=True, timeout=30, check=True,
    )  # fmt: skip
    assert client.stdout == NAME.decode()


def test_instrument_accepts_unmarked_last_fragment(unmarked_instrument: str) -> None:
    with Instrument(unmarked_instrument) as device:
        assert device.ask_raw(b"CURVE?") == WAVEFORM


def link_request(vxi11: Any) -> Any:
    return vxi11.link_request(client=1, lock=False, lock_timeout=0, device="inst0")


def write_request(vxi11: Any, link: int) -> Any:
    """Return the query for the waveform."""
    return vxi11.write_request(
        link, timeout=1000, lock_timeout=0, flags=vxi11.WRITE_END, data=b"CURVE?"
    )


def read_request(vxi11: Any, link: int) -> Any:
    return vxi11.read_request(
        link, size=50_000, timeout=1000, lock_timeout=0, flags=0, terminator=0
    )


def read_all(vxi11: Any, client: Any) -> bytes:
    """Read the waveform as an application would."""
    link = client.CREATE_LINK(link_request(vxi11)).link
    client.DEVICE_WRITE(write_request(vxi11, link))
    data, reason = b"", 0
    while reason != vxi11.READ_TO_END:
        reply = client.DEVICE_READ(read_request(vxi11, link))
        assert reply.error == vxi11.NO_ERROR
        data, reason = data + reply.data, reply.reason
    assert client.DESTROY_LINK(link) == vxi11.NO_ERROR
    return data


async def read_all_asyncio(vxi11: Any, client: Any) -> bytes:
    link = (await client.CREATE_LINK(link_request(vxi11))).link
    await client.DEVICE_WRITE(write_request(vxi11, link))
    data, reason = b"", 0
    while reason != vxi11.READ_TO_END:
        reply = await client.DEVICE_READ(read_request(vxi11, link))
        assert reply.error == vxi11.NO_ERROR
        data, reason = data + reply.data, reply.reason
    assert await client.DESTROY_LINK(link) == vxi11.NO_ERROR
    return data


def test_generated_client_reads_waveform(vxi11: Any, instrument: str) -> None:
    with vxi11.DEVICE_CORE_1Client(connect(instrument)) as client:
        assert read_all(vxi11, client) == WAVEFORM


@pytest.fixture(params=[1 << 20, 4096, 10], ids=["one fragment", "several", "tiny ones first"])
def unmarked_instrument(instrument: str, request: pytest.FixtureRequest) -> Iterator[str]:
    """Yield the address of a proxy that never marks the last fragment of a reply."""

    def forward(sock: socket.socket) -> None:
        with raw_socket(instrument) as server:
            while True:
                server.sendall(record(receive_call(sock)))
                reply = receive_call(server)
                size = min(request.param, len(reply))
                sock.sendall(fragment(reply[:size]))
                if reply[size:]:
                    sock.sendall(fragment(reply[size:]))

    with fake_server(forward) as address:
        yield address


def test_client_accepts_unmarked_last_fragment(vxi11: Any, unmarked_instrument: str) -> None:
    with vxi11.DEVICE_CORE_1Client(
        connect(unmarked_instrument, record_marking="lenient")
    ) as client:
        assert read_all(vxi11, client) == WAVEFORM
        assert read_all(vxi11, client) == WAVEFORM


async def test_asyncio_client_accepts_unmarked_last_fragment(
    vxi11: Any, unmarked_instrument: str
) -> None:
    connection = await connect_async(unmarked_instrument, record_marking="lenient")
    async with vxi11.DEVICE_CORE_1AsyncClient(connection) as client:
        assert await read_all_asyncio(vxi11, client) == WAVEFORM


def test_command_accepts_unmarked_last_fragment(
    unmarked_instrument: str, capsys: pytest.CaptureFixture[str]
) -> None:
    interface = str(INTERFACES / "vxi11.x")
    request = '{"client": 1, "lock": false, "lock_timeout": 0, "device": "inst0"}'
    arguments = [unmarked_instrument, interface, "CREATE_LINK", request]
    assert main(["call", "--lenient", "-o", "json", *arguments]) == 0
    assert json.loads(capsys.readouterr().out)["link"] == 7
    assert main(["call", "--timeout", "0.3", *arguments]) == 3  # no reply in time
    assert "lenient" in capsys.readouterr().err


async def test_timeout_suggests_lenient_record_marking(
    vxi11: Any, unmarked_instrument: str
) -> None:
    request = link_request(vxi11)
    raises_timeout = pytest.raises(ReplyTimeout, match="record_marking='lenient' accepts them")
    with (
        vxi11.DEVICE_CORE_1Client(connect(unmarked_instrument, timeout=0.3)) as client,
        raises_timeout,
    ):
        client.CREATE_LINK(request)

    async with vxi11.DEVICE_CORE_1AsyncClient(
        await connect_async(unmarked_instrument, timeout=0.3)
    ) as client:
        with pytest.raises(ReplyTimeout, match="record_marking='lenient' accepts them"):
            await client.CREATE_LINK(request)
