"""Names and handles of keys."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.nfs import names
from kvstore.api.nfs.attributes import read
from kvstore.api.nfs.handles import Handles, fileid_in, is_handle_of
from kvstore.api.nfs.write_back_cache import CachedFile

PARTS = st.lists(
    st.sampled_from([b"a", b"%", b".", b"\0", b"%25", b"%=", b"\xff", b"x" * 100])
).map(b"".join) | st.binary().map(lambda part: part.replace(b"/", b""))


@given(PARTS, PARTS, st.booleans(), st.booleans())
def test_each_key_part_has_unique_name(
    key_part: bytes, other_part: bytes, shares_name: bool, other_shares_name: bool
) -> None:
    """Include files named like a directory: the keys `a` and `a/b` make `a` both."""
    name = names.name_of(key_part, shares_name=shares_name)
    assert name not in {"", ".", ".."}
    assert not set(name) & {"/", "\0"}
    assert len(name.encode(errors="surrogateescape")) <= names.NAME_MAX
    assert (name == names.name_of(other_part, shares_name=other_shares_name)) == (
        (key_part, shares_name) == (other_part, other_shares_name)
    )
    if names.is_shortened(name):
        part_start, is_shared = names.key_part(name) or (b"", None)
        assert (key_part.startswith(part_start), is_shared) == (True, shares_name)
    else:
        assert names.key_part(name) == (key_part, shares_name)


@given(st.text(st.characters(codec="utf-8", exclude_characters="/\0"), min_size=1))
def test_plain_names_are_unchanged(name: str) -> None:
    part = names.key_part(name)
    if name not in {".", ".."} and not name.endswith("%") and len(name.encode()) <= names.NAME_MAX:
        assert part == (name.encode(), False)
    assert (
        part is None
        or names.is_shortened(name)
        or names.name_of(part[0], shares_name=part[1]) == name
    )


@given(st.binary(max_size=200), st.binary(max_size=200), st.integers(0, 1))
def test_handle_identifies_file(path: bytes, other_path: bytes, created: int) -> None:
    handles: Any = Handles(None)  # type: ignore[arg-type]
    file, other_file = (
        CachedFile(path, revision=5, attributes=read(path, created=0, record=None)),
        CachedFile(other_path, revision=5, attributes=read(other_path, created, record=None)),
    )
    handle, mount_handle = handles.handle_of(file), handles.mount_handle(path)
    assert len(handle) <= 64
    assert (
        (handle == handles.handle_of(other_file))
        == is_handle_of(handle, other_file)
        == (file == other_file)
    )
    assert handles.likely_path(handle) == handles.likely_path(mount_handle) == path
    recreated_file = CachedFile(path, revision=5, attributes=read(path, created=7, record=None))
    assert is_handle_of(mount_handle, recreated_file)
    assert fileid_in(handle) == fileid_in(mount_handle) == file.attributes.identity


def test_parent_directory_of_path() -> None:
    for path, directory in {b"a": b"", b"a/": b"", b"a/b": b"a/", b"a/b/": b"a/", b"": b""}.items():
        assert names.parent_of(path) == directory
