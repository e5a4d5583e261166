"""Keys and events are encoded with msgspec, and must look exactly like kvctl's other JSON."""

import json
import random
import sys

import pytest

from kvstore.client.results import Event
from kvstore.kvctl.base.output import item_as_json, json_line
from kvstore.kvctl.commands.watch import event_as_json
from tests.kvstore.kvctl.scripted_server import item

PIECES = [
    *(bytes([byte]) for byte in range(0x80)),
    *(text.encode() for text in ("\x80", "\u00e9", "\u2028", "\u2029", "\ufeff", "\U0001f600")),
    *(b'", "', b'":"', b'\\"', b"\\\\", b"\\u0000", b"{}", b"[ ]"),
    *(b"\xff", b"\xc3", b"\xed\xa0\x80"),  # not UTF-8
]

NUMBERS = [0, 1, 2**31, 2**53 + 1, 2**63 - 1, 2**63, 2**64 - 1]


def dumps(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode()


@pytest.mark.parametrize("seed", range(3))
def test_items_and_events_are_encoded_as_by_json_module(seed: int) -> None:
    generator = random.Random(seed)  # noqa: S311 (test data)
    names = "create_revision", "mod_revision", "key_version", "lease"
    for _ in range(1000):
        texts = [b"".join(generator.choices(PIECES, k=generator.randrange(20))) for _ in range(4)]
        numbers = {name: generator.choice(NUMBERS) for name in names}
        new, old = item(texts[0], texts[1], **numbers), item(texts[2], texts[3], **numbers)
        for fields in (
            item_as_json(new),
            item_as_json(new, keys_only=True),
            event_as_json(Event("put", new, previous=old)),
            event_as_json(Event("delete", new, previous=None)),
        ):
            assert json_line(fields) == dumps(fields)


def test_every_character_is_encoded_as_by_json_module() -> None:
    text = "".join(map(chr, (*range(0xD800), *range(0xE000, sys.maxunicode + 1))))
    is_equal = json_line(text) == dumps(text)  # pytest would take long to explain a difference
    assert is_equal
