"""The four clients of the store behind one interface, and the operations that each one has."""

import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from kvstore import errors
from kvstore._generated import kv
from kvstore.client.calls.call_runner import clock
from kvstore.kvctl.base.exit_codes import exit_code_for
from rpcgen_py import TlsOptions
from tests.interop import c_store
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.cluster import ENVIRONMENT, ROOT, run
from tests.kvstore.contract.clients import names
from tests.support.processes.fork_server import FORKED_PYTHON

_LIBRARY = {
    "handle",
    "delete",
    "conditions",
    "increment",
    "list",
    "watch",
    "ttl",
    "register",
    "lock",
    "max_age",
    "large",
    "tls",
}

OPERATIONS: dict[str, set[str]] = {
    "blocking": _LIBRARY,
    "asyncio": _LIBRARY,
    "c": _LIBRARY,
    "kvctl": {"delete", "increment", "tls"},
}
"""Each client's operations besides get and put. A scenario skips a client that lacks one it needs.

A "handle" keeps state between calls, and "large" values don't fit on a command line. Range deletes
exist only in Python, and are tested in tests/kvstore/client.
"""

PATIENCE = 60.0
"""Seconds for anything that is expected to succeed, even on a busy machine."""


@dataclass(frozen=True)
class Options:
    """The options of a client. Without a `timeout`, it has `PATIENCE`."""

    timeout: float | None = None
    max_age: float = 0.0
    namespace: str | None = None
    user: str | None = None
    password: str | None = None
    tls: TlsOptions | None = None

    def as_variables(self) -> dict[str, str]:
        values = {"TIMEOUT": self.timeout, "NAMESPACE": self.namespace}
        values |= {"USER": self.user, "PASSWORD": self.password}
        if tls := self.tls:
            values |= {"TLS": "1", "TLS_CA": tls.ca, "TLS_CERT": tls.cert, "TLS_KEY": tls.key}
            values |= {"TLS_SERVER_NAME": tls.server_name}
        return {f"KVCTL_{name}": str(value) for name, value in values.items() if value}


class Entry(NamedTuple):
    """A key in a list, or a change in a watch. The value of a deleted key is None."""

    key: str
    value: str | None
    revision: int


class ClientError(Exception):
    """A failed call. `is_a` says whether the client reports it as it would a class of errors."""

    def __init__(
        self, text: str, is_a: Callable[[type[errors.KvError]], bool], *, may_have_happened: bool
    ) -> None:
        super().__init__(text)
        self.is_a, self.may_have_happened = is_a, may_have_happened


Poll = Callable[[float], list[Entry]]
"""A watch: it waits for some seconds, and returns the changes of whole revisions."""


class Held(NamedTuple):
    """An acquired lock."""

    key: str
    revision: int
    remaining: Callable[[], float]
    """Returns the seconds until the lock is lost, unless it is renewed."""
    keep: Callable[[], bool]
    """Does what a holder has to do as it works, and returns whether it still has the lock."""
    release: Callable[[], object]


class Client:
    """The operations, of which a subclass implements those in `OPERATIONS`.

    Keys and values are text, in which each character stands for a byte.
    """

    def get(self, key: str) -> str | None:
        raise NotImplementedError

    def put(self, key: str, value: str, *, ttl: float = 0, if_revision: int | None = None) -> int:
        """Return the write's revision, or 0 if the client doesn't tell."""
        raise NotImplementedError

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        raise NotImplementedError

    def increment(self, key: str, by: int = 1) -> int:
        raise NotImplementedError

    def items(self, prefix: str) -> list[Entry]:
        raise NotImplementedError

    def watch(self, prefix: str, *, after: int = 0) -> Poll:
        """Return a watch. Without the revision `after`, it begins at its first poll."""
        raise NotImplementedError

    def register(self, key: str, value: str, ttl: float) -> AbstractContextManager[object]:
        raise NotImplementedError

    def acquire(
        self, name: str, value: str = "", *, ttl: float = 600, wait: float = PATIENCE
    ) -> Held | None:
        """Return None if the lock is not free in time. A client holds one lock at most."""
        raise NotImplementedError

    def holder(self, name: str) -> Entry | None:
        """Return the key and the value of a lock's holder, with its fencing token."""
        raise NotImplementedError

    def check_health(self) -> None:
        """Ask any node for its status."""
        raise NotImplementedError


