"""Tests for lists and recursion, as described in docs/rpc/mapping.md.

They cover long lists, deeply nested values, and the list helpers.

`covers_mapping_rows` names the rows of the page's tables that a test covers.
"""

from __future__ import annotations

import inspect
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest

from rpcgen_py import linked_list, nodes
from rpcgen_py.runtime.errors import XdrError
from tests.rpcgen_py.compiler.compiling import covers_mapping_rows
from tests.rpcgen_py.compiler.mapping_sources import LISTS

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText

pytestmark = pytest.mark.core


@pytest.fixture(scope="module")
def lists(compile_text: CompileText) -> ModuleType:
    return compile_text(LISTS)


def _plain_list(lists: ModuleType, count: int) -> Any:
    node = None
    for number in range(count):
        node = lists.plain(number, node)
    return node


def _named_list(lists: ModuleType, count: int) -> Any:
    node = None
    for number in range(count):
        node = lists.named(f"n{number % 10}", number % 2 == 0, node)
    return node


def _linked_list(lists: ModuleType, count: int) -> Any:
    node = None
    for number in range(count):
        node = lists.linked(number, b"key", node)
    return node


LISTS_BY_NODE = [("plain", _plain_list), ("named", _named_list), ("linked", _linked_list)]
"""Each node type, with a function that builds a list of that type."""


@pytest.mark.deep
@covers_mapping_rows("`struct n { ...; n *next; }`, also by `typedef n *p`")
@pytest.mark.parametrize(("name", "build"), LISTS_BY_NODE)
def test_long_lists_with_small_stack(
    lists: ModuleType, name: str, build: Callable[[ModuleType, int], Any]
) -> None:
    """Build, encode, decode and free long lists in a thread with a 512 KiB stack."""
    count = 100_000
    errors: list[BaseException] = []

    def use_list() -> None:
        try:
            pack, unpack = getattr(lists, f"pack_{name}"), getattr(lists, f"unpack_{name}")
            value = build(lists, count)
            data = pack(value)
            del value
            first, end = unpack(data, 0, len(data))
            assert end == len(data)
            assert pack(first) == data
            second, _ = unpack(data, 0, len(data))
            assert first == second
            assert hash(first) == hash(second)
            assert repr(first) == repr(second)
            del second
            del first
            with pytest.raises(XdrError):
                unpack(data, 0, len(data) - 4)
        except BaseException as error:  # noqa: BLE001 (checked in the main thread)
            errors.append(error)

    old_size = threading.stack_size(512 * 1024)
    try:
        thread = threading.Thread(target=use_list)
        thread.start()
    finally:
        threading.stack_size(old_size)
    thread.join()
    assert not errors


def test_lists_have_equality_hash_and_repr(lists: ModuleType) -> None:
    node = lists.plain
    assert node(1, node(2, None)) == node(1, node(2, None))
    assert node(1, node(2, None)) != node(1, node(3, None))
    assert node(1, node(2, None)) != node(1, None)
    assert node(1, None) != node(1, node(2, None))
    assert node(1, None) != 1
    assert len({node(1, None), node(1, None), node(1, node(1, None))}) == 2
    assert repr(node(1, node(2, None))) == "plain(value=1, next=plain(value=2, next=None))"


# Lists of numbers are decoded in chunks of 128 nodes.
@pytest.mark.parametrize("count", [0, 1, 2, 3, 63, 64, 65, 127, 128, 129, 200])
@pytest.mark.parametrize("suffix", [b"", b"\0\0\0\1" * 40])
def test_data_after_list_is_not_read(lists: ModuleType, count: int, suffix: bytes) -> None:
    value = lists.directory(_linked_list(lists, count), True)
    data = value.to_xdr()
    assert lists.unpack_directory(data + suffix, 0, len(data) + len(suffix)) == (value, len(data))
    chain = _plain_list(lists, count + 1)
    data = chain.to_xdr()
    assert lists.unpack_plain(b"head" + data + suffix, 4, 4 + len(data)) == (chain, 4 + len(data))


def _nested_value(lists: ModuleType, kind: str, levels: int) -> Any:
    value = {"tree": lists.tree(0, ()), "family": lists.family(0, None, None)}.get(
        kind, lists.maze_TRUE()
    )
    for number in range(levels - 1):
        if kind == "tree":
            value = lists.tree(number, (value,))
        elif kind == "family":
            value = lists.family(number, value, None)
        else:
            value = lists.maze_FALSE(value)
    return value


