"""library.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

An interface with types of each kind. Its compiled module must work with all later versions.
"""

from __future__ import annotations

import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt
from rpcgen_py.runtime import stubs as _stubs

if typing.TYPE_CHECKING:
    from concurrent.futures import Future as _Future

_rt.require_api(1)

READER_MAX: typing.Final[int] = 20


class state(_rt.OpenEnum):
    FREE = 1
    LENT = 2


class position(msgspec.Struct, frozen=True, gc=False):
    shelf: int
    number: int
    floor: int
    height: float
    width: float
    locked: bool

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if not -32768 <= self.floor < 65536:
                raise ValueError
            locked: typing.Any = self.locked
            if locked is not False and locked is not True:
                locked = _rt.to_bool(locked)
            return _pack_iqifd3xb(
                self.shelf,
                self.number,
                self.floor + 65536 * (self.floor < 0),
                self.height,
                self.width,
                locked,
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "position", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> position:
        try:
            end = len(data)
            shelf, number, floor, height, width, locked = _unpack_iqifdI(data, 0)
            if not -32768 <= floor < 65536:
                raise ValueError
            if end != 32:
                raise EOFError if end < 32 else ValueError
            return cls(shelf, number, floor + 65536 * (floor < 0), height, width, _rt.BOOLS[locked])
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(_types, "position", data, 0, len(data), limit, fault) from None


class loan_FREE(msgspec.Struct, frozen=True, gc=False):
    now: typing.ClassVar[state] = state.FREE

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_loan(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> loan_FREE:
        return _rt.unpack_arm(cls, unpack_loan, data, limit)


class loan_LENT(msgspec.Struct, frozen=True, gc=False):
    now: typing.ClassVar[state] = state.LENT
    reader: str

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_loan(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> loan_LENT:
        return _rt.unpack_arm(cls, unpack_loan, data, limit)


loan: typing.TypeAlias = loan_FREE | loan_LENT


class note_1(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 1
    text: str

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_note(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> note_1:
        return _rt.unpack_arm(cls, unpack_note, data, limit)


class note_default(msgspec.Struct, frozen=True, gc=False):
    kind: int
    data: bytes

    def __post_init__(self) -> None:
        if self.kind == 1:
            raise _rt.XdrError(f"{self.kind!r} belongs to another arm", ("kind",))

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_note(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> note_default:
        return _rt.unpack_arm(cls, unpack_note, data, limit)


note: typing.TypeAlias = note_1 | note_default


class page_numbers(_rt.ListNode, frozen=True):
    """Linked lists."""

    page: int
    next: page_numbers | None = None

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if self is None:
                raise ValueError
            out: list[bytes] = []
            _write_page_numbers_list(self, out, limit)
            return b"".join(out)[4:]
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "page_numbers", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> page_numbers:
        return _rt.unpack_whole(unpack_page_numbers, data, limit)


class notes(_rt.ListNode, frozen=True):
    first: note
    next: notes | None = None

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if self is None:
                raise ValueError
            out: list[bytes] = []
            _write_notes_list(self, out, limit)
            return b"".join(out)[4:]
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "notes", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> notes:
        return _rt.unpack_whole(unpack_notes, data, limit)


digest: typing.TypeAlias = bytes


class book(msgspec.Struct, frozen=True):
    title: str
    cover: bytes
    checksum: digest
    # C may leave old bytes after a NUL. For the text, use rpcgen_py.text_of.
    code: bytes
    # C may leave old bytes after a NUL. For the text, use rpcgen_py.text_of.
    letters: bytes
    place: position
    copies: tuple[position, ...]
    now: loan
    earlier: tuple[loan, ...]
    year: int | None
    reserved: position | None
    states: tuple[state, ...]
    numbers: tuple[int, ...]
    authors: str
    marked: page_numbers | None
    sequel: book | None
    remarks: notes | None

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            title: str,
            cover: bytes,
            checksum: digest,
            code: str | bytes,
            letters: str | bytes,
            place: position,
            copies: typing.Collection[position],
            now: loan,
            earlier: typing.Collection[loan],
            year: int | None,
            reserved: position | None,
            states: typing.Collection[state],
            numbers: typing.Collection[int],
            authors: str,
            marked: page_numbers | None,
            sequel: book | None,
            remarks: notes | None,
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.code.__class__ is not bytes or len(self.code) != 4:
            _rt.convert_field(self, "code", lambda text: _rt.to_chars(text, 4))
        if self.letters.__class__ is not bytes:
            _rt.convert_field(self, "letters", lambda text: _rt.to_chars(text, 0))
        if self.copies.__class__ is not tuple:
            _rt.convert_field(self, "copies", _rt.to_tuple)
        if self.earlier.__class__ is not tuple:
            _rt.convert_field(self, "earlier", _rt.to_tuple)
        if self.states.__class__ is not tuple:
            _rt.convert_field(self, "states", _rt.to_tuple)
        if self.numbers.__class__ is not tuple:
            _rt.convert_field(self, "numbers", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            out: list[bytes] = []
            _write_book(self, out, limit, _rt.MAX_DEPTH)
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "book", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> book:
        return _rt.unpack_whole(unpack_book, data, limit)


books: typing.TypeAlias = tuple[book, ...]

# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_pack_16s = struct.Struct(">16s").pack
_pack_2I = struct.Struct(">2I").pack
_pack_I = struct.Struct(">I").pack
_pack_I_ns_5 = _rt.short_packers("I", "", 1, 5)
_pack_I_ns_I = _rt.Packers("I", "s", "I")
_pack_I_ns_I_100 = _rt.short_packers("I", "I", 1, 100)
_pack_IiI_ns = _rt.Packers("IiI", "s", "")
_pack_Iiqifd3xbI = struct.Struct(">Iiqifd3x?I").pack
_pack_i = struct.Struct(">i").pack
_pack_iI = struct.Struct(">iI").pack
_pack_iI_ns = _rt.Packers("iI", "s", "")
_pack_iI_ns_20 = _rt.short_packers("iI", "", 2, 20)
_pack_iI_ns_I_20 = _rt.short_packers("iI", "I", 2, 20)
_pack_iqifd3xb = struct.Struct(">iqifd3x?").pack
_pack_ni = _rt.Packers("", "i", "")
_pack_nq = _rt.Packers("", "q", "")
_pack_ns_16s16sI = _rt.Packers("", "s", "16s16sI")
_pack_ns_iqifd3xb = _rt.Packers("", "s", "iqifd3x?")
_state_of = _rt.open_members(state)
_unpack_16s = struct.Struct(">16s").unpack_from
_unpack_16s16sI = struct.Struct(">16s16sI").unpack_from
_unpack_2I = struct.Struct(">2I").unpack_from
_unpack_I = struct.Struct(">I").unpack_from
_unpack_I_text = _rt.text_unpackers("I{}")
_unpack_I_text_I = _rt.text_unpackers("I{}I")
_unpack_Ii = struct.Struct(">Ii").unpack_from
_unpack_i = struct.Struct(">i").unpack_from
_unpack_iqifd2I = struct.Struct(">iqifd2I").unpack_from
_unpack_iqifdI = struct.Struct(">iqifdI").unpack_from
_unpack_ni = _rt.Unpackers("i")
_unpack_nq = _rt.Unpackers("q")

pack_position = position.to_xdr
pack_page_numbers = page_numbers.to_xdr
pack_notes = notes.to_xdr
pack_book = book.to_xdr


def pack_state(value: state, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        return _pack_i(_state_of[value.__index__()])
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "state", value, limit, fault) from None


def unpack_state(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[state, int]:
    at = offset
    try:
        (result,) = _unpack_i(data, at)
        if at + 4 > end:
            raise EOFError
        return _state_of[result], at + 4
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "state", data, offset, end, limit, fault, unpack_state
        ) from None


def unpack_position(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[position, int]:
    at = offset
    try:
        shelf, number, floor, height, width, locked = _unpack_iqifdI(data, at)
        if not -32768 <= floor < 65536:
            raise ValueError
        if at + 32 > end:
            raise EOFError
        return (
            position(shelf, number, floor + 65536 * (floor < 0), height, width, _rt.BOOLS[locked]),
            at + 32,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "position", data, offset, end, limit, fault, unpack_position
        ) from None


def pack_loan(value: loan, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        if kind is loan_FREE:
            return _pack_i(1)
        if kind is loan_LENT:
            try:
                reader = str.encode(arm.reader)
            except UnicodeEncodeError:
                reader = arm.reader.encode("utf-8", "surrogateescape")
            reader_length = len(reader)
            return _pack_iI_ns_20[reader_length](2, reader_length, reader)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "loan", value, limit, fault) from None


def unpack_loan(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[loan, int]:
    at = offset
    try:
        (now,) = _unpack_i(data, at)
        result: loan
        if now == 1:
            result = loan_FREE()
            at += 4
        elif now == 2:
            unpack = _unpack_I_text[data[at + 7]]
            reader_length, reader = unpack(data, at + 4)
            at += (reader_length + 11) & -4
            if reader_length > 20:
                raise ValueError
            try:
                reader = reader.decode()
            except UnicodeDecodeError:
                reader = reader.decode("utf-8", "surrogateescape")
            result = loan_LENT(reader)
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "loan", data, offset, end, limit, fault, unpack_loan
        ) from None


def pack_note(value: note, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        if kind is note_1:
            try:
                text = str.encode(arm.text)
            except UnicodeEncodeError:
                text = arm.text.encode("utf-8", "surrogateescape")
            text_length = len(text)
            if text_length > limit:
                raise ValueError
            return _pack_iI_ns[text_length](1, text_length, text)
        if kind is note_default:
            data2 = arm.data
            data2_length = len(data2)
            if data2_length > limit:
                raise ValueError
            return _pack_iI_ns[data2_length](arm.kind, data2_length, data2)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "note", value, limit, fault) from None


def unpack_note(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[note, int]:
    at = offset
    try:
        (kind,) = _unpack_i(data, at)
        result: note
        if kind == 1:
            (text_length,) = _unpack_I(data, at + 4)
            if text_length > limit:
                raise ValueError
            at += 8
            text = str(data[at : at + text_length], "utf-8", "surrogateescape")
            at += (text_length + 3) & -4
            result = note_1(text)
        else:
            (data_length,) = _unpack_I(data, at + 4)
            if data_length > limit:
                raise ValueError
            at += 8
            data2 = b"" + data[at : at + data_length]
            at += (data_length + 3) & -4
            result = note_default(kind, data2)
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "note", data, offset, end, limit, fault, unpack_note
        ) from None


def _write_page_numbers_list(value: page_numbers | None, out: list[bytes], limit: int) -> None:
    words: list[int] = []
    while value is not None:
        words.append(value.page)
        value = value.next
    out.append(_rt.pack_linked_words("i", words))


def _read_page_numbers_list(
    data: bytes, at: int, end: int, limit: int
) -> tuple[page_numbers | None, int]:
    nodes: list[typing.Any] = []
    if at + 75 < end and data[at + 75] == 1:
        nodes, at = _rt.unpack_linked_words("i", data, at)
    last = end - 8
    while at <= last:
        flag, page = _unpack_Ii(data, at)
        if flag != 1:
            break
        at += 8
        nodes.append(page)
    else:
        (flag,) = _unpack_I(data, at)
    if flag:
        raise EOFError if flag == 1 else ValueError
    at += 4
    result: page_numbers | None = None
    for page2 in reversed(nodes):
        result = page_numbers(page2, result)
    return result, at


def unpack_page_numbers(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[page_numbers, int]:
    at = offset
    try:
        (page,) = _unpack_i(data, at)
        next2, at = _read_page_numbers_list(data, at + 4, end, limit)
        if at > end:
            raise EOFError
        return page_numbers(page, next2), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "page_numbers", data, offset, end, limit, fault, unpack_page_numbers
        ) from None


def _write_notes_list(value: notes | None, out: list[bytes], limit: int) -> None:
    while value is not None:
        arm: typing.Any = value.first
        kind = arm.__class__
        if kind is note_1:
            try:
                text = str.encode(arm.text)
            except UnicodeEncodeError:
                text = arm.text.encode("utf-8", "surrogateescape")
            text_length = len(text)
            if text_length > limit:
                raise ValueError
            out.append(_pack_IiI_ns[text_length](1, 1, text_length, text))
        elif kind is note_default:
            data2 = arm.data
            data2_length = len(data2)
            if data2_length > limit:
                raise ValueError
            out.append(_pack_IiI_ns[data2_length](1, arm.kind, data2_length, data2))
        else:
            raise ValueError
        value = value.next
    out.append(_rt.END)


def _read_notes_list(data: bytes, at: int, end: int, limit: int) -> tuple[notes | None, int]:
    nodes: list[typing.Any] = []
    last = end - 8
    while at <= last:
        flag, kind = _unpack_Ii(data, at)
        if flag != 1:
            break
        first: note
        if kind == 1:
            (text_length,) = _unpack_I(data, at + 8)
            if text_length > limit:
                raise ValueError
            at += 12
            text = str(data[at : at + text_length], "utf-8", "surrogateescape")
            at += (text_length + 3) & -4
            first = note_1(text)
        else:
            (data_length,) = _unpack_I(data, at + 8)
            if data_length > limit:
                raise ValueError
            at += 12
            data2 = b"" + data[at : at + data_length]
            at += (data_length + 3) & -4
            first = note_default(kind, data2)
        nodes.append(first)
    else:
        (flag,) = _unpack_I(data, at)
    if flag:
        raise EOFError if flag == 1 else ValueError
    at += 4
    result: notes | None = None
    for first2 in reversed(nodes):
        result = notes(first2, result)
    return result, at


def unpack_notes(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[notes, int]:
    at = offset
    try:
        (kind,) = _unpack_i(data, at)
        first: note
        if kind == 1:
            (text_length,) = _unpack_I(data, at + 4)
            if text_length > limit:
                raise ValueError
            at += 8
            text = str(data[at : at + text_length], "utf-8", "surrogateescape")
            at += (text_length + 3) & -4
            first = note_1(text)
        else:
            (data_length,) = _unpack_I(data, at + 4)
            if data_length > limit:
                raise ValueError
            at += 8
            data2 = b"" + data[at : at + data_length]
            at += (data_length + 3) & -4
            first = note_default(kind, data2)
        next2, at = _read_notes_list(data, at, end, limit)
        if at > end:
            raise EOFError
        return notes(first, next2), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "notes", data, offset, end, limit, fault, unpack_notes
        ) from None


def pack_digest(value: digest, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        if len(value) != 16:
            raise ValueError
        return _pack_16s(value)
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "digest", value, limit, fault) from None


def unpack_digest(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[digest, int]:
    at = offset
    try:
        (result,) = _unpack_16s(data, at)
        if at + 16 > end:
            raise EOFError
        return result, at + 16
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "digest", data, offset, end, limit, fault, unpack_digest
        ) from None


def _write_book(value: book, out: list[bytes], limit: int, depth: int) -> None:
    if not depth:
        raise ValueError
    try:
        title = str.encode(value.title)
    except UnicodeEncodeError:
        title = value.title.encode("utf-8", "surrogateescape")
    title_length = len(title)
    cover = value.cover
    cover_length = len(cover)
    if cover_length > limit:
        raise ValueError
    out.append(_pack_I_ns_I_100[title_length](title_length, title, cover_length))
    if len(value.checksum) != 16:
        raise ValueError
    code = _rt.pack_chars(value.code, signed=True, size=4)
    if len(code) != 16:
        raise ValueError
    letters = _rt.pack_chars(value.letters, signed=True)
    letters_length = len(letters)
    if letters_length > 4 * limit:
        raise ValueError
    out.append(_pack_ns_16s16sI[cover_length](cover, value.checksum, code, letters_length // 4))
    place = value.place
    if not -32768 <= place.floor < 65536:
        raise ValueError
    locked: typing.Any = place.locked
    if locked is not False and locked is not True:
        locked = _rt.to_bool(locked)
    copies = value.copies
    if copies.__class__ is not tuple:
        copies = _rt.to_tuple(copies)
    if len(copies) != 2:
        raise ValueError
    out.append(
        _pack_ns_iqifd3xb[letters_length](
            letters,
            place.shelf,
            place.number,
            place.floor + 65536 * (place.floor < 0),
            place.height,
            place.width,
            locked,
        )
    )
    for copies_item in copies:
        if not -32768 <= copies_item.floor < 65536:
            raise ValueError
        locked2: typing.Any = copies_item.locked
        if locked2 is not False and locked2 is not True:
            locked2 = _rt.to_bool(locked2)
        out.append(
            _pack_iqifd3xb(
                copies_item.shelf,
                copies_item.number,
                copies_item.floor + 65536 * (copies_item.floor < 0),
                copies_item.height,
                copies_item.width,
                locked2,
            )
        )
    arm: typing.Any = value.now
    kind = arm.__class__
    earlier = value.earlier
    if earlier.__class__ is not tuple:
        earlier = _rt.to_tuple(earlier)
    earlier_count = len(earlier)
    if earlier_count > 3:
        raise ValueError
    if kind is loan_FREE:
        out.append(_pack_iI(1, earlier_count))
    elif kind is loan_LENT:
        try:
            reader = str.encode(arm.reader)
        except UnicodeEncodeError:
            reader = arm.reader.encode("utf-8", "surrogateescape")
        reader_length = len(reader)
        out.append(_pack_iI_ns_I_20[reader_length](2, reader_length, reader, earlier_count))
    else:
        raise ValueError
    for earlier_item in earlier:
        arm2: typing.Any = earlier_item
        kind2 = arm2.__class__
        if kind2 is loan_FREE:
            out.append(_pack_i(1))
        elif kind2 is loan_LENT:
            try:
                reader2 = str.encode(arm2.reader)
            except UnicodeEncodeError:
                reader2 = arm2.reader.encode("utf-8", "surrogateescape")
            reader2_length = len(reader2)
            out.append(_pack_iI_ns_20[reader2_length](2, reader2_length, reader2))
        else:
            raise ValueError
    year = value.year
    if year is None:
        out.append(_pack_I(0))
    else:
        out.append(_pack_2I(1, year))
    reserved = value.reserved
    states = value.states
    if states.__class__ is not tuple:
        states = _rt.to_tuple(states)
    states_count = len(states)
    if states_count > limit:
        raise ValueError
    if reserved is None:
        out.append(_pack_2I(0, states_count))
    else:
        if not -32768 <= reserved.floor < 65536:
            raise ValueError
        locked3: typing.Any = reserved.locked
        if locked3 is not False and locked3 is not True:
            locked3 = _rt.to_bool(locked3)
        out.append(
            _pack_Iiqifd3xbI(
                1,
                reserved.shelf,
                reserved.number,
                reserved.floor + 65536 * (reserved.floor < 0),
                reserved.height,
                reserved.width,
                locked3,
                states_count,
            )
        )
    out.append(
        _pack_ni[states_count](
            *(
                states if states_count > 32
                and _rt.are_members(states, _state_of) else [
                    _state_of[item.__index__()] for item in states
                ]
            )
        )
    )
    numbers = value.numbers
    if numbers.__class__ is not tuple:
        numbers = _rt.to_tuple(numbers)
    numbers_count = len(numbers)
    if numbers_count > limit:
        raise ValueError
    out.append(_pack_I(numbers_count))
    out.append(_pack_nq[numbers_count](*numbers))
    try:
        authors = str.encode(value.authors)
    except UnicodeEncodeError:
        authors = value.authors.encode("utf-8", "surrogateescape")
    authors_length = len(authors)
    out.append(_pack_I_ns_5[authors_length](authors_length, authors))
    _write_page_numbers_list(value.marked, out, limit)
    sequel = value.sequel
    if sequel is None:
        out.append(_pack_I(0))
    else:
        out.append(_pack_I(1))
        _write_book(sequel, out, limit, depth - 1)
    _write_notes_list(value.remarks, out, limit)


def _read_book(data: bytes, at: int, end: int, limit: int, depth: int) -> tuple[book, int]:
    if not depth:
        raise ValueError
    unpack = _unpack_I_text_I[data[at + 3]]
    title_length, title, cover_length = unpack(data, at)
    at += (title_length + 11) & -4
    if title_length > 100:
        raise ValueError
    if cover_length > limit:
        raise ValueError
    try:
        title = title.decode()
    except UnicodeDecodeError:
        title = title.decode("utf-8", "surrogateescape")
    cover = b"" + data[at : at + cover_length]
    at += (cover_length + 3) & -4
    checksum, code, letters_count = _unpack_16s16sI(data, at)
    if letters_count > limit:
        raise ValueError
    if letters_count * 4 > end - at - 36:
        raise EOFError
    at += 36
    letters = _rt.unpack_chars(data[at : at + letters_count * 4])
    at += letters_count * 4
    shelf, number, floor, height, width, locked = _unpack_iqifdI(data, at)
    if not -32768 <= floor < 65536:
        raise ValueError
    at += 32
    copies_items: list[position] = []
    for _ in range(2):
        shelf2, number2, floor2, height2, width2, locked2 = _unpack_iqifdI(data, at)
        if not -32768 <= floor2 < 65536:
            raise ValueError
        at += 32
        copies_items.append(
            position(
                shelf2, number2, floor2 + 65536 * (floor2 < 0), height2, width2, _rt.BOOLS[locked2]
            )
        )
    copies = tuple(copies_items)
    (now,) = _unpack_i(data, at)
    now2: loan
    if now == 1:
        (earlier_count,) = _unpack_I(data, at + 4)
        now2 = loan_FREE()
        at += 8
    elif now == 2:
        unpack = _unpack_I_text_I[data[at + 7]]
        reader_length, reader, earlier_count = unpack(data, at + 4)
        at += (reader_length + 15) & -4
        if reader_length > 20:
            raise ValueError
        try:
            reader = reader.decode()
        except UnicodeDecodeError:
            reader = reader.decode("utf-8", "surrogateescape")
        now2 = loan_LENT(reader)
    else:
        raise ValueError
    earlier: tuple[loan, ...] = ()
    if earlier_count:
        if earlier_count > 3:
            raise ValueError
        if earlier_count * 4 > end - at:
            raise EOFError
        earlier_items: list[loan] = []
        for _ in range(earlier_count):
            (now3,) = _unpack_i(data, at)
            earlier_item: loan
            if now3 == 1:
                earlier_item = loan_FREE()
                at += 4
            elif now3 == 2:
                unpack = _unpack_I_text[data[at + 7]]
                reader_length2, reader2 = unpack(data, at + 4)
                at += (reader_length2 + 11) & -4
                if reader_length2 > 20:
                    raise ValueError
                try:
                    reader2 = reader2.decode()
                except UnicodeDecodeError:
                    reader2 = reader2.decode("utf-8", "surrogateescape")
                earlier_item = loan_LENT(reader2)
            else:
                raise ValueError
            earlier_items.append(earlier_item)
        earlier = tuple(earlier_items)
    (year_flag,) = _unpack_I(data, at)
    year: int | None
    if year_flag == 1:
        year2, reserved_flag = _unpack_2I(data, at + 4)
        year = year2
        at += 12
    elif year_flag == 0:
        (reserved_flag,) = _unpack_I(data, at + 4)
        year = None
        at += 8
    else:
        raise ValueError
    reserved: position | None
    if reserved_flag == 1:
        shelf3, number3, floor3, height3, width3, locked3, states_count = _unpack_iqifd2I(data, at)
        if not -32768 <= floor3 < 65536:
            raise ValueError
        if states_count > limit:
            raise ValueError
        if states_count * 4 > end - at - 36:
            raise EOFError
        reserved = position(
            shelf3, number3, floor3 + 65536 * (floor3 < 0), height3, width3, _rt.BOOLS[locked3]
        )
        at += 36
    elif reserved_flag == 0:
        (states_count,) = _unpack_I(data, at)
        if states_count > limit:
            raise ValueError
        if states_count * 4 > end - at - 4:
            raise EOFError
        reserved = None
        at += 4
    else:
        raise ValueError
    states = _unpack_ni[states_count](data, at)
    at += states_count * 4
    (numbers_count,) = _unpack_I(data, at)
    if numbers_count > limit:
        raise ValueError
    if numbers_count * 8 > end - at - 4:
        raise EOFError
    numbers = _unpack_nq[numbers_count](data, at + 4)
    at += 4 + numbers_count * 8
    unpack = _unpack_I_text[data[at + 3]]
    authors_length, authors = unpack(data, at)
    at += (authors_length + 7) & -4
    if authors_length > 5:
        raise ValueError
    try:
        authors = authors.decode()
    except UnicodeDecodeError:
        authors = authors.decode("utf-8", "surrogateescape")
    marked, at = _read_page_numbers_list(data, at, end, limit)
    (sequel_flag,) = _unpack_I(data, at)
    sequel: book | None
    if sequel_flag == 1:
        sequel2, at = _read_book(data, at + 4, end, limit, depth - 1)
        sequel = sequel2
    elif sequel_flag == 0:
        sequel = None
        at += 4
    else:
        raise ValueError
    remarks, at = _read_notes_list(data, at, end, limit)
    return (
        book(
            title,
            cover,
            checksum,
            _rt.unpack_chars(code),
            letters,
            position(shelf, number, floor + 65536 * (floor < 0), height, width, _rt.BOOLS[locked]),
            copies,
            now2,
            earlier,
            year,
            reserved,
            tuple([_state_of[word] for word in states]),
            numbers,
            authors,
            marked,
            sequel,
            remarks,
        ),
        at,
    )


def unpack_book(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[book, int]:
    at = offset
    try:
        result, at = _read_book(data, at, end, limit, _rt.MAX_DEPTH)
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "book", data, offset, end, limit, fault, unpack_book
        ) from None


def pack_books(value: typing.Collection[book], limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        if value.__class__ is not tuple:
            value = _rt.to_tuple(value)
        value_count = len(value)
        if value_count > limit:
            raise ValueError
        out: list[bytes] = [_pack_I(value_count)]
        for value_item in value:
            _write_book(value_item, out, limit, _rt.MAX_DEPTH)
        return b"".join(out)
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "books", value, limit, fault) from None


def unpack_books(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[books, int]:
    at = offset
    try:
        (result_count,) = _unpack_I(data, at)
        at += 4
        result: tuple[book, ...] = ()
        if result_count:
            if result_count > limit:
                raise ValueError
            if result_count * 180 > end - at:
                raise EOFError
            result_items: list[book] = []
            for _ in range(result_count):
                result_item, at = _read_book(data, at, end, limit, _rt.MAX_DEPTH)
                result_items.append(result_item)
            result = tuple(result_items)
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "books", data, offset, end, limit, fault, unpack_books
        ) from None


def _pack_LIBRARY_V1_FIND_args(arg1: str, arg2: int, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        try:
            arg12 = str.encode(arg1)
        except UnicodeEncodeError:
            arg12 = arg1.encode("utf-8", "surrogateescape")
        arg12_length = len(arg12)
        if arg12_length > limit:
            raise ValueError
        return _pack_I_ns_I[arg12_length](arg12_length, arg12, arg2)
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(
            _types, "LIBRARY_V1_FIND arguments", _rt.Arguments(arg1=arg1, arg2=arg2), limit, fault
        ) from None


def _unpack_LIBRARY_V1_FIND_args(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[tuple[str, int], int]:
    at = offset
    try:
        (arg1_length,) = _unpack_I(data, at)
        if arg1_length > limit:
            raise ValueError
        at += 4
        arg1 = str(data[at : at + arg1_length], "utf-8", "surrogateescape")
        at += (arg1_length + 3) & -4
        (arg2,) = _unpack_I(data, at)
        if at + 4 > end:
            raise EOFError
        return (arg1, arg2), at + 4
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types,
            "LIBRARY_V1_FIND arguments",
            data,
            offset,
            end,
            limit,
            fault,
            _unpack_LIBRARY_V1_FIND_args,
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.Enum("state", (_t.EnumMember("FREE", 1), _t.EnumMember("LENT", 2)), "", True),
        _t.struct(
            "position",
            shelf=_t.INT,
            number=_t.HYPER,
            floor=_t.Integer(16, False),
            height=_t.Float(32),
            width=_t.Float(64),
            locked=_t.Bool(),
        ),
        _t.union(
            "loan",
            _t.Field("now", _t.Ref("library", "state")),
            _t.arm(1),
            _t.arm(2, reader=_t.String(20)),
        ),
        _t.union(
            "note",
            _t.Field("kind", _t.INT),
            _t.arm(1, text=_t.String(None)),
            _t.arm(data=_t.Opaque(None)),
        ),
        _t.struct("page_numbers", page=_t.INT, next=_t.Optional(_t.Ref("library", "page_numbers"))),
        _t.struct(
            "notes", first=_t.Ref("library", "note"), next=_t.Optional(_t.Ref("library", "notes"))
        ),
        _t.Typedef("digest", _t.FixedOpaque(16)),
        _t.struct(
            "book",
            title=_t.String(100),
            cover=_t.Opaque(None),
            checksum=_t.FixedOpaque(16),
            code=_t.FixedArray(_t.Integer(8, True, True), 4),
            letters=_t.Array(_t.Integer(8, True, True), None),
            place=_t.Ref("library", "position"),
            copies=_t.FixedArray(_t.Ref("library", "position"), 2),
            now=_t.Ref("library", "loan"),
            earlier=_t.Array(_t.Ref("library", "loan"), 3),
            year=_t.Optional(_t.UINT),
            reserved=_t.Optional(_t.Ref("library", "position")),
            states=_t.Array(_t.Ref("library", "state"), None),
            numbers=_t.Array(_t.HYPER, None),
            authors=_t.String(5),
            marked=_t.Optional(_t.Ref("library", "page_numbers")),
            sequel=_t.Optional(_t.Ref("library", "book")),
            remarks=_t.Optional(_t.Ref("library", "notes")),
        ),
        _t.Typedef("books", _t.Array(_t.Ref("library", "book"), None)),
        _t.struct("LIBRARY_V1_FIND arguments", arg1=_t.String(None), arg2=_t.UINT),
    )
    return "library", types, ()


_LIBRARY_V1_CLOSE: _rt.Procedure[[], None] = _rt.procedure(
    "CLOSE",
    (0x20000077, 1, 1),
    (_rt.pack_void, _rt.unpack_no_arguments),
    (_rt.pack_void, _rt.unpack_void),
)
_LIBRARY_V1_ADD: _rt.Procedure[[book], books] = _rt.procedure(
    "ADD", (0x20000077, 1, 2), (pack_book, _rt.single(unpack_book)), (pack_books, unpack_books)
)
_LIBRARY_V1_FIND: _rt.Procedure[[str, int], position] = _rt.procedure(
    "FIND",
    (0x20000077, 1, 3),
    (_pack_LIBRARY_V1_FIND_args, _unpack_LIBRARY_V1_FIND_args),
    (pack_position, unpack_position),
)


class _LIBRARY_V1(_rt.Version, frozen=True):
    """The procedures of LIBRARY_V1."""

    CLOSE = _LIBRARY_V1_CLOSE
    ADD = _LIBRARY_V1_ADD
    FIND = _LIBRARY_V1_FIND


LIBRARY_V1 = _LIBRARY_V1(
    "LIBRARY_V1", 0x20000077, 1, (_LIBRARY_V1_CLOSE, _LIBRARY_V1_ADD, _LIBRARY_V1_FIND)
)
LIBRARY = _rt.Program("LIBRARY", 0x20000077, (LIBRARY_V1,))


class LIBRARY_V1Client(_stubs.GeneratedClient):
    """Calls the procedures of LIBRARY, version 1 (LIBRARY_V1)."""

    version = LIBRARY_V1

    def CLOSE(self, *, timeout: float | None = None) -> None:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return caller.call(_LIBRARY_V1_CLOSE, b"", timeout)

    def ADD(self, arg: book, *, timeout: float | None = None) -> books:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return caller.call(_LIBRARY_V1_ADD, pack_book(arg, caller.limit), timeout)

    def FIND(self, arg1: str, arg2: int, *, timeout: float | None = None) -> position:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return caller.call(
            _LIBRARY_V1_FIND, _pack_LIBRARY_V1_FIND_args(arg1, arg2, caller.limit), timeout
        )


class LIBRARY_V1AsyncClient(_stubs.GeneratedAsyncClient):
    """Calls the procedures of LIBRARY, version 1 (LIBRARY_V1)."""

    version = LIBRARY_V1

    async def CLOSE(self, *, timeout: float | None = None) -> None:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return await caller.call(_LIBRARY_V1_CLOSE, b"", timeout)

    async def ADD(self, arg: book, *, timeout: float | None = None) -> books:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return await caller.call(_LIBRARY_V1_ADD, pack_book(arg, caller.limit), timeout)

    async def FIND(self, arg1: str, arg2: int, *, timeout: float | None = None) -> position:
        timeout = self.timeout if timeout is None else timeout
        caller = self._caller
        return await caller.call(
            _LIBRARY_V1_FIND, _pack_LIBRARY_V1_FIND_args(arg1, arg2, caller.limit), timeout
        )


class LIBRARY_V1Server(_rt.GeneratedServer):
    """Answers the procedures of LIBRARY, version 1 (LIBRARY_V1)."""

    version = LIBRARY_V1
    procedure_methods = (
        (_LIBRARY_V1_CLOSE, "CLOSE"),
        (_LIBRARY_V1_ADD, "ADD"),
        (_LIBRARY_V1_FIND, "FIND"),
    )

    def CLOSE(self, context: _rt.Context, /) -> _Future[None] | None:
        raise _rt.unimplemented(_LIBRARY_V1_CLOSE)

    def ADD(
        self, arg: book, context: _rt.Context, /
    ) -> typing.Collection[book] | _Future[typing.Collection[book]]:
        raise _rt.unimplemented(_LIBRARY_V1_ADD)

    def FIND(self, arg1: str, arg2: int, context: _rt.Context, /) -> position | _Future[position]:
        raise _rt.unimplemented(_LIBRARY_V1_FIND)


class LIBRARY_V1AsyncServer(_rt.GeneratedAsyncServer):
    """Answers the procedures of LIBRARY, version 1 (LIBRARY_V1)."""

    version = LIBRARY_V1
    procedure_methods = (
        (_LIBRARY_V1_CLOSE, "CLOSE"),
        (_LIBRARY_V1_ADD, "ADD"),
        (_LIBRARY_V1_FIND, "FIND"),
    )

    @_rt.overridable
    async def CLOSE(self, context: _rt.Context, /) -> None:
        raise _rt.unimplemented(_LIBRARY_V1_CLOSE)

    @_rt.overridable
    async def ADD(self, arg: book, context: _rt.Context, /) -> typing.Collection[book]:
        raise _rt.unimplemented(_LIBRARY_V1_ADD)

    @_rt.overridable
    async def FIND(self, arg1: str, arg2: int, context: _rt.Context, /) -> position:
        raise _rt.unimplemented(_LIBRARY_V1_FIND)


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
