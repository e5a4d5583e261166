"""Access rules for all kinds of callers and calls, and invalid policy files."""

import asyncio
import os
import pwd
from ipaddress import ip_network
from itertools import permutations, product
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd.access.policy import (
    ALL_KEYS,
    MAX_CACHED,
    PROVED,
    AccountIdentity,
    Operation,
    Policy,
    PolicyError,
    Rule,
    caller_id,
    is_operator,
    parse_policy,
    read_policy,
)
from kvstore.kvd.config import HEALTH_KEY
from kvstore.kvd.mvcc import command_results
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import CLUSTER, bounds, covers
from kvstore.kvd.mvcc.log_commands import ANY_POLICY
from kvstore.kvd.service.forwarding import LeaderForwarder
from kvstore.kvd.service.kv_service import KvService
from kvstore.lock_keys import lock_key, lock_key_prefix
from rpcgen_py import connect_async
from rpcgen_py.runtime._generated.rpc_msg import auth_flavor
from rpcgen_py.runtime.programs.context import Identity, Peer, ProcessCredentials
from tests.kvstore.changes import (
    compare,
    delete_op,
    interval,
    prefix,
    put_op,
    range_op,
    single,
    txn_op,
)
from tests.kvstore.kvd.service.calls import PROCEDURES, PUT, Calls, arguments, header
from tests.kvstore.kvd.service.fake_node import (
    ITEM,
    FakeMemberCalls,
    FakeNode,
    call_service,
    client_of,
    policy_item,
    serving,
)

pytestmark = pytest.mark.core

UNIX = Peer("unix", process=ProcessCredentials(pid=99, uid=1000, gid=100))
TCP = Peer("tcp", "10.1.2.3", 5000)
ALICE = Identity(auth_flavor.AUTH_NONE, UNIX)
CLAIMS_ALICE = Identity(auth_flavor.AUTH_SYS, TCP, uid=1000, gid=7, gids=(100, 8))
NOBODY = Identity(auth_flavor.AUTH_NONE, TCP)
LIES_OVER_UNIX = Identity(
    auth_flavor.AUTH_SYS, UNIX, uid=0, gid=0, gids=(0,), principal="alice@EXAMPLE.TEST"
)
TICKET = Identity(auth_flavor.RPCSEC_GSS, TCP, principal="alice@EXAMPLE.TEST")
CERTIFICATE = Identity(auth_flavor.AUTH_NONE, Peer("tcp", "10.1.2.3", 5000, certificate="CN=alice"))
PROGRAM = Identity(auth_flavor.AUTH_NONE, TCP, principal="app")
CALLERS = [ALICE, CLAIMS_ALICE, NOBODY, LIES_OVER_UNIX, TICKET, CERTIFICATE, PROGRAM]
ACCOUNT = f"""
[[account]]
name = "app"
password = "scrypt:{"A" * 22}==:{"A" * 43}="
"""


def is_allowed(
    policy: Policy,
    identity: Identity,
    operation: Operation = Operation.READ,
    keys: kv.kv_key_range | None = ALL_KEYS,
    namespace: bytes = b"",
) -> bool:
    try:
        policy.authorize(identity, operation, namespace, keys)
    except RequestError as error:
        if error.code != kv.KV_DENIED:
            raise
        return False
    return True


