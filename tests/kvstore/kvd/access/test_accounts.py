"""Account logins and tokens, tested with a fake clock."""

import asyncio
import threading

import pytest

from kvstore.kvd.access import accounts
from kvstore.kvd.access.accounts import (
    TOKEN_SECONDS,
    Authenticator,
    TooManyLoginsError,
    hash_password,
)
from kvstore.kvd.access.policy import ALL_KEYS, Operation, parse_policy
from kvstore.kvd.mvcc.command_results import RequestError
from rpcgen_py.runtime.programs.context import Peer
from tests.kvstore.kvd.access.accounts import ACCOUNTS, Clock

KEY = bytes(32)
PEER = Peer("tcp", "10.1.2.3", 5000)
HOST, OTHER_HOST = "10.1.2.3", "10.9.9.9"


async def token_of(name: str = "app", password: str = "secret", key: bytes = KEY) -> str:  # noqa: S107
    token = await Authenticator(key, Clock()).authenticate(name, password, HOST, ACCOUNTS)
    assert token is not None
    return token


@pytest.mark.parametrize(("name", "password"), [("app", "secret"), ("a.b-c_d", "sécret")])
async def test_every_node_accepts_a_token(name: str, password: str) -> None:
    token = await token_of(name, password)
    identity = Authenticator(KEY, Clock()).identify(token, PEER, ACCOUNTS)
    assert identity is not None
    assert (identity.principal, identity.peer) == (name, PEER)


async def test_stale_token_is_rejected() -> None:
    token = await token_of()
    clock = Clock()
    node = Authenticator(KEY, clock)
    assert node.identify(token, PEER, {}) is None
    assert node.identify(token, PEER, {"app": hash_password("secret")}) is None
    assert Authenticator(bytes(31) + b"\1", clock).identify(token, PEER, ACCOUNTS) is None
    clock.now += TOKEN_SECONDS
    assert node.identify(token, PEER, ACCOUNTS) is None


async def test_token_without_cluster_key_is_valid_only_at_its_node() -> None:
    assert Authenticator(b"", Clock()).identify(await token_of(key=b""), PEER, ACCOUNTS) is None


async def test_call_extends_token_at_its_node() -> None:
    token = await token_of()
    clock = Clock()
    node = Authenticator(KEY, clock)
    for _ in range(3):
        clock.now += TOKEN_SECONDS - 1
        assert node.identify(token, PEER, ACCOUNTS) is not None
    assert Authenticator(KEY, clock).identify(token, PEER, ACCOUNTS) is None
    assert node.identify(token, PEER, {"app": hash_password("secret")}) is None
    clock.now += TOKEN_SECONDS
    for _ in range(2):  # a rejected call extends nothing
        assert node.identify(token, PEER, ACCOUNTS) is None


async def test_node_forgets_least_recently_used_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "MAX_TOKENS", 2)
    clock = Clock()
    node = Authenticator(KEY, clock)
    tokens = []
    for _ in range(3):
        clock.now += 1
        tokens.append(str(await node.authenticate("app", "secret", HOST, ACCOUNTS)))
    clock.now += TOKEN_SECONDS / 2
    for i in (0, 1, 0, 2):
        node.identify(tokens[i], PEER, ACCOUNTS)
    clock.now += TOKEN_SECONDS - 1
    assert [bool(node.identify(token, PEER, ACCOUNTS)) for token in tokens] == [True, False, True]


async def test_forged_token_is_rejected() -> None:
    token = await token_of()
    name, expiry, signature = token.split(".")
    node = Authenticator(KEY, Clock())
    for forged_token in (
        "",
        ".",
        "..",
        "nonsense",
        "é.1.2",
        name,
        f"{name}.{expiry}",
        f"{name}.{expiry}.",
        f"{name}.{int(expiry) + 1}.{signature}",
        f"a.b-c_d.{expiry}.{signature}",
        f"{token}.",
        f" {token}",
        token.upper(),
    ):
        assert node.identify(forged_token, PEER, ACCOUNTS) is None, forged_token


