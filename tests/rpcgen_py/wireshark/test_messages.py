"""Calls and replies in tshark, in all packet layouts, including invalid messages."""

import re
import struct
from pathlib import Path

import pytest

from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.names import procedures
from tests.rpcgen_py.wireshark import tshark
from tests.rpcgen_py.wireshark.tshark import Capture, call, record, reply

PROJECT = Path(__file__).resolve().parents[3]

CALC_PROG = 0x31230000

ADD, ADD_V2 = (CALC_PROG, 1, 1), (CALC_PROG, 2, 1)

UNUSUAL_SOURCE = """
typedef opaque empty[0];
struct tree { int value; tree *left; tree *right; int last; };
struct node { int value; node *next; };
union choice switch (bool known) { case TRUE: string name<4>; };
program ODD { version ODD_V1 {
    void GROW(tree) = 1;
    void CHAIN(node *) = 2;
    void COUNT(empty<>) = 3;
    void CHOOSE(choice) = 4;
    void SEND(opaque<>) = 5;
} = 1; } = 0x2000abcd;
"""


def words(*numbers: int) -> bytes:
    """Return the XDR encoding of numbers."""
    return struct.pack(f">{len(numbers)}i", *numbers)


@pytest.fixture(scope="module")
def calc(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the path of the calculator's dissector."""
    return tshark.write_dissector(
        load([PROJECT / "interfaces" / "calc.x"]), tmp_path_factory.mktemp("calc")
    )


def gss_credential(sequence: int, service: int) -> bytes:
    """Return an RPCSEC_GSS credential. With `service` 1, the arguments are not protected."""
    # flavor, length, version, DATA, sequence number, service, and a 4-byte context handle
    return struct.pack(">8I", 6, 24, 1, 0, sequence, service, 4, 0)


def columns(capture: Path, script: Path, *options: str) -> list[str]:
    """Return the Protocol and Info columns of each frame."""
    fields = ("-T", "fields", "-e", "_ws.col.Protocol", "-e", "_ws.col.Info", "-E", "separator= ")
    return tshark.tshark("-n", "-r", capture, *fields, *options, scripts=[script]).splitlines()


def test_messages_in_all_packet_layouts(tmp_path: Path, calc: Path) -> None:
    capture = Capture()
    capture.tcp(record(call(1, ADD, words(5, 3))) + record(call(2, ADD_V2, words(-7, 1))))
    capture.tcp(record(reply(2, words(0, -6))), is_reply=True)  # out of order
    capture.tcp(record(reply(1, words(8)), fragments=3), is_reply=True)
    long_call = record(call(3, ADD, words(50, 30)))
    capture.tcp(long_call[:33])
    capture.tcp(long_call[33:])
    capture.udp(call(3, ADD, words(1, 2)))  # the same xid as over TCP
    capture.udp(reply(3, words(3)), is_reply=True)
    capture.tcp(record(reply(3, words(80))), is_reply=True)
    expected = [
        "CALC_PROG V1 ADD Call a=5 b=3  ; V2 ADD Call a=-7 b=1",
        "CALC_PROG V2 ADD Reply status=CALC_OK value=-6 (Call In 1)",
        "CALC_PROG FragmentFragment  ; V1 ADD Reply result=8 (Call In 1)",
        "CALC_PROG V1 ADD Call a=50 b=30",
        "CALC_PROG V1 ADD Call a=1 b=2",
        "CALC_PROG V1 ADD Reply result=3 (Call In 6)",
        "CALC_PROG V1 ADD Reply result=80 (Call In 5)",
    ]
    path = capture.write(tmp_path / "packets.pcap")
    for options in ([], ["-2"]):  # Wireshark dissects packets again when it shows them
        lines = [re.sub(r" \(Reply In \d+\)", "", line) for line in columns(path, calc, *options)]
        del lines[3]  # has only the first part of a call
        assert lines == expected


def test_errors_and_protected_messages(tmp_path: Path, calc: Path) -> None:
    capture = Capture()
    protected_credential = gss_credential(7, service=2)  # the arguments have a checksum
    unprotected_credential = gss_credential(8, service=1)
    capture.udp(reply(1, words(8)), is_reply=True)  # the capture started after its call
    capture.udp(call(2, ADD, words(5, 3)))
    capture.udp(reply(2, b"", status=4), is_reply=True)
    capture.udp(call(3, ADD, words(5, 3)))
    capture.udp(struct.pack(">5I", 3, 1, 1, 1, 5), is_reply=True)  # rejected with AUTH_TOOWEAK
    # With a checksum: the data's size, its sequence number (7), the data, and 4 bytes of checksum.
    capture.udp(call(4, ADD, words(12, 7, 5, 3, 4, 0), credential=protected_credential))
    capture.udp(reply(4, words(8, 7, 8, 4, 0)), is_reply=True)
    capture.udp(call(5, ADD, words(5, 3), credential=unprotected_credential))
    capture.udp(reply(5, words(8)), is_reply=True)
    capture.udp(call(6, (CALC_PROG, 1, 99), words(5)))  # no such procedure
    assert columns(capture.write(tmp_path / "packets.pcap"), calc)[1:] == [
        "CALC_PROG V1 ADD Call a=5 b=3",
        "CALC_PROG V1 ADD Reply GARBAGE_ARGS (Call In 2)",
        "CALC_PROG V1 ADD Call a=5 b=3",
        "CALC_PROG V1 ADD Reply rejected (Call In 4)",
        "CALC_PROG V1 ADD Call [protected by RPCSEC_GSS]",
        "CALC_PROG V1 ADD Reply [protected by RPCSEC_GSS] (Call In 6)",
        "CALC_PROG V1 ADD Call a=5 b=3",
        "CALC_PROG V1 ADD Reply result=8 (Call In 8)",
        f"Unknown RPC program {CALC_PROG} V1 proc-99 Call",
    ]


def test_filters_by_argument_and_result(tmp_path: Path, calc: Path) -> None:
    capture = Capture()
    capture.udp(call(1, ADD, words(5, 3)))
    capture.udp(reply(1, words(8)), is_reply=True)
    capture.udp(call(2, ADD_V2, words(6, 3)))
    capture.udp(reply(2, words(2)), is_reply=True)
    frame_counts = {
        "calc_prog": 4,
        "calc_prog.add.a == 5": 1,
        "calc_prog.add.result == 8": 1,
        'calc_prog.add.result.status == "CALC_OVERFLOW"': 1,
        "calc_prog.add && rpc.programversion == 2": 2,
        "calc_prog.malformed || calc_prog.incomplete": 0,
    }
    path = capture.write(tmp_path / "packets.pcap")
    statistics = ",".join(["io", "stat", "0", *frame_counts])
    table = tshark.tshark("-q", "-r", path, "-z", statistics, scripts=[calc])
    row = next(line for line in table.splitlines() if "<>" in line)
    # After the interval, each filter has a cell for its frames, and one for their bytes.
    frames = [int(cell) for cell in row.split("|")[2:-1:2]]
    assert dict(zip(frame_counts, frames, strict=True)) == frame_counts


def chain(length: int) -> bytes:
    """Return a linked list as XDR."""
    return b"".join(words(1, number) for number in range(length)) + words(0)


INVALID_CALLS = {
    "4 bytes should follow, but 0 do": (1, words(5, 1)),
    "2 is neither 0 (false) nor 1 (true)": (1, words(5, 2)),
    "known selects no arm: 0": (4, words(0)),
    "5 is over the limit of 4": (4, words(1, 5) + b"hello\0\0\0"),
    "4294967295 bytes should follow, but 0 do": (5, words(-1)),
    "8 bytes follow that odd.x does not describe": (4, words(1, 0, 1, 2)),
    "Only the first 10000 values are shown": (2, chain(20_000)),
    "Only the first 10000 values are shown ": (3, words(-1)),
    "Only the first 64 levels are shown": (1, words(5, 1) * 1000),
}
"""Expected expert info → (procedure number, arguments)."""


def test_invalid_messages_have_expert_info(tmp_path: Path) -> None:
    source = tmp_path / "odd.x"
    source.write_text(UNUSUAL_SOURCE)
    script = tshark.write_dissector(load([source]), tmp_path)
    capture = Capture()
    for xid, (procedure, arguments) in enumerate(INVALID_CALLS.values()):
        message = record(call(xid, (0x2000ABCD, 1, procedure), arguments))
        for start in range(0, len(message), 60_000):  # an IP packet has at most 65,535 bytes
            capture.tcp(message[start : start + 60_000])
    capture.udp(call(99, (0x2000ABCD, 1, 1), words(1, 0, 0, 2)))
    path = capture.write(tmp_path / "packets.pcap")
    messages = tshark.messages(path, "odd", scripts=[script])
    infos = [dict(tshark.values(message)).get("_ws.expert.message") for message in messages]
    assert infos == [*(text.strip() for text in INVALID_CALLS), None]


def test_incomplete_messages_cause_no_lua_error(tmp_path: Path, calc: Path) -> None:
    credential = gss_credential(8, service=1)
    capture = Capture()
    for message in (
        call(1, ADD, words(5, 3), credential=credential),
        reply(1, words(8), verifier=credential),
    ):
        capture.udp(call(1, ADD, words(5, 3)))
        is_reply = message[7] == 1  # low byte of the message type
        for size in range(1, len(message)):
            capture.udp(message[:size], is_reply=is_reply)
            capture.tcp(record(message[:size]), is_reply=is_reply)
    path = capture.write(tmp_path / "packets.pcap")
    output = tshark.tshark("-r", path, "-V", scripts=[calc])
    assert "V1 ADD Call" in output
    assert "V1 ADD Reply" in output
    assert "Lua Error" not in output


def test_info_column_begins_with_outer_values(tmp_path: Path) -> None:
    source = tmp_path / "order.x"
    source.write_text(
        "struct header { int id; };\n"
        "struct request { header head; string text<>; opaque data<>; int numbers<>; };\n"
        "program ORDER { version V { void SEND(request) = 1; } = 1; } = 0x2000abce;\n"
    )
    script = tshark.write_dissector(load([source]), tmp_path)
    capture = Capture()
    text = "tab\t and ä long text, ööööööööööööööö".encode()
    arguments = words(7, len(text)) + text + bytes(-len(text) % 4) + words(2) + b"\1\2\0\0"
    capture.udp(call(1, (0x2000ABCE, 1, 1), arguments + words(2, 5, 6)))
    (line,) = columns(capture.write(tmp_path / "one.pcap"), script)
    expected = 'text="tab. and ä long text, öööööööö..." data=<2 bytes> numbers=[2] id=7'
    assert line == f"ORDER V1 SEND Call {expected}"


@pytest.mark.deep
def test_char_arrays_are_shown_as_text(tmp_path: Path) -> None:
    source = tmp_path / "names.x"
    source.write_text(
        "struct host { char name[128]; unsigned char alias<8>; };\n"
        "program NAMES { version V { void SEND(host) = 1; } = 1; } = 0x2000abcf;\n"
    )
    script = tshark.write_dissector(load([source]), tmp_path)
    capture = Capture()
    for xid, (name, alias) in enumerate([(b"alpha", b"a"), (b"", b"")]):
        arguments = words(*name.ljust(128, b"\0"), len(alias), *alias)
        capture.udp(call(xid, (0x2000ABCF, 1, 1), arguments))
    path = capture.write(tmp_path / "names.pcap")
    assert columns(path, script) == [
        'NAMES V1 SEND Call name="alpha" alias="a"',
        "NAMES V1 SEND Call name=<0 bytes> alias=<0 bytes>",
    ]
    assert len(columns(path, script, "-Y", 'names.send.name == "alpha"')) == 1


def test_truncated_packets(tmp_path: Path, calc: Path) -> None:
    capture = Capture()
    capture.udp(call(1, ADD, words(5, 3)))
    # Keep only the IP, UDP and RPC headers and the first argument.
    path = capture.write(tmp_path / "packets.pcap", max_size=20 + 8 + 40 + 4)
    (message,) = tshark.messages(path, "calc_prog", scripts=[calc])
    fields = dict(tshark.values(message))
    assert fields["calc_prog.add.a"] == "5"
    expected = "The capture has only the first bytes of this message"
    assert fields["_ws.expert.message"] == expected


def test_conflicting_protocol_name_gets_version_suffix(tmp_path: Path, calc: Path) -> None:
    source = tmp_path / "taken.x"
    source.write_text(
        "program NFS { version V { void GET(int) = 1; } = 4; } = 0x2000abcf;\n"
        "program P { version W { void PUT(int) = 1; } = 1; } = 0x2000abd0;\n"  # a single letter
    )
    other_script = tshark.write_dissector(load([source]), tmp_path)
    copy = tmp_path / "copy.lua"
    copy.write_bytes(calc.read_bytes())
    capture = Capture()
    capture.udp(call(1, (0x2000ABCF, 4, 1), words(5)))
    capture.udp(call(1, ADD, words(5, 3)))
    capture.udp(call(1, (0x2000ABD0, 1, 1), words(5)))
    path = capture.write(tmp_path / "packets.pcap")
    options = (
        "-Y",
        "nfs_v4.get.arg == 5 || calc_prog || p_v1.put",
        "-T",
        "fields",
        "-e",
        "frame.number",
    )
    message = (
        f"{copy}: CALC_PROG is shown by {calc}, which was loaded before; delete one of the files"
    )
    scripts = [calc, other_script, copy]
    assert (
        tshark.tshark("-r", path, *options, scripts=scripts, expected_errors=[message])
        == "1\n2\n3\n"
    )


INTERFACES = Path(__file__).resolve().parents[3] / "interfaces"


def write_scripts(directory: Path, sources: Path) -> list[Path]:
    """Write the dissectors of all files that declare a program, and return their paths."""
    scripts = []
    for number, source in enumerate(sorted(sources.rglob("*.x"))):
        script_directory = directory / f"{sources.name}-{number}"
        script_directory.mkdir()
        try:
            unit = load([source], include_dirs=[source.parent])
        except CompileError:  # tests/properties/test_corpus.py lists these files with the reasons
            continue
        if any(procedures(unit)):
            scripts.append(tshark.write_dissector(unit, script_directory))
        else:
            with pytest.raises(ValueError, match="declares no program"):
                tshark.write_dissector(unit, script_directory)
    return scripts


@pytest.mark.deep
def test_dissectors_of_own_interfaces_load_together(tmp_path: Path) -> None:
    scripts = write_scripts(tmp_path, INTERFACES)
    names = tshark.filter_names(scripts, "kv_program")
    assert names["kv_program.kv_get.key"] == "FT_BYTES"


@pytest.mark.deep
def test_dissectors_of_real_interfaces_load(tmp_path: Path, corpus: Path) -> None:
    scripts = write_scripts(tmp_path, corpus)
    assert scripts
    capture = Capture()
    # Any call will do, as tshark only has to load the scripts without an error.
    capture.tcp(record(call(1, (0x49679, 1, 1), bytes(8))))
    tshark.tshark("-r", capture.write(tmp_path / "one.pcap"), scripts=scripts)