@pytest.mark.parametrize(
    ("rule", "allowed"),
    [
        ("", CALLERS),
        ("users = [1000]", [ALICE, LIES_OVER_UNIX]),
        ("users = [1000]\nclaims = true", [ALICE, CLAIMS_ALICE, LIES_OVER_UNIX]),
        ("users = [0]\nclaims = true", []),
        ("groups = [100]", [ALICE, LIES_OVER_UNIX]),
        ("groups = [8]\nclaims = true", [CLAIMS_ALICE]),
        ("users = [5]\ngroups = [7]\nclaims = true", [CLAIMS_ALICE]),
        ('from = ["unix"]', [ALICE, LIES_OVER_UNIX]),
        ('from = ["10.0.0.0/8"]', [CLAIMS_ALICE, NOBODY, TICKET, CERTIFICATE, PROGRAM]),
        ('from = ["10.0.0.0/8", "unix"]', CALLERS),
        ('from = ["192.168.0.0/16", "::/0"]', []),
        ('users = [1000]\nclaims = true\nfrom = ["10.1.2.3"]', [CLAIMS_ALICE]),
        ('principals = ["alice@EXAMPLE.TEST"]', [TICKET]),
        ('principals = ["alice@OTHER.TEST"]', []),
        ('certificates = ["CN=bob", "CN=alice"]', [CERTIFICATE]),
        (f'accounts = ["app"]{ACCOUNT}', [PROGRAM]),
        (f'accounts = ["app"]\ncertificates = ["CN=alice"]{ACCOUNT}', [CERTIFICATE, PROGRAM]),
        (
            'users = [1000]\nprincipals = ["alice@EXAMPLE.TEST"]\ncertificates = ["CN=alice"]',
            [ALICE, LIES_OVER_UNIX, TICKET, CERTIFICATE],
        ),
    ],
)
def test_rule_applies_to_callers(rule: str, allowed: list[Identity]) -> None:
    policy = parse_policy(f'[[allow]]\noperations = ["read"]\n{rule}')
    for identity in CALLERS:
        assert is_allowed(policy, identity) == (identity in allowed)


def test_mapped_ipv4_address_matches_network() -> None:
    rule = Rule(frozenset(Operation), networks=(ip_network("10.0.0.0/8"),))
    assert is_allowed(
        Policy([rule]), Identity(auth_flavor.AUTH_NONE, Peer("tcp", "::ffff:10.1.2.3", 1))
    )


KEYS = [bytes(key) for key in ([1], [1, 1], [1, 2], [2], [2, 255], [3], [255], [255, 255])]
"""A few keys, so that ranges and rules often share their bounds."""
keys = st.sampled_from(KEYS)
ranges = st.one_of(
    st.builds(single, keys),
    st.builds(prefix, st.sampled_from([b"", *KEYS])),
    st.builds(interval, st.sampled_from([b"", *KEYS]), st.sampled_from([b"", *KEYS])),
)
spans = st.one_of(
    keys.map(lambda key: (key, key + b"\0")), keys.map(lambda key: (key, prefix_end(key)))
)
rules = st.builds(
    Rule,
    operations=st.frozensets(st.sampled_from([Operation.READ, Operation.WRITE]), min_size=1),
    users=st.none() | st.just(frozenset({1000})) | st.just(frozenset({5})),
    namespaces=st.none() | st.just(frozenset({b"n"})),
    spans=st.lists(spans, min_size=1, max_size=3).map(tuple),
)


@given(st.lists(rules, max_size=3), ranges, st.sampled_from([b"", b"n"]))
def test_range_needs_permission_for_each_key(
    given_rules: list[Rule], keys: kv.kv_key_range, namespace: bytes
) -> None:
    policy = Policy(given_rules)
    allowed = is_allowed(policy, ALICE, Operation.READ, keys, namespace)
    results = [
        is_allowed(policy, ALICE, Operation.READ, single(key), namespace)
        for key in KEYS
        if covers(bounds(keys), key)
    ]
    if allowed:
        assert all(results)
    if keys.kind == kv.KV_SINGLE:
        expected = any(
            Operation.READ in rule.operations
            and (rule.users is None or 1000 in rule.users)
            and (rule.namespaces is None or namespace in rule.namespaces)
            and any(covers(span, keys.key) for span in rule.spans)
            for rule in given_rules
        )
        assert allowed == expected


RULE = '[[allow]]\noperations = ["read", "write"]\n'


