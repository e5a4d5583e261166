"""The stores that are compared, and the keys that they hold."""

import json
import ssl
import string
import time
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPSConnection
from random import Random
from typing import Any

import kvstore
from benchmarks.store.etcd_peer import etcdctl_variables
from rpcgen_py import TlsOptions

TXN_SIZE = 100
TTL = 3600
"""Seconds, so that no lease expires during another use."""
VALUE_SIZES = {"100 B": 100, "1 MB": 1_000_000}
_MAX_IDLE_TIME = 5
"""Seconds after which a connection is not reused, because the server may be closing it."""


def draw_text(random: Random, size: int) -> str:
    """Return `size` characters that need no quotes in a shell or in JSON."""
    return "".join(random.choices(string.ascii_letters + string.digits, k=size))


def draw_items(random: Random, prefix: str, count: int) -> dict[str, str]:
    """Return keys of various lengths in no order, with values of 100 bytes on average."""
    text = draw_text(random, 10_000)
    starts = (random.randrange(len(text) - 180) for _ in range(count))
    return {
        f"{prefix}{draw_text(random, random.randint(3, 12))}-{number}": (
            text[start : start + random.randint(20, 180)]
        )
        for number, start in enumerate(starts)
    }


def encode(text: str) -> str:
    """Return a key or a value as etcd's JSON API takes it."""
    return b64encode(text.encode()).decode()


@dataclass
class Store:
    """A running store. `endpoint` serves etcd's API, and `address` Sun RPC, unless it is etcd.

    `pids` has all processes that work for a call. `tls` has the certificates of clients.
    """

    endpoint: str
    pids: Sequence[int]
    address: str = ""
    tls: TlsOptions | None = None
    first_revisions: dict[str, int] = field(default_factory=dict)
    """By prefix, the revision at which `fill` began."""

    def __post_init__(self) -> None:
        self._connection = HTTPConnection(self.endpoint, timeout=60)
        if self.tls:
            context = ssl.create_default_context(cafile=self.tls.ca)
            context.load_cert_chain(self.tls.cert, self.tls.key)
            self._connection = HTTPSConnection(self.endpoint, timeout=60, context=context)
        self._last_use = time.monotonic()

    @property
    def variables(self) -> dict[str, str]:
        """The variables with which kvctl and etcdctl call this store."""
        variables = {"KVCTL_SERVER": self.address, "ETCDCTL_ENDPOINTS": self.endpoint}
        if tls := self.tls:
            variables |= {"KVCTL_TLS_CA": tls.ca, "KVCTL_TLS_CERT": tls.cert}
            variables |= {"KVCTL_TLS_KEY": tls.key} | etcdctl_variables(tls)
        return variables

    def post(self, path: str, **request: object) -> Any:
        """Call etcd's JSON API, and return the reply. Raises `OSError`."""
        if time.monotonic() - self._last_use > _MAX_IDLE_TIME:
            self._connection.close()
        self._last_use = time.monotonic()
        try:
            self._connection.request("POST", f"/v3/{path}", json.dumps(request).encode())
            response = self._connection.getresponse()
            body = response.read()
        except OSError:
            self._connection.close()  # so that the next call connects again
            raise
        if response.status != 200:
            raise OSError(f"{self.endpoint}: {body.decode()}")
        return json.loads(body)

    def put(self, key: str, value: str) -> int:
        """Write a key, and return the revision."""
        return int(self.post("kv/put", key=encode(key), value=encode(value))["header"]["revision"])

    def grant_lease(self) -> None:
        """Create a lease."""
        self.post("lease/grant", TTL=TTL)

    def fill(self, prefix: str, items: dict[str, str]) -> None:
        """Write the items, whose keys begin with `prefix`, in transactions."""
        pairs = list(items.items())
        for start in range(0, len(pairs), TXN_SIZE):
            revision = self._put_all(pairs[start : start + TXN_SIZE])
            self.first_revisions.setdefault(prefix, revision)

    def _put_all(self, pairs: list[tuple[str, str]]) -> int:
        puts = [{"request_put": {"key": encode(k), "value": encode(v)}} for k, v in pairs]
        return int(self.post("kv/txn", success=puts)["header"]["revision"])


class StoreOnEtcd(Store):
    """A node that keeps its data in etcd, and so doesn't serve etcd's API."""

    def __init__(self, client: kvstore.Store, pids: Sequence[int], address: str) -> None:
        super().__init__("", pids, address)
        self._client = client

    def put(self, key: str, value: str) -> int:
        return self._client.put(key, value).revision

    def grant_lease(self) -> None:
        self._client.lease_grant(TTL)

    def _put_all(self, pairs: list[tuple[str, str]]) -> int:
        transaction = self._client.txn()
        for key, value in pairs:
            transaction.then.put(key, value)
        return transaction.commit().revision
