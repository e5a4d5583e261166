"""The access policy: the rules for which callers may use which keys, and how.

Rules can only allow; everything else is denied. Rules name users, groups, Kerberos principals,
certificates, and accounts, which are programs with a password. On a Unix socket, the kernel reports
the caller's user and group, and the credential is ignored. Over TCP, a ticket, a certificate or a
password proves who the caller is. Anyone can forge an AUTH_SYS credential, so only rules with
`claims` trust it. Operators may do everything.

The cluster stores the policy as TOML:

    [[allow]]
    users = ["alice", 1001]
    prefixes = ["app/"]
    operations = ["read", "write"]

Only `operations` is required. Every other field restricts the rule, except `claims`: without it, a
rule with users or groups applies to Unix sockets only. docs/operations/auth-kv.md describes every
field.
"""

import logging
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import cache, lru_cache
from hashlib import blake2b
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any, Final, Literal, NamedTuple, Protocol
from weakref import WeakValueDictionary

from msgspec import Meta, Struct, convert, field

from _sunrpc_stdlib.text_files import decode_text, mark_stray_bytes, read_limited
from kvstore._generated import admin, kv
from kvstore.cluster_key import DEFAULT_USER
from kvstore.item import Base64, bytes_of, prefix_end, quote_key
from kvstore.kvd.access.allowed_ranges import AllowedRanges
from kvstore.kvd.access.subjects import normalize_subject
from kvstore.kvd.access.toml_text import parse_toml
from kvstore.kvd.config import HEALTH_KEY
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import Bounds, bounds
from kvstore.lock_keys import lock_names
from rpcgen_py import Identity, Peer

log = logging.getLogger(__name__)


class Operation(StrEnum):
    """An operation that a rule can allow. Only `READ` and `WRITE` apply to keys."""

    READ = "read"
    WRITE = "write"
    LEASE = "lease"
    COMPACT = "compact"
    STATUS = "status"


type Rights = Iterable[tuple[Operation, kv.kv_key_range | None]]
"""Pairs of an operation and the key range that it applies to, or None if it has no keys."""

ON_KEYS: Final = frozenset({Operation.READ, Operation.WRITE})
ALL_KEYS: Final = kv.kv_key_range(kind=kv.KV_PREFIX, key=b"", end=b"")
HEALTH_CHECK: Final = Operation.READ, kv.kv_key_range(kind=kv.KV_SINGLE, key=HEALTH_KEY, end=b"")

MAX_CACHED: Final = 1024
"""Maximum number of callers whose rules a policy caches."""

MAX_RULES: Final = 1000

PROVED: Final = "kvstore.proved"
"""Key in a connection's state, set once the caller has proved that it has the cluster key."""

_DEFAULT_USER_ADVICE: Final = (
    f"; a policy gives {DEFAULT_USER} no rights of its own, so unset KVCTL_USER and use the "
    "credentials that its rules name"
)

_ID_COUNT: Final = (1 << 32) - 1
"""The number of valid user ids, and of valid group ids."""

NO_USER: Final = -2
"""The user id of a caller whose group is known, but not the user."""


