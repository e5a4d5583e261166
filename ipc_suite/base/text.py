"""Conversion of text to bytes. Objects store text as UTF-8, and return it as bytes."""


def as_bytes(data: str | bytes) -> bytes:
    """Return `data` as bytes. A `str` is encoded as UTF-8 with `surrogateescape`."""
    if type(data) is bytes:
        return data
    if isinstance(data, str):
        return data.encode(errors="surrogateescape")
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(
        f"{data!r:.60}: expected str or bytes, not {type(data).__name__}; use json.dumps"
    )
