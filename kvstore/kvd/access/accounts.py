"""Service accounts: a program logs in with a name and password, and gets a token.

The cluster's policy has the names and the hashed passwords. A token is `NAME.EXPIRY.HMAC`. The HMAC
covers the hashed password, and its key is the cluster key, which all nodes have. So every node
accepts a new token, and changing the password invalidates it. Each call extends the token, but
only at the node that gets the call, and only in its memory.
"""

import asyncio
import hmac
import secrets
import time
from base64 import b64decode, b64encode
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from hashlib import scrypt
from typing import Final
from weakref import WeakValueDictionary

from msgspec import Struct

from _sunrpc_stdlib.pickling import PicklableError
from kvstore.kvd.access.policy import AccountIdentity, host_group
from rpcgen_py import Peer

TOKEN_SECONDS: Final = 3600
"""Seconds for which a token stays valid after the login, and after each call."""

MAX_TOKENS: Final = 50_000
"""Maximum number of tokens that a node extends. It forgets the one that was unused the longest."""

MIN_PASSWORD_LENGTH: Final = 8
MAX_PASSWORD_LENGTH: Final = 1024
"""Limits on the characters of a new password. A longer one is wrong without being checked."""

GUESS_INTERVAL: Final = 1.0
"""Delay in seconds after a new wrong password before the next login from that host is checked."""

LOGIN_TIMEOUT: Final = 5.0
"""Maximum number of seconds that a login takes, including its wait for others."""

MAX_LOGINS: Final = 2048
"""Maximum number of logins in progress. A full node accepts more only from hosts that have less
than an equal share, so guessers cannot shut out other hosts."""

MAX_VERDICTS: Final = 10_000
"""Maximum number of right passwords, and of wrong ones, that a node remembers."""


class TooManyLoginsError(PicklableError):
    """A password was not checked, because too many logins were ahead of it."""

    def __init__(self) -> None:
        super().__init__(
            "too many logins are waiting, perhaps behind wrong passwords from this host; try again"
        )


def hash_password(password: str, salt: bytes | None = None) -> str:
    """Return a password as the policy stores it. Hashing takes about 50 ms and 16 MiB."""
    salt = secrets.token_bytes(16) if salt is None else salt
    secret = password.encode(errors="surrogateescape")
    password_hash = scrypt(secret, salt=salt, n=1 << 14, r=8, p=1, dklen=32)
    return f"scrypt:{b64encode(salt).decode()}:{b64encode(password_hash).decode()}"


_NO_PASSWORD: Final = f"scrypt:{b64encode(bytes(16)).decode()}:"
"""The hash for unknown accounts. No password matches it, but checking one takes as long as for a
known account. So timing does not reveal which accounts exist."""


def _is_correct(password: str, password_hash: str) -> bool:
    _, salt, _ = password_hash.split(":")
    return hmac.compare_digest(hash_password(password, b64decode(salt)), password_hash)


def _remember(digests: dict[bytes, None], digest: bytes) -> None:
    digests[digest] = None
    if len(digests) > MAX_VERDICTS:
        del digests[next(iter(digests))]  # the oldest


