"""Random access policies, and what docs/operations/auth-kv.md says that they allow.

This model shares no code with the store's policy.
"""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

from kvstore._generated import kv

Span = tuple[bytes, bytes | None]
"""The first key, and the first key after the span; None for a span without an end."""

ALL_KEYS: Span = (b"", None)
LOCKS = b"__lock/"
NAMESPACES = (b"", b"n", b"n/x")
ACCOUNTS = ("x", "x.y")
USERS = (1000, 1001)
HOSTS = ("127.0.0.1", "127.0.0.2")

_OPERATIONS = ("read", "write", "lease", "compact", "status")
_LETTERS = (b"a", b"a", b"b", b"/", b"0", b"\0", b"\xff", b"~")


class Caller(NamedTuple):
    """A caller. `protocol` is "rpc", "grpc" or "json". It only claims to be `uid`."""

    protocol: str
    host: str
    account: str | None = None
    uid: int | None = None


def random_word(random: Random) -> bytes:
    return b"".join(random.choices(_LETTERS, k=random.choice((1, 1, 2, 2, 3))))


def key_span(key: bytes) -> Span:
    return key, key + b"\0"


def prefix_span(prefix: bytes) -> Span:
    stem = prefix.rstrip(b"\xff")
    return prefix, stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def span_of(keys: kv.kv_key_range) -> Span:
    if keys.kind == kv.KV_INTERVAL:
        return keys.key, keys.end or None
    return key_span(keys.key) if keys.kind == kv.KV_SINGLE else prefix_span(keys.key)


def is_inside(key: bytes, span: Span) -> bool:
    start, stop = span
    return start <= key and (stop is None or key < stop)


def random_rule(random: Random) -> dict[str, Any]:
    """Return the fields of an [[allow]]."""
    operations = set(random.sample(_OPERATIONS, random.randint(1, 4)))
    if random.random() < 0.6:
        operations |= {"read", "write", "lease"}
    rule: dict[str, Any] = {"operations": sorted(operations)}
    if random.random() < 0.4:
        rule["accounts"] = [random.choice(ACCOUNTS)]
    if random.random() < 0.4:
        rule |= {"users": [random.choice(USERS)], "claims": random.random() < 0.8}
    if random.random() < 0.2:
        rule["from"] = [random.choice((*HOSTS, "unix"))]
    if operations & {"read", "write"}:
        if random.random() < 0.4:
            rule["namespaces"] = random.sample(NAMESPACES, random.randint(1, 2))
        if random.random() < 0.4:
            rule["keys"] = [random_word(random), random_word(random)]
        if random.random() < 0.9:
            words = [random_word(random) for _ in range(random.randint(1, 3))]
            rule["prefixes"] = [word[: random.randint(1, 2)] for word in words]
    return rule


@dataclass(frozen=True)
class ModelPolicy:
    """The rules of a policy, and the hashed passwords of its accounts."""

    rules: list[dict[str, Any]]
    passwords: Mapping[str, str]

    def to_toml(self) -> str:
        lines = []
        for name, password in self.passwords.items():
            lines += ["[[account]]", f'name = "{name}"', f'password = "{password}"']
        for rule in self.rules:
            lines += ["[[allow]]", *(f"{k} = {_to_toml(v)}" for k, v in rule.items())]
        return "\n".join(lines)

    def rules_of(self, caller: Caller, operation: str) -> Iterator[dict[str, Any]]:
        """Yield the rules that allow a caller an operation."""
        for rule in self.rules:
            is_named = (
                rule.keys().isdisjoint({"accounts", "users"})
                or caller.account in rule.get("accounts", ())
                or (rule.get("claims") and caller.uid in rule["users"])
            )
            hosts = rule.get("from", HOSTS)
            if is_named and caller.host in hosts and operation in rule["operations"]:
                yield rule

    def spans(self, caller: Caller, operation: str, namespace: bytes) -> Iterator[Span]:
        """Yield the keys on which a caller may do an operation, except for those of locks."""
        for rule in self.rules_of(caller, operation):
            if namespace in rule.get("namespaces", NAMESPACES):
                keys, prefixes = rule.get("keys", ()), rule.get("prefixes", ())
                yield from [*map(key_span, keys), *map(prefix_span, prefixes)] or [ALL_KEYS]

    def allows_key(self, caller: Caller, operation: str, namespace: bytes, key: bytes) -> bool:
        names = [key]
        if key.startswith(LOCKS):
            names.append(key.removeprefix(LOCKS).partition(b"~")[0])
        spans = self.spans(caller, operation, namespace)
        return any(is_inside(name, span) for span in spans for name in names)

    def allows(
        self, caller: Caller, operation: str, namespace: bytes, span: Span | None
    ) -> bool | None:
        """Return whether a caller may do an operation. A `span` of None names no keys.

        Return None where the documentation does not say: for empty ranges, and ranges of locks.
        """
        if span is None:
            return any(self.rules_of(caller, operation))
        start, stop = span
        if span == key_span(start):
            return self.allows_key(caller, operation, namespace, start)
        if stop is not None and stop <= start:
            return None
        for first, end in self.spans(caller, operation, namespace):
            if first <= start and (end is None or (stop is not None and stop <= end)):
                return True
        return None if start.startswith(LOCKS) else False


def _to_toml(value: object) -> str:
    if isinstance(value, bytes):
        return f'{{base64 = "{b64encode(value).decode()}"}}'
    if isinstance(value, list):
        return f"[{', '.join(map(_to_toml, value))}]"
    return json.dumps(value)
