"""Access to a node without a policy, by caller, rights and listening address."""

from itertools import combinations, product
from typing import Any

import pytest

from _sunrpc_stdlib.socket_owners import NO_OWNER
from kvstore._generated import kv
from kvstore.kvd.access.local_users import LocalUsers
from kvstore.kvd.access.policy import ALL_KEYS, ON_KEYS, Operation
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.server import listeners
from kvstore.kvd.server.options import parse
from rpcgen_py import Peer, ProcessCredentials, TlsOptions, parse_address
from tests.kvstore.kvd.access.host_users import (
    MEMBER,
    READER,
    STRANGER,
    TRUSTED,
    UNMAPPED,
    local_users,
)

ALL, STATUS = set(Operation), {Operation.STATUS}
OPERATIONS_BY_OWNER = {
    TRUSTED: ALL,
    MEMBER: ALL,
    READER: STATUS | {Operation.READ},
    STRANGER: STATUS,
    UNMAPPED: STATUS,
    NO_OWNER: STATUS,
    None: STATUS,
}


def assert_may_do_only(users: LocalUsers, peer: Peer, allowed: set[Operation]) -> None:
    """Check each combination of operations that a call could need."""
    for count in range(len(Operation) + 1):
        for operations in combinations(Operation, count):
            rights = ((op, ALL_KEYS if op in ON_KEYS else None) for op in operations)
            if allowed.issuperset(operations):
                users.check(peer, rights)
            else:
                with pytest.raises(RequestError) as raised:
                    users.check(peer, rights)
                assert raised.value.code == kv.KV_DENIED


@pytest.mark.parametrize("has_password", [False, True])
@pytest.mark.parametrize("owner", OPERATIONS_BY_OWNER)
def test_owner_of_a_tcp_socket_decides(owner: int | None, has_password: bool) -> None:
    with local_users(has_password=has_password) as users:
        peer = Peer("tcp", "127.0.0.1", tcp_owner=owner)
        assert_may_do_only(users, peer, OPERATIONS_BY_OWNER[owner])


@pytest.mark.parametrize("is_abstract", [False, True])
@pytest.mark.parametrize("owner", [TRUSTED, MEMBER, READER, STRANGER, UNMAPPED])
def test_owner_of_a_unix_socket_decides_if_it_has_no_mode(owner: int, is_abstract: bool) -> None:
    with local_users(has_abstract_socket=is_abstract) as users:
        peer = Peer("unix", process=ProcessCredentials(pid=1, uid=owner, gid=owner))
        assert_may_do_only(users, peer, OPERATIONS_BY_OWNER[owner] if is_abstract else ALL)


@pytest.mark.parametrize(("certificate", "allowed"), [("CN=app", ALL), ("", STATUS)])
def test_tls_admits_only_with_a_certificate(certificate: str, allowed: set[Operation]) -> None:
    with local_users() as users:
        peer = Peer("tcp", encrypted=True, certificate=certificate, tcp_owner=STRANGER)
        assert_may_do_only(users, peer, allowed)


OWN_UID = 1000
LOOPBACK, NETWORK = "tcp://127.0.0.1:9001", "tcp://192.0.2.1:9001"


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Pretend that `OWN_UID` runs the node, on a system that names the owners of all sockets."""
    monkeypatch.setattr("os.geteuid", lambda: OWN_UID)
    monkeypatch.setattr(listeners, "can_identify_users", lambda *_: True)
    monkeypatch.setattr(listeners, "overflow_id", lambda _: None)
    return monkeypatch


def users_of(options: list[str], *addresses: str) -> Any:
    return listeners.local_users(parse(options), [*map(parse_address, addresses)])


@pytest.mark.parametrize(
    ("addresses", "is_local"),
    [
        ([LOOPBACK], True),
        ([LOOPBACK, "tcp://[::1]:9001", "unix:///run/kvd"], True),
        (["tcp://0.0.0.0:9001"], False),
        (["tcp://[::]:9001"], False),
        ([NETWORK], False),
        ([LOOPBACK, NETWORK], False),
    ],
)
def test_node_is_private_on_loopback_or_with_a_password(
    host: pytest.MonkeyPatch, addresses: list[str], is_local: bool
) -> None:
    for has_password, knows_owners, user in product([False, True], [False, True], ["7", "all"]):
        host.setattr(listeners, "can_identify_users", lambda *_, answer=knows_owners: answer)
        users = users_of([f"--allow-user={user}", *["--password=auto"] * has_password], *addresses)
        is_private = user != "all" and (has_password or (is_local and knows_owners))
        assert (users is not None) == is_private, (has_password, knows_owners, user)
        assert users is None or users.has_password == has_password


@pytest.mark.usefixtures("host")
def test_options_name_the_users_and_groups() -> None:
    assert users_of([], LOOPBACK)[:3] == ({0, OWN_UID}, set(), None)
    users = users_of(["--allow-user=7,group:8", "--allow-user=9"], LOOPBACK)
    assert (users.uids, users.gids) == ({0, OWN_UID, 7, 9}, {8})


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize(
    ("address", "is_abstract"), [("unix:///kvd", False), ("unix://@kvd", True)]
)
def test_abstract_socket_is_noticed(address: str, is_abstract: bool) -> None:
    assert users_of([], LOOPBACK, address).has_abstract_socket == is_abstract


@pytest.mark.parametrize(("unmapped_uid", "uids"), [(65534, {OWN_UID}), (OWN_UID, set())])
def test_rootless_container_trusts_neither_root_nor_unmapped_users(
    host: pytest.MonkeyPatch, unmapped_uid: int, uids: set[int]
) -> None:
    host.setattr(listeners, "overflow_id", lambda _: unmapped_uid)
    assert users_of(["--password=auto"], NETWORK).uids == uids


def test_certificate_is_needed_if_tls_requires_one() -> None:
    assert not listeners.needs_certificate(None)
    for ca, required, anonymous in product(["", "ca.pem"], [False, True], [False, True]):
        tls = TlsOptions(ca=ca, required=required, anonymous=anonymous)
        assert listeners.needs_certificate(tls) == (ca != "" and required and not anonymous)
