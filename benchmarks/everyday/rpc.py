"""The uses of `rpcgen-py` and of generated code, beside `rpcgen`, `rpcinfo` and protobuf."""

import json
import runpy
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import rpcgen_py
from benchmarks.calls.run import PIN_COMMAND, PYTHON, build, server
from benchmarks.everyday.commands import run_command
from benchmarks.everyday.measure import Cost, Side, Use, repeated
from benchmarks.everyday.stores import draw_text

ECHO_SIZES = {"100 B": 100, "4 MB": 4_000_000}
ECHO_PROGRAM = 0x20000777
FIELD_TYPES = ("int", "unsigned hyper", "bool", "double")


def uses(directory: Path, random: Random, lengths: Sequence[int]) -> Iterator[Use]:
    """Yield all uses. `lengths` has the numbers of elements in arrays."""
    build(directory)
    for name in "arrays.x", "arrays.proto":
        shutil.copy(Path(__file__).with_name(name), directory)
    run_command("protoc --python_out=. arrays.proto", directory)
    for length in lengths:
        yield from _codecs(directory, random, length)
        yield from _compiler(directory, random, max(3, length // 100))
    yield from _calls(directory)


def _command(directory: Path, feature: str, size: str, ours: str, theirs: str) -> Use:
    sides = (repeated(partial(run_command, line, directory)) for line in (ours, theirs))
    our_side, their_side = sides
    return Use("rpcgen-py", feature, size, theirs.split(maxsplit=1)[0], our_side, their_side)


def _codecs(directory: Path, random: Random, length: int) -> Iterator[Use]:
    """Encode a list into bytes and back, as an application has to with either library."""
    xdr = rpcgen_py.load(directory / "arrays.x")
    protobuf = runpy.run_path(str(directory / "arrays_pb2.py"))
    names = [draw_text(random, random.randint(5, 30)) for _ in range(length)]
    numbers = [random.randrange(1 << 31) for _ in range(length)]
    entries: list[dict[str, Any]] = [
        {"id": number, "name": name, "weight": random.random(), "is_open": number % 2 == 0}
        for number, name in zip(numbers, names, strict=True)
    ]
    arrays: dict[str, list[Any]] = {
        "ints": numbers,
        "bools": [number % 2 == 0 for number in numbers],
        "enums": [xdr.color(number % 3) for number in numbers],
        "strings": names,
    }
    size = f"{length:,} elements"
    pairs = {kind: (values, values) for kind, values in arrays.items()}
    pairs["structs"] = [xdr.entry(**e) for e in entries], [protobuf["entry"](**e) for e in entries]
    for kind, (our_values, their_values) in pairs.items():
        ours = _our_codec(getattr(xdr, kind), our_values)
        theirs = _their_codec(protobuf[kind], their_values)
        for verb, our_job, their_job in zip(("encode", "decode"), ours, theirs, strict=True):
            sides = repeated(our_job), repeated(their_job)
            yield Use("generated code", f"{verb} {kind}", size, "protobuf", *sides)
    (directory / "data.json").write_text(json.dumps({"values": entries}))
    (directory / "data.xdr").write_bytes(xdr.structs(pairs["structs"][0]).to_xdr())
    message = protobuf["structs"](values=pairs["structs"][1])
    (directory / "data.txt").write_text(str(message))
    (directory / "data.pb").write_bytes(message.SerializeToString())
    for verb, our_input, their_input in ("encode", "json", "txt"), ("decode", "xdr", "pb"):
        our_line = f"rpcgen-py {verb} arrays.x structs - <data.{our_input}"
        their_line = f"protoc --{verb}=structs arrays.proto <data.{their_input}"
        yield _command(directory, verb, f"{length:,} structs", our_line, their_line)


def _our_codec(message: Any, values: list[Any]) -> tuple[Callable[[], object], ...]:
    data = message(values).to_xdr()
    return lambda: message(values).to_xdr(), lambda: message.from_xdr(data).values


def _their_codec(message: Any, values: list[Any]) -> tuple[Callable[[], object], ...]:
    data = message(values=values).SerializeToString()
    return (
        lambda: message(values=values).SerializeToString(),
        lambda: list(message.FromString(data).values),
    )


def _compiler(directory: Path, random: Random, count: int) -> Iterator[Use]:
    """Compile an interface with `count` structs, and a procedure for every tenth one."""
    lines = []
    for number in range(count):
        earlier = (f"s{random.randrange(number)}" for _ in range(min(number, 1)))
        fields = [f"{random.choice(FIELD_TYPES)} f{i};" for i in range(random.randint(1, 6))]
        fields += ["string name<255>;", *(f"{name} *child;" for name in earlier)]
        lines += [f"struct s{number} {{", *fields, "};"]
    procedures = (f"s{number} CALL{number}(s{number}) = {number + 1};" for number in range(count))
    lines += ["program P { version V {", *list(procedures)[::10], f"}} = 1; }} = {ECHO_PROGRAM};"]
    (directory / "drawn.x").write_text("\n".join(lines) + "\n")
    size = f"{count:,} structs"
    yield _command(directory, "compile", size, "rpcgen-py compile drawn.x", "rpcgen drawn.x")
    yield _command(directory, "check", size, "rpcgen-py check drawn.x", "rpcgen -h drawn.x")


def _calls(directory: Path) -> Iterator[Use]:
    c_server = (*PIN_COMMAND, str(directory / "echo_server"), "0")
    with server(*c_server) as ports:
        high, low = divmod(int(ports["tcp"]), 256)
        rpcinfo = f"rpcinfo -a 127.0.0.1.{high}.{low} -T tcp {ECHO_PROGRAM} 1"
        address = f"127.0.0.1:{ports['tcp']}"
        ping = f"rpcgen-py ping -c 1 tcp://{address} {ECHO_PROGRAM} 1"
        yield _command(directory, "ping", "1 call", ping, rpcinfo)
        call = f"rpcgen-py call {address} echo.x ECHO '\"00\"'"
        yield _command(directory, "call", "1 call", call, rpcinfo)
    for kind in "threads", "asyncio":
        program = (*PYTHON, "benchmarks.calls.echo", kind)
        for size, length in ECHO_SIZES.items():
            # New servers for each size, because larger calls change how malloc serves smaller ones.
            with server(*program) as our_ports, server(*c_server) as c_ports:
                ours = _echo((*program, our_ports["tcp"]), length)
                theirs = _echo((*PIN_COMMAND, directory / "echo_load", c_ports["tcp"]), length)
                yield Use("generated code", f"echo, {kind}", size, "C", ours, theirs)


def _echo(client: Sequence[str | Path], length: int) -> Side:
    """Return the side for a client that times its calls, which keep its one core busy."""
    min_calls = 10 if length > 1_000_000 else 2000  # starting the client for fewer is not worth it

    def side(count: int) -> Cost:
        calls = max(count, min_calls)
        seconds = float(subprocess.check_output([*client, str(calls), str(length)])) * count / calls
        return Cost(seconds, seconds)

    return side