class _PasswordChecker:
    """Checks passwords, and lets each host try only one new wrong password a second.

    The logins of a host wait in one queue. A password that this host has already got wrong skips
    the queue, and delays nobody. A password that is known to be right needs no hashing, but it must
    not skip the queue: an attacker could send many guesses, and see which one returns first.
    """

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)  # for the digests, which stand for the passwords
        self._hashing = ThreadPoolExecutor(1, "passwords")  # limits the load to one CPU
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._login_count = 0
        self._login_counts: Counter[str] = Counter()  # by host
        self._right_digests: dict[bytes, None] = {}  # only the hashing thread changes it
        self._wrong_digests: dict[bytes, None] = {}  # each followed by its host

    async def check(self, name: str, password: str, password_hash: str, host: str) -> bool:
        """Return whether a password matches the hash. Raises `TooManyLoginsError`."""
        if max(len(name), len(password)) > MAX_PASSWORD_LENGTH:
            return False
        digest = hmac.digest(self._key, ascii((name, password, password_hash)).encode(), "sha256")
        host = host_group(host)
        if digest + host.encode() in self._wrong_digests:
            return False
        counts = self._login_counts
        if self._login_count >= MAX_LOGINS and counts[host] * len(counts) >= MAX_LOGINS:
            raise TooManyLoginsError
        self._login_count += 1
        self._login_counts[host] += 1
        try:
            async with asyncio.timeout(LOGIN_TIMEOUT):
                return await self._check_in_turn(digest, password, password_hash, host)
        except TimeoutError:
            raise TooManyLoginsError from None
        finally:
            self._login_count -= 1
            self._login_counts[host] -= 1
            if not self._login_counts[host]:
                del self._login_counts[host]

    async def _check_in_turn(
        self, digest: bytes, password: str, password_hash: str, host: str
    ) -> bool:
        loop = asyncio.get_running_loop()
        queue = self._queues.setdefault(host, asyncio.Lock())
        await queue.acquire()
        wrong_digest = digest + host.encode()
        if digest in self._right_digests or wrong_digest in self._wrong_digests:
            queue.release()
            return wrong_digest not in self._wrong_digests
        is_right = False
        try:
            is_right = await loop.run_in_executor(
                self._hashing, self._hash_once, digest, password, password_hash
            )
        finally:  # also if the client disconnects, so that it cannot avoid the wait
            loop.call_later(0.0 if is_right else GUESS_INTERVAL, queue.release)
        if not is_right:
            _remember(self._wrong_digests, wrong_digest)
        return is_right

    def _hash_once(self, digest: bytes, password: str, password_hash: str) -> bool:
        """Return whether a password is right. Another host may have shown that meanwhile."""
        if digest not in self._right_digests and _is_correct(password, password_hash):
            _remember(self._right_digests, digest)
        return digest in self._right_digests


class _TokenRecord(Struct):
    """The account of a token, and the time at which the token ends at this node."""

    name: str
    password_hash: str
    expiry: float


class Authenticator:
    """Checks passwords and tokens, and creates tokens.

    `key` is the cluster key. If it is empty, a random key is used, and only this object
    accepts the tokens. `clock` returns Unix time in seconds.
    """

    def __init__(self, key: bytes, clock: Callable[[], float] = time.time) -> None:
        self._key = key or secrets.token_bytes(32)
        self._clock = clock
        self._passwords = _PasswordChecker()
        self._used_tokens: OrderedDict[str, _TokenRecord] = OrderedDict()
        """The tokens that this node has verified, in the order of their last calls."""

    async def authenticate(
        self, name: str, password: str, host: str, accounts: Mapping[str, str]
    ) -> str | None:
        """Return a token, or None if the name or the password is wrong.

        Raises `TooManyLoginsError`.
        """
        password_hash = accounts.get(name, _NO_PASSWORD)
        if not await self._passwords.check(name, password, password_hash, host):
            return None
        return self._sign(f"{name}.{int(self._clock()) + TOKEN_SECONDS}", password_hash)

    def identify(
        self, token: str, peer: Peer, accounts: Mapping[str, str]
    ) -> AccountIdentity | None:
        """Return the account of a token, and extend the token. Return None if it is not valid."""
        tokens = self._used_tokens
        record = tokens.get(token) or self._verify(token, accounts)
        now = self._clock()
        if (
            record is None
            or record.expiry <= now
            or accounts.get(record.name) != record.password_hash
        ):
            return None
        record.expiry = now + TOKEN_SECONDS
        tokens[token] = record
        tokens.move_to_end(token)
        if len(tokens) > MAX_TOKENS:
            tokens.popitem(last=False)
        # Flavor 0: the token proves who the caller is, not an RPC credential.
        return AccountIdentity(
            flavor=0,
            peer=peer,
            principal=record.name,
            password_hash=record.password_hash,
            token=token,
        )

    def _verify(self, token: str, accounts: Mapping[str, str]) -> _TokenRecord | None:
        """Return the content of a token, or None if its signature is wrong."""
        content = token.rpartition(".")[0]
        name, _, expiry = content.rpartition(".")
        password_hash = accounts.get(name, _NO_PASSWORD)
        signed_token = self._sign(content, password_hash)
        if not hmac.compare_digest(signed_token.encode(), token.encode()):
            return None
        return _TokenRecord(name, password_hash, int(expiry))

    def _sign(self, content: str, password_hash: str) -> str:
        signed_text = f"sunrpc-kv token {content} {password_hash}".encode()
        return f"{content}.{hmac.digest(self._key, signed_text, 'sha256').hex()}"