def encode(text: str) -> bytes:
    return text.encode("latin-1")


def decode(data: bytes) -> str:
    return data.decode("latin-1")


# ---------------------------------------------------------------------- Python


@contextmanager
def _converted_errors() -> Iterator[None]:
    try:
        yield
    except errors.KvError as error:
        cause = error
        assert not (cause.may_have_executed and isinstance(cause, OSError)), "it invites a retry"
        raise ClientError(
            str(error),
            lambda kind: isinstance(cause, kind),
            may_have_happened=error.may_have_executed,
        ) from error


class PythonClient(Client):
    def __init__(self, store: Any, options: Options) -> None:
        self._store, self._options = store, options
        self.releases = ExitStack()

    @_converted_errors()
    def get(self, key: str) -> str | None:
        item = self._store.get(encode(key), max_age=self._options.max_age)
        return None if item is None else decode(item.value)

    @_converted_errors()
    def put(self, key: str, value: str, *, ttl: float = 0, if_revision: int | None = None) -> int:
        condition = {} if if_revision is None else {"if_revision": if_revision}
        return int(
            self._store.put(encode(key), encode(value), ttl=ttl or None, **condition).revision
        )

    @_converted_errors()
    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        condition = {} if if_revision is None else {"if_revision": if_revision}
        return bool(self._store.delete(encode(key), **condition))

    @_converted_errors()
    def increment(self, key: str, by: int = 1) -> int:
        return int(self._store.increment(encode(key), by))

    @_converted_errors()
    def items(self, prefix: str) -> list[Entry]:
        items = self._store.range(prefix=encode(prefix))
        return [Entry(decode(item.key), decode(item.value), item.mod_revision) for item in items]

    def watch(self, prefix: str, *, after: int = 0) -> Poll:
        watch: Any = None

        @_converted_errors()
        def poll(wait: float) -> list[Entry]:
            nonlocal watch
            if watch is None:
                revision, timeout = after and after + 1, self._store.timeout
                watch = self._store.watch(prefix=encode(prefix), revision=revision, timeout=timeout)
            events = watch.poll(wait)
            while events and watch.revision <= events[-1].item.mod_revision:
                events += watch.poll(0)  # `revision` says that the transaction has more
            return [
                Entry(
                    decode(event.item.key),
                    decode(event.item.value) if event.kind == "put" else None,
                    event.item.mod_revision,
                )
                for event in events
            ]

        return poll

    def register(self, key: str, value: str, ttl: float) -> AbstractContextManager[object]:
        registration: AbstractContextManager[object] = self._store.register(key, value, ttl=ttl)
        return registration

    @_converted_errors()
    def acquire(
        self, name: str, value: str = "", *, ttl: float = 600, wait: float = PATIENCE
    ) -> Held | None:
        held = self._store.lock(encode(name), value=encode(value), ttl=ttl).acquire(timeout=wait)
        if held is None:
            return None
        self.releases.callback(held.release)
        remaining = held.keeper.remaining
        return Held(
            decode(held.key),
            held.revision,
            lambda: remaining(clock()),
            lambda: not held.lost,
            held.release,
        )

    @_converted_errors()
    def holder(self, name: str) -> Entry | None:
        item = self._store.election(encode(name)).leader()
        if item is None:
            return None
        return Entry(decode(item.key), decode(item.value), item.create_revision)

    @_converted_errors()
    def check_health(self) -> None:
        self._store.status()


_environment_lock = threading.Lock()