@pytest.fixture
def hashed_passwords(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the passwords that nodes hash. A new wrong one blocks its host for an hour."""
    passwords = []

    def hash_quickly(password: str, _salt: bytes) -> str:
        passwords.append(password)
        return ACCOUNTS["app"] if password == "secret" else ""  # noqa: S105

    monkeypatch.setattr(accounts, "hash_password", hash_quickly)
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 3600)
    monkeypatch.setattr(accounts, "LOGIN_TIMEOUT", 50)
    return passwords


@pytest.mark.usefixtures("hashed_passwords")
@pytest.mark.parametrize(
    ("host", "same_host", "other_host"),
    [
        (HOST, f"::ffff:{HOST}", OTHER_HOST),
        ("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"),
        ("127.0.0.1", "127.9.9.9", HOST),
        ("::1", "", HOST),  # "": a Unix socket
    ],
)
async def test_new_wrong_password_delays_only_its_host(
    monkeypatch: pytest.MonkeyPatch, host: str, same_host: str, other_host: str
) -> None:
    node = Authenticator(KEY, Clock())
    assert await node.authenticate("app", "secret", host, ACCOUNTS)
    assert await node.authenticate("app", "wrong", host, ACCOUNTS) is None
    assert await node.authenticate("app", "secret", other_host, ACCOUNTS)
    monkeypatch.setattr(accounts, "LOGIN_TIMEOUT", 0.01)
    for password in ("guess", "secret"):  # a quick answer would reveal the right one
        with pytest.raises(TooManyLoginsError):
            await node.authenticate("app", password, same_host, ACCOUNTS)


@pytest.mark.parametrize("name", ["app", "unknown"])
async def test_repeated_wrong_password_delays_nobody(
    monkeypatch: pytest.MonkeyPatch, hashed_passwords: list[str], name: str
) -> None:
    node = Authenticator(KEY, Clock())
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 0)
    logins = [node.authenticate(name, "old", HOST, ACCOUNTS) for _ in range(8)]
    assert not any(await asyncio.gather(*logins))
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 3600)
    assert await node.authenticate(name, "old", HOST, ACCOUNTS) is None
    assert await node.authenticate("app", "secret", HOST, ACCOUNTS)
    assert hashed_passwords == ["old", "secret"]


async def test_equal_logins_are_hashed_once(hashed_passwords: list[str]) -> None:
    node = Authenticator(KEY, Clock())
    logins = [node.authenticate("app", "secret", f"10.0.0.{i % 20}", ACCOUNTS) for i in range(200)]
    assert all(await asyncio.gather(*logins))
    assert hashed_passwords == ["secret"]


async def test_verdicts_end_with_the_password() -> None:
    node = Authenticator(KEY, Clock())
    new_accounts = {"app": ACCOUNTS["a.b-c_d"]}
    assert await node.authenticate("app", "secret", HOST, ACCOUNTS)
    assert await node.authenticate("app", "secret", OTHER_HOST, new_accounts) is None


async def test_node_forgets_oldest_wrong_password(
    monkeypatch: pytest.MonkeyPatch, hashed_passwords: list[str]
) -> None:
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 0)
    monkeypatch.setattr(accounts, "MAX_VERDICTS", 2)
    node = Authenticator(KEY, Clock())
    for password in "abcba":
        await node.authenticate("app", password, HOST, ACCOUNTS)
    assert hashed_passwords == [*"abca"]


async def test_long_password_is_not_hashed(hashed_passwords: list[str]) -> None:
    node = Authenticator(KEY, Clock())
    assert await node.authenticate("app", "x" * (6 << 20), HOST, ACCOUNTS) is None
    assert hashed_passwords == []


@pytest.mark.usefixtures("hashed_passwords")
async def test_waiting_logins_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "MAX_LOGINS", 4)
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 1000)
    node = Authenticator(KEY, Clock())
    for host in (HOST, OTHER_HOST):
        assert await node.authenticate("app", "wrong", host, ACCOUNTS) is None
    for _ in range(2):  # the second round shows that the slots become free again
        logins = [
            asyncio.create_task(node.authenticate("app", "secret", host, ACCOUNTS))
            for host in [HOST] * 5 + [OTHER_HOST] * 3
        ]
        await asyncio.sleep(0)
        assert await node.authenticate("app", "secret", "192.0.2.99", ACCOUNTS)  # it has its share
        for login in logins:
            login.cancel()
        results = await asyncio.gather(*logins, return_exceptions=True)
        is_rejected = [isinstance(result, TooManyLoginsError) for result in results]
        assert is_rejected == [False] * 4 + [True] + [False] * 2 + [True]


async def test_disconnecting_does_not_speed_up_guessing() -> None:
    node = Authenticator(KEY, Clock())
    guess = asyncio.create_task(node.authenticate("app", "wrong", HOST, ACCOUNTS))
    await asyncio.sleep(0)
    guess.cancel()
    next_guess = asyncio.create_task(node.authenticate("app", "secret", HOST, ACCOUNTS))
    assert await node.authenticate("app", "secret", OTHER_HOST, ACCOUNTS)
    assert not next_guess.done()
    assert await next_guess


@pytest.mark.usefixtures("hashed_passwords")
async def test_abandoned_guess_delays_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    node, may_finish = Authenticator(KEY, Clock()), threading.Event()
    assert await node.authenticate("app", "secret", OTHER_HOST, ACCOUNTS)
    monkeypatch.setattr(accounts, "hash_password", lambda *_: str(may_finish.wait()))
    guess = asyncio.create_task(node.authenticate("app", "wrong", HOST, ACCOUNTS))
    await asyncio.sleep(0)
    guess.cancel()
    await asyncio.wait((guess,))
    may_finish.set()
    monkeypatch.setattr(accounts, "LOGIN_TIMEOUT", 0.01)
    with pytest.raises(TooManyLoginsError):
        await node.authenticate("app", "secret", HOST, ACCOUNTS)


async def test_wrong_password_that_waited_behind_itself_is_wrong(
    monkeypatch: pytest.MonkeyPatch, hashed_passwords: list[str]
) -> None:
    """The first guess holds the queue until both copies of the second are in it."""
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 0)
    node = Authenticator(KEY, Clock())
    logins = [node.authenticate("app", password, HOST, ACCOUNTS) for password in "abb"]
    assert await asyncio.gather(*logins) == [None] * 3
    assert hashed_passwords == [*"ab"]


async def test_each_unknown_name_is_a_new_guess(
    monkeypatch: pytest.MonkeyPatch, hashed_passwords: list[str]
) -> None:
    """Otherwise a quick answer would reveal that an account does not exist."""
    monkeypatch.setattr(accounts, "GUESS_INTERVAL", 0)
    node = Authenticator(KEY, Clock())
    for name in "unknown", "other":
        assert await node.authenticate(name, "wrong", HOST, ACCOUNTS) is None
    assert hashed_passwords == ["wrong"] * 2


async def test_new_password_revokes_earlier_logins() -> None:
    rule = '[[allow]]\naccounts = ["app"]\noperations = ["read"]\n'
    account = '[[account]]\nname = "app"\npassword = "{}"\n' + rule
    caller = Authenticator(KEY, Clock()).identify(await token_of(), PEER, ACCOUNTS)
    assert caller is not None
    policy = parse_policy(account.format(ACCOUNTS["app"]))
    policy.authorize(caller, Operation.READ, b"", ALL_KEYS)
    everyone = '[[allow]]\noperations = ["read"]\n'
    for text in (account.format(hash_password("secret")) + everyone, everyone):
        with pytest.raises(RequestError, match="does not let app from"):
            parse_policy(text).authorize(caller, Operation.READ, b"", ALL_KEYS)