@pytest.mark.parametrize(
    ("rule", "keys", "allowed"),
    [
        ('keys = ["k"]', single(b"k"), True),
        ('keys = ["k"]', single(b"k\0"), False),
        ('keys = ["k"]', prefix(b"k"), False),
        ('keys = [{ base64 = "/w==" }]', single(b"\xff"), True),
        ('keys = ["k"]', single(lock_key(b"k", 5)), True),
        ('keys = ["k"]', prefix(lock_key_prefix(b"k")), True),
        ('keys = ["k"]', single(lock_key(b"k2", 5)), False),
        ('keys = ["k"]\nnamespaces = [""]', single(lock_key(b"k", 5)), True),
        ('keys = ["k"]\nnamespaces = ["other"]', single(lock_key(b"k", 5)), False),
        ('prefixes = ["b"]', interval(b"b", b"c"), True),
        ('prefixes = ["b"]', interval(b"a\xff", b"c"), False),
        ('prefixes = ["b"]', interval(b"b", b"c\0"), False),
        ('prefixes = ["b"]', single(b"c"), False),
        ('prefixes = ["b"]\nkeys = ["k"]', single(b"k"), True),
    ],
)
def test_rule_is_limited_to_its_keys(rule: str, keys: kv.kv_key_range, allowed: bool) -> None:
    assert is_allowed(parse_policy(RULE + rule), ALICE, Operation.WRITE, keys) == allowed


def test_rule_for_one_namespace_does_not_allow_all() -> None:
    parse_policy(RULE).authorize(ALICE, Operation.READ, None, ALL_KEYS)
    with pytest.raises(RequestError, match="in every namespace"):
        parse_policy(RULE + 'namespaces = [""]').authorize(ALICE, Operation.READ, None, ALL_KEYS)


def test_readable_keys_need_caller_operation_and_namespace() -> None:
    policy = parse_policy(
        f'{RULE}prefixes = ["a"]\n'
        f'{RULE}prefixes = ["b"]\nusers = [5]\n'
        f'{RULE}prefixes = ["c"]\nnamespaces = ["other"]\n'
        '[[allow]]\noperations = ["write"]\nprefixes = ["d"]\n'
    )
    for namespace, expected in (b"", [b"a"]), (b"other", [b"a", b"c"]):
        readable = [k for k in (b"a", b"b", b"c", b"d") if policy.may_read(ALICE, namespace, k)]
        assert readable == expected


def test_cached_rights_apply_only_to_their_caller_operation_and_namespace() -> None:
    cases = list(product([ALICE, NOBODY], [Operation.READ, Operation.WRITE], [b"", b"n"]))
    for allowed, denied in permutations(cases, 2):
        caller, operation, namespace = allowed
        rule = Rule(
            frozenset({operation}),
            allows_unix=caller is ALICE,
            networks=() if caller is ALICE else None,
            namespaces=frozenset({namespace}),
        )
        policy = Policy([rule])
        for case in (allowed, denied) * 2:
            assert is_allowed(policy, *case[:2], namespace=case[2]) == (case is allowed), case


def test_callers_with_same_rules_share_ranges() -> None:
    policy = parse_policy(f'{RULE}prefixes = ["a"]\n{RULE}prefixes = ["b"]\nnamespaces = ["own"]\n')
    ranges = policy.allowed_ranges(ALICE, Operation.READ, b"")
    for port in range(2 * MAX_CACHED):
        caller = Identity(auth_flavor.AUTH_NONE, Peer("tcp", "10.0.0.1", port))
        assert policy.allowed_ranges(caller, Operation.WRITE, b"%d" % port) is ranges
    assert policy.may_read(ALICE, b"own", b"b")
    assert not policy.may_read(ALICE, b"", b"b")


def test_rule_set_has_only_rules_of_caller() -> None:
    rules = [Rule(frozenset(Operation), users=frozenset({uid})) for uid in range(992, 1002)]
    policy = Policy(rules)
    assert policy.allows_anything(ALICE)
    assert policy.rules_in(policy.rule_set(ALICE)) == [rules[8]]
    for _ in range(2):  # the second answer is cached
        assert not policy.allows_anything(NOBODY)


