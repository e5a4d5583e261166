"""Authorization and authentication for file access."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv, nfs3
from kvstore.api.nfs.store import InProcessCall, VolumeStore
from kvstore.api.nfs.volume import Volume
from kvstore.errors import PermissionDeniedError
from kvstore.service.kv_service import KvService
from rpcgen_py import TlsOptions
from rpcgen_py.errors import AuthError
from rpcgen_py.runtime.auth.kerberos import Kerberos
from rpcgen_py.runtime.context import Identity, Peer
from tests.certificates import authority
from tests.kerberos_realm import ALICE, Realm
from tests.kvstore.api.nfs.mounted import (
    NO_ATTRIBUTES,
    REMOVED_NAME,
    StatusError,
    credentials,
    mount,
    size_attributes,
)
from tests.kvstore.cluster import ENVIRONMENT, Kvd, tls_flags
from tests.kvstore.service.fake_node import FakeNode

pytestmark = pytest.mark.core

ALL_ACCESS = 0x3F
READ_ACCESS = nfs3.ACCESS3_READ | nfs3.ACCESS3_LOOKUP
WRITE_ACCESS = nfs3.ACCESS3_MODIFY | nfs3.ACCESS3_EXTEND | nfs3.ACCESS3_DELETE


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    """Yield a node with files that belong to several users."""
    directory = tmp_path_factory.mktemp("node")
    rules = [
        (1, "home/one/", '"read", "write"'),
        (1, "public/", '"read"'),
        (2, "", '"read"'),
        (4, "home/two/", '"write"'),
        (4, "home/one/", '"read", "write"'),
        (5, "home/two/z", '"read"'),
    ]
    policy = directory / "policy.toml"
    policy.write_text(
        "".join(
            f"[[allow]]\nusers=[{user}]\nclaims=true\n"
            f'prefixes=["{prefix}"]\noperations=[{operations}]\n'
            for user, prefix, operations in rules
        )
        + '[[allow]]\noperations=["read", "write"]\nfrom=["unix"]\n'
    )
    socket = f"unix://{directory}/socket"
    listen = f"--listen={socket}", "--listen=localhost"
    with Kvd(directory / "data", "--nfs", f"--initial-policy={policy}", *listen) as node:
        with kvstore.connect(socket) as store:
            for key in "home/one/file", "home/two/file", "public/file", "secret":
                store.put(key, "1")
            for number in range(200):
                store.put(f"home/two/{number}", "")
            store.put("home/two/z", "")
        yield node


@pytest.mark.parametrize(
    ("uid", "expected"),
    [
        (1, {"": ["home/", "public/"], "home": ["one/"], "home/one": ["file"]}),
        (2, {"": ["home/", "public/", "secret"], "home": ["one/", "two/"]}),
    ],
)
def test_user_sees_only_allowed_files(node: Kvd, uid: int, expected: dict[str, list[str]]) -> None:
    with mount(node.server, auth=credentials(uid=uid)) as volume:
        assert {path: volume.ls(path) for path in expected} == expected


def test_user_changes_only_allowed_files(node: Kvd) -> None:
    def access(file: str) -> int:
        reply = volume.nfs.NFSPROC3_ACCESS(nfs3.ACCESS3args(volume.find(file), ALL_ACCESS))
        return int(reply.resok.access)

    with mount(node.server, auth=credentials(uid=1)) as volume:
        assert access("home/one/file") == READ_ACCESS | WRITE_ACCESS
        assert access("public/file") == READ_ACCESS
        volume.save("home/one/file", b"2")
        volume.rename("home/one/file", "home/one/new")
        volume.remove("home/one/new")
        public = volume.find("public/file")
        for change in (
            lambda: volume.write(public, b"2"),
            lambda: volume.set(public, size_attributes(0)),
            lambda: volume.set(public, NO_ATTRIBUTES),
            lambda: volume.create("public/new"),
            lambda: volume.mkdir("public/directory"),
            lambda: volume.remove("public/file"),
            lambda: volume.rename("public/file", "home/one/file"),
            lambda: volume.rename("home/one", "public/one"),
            lambda: volume.find("secret"),
        ):
            with pytest.raises(StatusError, match="ACCES"):
                change()
    with (
        mount(node.server, auth=credentials(uid=3)) as volume,
        pytest.raises(StatusError, match="ACCES"),
    ):
        volume.ls()


def test_user_without_rights_can_only_mount(node: Kvd) -> None:
    """Mounting needs no rights, because a host mounts as root on behalf of all its users."""
    for directory in "/", "/home/two", "/missing":
        with mount(node.server, directory) as volume:
            assert volume.stat(volume.root).type == nfs3.ftype3.NF3DIR
            for operation in volume.ls, lambda: volume.find("file"), lambda: volume.find("nothing"):
                with pytest.raises(StatusError, match="ACCES"):
                    operation()
    for path in b"home/two/file", b"home/two/nothing":
        identity = bytes(8)  # matches no file
        handle = nfs3.nfs_fh3(identity + path)
        with mount(node.server) as volume, pytest.raises(StatusError, match="ACCES"):
            volume.stat(handle)


def test_rename_does_not_grant_read_access(node: Kvd) -> None:
    """The user may write both names, but may read only the new one."""
    with mount(node.server, auth=credentials(uid=4)) as volume:
        for name in "new", REMOVED_NAME:
            with pytest.raises(StatusError, match="ACCES"):
                volume.rename("home/two/file", f"home/one/{name}")


def test_listing_skips_files_of_others(node: Kvd) -> None:
    with mount(node.server, auth=credentials(uid=5)) as volume:
        assert volume.ls("home/two", count=1024) == ["z"]


def test_commit_checks_current_rights(tmp_path: Path) -> None:
    rules = "[[allow]]\nusers = [1]\nclaims = true\noperations = ['read', 'write']\n"
    with Kvd(tmp_path / "node", "--nfs") as node:
        node.set_policy(rules)
        with mount(node.server, auth=credentials(uid=1)) as volume:
            volume.save("file", b"old")
            file = volume.find("file")
            volume.write(file, b"new", how=nfs3.stable_how.UNSTABLE)
            node.set_policy(rules.replace(", 'write'", ""))
            with pytest.raises(StatusError, match="ACCES"):
                volume.commit(file)
        with mount(node.server, auth=credentials("other", uid=1)) as volume:
            assert volume.read("file") == b"old"


@pytest.fixture
def tls_options(tmp_path: Path) -> tuple[str, ...]:
    """Return the options of a node that requires TLS."""
    return *tls_flags(authority().server), "--tls-anonymous", "--nfs"


def can_read(node: Kvd, **options: object) -> bool:
    try:
        with mount(node.server, **options) as volume:  # type: ignore[arg-type]
            return volume.ls() == []
    except AuthError:
        return False


def test_tls_is_required_for_files(tmp_path: Path, tls_options: tuple[str, ...]) -> None:
    client = TlsOptions(ca=authority().file)
    with Kvd(tmp_path / "strict", *tls_options) as node:
        assert [can_read(node), can_read(node, tls=client)] == [False, True]
    with Kvd(tmp_path / "open", *tls_options, "--nfs-insecure") as node:
        assert [can_read(node), can_read(node, tls=client)] == [True, True]
        with kvstore.connect(node.server) as store, pytest.raises(PermissionDeniedError):
            store.get("k")  # --nfs-insecure applies only to NFS


@pytest.mark.slow
def test_kerberos_replaces_tls(
    tmp_path: Path, realm: Realm, tls_options: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in os.environ.items():
        if name.startswith("KRB5"):
            monkeypatch.setitem(ENVIRONMENT, name, value)
    policy = tmp_path / "policy.toml"
    policy.write_text(f'[[allow]]\noperations = ["read", "write"]\nprincipals = ["{ALICE}"]\n')
    options = f"--keytab={realm.directory}/keytab", f"--initial-policy={policy}"
    with Kvd(tmp_path / "node", *tls_options, *options) as node:
        assert can_read(node, auth=Kerberos("host@localhost"))
        assert not can_read(node, auth=Kerberos("host@localhost", protection="integrity"))
        assert not can_read(node)
        assert "protects its data less than required" in node.stop()


@pytest.mark.parametrize("peer", [Peer("tcp", "127.0.0.1"), Peer("unix"), Peer("tcp", "192.0.2.7")])
async def test_other_hosts_need_policy(peer: Peer) -> None:
    node = FakeNode()
    caller = InProcessCall(peer, identity=Identity(flavor=1, peer=peer, uid=0, gid=0))
    is_local = peer.host != "192.0.2.7"
    # `rights` returns the pair (may read, may write).
    for needs_policy in (True, False):
        volume = Volume(VolumeStore(KvService(node), needs_policy=needs_policy))
        assert volume.rights(caller, b"file") == (is_local or not needs_policy,) * 2
    node.policy = kv.kv_item(
        b"policy",
        b'[[allow]]\noperations = ["read"]\n',
        create_revision=3,
        mod_revision=3,
        key_version=1,
        lease=0,
    )
    volume = Volume(VolumeStore(KvService(node), needs_policy=True))
    assert volume.rights(caller, b"file") == (True, False)
