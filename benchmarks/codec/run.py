"""Speed of our XDR codec for the six messages of `samples`, relative to xdrlib3 and protobuf."""

import statistics
import time
from collections.abc import Callable

from benchmarks.codec import ours, protobuf_peer, xdrlib_peer
from benchmarks.codec.samples import SAMPLES
from benchmarks.interleave import Timing, interleave, median_pair
from benchmarks.peers import find_versions
from benchmarks.report import Figures, Row, Section

# name of the figure → column of the ratio
RATIOS = {
    "xdrlib3.encode": "encode, x xdrlib3",
    "xdrlib3.decode": "decode, x xdrlib3",
    "protobuf.encode": "build + encode, x protobuf-upb",
    "protobuf.decode": "decode + read, x protobuf-upb",
}


def _operations(name: str) -> dict[str, Callable[[], object]]:
    plain = SAMPLES[name]
    own_class, build, read = ours.CODECS[name]
    value = build(plain)
    encoded = value.to_xdr()
    peer_encoded = xdrlib_peer.encode(name, plain)
    protobuf_encoded = protobuf_peer.build_and_encode(name, plain)
    assert encoded == peer_encoded, f"{name}: our encoding differs from that of xdrlib3"
    assert read(own_class.from_xdr(encoded)) == plain == xdrlib_peer.decode(name, encoded)
    assert protobuf_peer.decode_and_read(name, protobuf_encoded) == plain
    pack, unpack = xdrlib_peer.CODECS[name]
    proto_class = protobuf_peer.message_class(name)
    _, proto_build, proto_read = protobuf_peer.CODECS[name]
    packer, unpacker = xdrlib_peer.Packer, xdrlib_peer.Unpacker

    def xdrlib_encode() -> bytes:
        p = packer()
        pack(p, plain)
        return p.get_buffer()

    return {
        "ours encode": value.to_xdr,
        "xdrlib3 encode": xdrlib_encode,
        "ours decode": lambda: own_class.from_xdr(encoded),
        "xdrlib3 decode": lambda: unpack(unpacker(encoded)),
        "ours build + encode": lambda: build(plain).to_xdr(),
        "protobuf build + encode": lambda: proto_build(plain).SerializeToString(),
        "ours decode + read": lambda: read(own_class.from_xdr(encoded)),
        "protobuf decode + read": lambda: proto_read(proto_class.FromString(protobuf_encoded)),
    }


def _compare(timings: dict[str, Timing]) -> tuple[dict[str, float], dict[str, float]]:
    """Return the seconds of each operation, and their ratios."""
    pairs = (
        ("ours encode", "xdrlib3 encode"),
        ("ours decode", "xdrlib3 decode"),
        ("ours build + encode", "protobuf build + encode"),
        ("ours decode + read", "protobuf decode + read"),
    )
    seconds: dict[str, float] = {}
    ratios = {}
    for ratio_name, (own, other) in zip(RATIOS.values(), pairs, strict=True):
        seconds[own], seconds[other] = median_pair(timings[own].rounds, timings[other].rounds)
        ratios[ratio_name] = seconds[other] / seconds[own]
    return seconds, ratios


def run(*, quick: bool) -> Section:
    """Measure all messages."""
    assert protobuf_peer.IMPLEMENTATION == "upb"
    rows: list[Row] = []
    by_message: dict[str, dict[str, float]] = {}
    for name in SAMPLES:
        timings = interleave(_operations(name), quick=quick, clock=time.process_time)
        seconds, by_message[name] = _compare(timings)
        cells = {operation: f"{value * 1e6:.2f} µs" for operation, value in seconds.items()}
        rows.append(Row(name, {**cells, **{k: f"{v:.2f}" for k, v in by_message[name].items()}}))
    figures: Figures = {}
    means = {}
    for figure, column in RATIOS.items():
        values = [ratios[column] for ratios in by_message.values()]
        figures[figure] = statistics.geometric_mean(values)
        figures[f"{figure}-lowest"] = min(values)
        means[column] = f"{figures[figure]:.2f}"
    rows.append(Row("geometric mean", means))
    title = "Six messages, seconds per operation and ratios"
    return Section(title, rows, figures, find_versions("xdrlib3", "protobuf"))