def test_changed_password_ends_rights_of_login() -> None:
    policy = parse_policy(f'{RULE}accounts = ["app"]{ACCOUNT}')
    login = AccountIdentity(
        auth_flavor.AUTH_NONE, UNIX, principal="app", password_hash=policy.accounts["app"]
    )
    assert is_allowed(policy, login)
    assert not is_allowed(policy, replace(login, password_hash=""))


def test_unix_caller_is_not_trusted_without_kernel_credentials() -> None:
    policy = parse_policy(f"{RULE}users = [0]\ngroups = [0]\nclaims = true")
    assert not is_allowed(policy, Identity(auth_flavor.AUTH_SYS, Peer("unix"), uid=0, gid=0))


def test_only_root_own_user_and_key_holder_are_operators(monkeypatch: pytest.MonkeyPatch) -> None:
    def check(peer: Peer, *state: str) -> bool:
        claim = Identity(auth_flavor.AUTH_SYS, peer, uid=0, gid=0)
        return is_operator(SimpleNamespace(peer=peer, identity=claim, state=dict.fromkeys(state)))

    monkeypatch.setattr(os, "geteuid", lambda: 7)
    peers = [Peer("unix", process=ProcessCredentials(99, uid, gid=0)) for uid in (0, 7, 1)]
    assert [*map(check, [*peers, Peer("unix"), TCP])] == [True, True, False, False, False]
    assert check(TCP, PROVED)


@pytest.mark.parametrize("is_mapped", [True, False])
def test_unmapped_ids_match_nobody(monkeypatch: pytest.MonkeyPatch, is_mapped: bool) -> None:
    """In a user namespace, the kernel reports one id for all whom the namespace does not map."""
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    monkeypatch.setattr(
        "kvstore.kvd.access.policy.overflow_id", lambda _: None if is_mapped else 65534
    )
    peer = Peer("unix", process=ProcessCredentials(pid=99, uid=65534, gid=65534))
    assert is_operator(SimpleNamespace(peer=peer, state={})) == is_mapped
    for condition in ("users = [65534]", "groups = [65534]"):
        assert is_allowed(parse_policy(RULE + condition), Identity(0, peer)) == is_mapped


def test_caller_id_depends_only_on_what_is_proven() -> None:
    def id_of(host: str) -> int:
        return caller_id(Identity(auth_flavor.AUTH_NONE, Peer("tcp", host, 1)))

    assert caller_id(CLAIMS_ALICE) == id_of("::ffff:10.1.2.3") != id_of("10.1.2.4")
    assert id_of("2001:db8::1") == id_of("2001:db8::f:0:0:2%eth0") != id_of("2001:db8:0:1::1")
    assert id_of("127.0.0.2") == id_of("::1")
    assert caller_id(LIES_OVER_UNIX) == caller_id(ALICE) != id_of("::1")
    assert len({*map(caller_id, (ALICE, NOBODY, TICKET, CERTIFICATE, PROGRAM))}) == 5


def test_denial_is_logged_without_its_key(caplog: pytest.LogCaptureFixture) -> None:
    for key in (b"secret", HEALTH_KEY):
        with pytest.raises(RequestError):
            parse_policy("").enforce(NOBODY, Operation.READ, b"", single(key))
    assert caplog.messages == ["denied: a caller without a name from 10.1.2.3 tried to read keys"]


def test_unknown_names_match_nobody() -> None:
    unknown: set[str] = set()
    for condition in ('users = ["no such user"]', 'groups = ["no such group"]'):
        policy = parse_policy(f"{RULE}{condition}\nclaims = true", unknown=unknown)
        assert not any(is_allowed(policy, caller) for caller in CALLERS)
    assert unknown == {"user 'no such user'", "group 'no such group'"}