@contextmanager
def open_python(
    library: str, servers: str | None, options: Options, variables: dict[str, str]
) -> Iterator[Client]:
    arguments = {name: getattr(options, name) for name in ("namespace", "user", "password", "tls")}
    timeout = options.timeout or (None if "KVCTL_TIMEOUT" in variables else PATIENCE)
    with LIBRARIES[library]() as connect:
        # `patch.dict` would empty the environment for a moment, while other threads read it.
        with _environment_lock, pytest.MonkeyPatch.context() as patch, _converted_errors():
            for name, value in variables.items():
                patch.setenv(name, value)
            store = connect(servers, timeout=timeout, **arguments)
        client = PythonClient(store, options)
        with store, client.releases:
            yield client


# ---------------------------------------------------------------------- C

C_CODES: dict[type[errors.KvError], int] = {
    errors.CompactedError: kv.KV_COMPACTED,
    errors.ConflictError: c_store.KV_CONFLICT,
    errors.InvalidRequestError: kv.KV_INVALID,
    errors.NodeFailedError: kv.KV_FAILED,
    errors.NoSpaceError: kv.KV_NO_SPACE,
    errors.PermissionDeniedError: kv.KV_DENIED,
    errors.ProtocolError: c_store.KV_BAD_REPLY,
    errors.SessionExpiredError: kv.KV_SESSION_UNKNOWN,
    errors.SizeLimitError: kv.KV_TOO_LARGE,
    errors.TlsHandshakeError: kv.KV_DENIED,
    errors.UnavailableError: kv.KV_UNAVAILABLE,
    errors.UnsupportedError: kv.KV_UNSUPPORTED,
    errors.WrongClusterError: kv.KV_WRONG_CLUSTER,
}


class CClient(Client):
    def __init__(self, store: c_store.CStore) -> None:
        self._store = store

    def _call(self, command: str, *words: str | int, accept: int = kv.KV_OK) -> c_store.Result:
        result = self._store.call(command, *(encode(w) if isinstance(w, str) else w for w in words))
        if result.code not in {kv.KV_OK, accept}:
            raise ClientError(
                f"code {result.code}: {result.error}",
                lambda kind: C_CODES.get(kind) == result.code,
                may_have_happened=result.may_have_happened,
            )
        assert not result.may_have_happened
        return result

    def get(self, key: str) -> str | None:
        result = self._call("get", key, accept=kv.KV_NOT_FOUND)
        return None if result.code else decode(bytes.fromhex(result.output))

    def put(self, key: str, value: str, *, ttl: float = 0, if_revision: int | None = None) -> int:
        if if_revision is not None:
            return int(self._call("put-if", key, value, if_revision, int(ttl * 1000)).output)
        if ttl:
            return int(self._call("put-ttl", key, value, int(ttl * 1000)).output)
        return int(self._call("put", key, value).output)

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        if if_revision is not None:
            return not self._call("delete-if", key, if_revision).code
        return not self._call("delete", key, accept=kv.KV_NOT_FOUND).code

    def increment(self, key: str, by: int = 1) -> int:
        return int(self._call("increment", key, by).output)

    def items(self, prefix: str) -> list[Entry]:
        return self._entries(self._call("list", prefix))

    def watch(self, prefix: str, *, after: int = 0) -> Poll:
        self._call("watch-after", after)
        return lambda wait: self._entries(
            self._call("watch", prefix, c_store.KV_STORE_PREFIX, int(wait * 1000))
        )

    @staticmethod
    def _entries(result: c_store.Result) -> list[Entry]:
        return [
            Entry(decode(key), None if value is None else decode(value), revision)
            for key, value, revision in result.items
        ]

    @contextmanager
    def register(self, key: str, value: str, ttl: float) -> Iterator[None]:
        """Do what the header asks of a program: repeat the call, also after errors."""
        is_stopped = threading.Event()

        def renew() -> None:
            while not is_stopped.wait(ttl / 3):
                self._store.call("register", encode(key), encode(value), int(ttl * 1000))

        self._call("register", key, value, int(ttl * 1000))
        with ThreadPoolExecutor(1) as pool:
            renewals = pool.submit(renew)
            try:
                yield
            finally:
                is_stopped.set()
                renewals.result()
        self._call("unregister")

    def acquire(
        self, name: str, value: str = "", *, ttl: float = 600, wait: float = PATIENCE
    ) -> Held | None:
        times = int(ttl * 1000), int(wait * 1000)
        result = self._call("acquire", name, value, *times, accept=c_store.KV_LOCK_TIMEOUT)
        if result.code:
            return None
        revision, key = result.output.split()
        return Held(
            decode(bytes.fromhex(key)),
            int(revision),
            lambda: int(self._store.call("remaining").output) / 1000,
            lambda: self._store.call("renew").code != c_store.KV_LOCK_LOST,
            lambda: self._call("release", accept=c_store.KV_LOCK_LOST),
        )

    def holder(self, name: str) -> Entry | None:
        result = self._call("holder", name, accept=kv.KV_NOT_FOUND)
        if result.code:
            return None
        return self._entries(result)[0]._replace(revision=result.create_revisions[0])

    def check_health(self) -> None:
        self._call("status")


