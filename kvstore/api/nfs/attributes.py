"""Attributes of files and directories that keys do not have, such as an inode number.

A file's identity is a 63-bit number, which programs see as its inode number. It is the same on
all nodes. By default, it is a hash of the path and of the revision that created the key. If a key
is deleted and put again, the new file has a different identity. For a directory without a key of
its own, the revision is 0.

A renamed file must keep its identity, so the volume stores a *record*: an internal key with the
attributes as a JSON object. The record contains the revision that created the file's key, so it
never applies to a later file at the same path.
"""

from __future__ import annotations

import secrets
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.api.nfs import names
from kvstore.api.nfs.store import delete, put
from kvstore.service.procedures import single_key_range

if TYPE_CHECKING:
    from kvstore._generated.kv import kv_item

RECORDS: Final = names.VOLUME_PREFIX + b"file/"
"""The prefix of all records. It is followed by the path."""

LOCATIONS: Final = names.VOLUME_PREFIX + b"place/"
"""The prefix of the keys with the paths of renamed files. It is followed by the identity."""

MAX_PATH_SIZE: Final = kv.KV_KEY_MAX - len(RECORDS)
"""Maximum length in bytes of a path that can have a record."""


Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Time: TypeAlias = tuple[
    Annotated[int, msgspec.Meta(ge=0, lt=2**32)], Annotated[int, msgspec.Meta(ge=0, lt=2**32)]
]
"""A Unix time in seconds and nanoseconds."""


class Attributes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The attributes of a file or directory, and the content of its record.

    `created` is a revision, too.
    """

    identity: Number = 0
    """In a record, 0 stands for the default identity."""
    created: Number | None = None
    """The revision that created the file's key, 0 if a directory has none. In a record, None stands
    for the record's own revision."""
    is_executable: bool = False
    time: Time | None = None
    """The time that a client has set. None stands for the time of `time_revision`."""
    time_revision: Number | None = msgspec.field(default=0, name="timed")
    """The revision at which the time was set. The time is valid until the next change. In a record,
    None stands for the record's own revision."""
    record_revision: Number = 0
    """The revision of the record, 0 if there is none. The record itself does not contain it."""


_DECODER: Final = msgspec.json.Decoder(Attributes)


@lru_cache(1000)
def default_fileid(path: bytes, created: int) -> int:
    """Return the default identity of a file. `created` is as in `Attributes`."""
    return int.from_bytes(blake2b(b"%d %s" % (created, path), digest_size=8).digest()) >> 1


def record_key(path: bytes) -> bytes:
    """Return the key of the record for a path."""
    return RECORDS + path


def path_of(record: kv_item) -> bytes:
    """Return the path to which a record belongs."""
    return record.key[len(RECORDS) :]


def read(path: bytes, created: int, record: kv_item | None) -> Attributes:
    """Return the attributes of a file whose key was created at the revision `created`.

    `record` is the stored record for this path, or None. It may belong to an earlier file.
    """
    if record is None:
        return Attributes(default_fileid(path, created), created)
    attributes = _decode_record(record)
    if attributes.created != created:
        return Attributes(
            default_fileid(path, created), created, record_revision=record.mod_revision
        )
    return (
        attributes
        if attributes.identity
        else replace(attributes, identity=default_fileid(path, created))
    )


def _decode_record(record: kv_item) -> Attributes:
    """Return the content of a record, with its revision."""
    revision = record.mod_revision
    attributes = with_revision(revision, _DECODER.decode(record.value))
    return replace(attributes, record_revision=revision)


def with_revision(revision: int, attributes: Attributes) -> Attributes:
    """Return the attributes, with the record's revision in place of None."""
    return replace(
        attributes,
        created=revision if attributes.created is None else attributes.created,
        time_revision=revision if attributes.time_revision is None else attributes.time_revision,
    )


def is_record_of(record: kv_item, created: int | None) -> bool:
    """Return whether a record belongs to a file whose key was created at the revision `created`."""
    return _decode_record(record).created == created


def record_after_removal(path: bytes, attributes: Attributes) -> kv.kv_operation:
    """Return the operation that updates the record of a path after its file was moved or removed.

    A client that has removed a directory never accepts its inode number again. The default identity
    of a directory without a key of its own depends only on the path. So store a fresh identity for
    the next directory at this path.
    """
    if names.is_directory(path) and (attributes.record_revision or not attributes.created):
        return put_record(path, Attributes(secrets.randbits(63), created=0))
    return delete(single_key_range(record_key(path)))


def moved_file_key(identity: int) -> bytes:
    """Return the key that stores the path of a renamed file with this identity."""
    return LOCATIONS + b"%016x" % identity


def put_record(path: bytes, attributes: Attributes) -> kv.kv_operation_KV_OPERATION_PUT:
    """Return the operation that puts a record."""
    return put(record_key(path), msgspec.json.encode(replace(attributes, record_revision=0)))