async def test_follow_policy_resolves_names_again(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    text = f'{RULE}users = ["newcomer"]\nclaims = true'
    node.policy = policy_item(text, revision=3)
    service = KvService(node)
    assert service.policy.revision == 3
    assert not is_allowed(service.policy, CLAIMS_ALICE)
    monkeypatch.setattr(pwd, "getpwnam", lambda _: SimpleNamespace(pw_uid=1000))
    service.follow_policy()
    assert is_allowed(service.policy, CLAIMS_ALICE)


async def test_invalid_stored_policy_admits_only_operators(tmp_path: Path) -> None:
    node = FakeNode()
    node.policy = policy_item("[[from_a_later_release]]", revision=3)
    service = KvService(node)
    async with serving(service, "tcp://127.0.0.1:0", f"unix://{tmp_path}/s") as addresses:
        codes = []
        for address in addresses:
            async with await connect_async(address) as connection:
                reply = await Calls(kv.KV_V1, connection).KV_GET(arguments("KV_GET"))
                codes.append(reply.result.code)
    assert codes == [kv.KV_DENIED, kv.KV_OK]  # on the Unix socket, this user is an operator


@pytest.mark.parametrize("procedure", sorted(PROCEDURES))
async def test_cluster_namespace_is_reserved(procedure: str) -> None:
    node = FakeNode()
    reply = await call_service(KvService(node), procedure, head=header(name_space=CLUSTER))
    assert reply.result.code == kv.KV_INVALID
    assert "reserved" in reply.result.error.message
    assert (node.proposals, node.reads) == ([], [])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[[allow]]", "rule 1: Object missing required field `operations`"),
        (RULE + '[[allow]]\noperations = ["reed"]', "rule 2: unknown operation 'reed'; use read, "),
        ("[allow]\noperations = []", "with two brackets"),
        ("[[deny]]", "'deny'"),
        (RULE + "user = [1]", "unknown field `user`"),
        (RULE + "users = []", "length >= 1 - at `$.users`"),
        (RULE + "users = 1000", "Expected `array | null`"),
        (RULE + "users = [-1]", "`$.users[0]`"),
        (RULE + "users = [true]", "got `bool`"),
        (RULE + 'principals = ["alice"]', "'alice' has no realm; write alice@REALM"),
        (RULE + "certificates = [1]", "`$.certificates[0]`"),
        (RULE + 'claims = "yes"', "Expected `bool`, got `str` - at `$.claims`"),
        (RULE + "claims = true", "needs users or groups"),
        (RULE + 'from = ["nowhere"]', "'nowhere' does not appear to be"),
        (RULE + "from = [3]", "`$.from[0]`"),
        (RULE + 'keys = [""]', "a key must have at least one byte"),
        (RULE + "prefixes = [1]", "`$.prefixes[0]`"),
        (RULE + 'prefixes = [{ base64 = "?" }]', "Invalid base64"),
        (RULE + f'prefixes = ["{"k" * 9000}"]', "too long for a key"),
        ('[[allow]]\noperations = ["lease"]\nkeys = ["k"]', "no operation on keys"),
        ('[[allow]]\noperations = ["lease"]\nprefixes = ["k"]', "no operation on keys"),
        ('[[allow]]\noperations = ["compact"]\nnamespaces = ["n"]', "no operation on keys"),
        ("= ", "(at line 1"),
        (RULE * 1001, "at most 1000"),
        (RULE + 'accounts = ["app"]', "rule 1: accounts: 'app' is unknown; add it as [[account]]"),
        (ACCOUNT * 2, "account 2: 'app' is defined twice; remove one"),
        ('[[account]]\nname = "app"', "account 1: Object missing required field `password`"),
        (ACCOUNT.replace("app", "a@b"), "account 1: name 'a@b': use up to 64 letters"),
        ('[[account]]\nname = "app"\npassword = "secret"', "run `kvctl policy password`"),
        ("[account]", "write [[account]], with two brackets"),
    ],
)
def test_invalid_file_is_rejected(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "policy.toml"
    path.write_text(text)
    with pytest.raises(PolicyError) as raised:
        read_policy(path)
    assert message in str(raised.value)
    assert str(path) in str(raised.value)


def test_unreadable_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(PolicyError, match="No such file"):
        read_policy(tmp_path / "none")
    path = tmp_path / "policy.toml"
    path.write_bytes(b"\xff")
    with pytest.raises(PolicyError, match="line 1: this is not valid UTF-8"):
        read_policy(path)
    path.write_bytes(b"#" * (1 << 20) + b"\n")
    with pytest.raises(PolicyError, match="1048576 bytes"):
        read_policy(path)


APP = '[[allow]]\noperations = ["read", "write"]\nprefixes = ["app/"]\n'
READ_ONLY = '[[allow]]\noperations = ["read"]\n'
FULL = '[[allow]]\noperations = ["read", "write", "lease", "status"]\n'
SECRET_KEY = single(b"secret")
APP_KEY = single(b"app/x")


def txn(compares: Any, *operations: Any) -> kv.kv_txn_args:
    return arguments("KV_TXN", txn=txn_op(compares=compares, failure=operations))


DELETE_APP = delete_op(APP_KEY)
COMPARE_SECRET = compare(SECRET_KEY, kv.KV_TARGET_LEASE)
WRITE_ONLY = '[[allow]]\noperations = ["write"]\n'


@pytest.mark.parametrize(
    ("policy", "procedure", "arg", "allowed"),
    [
        (APP, "KV_GET", arguments("KV_GET", key=b"app/x"), True),
        (APP, "KV_GET", arguments("KV_GET", key=b"secret"), False),
        (APP, "KV_RANGE", arguments("KV_RANGE", range=range_op(prefix(b"app/"))), True),
        (APP, "KV_RANGE", arguments("KV_RANGE", range=range_op(prefix(b"app"))), False),
        (APP, "KV_RANGE", arguments("KV_RANGE", range=range_op(interval(b"app/", b""))), False),
        (APP, "KV_WATCH", arguments("KV_WATCH", ranges=(APP_KEY,)), True),
        (APP, "KV_WATCH", arguments("KV_WATCH", ranges=(APP_KEY, SECRET_KEY)), False),
        (APP, "KV_WATCH", arguments("KV_WATCH"), False),
        (APP, "KV_PUT", arguments("KV_PUT", put=put_op(b"app/x")), True),
        (APP, "KV_PUT", arguments("KV_PUT", put=put_op(b"app/x", lease=6)), False),
        (APP, "KV_PUT", arguments("KV_PUT", put=put_op(b"secret")), False),
        (READ_ONLY, "KV_PUT", arguments("KV_PUT"), False),
        (READ_ONLY, "KV_DELETE", arguments("KV_DELETE"), False),
        (WRITE_ONLY, "KV_PUT", arguments("KV_PUT"), True),
        (WRITE_ONLY, "KV_PUT", arguments("KV_PUT", put=put_op(b"k", flags=kv.KV_PREVIOUS)), False),
        (
            WRITE_ONLY,
            "KV_DELETE",
            arguments("KV_DELETE", deletion=delete_op(SECRET_KEY, kv.KV_PREVIOUS)),
            False,
        ),
        (APP, "KV_TXN", txn((), DELETE_APP), True),
        (APP, "KV_TXN", txn((COMPARE_SECRET,), DELETE_APP), False),
        (APP, "KV_TXN", txn((), DELETE_APP, PUT), False),
        (APP, "KV_TXN", txn((), range_op(SECRET_KEY)), False),
        (APP, "KV_TXN", arguments("KV_TXN", txn=kv.kv_txn_op((), (), ())), True),
        ("", "KV_TXN", arguments("KV_TXN", txn=kv.kv_txn_op((), (), ())), False),
        (APP, "KV_COMPACT", arguments("KV_COMPACT"), False),
        (APP, "KV_LEASE_GRANT", arguments("KV_LEASE_GRANT"), False),
        (APP, "KV_SESSION_OPEN", arguments("KV_SESSION_OPEN"), True),
        (APP, "KV_STATUS", arguments("KV_STATUS"), False),
        ('[[allow]]\noperations = ["lease"]', "KV_LEASE_TTL", arguments("KV_LEASE_TTL"), True),
    ],
)
async def test_calls_need_matching_rules(
    policy: str, procedure: str, arg: Any, allowed: bool
) -> None:
    node = FakeNode()
    node.result = command_results.rejection_result(kv.KV_LEASE_UNKNOWN, "the call reached the log")
    service = KvService(node, policy=parse_policy(policy))
    async with client_of(service) as client:
        reply = await getattr(client, procedure)(arg)
    assert (reply.result.code != kv.KV_DENIED) == allowed
    if not allowed:
        assert (node.proposals, node.reads) == ([], [])
        assert "without a name from 127.0.0.1" in reply.result.error.message


@pytest.mark.parametrize("procedure", sorted(set(PROCEDURES) - {"KV_SESSION_OPEN"}))
async def test_empty_policy_denies_all_calls(procedure: str) -> None:
    node = FakeNode()
    service = KvService(node, policy=parse_policy(""))
    reply = await call_service(service, procedure)
    assert reply.result.code == kv.KV_DENIED
    assert reply.result.error.executed == kv.KV_EXECUTED_NO


async def test_rule_is_limited_to_its_namespaces() -> None:
    policy = parse_policy('[[allow]]\noperations = ["read"]\nnamespaces = ["ours"]')
    service = KvService(FakeNode(), policy=policy)
    for namespace, code in ((b"ours", kv.KV_OK), (b"", kv.KV_DENIED)):
        reply = await call_service(service, "KV_GET", head=header(name_space=namespace))
        assert reply.result.code == code


async def test_watch_ends_when_policy_denies_it() -> None:
    node = FakeNode()
    node.policy = policy_item(READ_ONLY, revision=3)
    service = KvService(node)
    async with client_of(service) as client:
        arg = arguments("KV_WATCH", flags=0, wait_ms=20_000)
        pending = asyncio.ensure_future(client.KV_WATCH(arg))
        while not service.watches.count:  # noqa: ASYNC110 (there is no event to wait for)
            await asyncio.sleep(0.01)
        node.policy = policy_item(APP, revision=10)
        service.follow_policy()
        node.change(kv.kv_event(kv.KV_EVENT_PUT, ITEM, None))
        reply = await pending
    assert reply.result.code == kv.KV_DENIED


@pytest.mark.parametrize("procedure", ["KV_GET", "KV_RANGE", "KV_LEASE_LIST"])
async def test_new_policy_applies_to_pending_read(procedure: str) -> None:
    node = FakeNode()
    node.policy = policy_item(FULL, revision=3)
    service = KvService(node)

    async def replace_policy(*_: object) -> None:
        """Install a new policy while the read is waiting."""
        node.policy = policy_item("", revision=10)
        service.follow_policy()

    start_get = node.start_get

    def replace_policy_and_get(*arguments: Any) -> None:
        node.policy = policy_item("", revision=10)
        service.follow_policy()
        start_get(*arguments)

    node.wait_until_current = replace_policy  # type: ignore[method-assign]
    node.start_get = replace_policy_and_get  # type: ignore[method-assign]
    assert (await call_service(service, procedure)).result.code == kv.KV_DENIED


async def test_command_has_revision_of_allowing_policy(tmp_path: Path) -> None:
    leader, follower = FakeNode(), FakeNode(2)
    follower.policy = policy_item(FULL, revision=3)
    leader.policy = policy_item("", revision=10)
    leader.result = command_results.PutDone(revision=11, previous=None)
    member_calls = FakeMemberCalls({1: KvService(leader)})
    service = KvService(follower, LeaderForwarder(follower, member_calls))
    async with serving(service, "tcp://127.0.0.1:0", f"unix://{tmp_path}/s") as addresses:
        for address in addresses:
            async with await connect_async(address) as connection:
                await Calls(kv.KV_V1, connection).KV_PUT(arguments("KV_PUT"))
    # The node's own user is an operator on its Unix socket, so every policy allows the change.
    assert [command.origin.policy for command, _ in leader.proposals] == [3, ANY_POLICY]