@contextmanager
def open_c(
    driver: Path, servers: str | None, options: Options, variables: dict[str, str]
) -> Iterator[Client]:
    timeout = options.timeout or (0 if "KVCTL_TIMEOUT" in variables else PATIENCE)
    fields = {"timeout_ms": int(timeout * 1000), "max_age_ms": int(options.max_age * 1000)}
    texts = {"name_space": options.namespace, "user": options.user, "password": options.password}
    if tls := options.tls:
        fields |= {"use_tls": 1}
        texts |= {
            f"tls_{name}": getattr(tls, name) for name in ("ca", "cert", "key", "server_name")
        }
    texts = {name: text for name, text in texts.items() if text}
    with c_store.connect(driver, servers, variables, **fields, **texts) as store:
        yield CClient(store)


# ---------------------------------------------------------------------- kvctl

KVCTL = f"""
import _socket, sys
from tests.kvstore.contract.clients.names import getaddrinfo
_socket.getaddrinfo = getaddrinfo
from kvstore.kvctl.base import arguments
arguments.DEFAULT_TIMEOUT = {PATIENCE}
sys.argv[0] = "kvctl"
from kvstore.kvctl.entry_point import kvctl
sys.exit(kvctl())
"""
"""kvctl with our resolver, and with more patience, because an option would bypass the shortcut."""


class Kvctl(Client):
    """`kvctl get`, `put`, `del` and `incr` with at most `--server`, so that they take the shortcut.

    Options become variables. The shortcut must notice those, and leave the call to the full client.
    """

    def __init__(self, servers: str | None, options: Options, variables: dict[str, str]) -> None:
        self._words = (FORKED_PYTHON, "-c", KVCTL, *([f"--server={servers}"] if servers else []))
        hosts = {names.VARIABLE: os.environ[names.VARIABLE]}
        self._environment = ENVIRONMENT | hosts | variables | options.as_variables()

    def _run(self, *words: str) -> str | None:
        result = run(*self._words, *map(encode, words), text=False, env=self._environment, cwd=ROOT)
        text = result.stderr.decode()
        if result.returncode == 1 and text.startswith("kvctl: no such key"):  # a hint may follow
            return None
        if result.returncode:
            may_have_happened = "may have happened" in text
            raise ClientError(
                f"exit code {result.returncode}: {text}",
                lambda kind: exit_code_for(kind("")) == result.returncode,
                may_have_happened=may_have_happened,
            )
        assert text == ""
        return decode(result.stdout).removesuffix("\n")

    def get(self, key: str) -> str | None:
        return self._run("get", "--", key)

    def put(self, key: str, value: str, *, ttl: float = 0, if_revision: int | None = None) -> int:
        assert (ttl, if_revision) == (0, None)
        assert str(self._run("put", "--", key, value)).startswith("OK")
        return 0

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        assert if_revision is None
        return {"0": False, "1": True}[str(self._run("del", "--", key))]

    def increment(self, key: str, by: int = 1) -> int:
        return int(self._run("incr", "--", key, *([] if by == 1 else [str(by)])))