@covers_mapping_rows("any other recursion")
@pytest.mark.parametrize("kind", ["tree", "family", "maze"])
def test_nesting_is_limited_to_256(lists: ModuleType, kind: str) -> None:
    pack, unpack = getattr(lists, f"pack_{kind}"), getattr(lists, f"unpack_{kind}")
    value = _nested_value(lists, kind, 256)
    data = pack(value)
    assert unpack(data, 0, len(data)) == (value, len(data))
    with pytest.raises(XdrError, match=r"nested deeper than 256$"):
        pack(_nested_value(lists, kind, 257))
    too_deep = bytes.fromhex("0000000000000001") * 300 + bytes(3000)
    with pytest.raises(XdrError, match=r"nested deeper than 256$"):
        unpack(too_deep, 0, len(too_deep))


def test_exhausted_stack_raises_xdr_error(lists: ModuleType) -> None:
    data = lists.pack_tree(_nested_value(lists, "tree", 200))

    def unpack_at_depth(levels: int) -> None:
        if levels:
            unpack_at_depth(levels - 1)
        else:
            lists.unpack_tree(data, 0, len(data))

    depth = len(_frames())
    with pytest.raises(XdrError, match=r"nested too deeply for Python's recursion limit"):
        unpack_at_depth(sys.getrecursionlimit() - depth - 60)  # the tree needs 200 more frames


def _frames() -> list[object]:
    frames: list[object] = []
    frame = inspect.currentframe()
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames


@covers_mapping_rows("an array of zero-size elements (`opaque[0]`)")
def test_array_of_zero_size_elements_is_limited(lists: ModuleType) -> None:
    longest = (b"",) * 65536
    data = lists.pack_nothings(longest)
    assert data == (65536).to_bytes(4)
    assert lists.unpack_nothings(data, 0, 4) == (longest, 4)
    with pytest.raises(XdrError, match=r"^65537 zero-size elements, at most 65536$"):
        lists.pack_nothings((*longest, b""))
    with pytest.raises(XdrError, match=r"^65537 zero-size elements, at most 65536$"):
        lists.unpack_nothings((65537).to_bytes(4), 0, 4)


MARKS = "struct mark { opaque reserved[0]; }; struct row { mark marks<>; };"


@pytest.mark.parametrize(
    ("page", "data"),
    [
        ("struct page { row rows<>; };", [1000] + [65536] * 1000),
        ("struct page { row first; page *next; };", [60000, 1] * 1000 + [0, 0]),
        ("struct page { page *left; row first; page *right; };", [1] * 99 + [0] + [60000, 0] * 100),
        ("typedef mark many[1000]; struct page { many rows<>; };", [65536]),
        ("typedef mark many[65536]; struct page { many rows[65536]; };", []),
    ],
    ids=["arrays", "list", "tree", "fixed in variable", "fixed in fixed"],
)
def test_zero_size_elements_are_limited_in_total(compile_text, page, data) -> None:
    module = compile_text(MARKS + page)
    with pytest.raises(XdrError, match="more than 65536 zero-size elements in all arrays"):
        module.page.from_xdr(b"".join(word.to_bytes(4) for word in data))


def test_each_value_may_have_many_zero_size_elements(compile_text) -> None:
    module = compile_text(MARKS + "struct page { row rows<>; };")
    few_in_each = module.page([module.row([module.mark(b"")] * 4)] * 20_000)
    all_in_one = module.page([module.row([module.mark(b"")] * 65536)])
    for page in (few_in_each, all_in_one, all_in_one):
        assert module.page.from_xdr(page.to_xdr()) == page


@covers_mapping_rows("`struct *p { ...; p next; };`")
def test_list_syntax_of_old_rfcs(compile_text: CompileText) -> None:
    module = compile_text("struct *entries { string name<>; entries next; };")
    first = module.entries_element("a", module.entries_element("b", None))
    data = module.pack_entries(first)
    assert data == bytes.fromhex("00000001 00000001 61000000 00000001 00000001 62000000 00000000")
    assert module.unpack_entries(data, 0, len(data)) == (first, len(data))
    assert module.pack_entries(None) == bytes(4)