class CallContext(Protocol):
    """The part of `rpcgen_py.Context` that the service needs. The other APIs provide it, too."""

    @property
    def xid(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def identity(self) -> Identity: ...
    @property
    def peer(self) -> Peer: ...
    @property
    def state(self) -> dict[str, Any]: ...
    @property
    def deadline(self) -> float | None: ...
    def cancelled(self) -> bool: ...
    def on_cancel(self, callback: Callable[[], object], /) -> None: ...


def is_operator(context: CallContext) -> bool:
    """Return whether the caller may do everything, whatever the policy says.

    An operator is root or the node's own user on a Unix socket, or has proved on this connection
    that they have the cluster key.
    """
    process = context.peer.process
    return PROVED in context.state or (process is not None and is_own_uid(process.uid))


def is_own_uid(uid: int | None) -> bool:
    """Return whether a user id from the kernel is certainly root's or this process's."""
    return uid in {0, os.geteuid()} and uid != overflow_id("uid")


@cache
def overflow_id(kind: Literal["uid", "gid"]) -> int | None:
    """Return the id that the kernel reports for all whom our user namespace does not map.

    It looks like that of "nobody", but can be anyone. Return None if all ids are mapped, as they
    are outside of containers (user_namespaces(7)).
    """
    lengths, number = [], 65534
    with suppress(OSError):  # a sandbox may hide the map, and then some ids may be unmapped
        lengths = Path(f"/proc/self/{kind}_map").read_bytes().split()[2::3]
    with suppress(OSError):  # or it may hide only /proc/sys
        number = int(Path(f"/proc/sys/kernel/overflow{kind}").read_bytes())
    return None if sum(map(int, lengths)) == _ID_COUNT else number


class PolicySubject(NamedTuple):
    """The properties of a caller that rules can name. `uid` is None if it is unknown.

    `principal` and `certificate` have been verified, and are "" if there is none.
    """

    transport: str
    host: str
    uid: int | None
    gids: tuple[int, ...]
    is_verified: bool
    """True if `uid` and `gids` come from the kernel, false if the caller only claims them."""
    principal: str = ""
    certificate: str = ""

    @property
    def is_anonymous(self) -> bool:
        """True if the caller has sent no credentials."""
        return self.uid is None and not (self.is_verified or self.principal or self.certificate)

    def __str__(self) -> str:
        origin = "over a Unix socket" if self.transport == "unix" else f"from {self.host}"
        if self.principal:
            return f"{self.principal} {origin}"
        if self.certificate:
            return f"the owner of the certificate {self.certificate!r} {origin}"
        if self.uid is None and self.is_verified:
            return f"a caller {origin}, whom the node's user namespace cannot identify,"
        if self.uid is None:
            return f"a caller without a name {origin}"
        claim = "" if self.is_verified else "who claims to be "
        return f"a caller {origin} {claim or 'that is '}uid {self.uid}"


class AccountIdentity(Identity, frozen=True, kw_only=True):
    """A program that has logged in: `principal` is the name of its account.

    `password_hash` is the account's hash at login. If the password changes, the identity loses
    all its rights. `token` is the token that the program has shown, if any.
    """

    password_hash: str
    token: str = ""


def caller_of(identity: Identity) -> PolicySubject:
    """Return the caller that an identity stands for."""
    peer = identity.peer
    if peer.transport == "unix":
        process = peer.process  # None if the kernel did not return it
        return PolicySubject(
            "unix",
            host="",
            uid=None if process is None or process.uid == overflow_id("uid") else process.uid,
            gids=() if process is None or process.gid == overflow_id("gid") else (process.gid,),
            is_verified=process is not None,
            principal=identity.principal if isinstance(identity, AccountIdentity) else "",
        )
    gids = () if identity.gid is None else (identity.gid, *identity.gids)
    return PolicySubject(
        peer.transport,
        peer.host,
        identity.uid,
        gids,
        is_verified=False,
        principal=identity.principal,
        certificate=peer.certificate,
    )


def proven_name(identity: Identity) -> str:
    """Return a name for the caller that it cannot choose freely. At least its host is known."""
    caller = caller_of(identity)
    if caller.principal or caller.certificate:
        return caller.principal or caller.certificate
    has_uid = caller.is_verified and caller.uid is not None
    return f"uid {caller.uid}" if has_uid else f"host {caller.host or 'localhost'}"


def host_group(host: str) -> str:
    """Return the addresses that one host may use: an IPv4 address, an IPv6 /64, or loopback.

    `host` is "" for a Unix socket.
    """
    if not host or is_loopback(host):
        return "localhost"
    if "." in host:
        return host.removeprefix("::ffff:")
    return str(ip_network(f"{host.partition('%')[0]}/64", strict=False))


@lru_cache(MAX_CACHED)
def caller_id(identity: Identity) -> int:
    """Return a hash of `proven_name`, the same on all nodes and for all addresses of a host."""
    name, host = proven_name(identity), identity.peer.host
    if name == f"host {host}":
        name = f"host {host_group(host)}"
    return int.from_bytes(blake2b(name.encode(errors="backslashreplace"), digest_size=8).digest())


def log_denial(identity: Identity, action: str) -> None:
    """Log that a caller was denied an action. kvd limits the rate of all its warnings.

    `action` must not contain text from the caller, who could forge lines with it. Nor may it name a
    key, because readers of the log may not be allowed to see it.
    """
    log.warning("denied: %s tried to %s", caller_of(identity), action)


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule that allows `operations` on the keys in `spans` of some namespaces.

    `users` and `groups` hold ids, `principals` and `certificates` hold names. A caller must match
    one of them, unless all are None. With `trusts_claims`, the rule trusts an AUTH_SYS credential
    over TCP or UDP. `networks` restricts callers over TCP or UDP, and None allows every network.
    `allows_unix` allows callers on Unix sockets. If `namespaces` is None, the rule applies to all.
    """

    operations: frozenset[Operation]
    users: frozenset[int] | None = None
    groups: frozenset[int] | None = None
    principals: frozenset[str] | None = None
    certificates: frozenset[str] | None = None
    trusts_claims: bool = False
    allows_unix: bool = True
    networks: tuple[IPv4Network | IPv6Network, ...] | None = None
    namespaces: frozenset[bytes] | None = None
    spans: tuple[Bounds, ...] = ((b"", None),)

    def applies_to(self, caller: PolicySubject) -> bool:
        """Return whether the rule applies to this caller."""
        if caller.transport == "unix":
            if not self.allows_unix:
                return False
        elif self.networks is not None and not _is_within(caller.host, self.networks):
            return False
        conditions = (self.users, self.groups, self.principals, self.certificates)
        if all(condition is None for condition in conditions):
            return True
        subject = caller.certificate
        if "+" in subject and subject not in (self.certificates or ()):
            with suppress(ValueError):
                subject = normalize_subject(subject)  # the order within a group is arbitrary
        if caller.principal in (self.principals or ()) or subject in (self.certificates or ()):
            return True
        if not (caller.is_verified or (self.trusts_claims and caller.transport != "unix")):
            return False
        has_user = self.users is not None and caller.uid in self.users
        return has_user or (self.groups is not None and not self.groups.isdisjoint(caller.gids))


def _is_within(host: str, networks: Iterable[IPv4Network | IPv6Network]) -> bool:
    address = ip_address(host.partition("%")[0])
    mapped = getattr(address, "ipv4_mapped", None)
    return any((mapped or address) in network for network in networks)


EVERYTHING: Final = Rule(operations=frozenset(Operation))
"""The rule that lets everyone do everything."""


class Policy:
    """The rules of a cluster. The default policy allows everything to everyone.

    `source` is the TOML text of the rules, or "". `revision` is the revision that stored the
    policy, or 0 if the cluster has none. `accounts` maps names to hashed passwords. `problems`
    describes the subjects that can match no certificate. A file with one is refused, but a stored
    policy or an export may have them, and its other rules must stay in force.
    """

    def __init__(
        self,
        rules: Iterable[Rule] = (EVERYTHING,),
        source: str = "",
        revision: int = 0,
        accounts: Mapping[str, str] = MappingProxyType({}),
        problems: Sequence[str] = (),
    ) -> None:
        """Allow everything that any of `rules` allows."""
        self.accounts = accounts
        self.problems = problems
        self.source = source
        self.revision = revision
        self._rules = tuple(rules)
        self.is_open = any(rule == EVERYTHING for rule in self._rules)
        """True if everyone may do everything."""
        self._rules_by_identity: dict[Identity, tuple[Rule, ...]] = {}
        self._ranges: dict[tuple[Identity, Operation, bytes | None], AllowedRanges] = {}
        self._ranges_by_rules = WeakValueDictionary[tuple[int, ...], AllowedRanges]()

    def authorize(
        self,
        identity: Identity,
        operation: Operation,
        namespace: bytes | None = b"",
        keys: kv.kv_key_range | None = None,
    ) -> None:
        """Raise `RequestError` unless the caller may do this.

        The code is KV_DENIED, or KV_INVALID for an invalid range.

        A single rule must allow all of `keys`. A rule that allows a key also allows the lock of the
        same name. A `namespace` of None means these keys in every namespace.
        """
        if not self._allows(identity, operation, namespace, keys):
            caller = caller_of(identity)
            advice = _DEFAULT_USER_ADVICE if caller.principal == DEFAULT_USER else ""
            raise RequestError(
                kv.KV_DENIED,
                f"the cluster's policy does not let {caller} {_describe(operation, keys)}"
                f"{' in every namespace' if namespace is None else ''}{advice}",
                kv.KV_REASON_ANONYMOUS if caller.is_anonymous else kv.KV_REASON_POLICY,
            )

    def enforce(
        self,
        identity: Identity,
        operation: Operation,
        namespace: bytes | None,
        keys: kv.kv_key_range | None,
    ) -> None:
        """Do as `authorize` does, and log a denial.

        Health checks and requests for the status are exempt, because clients make them on their
        own, and go on without an answer.
        """
        try:
            self.authorize(identity, operation, namespace, keys)
        except RequestError as error:
            is_routine = operation is Operation.STATUS or (operation, keys) == HEALTH_CHECK
            if error.code == kv.KV_DENIED and not is_routine:
                log_denial(identity, _ACTIONS[operation] + ("" if keys is None else " keys"))
            raise

    def allows_anything(self, identity: Identity) -> bool:
        """Return whether any rule applies to the caller."""
        return self.is_open or bool(self._rules_for(identity))

    def may_read(self, identity: Identity, namespace: bytes, key: bytes) -> bool:
        """Return whether the caller may read a key."""
        keys = kv.kv_key_range(kind=kv.KV_SINGLE, key=key, end=b"")
        return self._allows(identity, Operation.READ, namespace, keys)

    def allowed_ranges(
        self, identity: Identity, operation: Operation, namespace: bytes | None
    ) -> AllowedRanges:
        """Return the keys on which the caller may do this, without the locks named after them."""
        if (ranges := self._ranges.get((identity, operation, namespace))) is None:
            if len(self._ranges) >= MAX_CACHED:
                self._ranges.clear()
            rules = [
                rule
                for rule in self._rules_for(identity)
                if operation in rule.operations
                and (rule.namespaces is None or namespace in rule.namespaces)
            ]
            ranges = self._ranges[identity, operation, namespace] = self._ranges_of(rules)
        return ranges

    def _ranges_of(self, rules: Sequence[Rule]) -> AllowedRanges:
        """Return the ranges of these rules. They can be large, so callers share them."""
        key = tuple(map(id, rules))
        if (ranges := self._ranges_by_rules.get(key)) is None:
            spans = (span for rule in rules for span in rule.spans)
            ranges = self._ranges_by_rules[key] = AllowedRanges(spans)
        return ranges

    def _allows(
        self,
        identity: Identity,
        operation: Operation,
        namespace: bytes | None,
        keys: kv.kv_key_range | None,
    ) -> bool:
        if self.is_open:
            return True
        if keys is None:
            return any(operation in rule.operations for rule in self._rules_for(identity))
        span, ranges = bounds(keys), self.allowed_ranges(identity, operation, namespace)
        if ranges.includes(*span):
            return True
        names = lock_names(span)  # if these are lock keys, the rules for their names apply, too
        return names is not None and ranges.includes(*names)

    def rule_set(self, identity: Identity) -> bytes:
        """Return one bit for each rule, set if it applies to the caller, in at least one byte."""
        own_rules = set(self._rules_for(identity))
        bits = sum(1 << i for i, rule in enumerate(self._rules) if rule in own_rules)
        return bits.to_bytes(len(self._rules) // 8 + 1)

    def rules_in(self, rule_set: bytes) -> list[Rule]:
        """Return the rules whose bits are set."""
        bits = int.from_bytes(rule_set)
        return [rule for i, rule in enumerate(self._rules) if bits >> i & 1]

    def _rules_for(self, identity: Identity) -> tuple[Rule, ...]:
        """Select the rules that apply to a caller, and cache them."""
        if (rules := self._rules_by_identity.get(identity)) is not None:
            return rules
        caller = caller_of(identity)
        rules = tuple(rule for rule in self._rules if rule.applies_to(caller))
        if isinstance(identity, AccountIdentity) and (
            self.accounts.get(identity.principal) != identity.password_hash
        ):
            rules = ()  # the password has changed since the login
        if len(self._rules_by_identity) >= MAX_CACHED:
            self._rules_by_identity.clear()
        self._rules_by_identity[identity] = rules
        return rules


_ACTIONS: Final = {
    Operation.READ: "read",
    Operation.WRITE: "write",
    Operation.LEASE: "use leases",
    Operation.COMPACT: "compact",
    Operation.STATUS: "read the status",
}


def _describe(operation: Operation, keys: kv.kv_key_range | None) -> str:
    action = _ACTIONS[operation]
    if keys is None:
        return action
    if keys.kind == kv.KV_SINGLE:
        return f"{action} the key {quote_key(keys.key)}"
    if keys.kind == kv.KV_PREFIX:
        return f"{action} all keys that begin with {quote_key(keys.key)}"
    end = quote_key(keys.end) if keys.end else "the end"
    return f"{action} the keys from {quote_key(keys.key)} to {end}"


class PolicyError(Exception):
    """A policy file cannot be read, or has an invalid rule."""


def policy_of(item: kv.kv_item) -> Policy:
    """Return the policy that the cluster stores in `item`.

    If this node cannot parse it, the result allows nothing, so that only operators have access.
    """
    text = item.value.decode(errors="replace")
    unknown: set[str] = set()
    try:
        policy = parse_policy(text, item.mod_revision, unknown)
    except ValueError as error:
        log.error(  # noqa: TRY400 (the message is sufficient)
            "only operators are served: this node cannot read the policy of revision %d: %s",
            item.mod_revision,
            error,
        )
        return Policy(rules=(), source=text, revision=item.mod_revision)
    if unknown:
        log.warning("the policy names a %s, which this host does not have", ", a ".join(unknown))
    if policy.problems:
        log.warning("some certificates match nobody: %s", "; ".join(policy.problems))
    return policy


def read_policy(path: Path) -> Policy:
    """Read a policy from a file. Raises `PolicyError`."""
    try:
        with path.open("rb") as file:
            policy = parse_policy(decode_text(read_limited(file, admin.ADMIN_POLICY_MAX)))
    except OSError as error:
        raise PolicyError(f"cannot read the policy {path}: {error.strerror or error}") from error
    except ValueError as error:
        raise PolicyError(f"{path}: {error}") from error
    if len(policy.source.encode()) > admin.ADMIN_POLICY_MAX:  # which may be longer than the file
        raise PolicyError(f"{path}: the policy has more than {admin.ADMIN_POLICY_MAX} bytes")
    if policy.problems:
        raise PolicyError(f"{path}: {policy.problems[0]}")
    return policy


def parse_policy(text: str, revision: int = 0, unknown: set[str] | None = None) -> Policy:
    """Parse a policy in TOML. Raises `ValueError`.

    This host resolves the names of users and groups. Names that it does not know match nobody, and
    are added to `unknown`, for instance as "user 'alice'".
    """
    tables = parse_toml(text)
    unknown_keys = tables.keys() - {"allow", "account"}
    if unknown_keys:
        names = ", ".join(sorted(unknown_keys))
        raise ValueError(f"unknown key {names!r}; write rules as [[allow]]")
    accounts: dict[str, str] = {}
    for number, table in enumerate(_tables(tables, "account"), 1):
        try:
            account = convert(table, _AccountTable)
            account.check(accounts)
        except ValueError as error:
            raise ValueError(f"account {number}: {error}") from None
        accounts[account.name] = account.password
    unknown_names = set() if unknown is None else unknown
    problems: list[str] = []
    rules = [
        _rule(number, rule, accounts, unknown_names, problems)
        for number, rule in enumerate(_tables(tables, "allow"), 1)
    ]
    return Policy(rules, mark_stray_bytes(text), revision, accounts, problems)


def _tables(document: dict[str, Any], name: str) -> list[dict[str, Any]]:
    """Return all tables with this name. Raises `ValueError`."""
    tables = document.get(name, [])
    if not (isinstance(tables, list) and all(isinstance(table, dict) for table in tables)):
        raise ValueError(f"write [[{name}]], with two brackets, before each entry")
    if len(tables) > MAX_RULES:
        raise ValueError(f"{len(tables)} tables [[{name}]]; at most {MAX_RULES} are allowed")
    return tables


type _Set[Element] = Annotated[frozenset[Element], Meta(min_length=1)]
_Name = Annotated[str, Meta(min_length=1)]
_Number = Annotated[int, Meta(ge=0, lt=1 << 32)]
_Key = str | Base64


class _AccountTable(Struct, forbid_unknown_fields=True):
    """The fields of an [[account]] in TOML."""

    name: str
    password: str

    def check(self, accounts: Mapping[str, str]) -> None:
        """Raise `ValueError` for a duplicate or invalid name, or a plaintext password."""
        if self.name in accounts:
            raise ValueError(f"{self.name!r} is defined twice; remove one")
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", self.name):
            raise ValueError(f"name {self.name!r}: use up to 64 letters, digits, '.', '_' and '-'")
        if not re.fullmatch(r"scrypt:[A-Za-z0-9+/]{22}==:[A-Za-z0-9+/]{43}=", self.password):
            raise ValueError("the password is not hashed; run `kvctl policy password`")


class _RuleTable(Struct, forbid_unknown_fields=True, kw_only=True):
    """The fields of an [[allow]] in TOML."""

    operations: _Set[str]
    users: _Set[_Name | _Number] | None = None
    groups: _Set[_Name | _Number] | None = None
    principals: _Set[_Name] | None = None
    certificates: _Set[_Name] | None = None
    accounts: _Set[_Name] | None = None
    claims: bool = False
    origins: _Set[str] | None = field(default=None, name="from")
    namespaces: _Set[_Key] | None = None
    keys: _Set[_Key] = frozenset()
    prefixes: _Set[_Key] = frozenset()

    def check(self, accounts: Mapping[str, str]) -> None:
        """Raise `ValueError` for unknown names, and for fields that contradict each other."""
        for name in self.operations.difference(Operation):
            raise ValueError(f"unknown operation {name!r}; use {', '.join(Operation)}")
        for name in self.principals or ():
            if "@" not in name:
                raise ValueError(f"principals: {name!r} has no realm; write {name}@REALM")
        for name in self.accounts or ():
            if name not in accounts:
                raise ValueError(f"accounts: {name!r} is unknown; add it as [[account]]")
        if self.claims and self.users is None and self.groups is None:
            raise ValueError("claims = true needs users or groups; add one of them")
        if "" in self.keys:
            raise ValueError("keys: a key must have at least one byte")
        if (self.keys or self.prefixes or self.namespaces) and not self.operations & ON_KEYS:
            raise ValueError("the rule has keys, but no operation on keys; add read or write")


def _rule(
    number: int,
    table: dict[str, Any],
    accounts: Mapping[str, str],
    unknown: set[str],
    problems: list[str],
) -> Rule:
    try:
        fields = convert(table, _RuleTable)
        fields.check(accounts)
        spans: list[Bounds] = [(key, key + b"\0") for key in map(_bytes, fields.keys)]
        spans += [(prefix, prefix_end(prefix)) for prefix in map(_bytes, fields.prefixes)]
        origins, namespaces = fields.origins, fields.namespaces
        subjects = set(fields.certificates or ())  # what a node reports always matches
        for subject in sorted(subjects):
            try:
                subjects.add(normalize_subject(subject))
            except ValueError as error:
                problems.append(f"rule {number}: certificates: {error}")
        return Rule(
            operations=frozenset(map(Operation, fields.operations)),
            users=_ids("user", fields.users, unknown),
            groups=_ids("group", fields.groups, unknown),
            # The names of accounts have no realm, so they cannot equal a Kerberos principal.
            principals=(fields.principals or frozenset()) | (fields.accounts or frozenset())
            or None,
            certificates=fields.certificates and frozenset(subjects),
            trusts_claims=fields.claims,
            allows_unix=origins is None or "unix" in origins,
            networks=None if origins is None else tuple(map(ip_network, origins - {"unix"})),
            namespaces=None if namespaces is None else frozenset(map(_bytes, namespaces)),
            spans=tuple(spans) or ((b"", None),),
        )
    except ValueError as error:
        raise ValueError(f"rule {number}: {error}") from None


def _ids(kind: str, names: frozenset[str | int] | None, unknown: set[str]) -> frozenset[int] | None:
    """Return the ids of users or groups. Add names that this host does not know to `unknown`."""
    if names is None:
        return None
    ids = {name for name in names if isinstance(name, int)}
    for name in names:
        if isinstance(name, str):
            try:
                ids.add(look_up_id(kind, name))
            except KeyError:
                unknown.add(f"{kind} {name!r}")
    return frozenset(ids)


def look_up_id(kind: str, name: str) -> int:
    """Return the id of a "user" or a "group" of this host. Raises `KeyError`."""
    import grp  # Windows has neither, but kvctl runs there and parses policies
    import pwd

    return pwd.getpwnam(name).pw_uid if kind == "user" else grp.getgrnam(name).gr_gid


def _bytes(value: _Key) -> bytes:
    """Return the bytes of a key given as text or as `{ base64 = "..." }` (see docs/rpc/json.md)."""
    key = bytes_of(value)
    if len(key) > kv.KV_KEY_MAX:
        raise ValueError(
            f"{len(key)} bytes are too long for a key; at most {kv.KV_KEY_MAX} are allowed"
        )
    return key
