"""The `--strings` option, which selects the Python type and text encoding for XDR's `string`.

Decoding is lossless: invalid bytes become surrogates, as in `os.fsdecode`. An encoding is therefore
accepted only if arbitrary bytes survive a round trip. That excludes encodings with several codes
for one character, such as cp932, and stateful ones, such as ISO-2022-JP.
"""

import codecs
import re
from dataclasses import replace
from itertools import product

from rpcgen_py.compiler import ir

_ADVICE = "use str for UTF-8, an encoding such as latin-1, or bytes"


def with_string_type(unit: ir.Unit, strings: str) -> ir.Unit:
    """Return the unit with strings that are `str` (UTF-8), `bytes`, or text in another encoding.

    Escaped bytes in constants are decoded, so that they are sent as the same bytes.
    Raises ValueError for an encoding that does not exist, or that loses bytes.
    """
    if strings != "bytes":
        strings = _check_encoding(strings)

    def decode(escaped: re.Match[str]) -> str:
        data = escaped[0].encode("ascii", "surrogateescape")
        return data.decode("utf-8" if strings == "bytes" else strings, "surrogateescape")

    def convert(type_: ir.Type) -> ir.Type:
        if isinstance(type_, ir.String):
            if strings == "bytes":
                return ir.Opaque(type_.max_length)
            return replace(type_, encoding=strings)
        # Users can pass text for an array of `char`.
        if isinstance(type_, ir.Integer) and type_.char and strings != "bytes":
            return replace(type_, encoding=strings)
        return type_

    index = dict(unit.index)
    for (module, name), definition in unit.index.items():
        if isinstance(definition, ir.Const) and isinstance(definition.value, str):
            text = re.sub("[\udc80-\udcff]+", decode, definition.value)
            index[module, name] = replace(definition, value=text)
        elif strings != "utf-8" and not unit.modules[module].is_prebuilt:
            index[module, name] = ir.map_types(definition, convert)
    modules = {
        name: replace(
            module,
            definitions=tuple(index[name, definition.name] for definition in module.definitions),
        )
        for name, module in unit.modules.items()
    }
    return replace(unit, modules=modules, index=index)


def _check_encoding(strings: str) -> str:
    """Return the encoding for the option `strings`. Raises ValueError if it cannot be used."""
    try:
        encoding = "utf-8" if strings == "str" else codecs.lookup(strings).name
        if encoding == "utf-8":
            return encoding
        "".encode(strings)  # some codecs are not for text
    except LookupError:
        raise ValueError(f"--strings={strings}: not a text encoding; {_ADVICE}") from None
    lost_bytes = _find_lost_bytes(strings)
    if lost_bytes:
        message = f"--strings={strings}: this encoding loses bytes, such as {lost_bytes.hex(' ')}"
        raise ValueError(f"{message}; use --strings=bytes, and decode the text yourself")
    return strings


def _find_lost_bytes(encoding: str) -> bytes:
    """Return a one- or two-byte sequence that does not survive a round trip, or b"" if all do."""
    single_bytes = [bytes([byte]) for byte in range(256)]
    pairs = [bytes(pair) for pair in product(range(256), repeat=2)]
    # Testing all pairs in one string is much faster than testing each separately.
    if all(_is_lossless(data, encoding) for data in (*single_bytes, b"\n".join(pairs))):
        return b""
    return next(data for data in (*single_bytes, *pairs) if not _is_lossless(data, encoding))


def _is_lossless(data: bytes, encoding: str) -> bool:
    try:
        return data.decode(encoding, "surrogateescape").encode(encoding, "surrogateescape") == data
    except UnicodeError:
        return False