@covers_mapping_rows("the pointer to the next node")
def test_conversion_between_sequence_and_list(lists: ModuleType) -> None:
    first = linked_list(lists.linked(number, b"key") for number in range(3))
    assert first == lists.linked(0, b"key", lists.linked(1, b"key", lists.linked(2, b"key")))
    directory = lists.directory(first, eof=True)
    received = lists.directory.from_xdr(directory.to_xdr())
    assert [node.id for node in nodes(received.entries)] == [0, 1, 2]


def test_empty_sequence_becomes_empty_list(lists: ModuleType) -> None:
    assert linked_list([]) is None
    assert list(nodes(None)) == []
    assert lists.directory(linked_list([]), eof=True).to_xdr() == b"\0\0\0\0\0\0\0\1"


def test_nodes_of_another_list_are_copied(lists: ModuleType) -> None:
    first = linked_list([lists.plain(number) for number in range(6)])
    even = linked_list(node for node in nodes(first) if node.value % 2 == 0)
    assert [node.value for node in nodes(even)] == [0, 2, 4]
    assert [node.value for node in nodes(first)] == [0, 1, 2, 3, 4, 5]


def test_linked_list_rejects_other_values() -> None:
    with pytest.raises(TypeError, match="takes nodes of a linked list, not 5"):
        linked_list([5])  # type: ignore[type-var]  # the mistake under test


def test_linked_list_with_small_stack(lists: ModuleType) -> None:
    """Use long lists in a thread with a 512 KiB stack. Freeing them must not recurse."""
    lengths = []

    def use_list() -> None:
        first = linked_list([lists.plain(number) for number in range(50_000)])
        lengths.append(sum(1 for _ in nodes(first)))

    old_size = threading.stack_size(512 * 1024)
    try:
        thread = threading.Thread(target=use_list)
        thread.start()
        thread.join()
    finally:
        threading.stack_size(old_size)
    assert lengths == [50_000]


@covers_mapping_rows("`default:` of a `bool`, where one `case` is given")
def test_default_arm_of_bool_needs_no_discriminant(compile_text: CompileText) -> None:
    """The default arm of a bool union implies its discriminant, as in NFS 3 (RFC 1813 §2.6)."""
    module = compile_text("""
        union set_mode switch (bool set_it) { case TRUE: unsigned int mode; default: void; };
        union other switch (bool set_it) { case FALSE: void; default: int x; };
        struct attributes { set_mode mode; other rest; };
    """)
    value = module.attributes(module.set_mode_default(), module.other_default(7))
    assert (value.mode.set_it, value.rest.set_it) == (False, True)
    assert value.to_xdr() == b"\0\0\0\0\0\0\0\1\0\0\0\7"
    assert module.attributes.from_xdr(value.to_xdr()) == value


def test_enums_in_long_list_are_converted(compile_text: CompileText) -> None:
    module = compile_text("enum color { RED = 1 }; struct paint { color value; paint *next; };")
    first = linked_list([module.paint(module.color.RED)] * 20)
    decoded = module.paint.from_xdr(first.to_xdr())
    assert [type(node.value) for node in nodes(decoded)] == [module.color] * 20


def test_list_and_type_named_after_it_have_separate_codecs(compile_text: CompileText) -> None:
    """The private codecs of both `job *` and `job_list` would be named `_read_job_list`."""
    module = compile_text("""
        struct job_list { int count; job *first; };
        struct job { job_list children; job *next; };
    """)
    value = module.job_list(1, module.job(module.job_list(0, None)))
    assert value.to_xdr() == b"\0\0\0\1" * 2 + bytes(12)
    assert module.job_list.from_xdr(value.to_xdr()) == value


def test_list_of_single_words_is_encoded_by_their_type(compile_text: CompileText) -> None:
    module = compile_text("""
        enum right { READ = 1, WRITE = 2 };
        struct rights { right one; rights *next; };
        struct id { int number; };
        struct ids { id one; ids *next; };
    """)
    assert module.rights(2).to_xdr() == module.ids(module.id(2)).to_xdr() == b"\0\0\0\2\0\0\0\0"
    with pytest.raises(XdrError, match="3 is not a value of enum right"):
        module.rights(3).to_xdr()
