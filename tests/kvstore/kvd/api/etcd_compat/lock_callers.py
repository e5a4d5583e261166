"""Callers that wait for a lock of etcd's API, and the queue that they form."""

import http.client
import json
from itertools import count
from typing import Any

from tests.kvstore.cluster import within
from tests.kvstore.kvd.api.etcd_compat.nodes import decode, encode, post

LEASE_IDS = count(0xA0)


def new_lease(port: int) -> int:
    return int(post(port, "lease/grant", encode({"ID": next(LEASE_IDS), "TTL": 600})).value["ID"])


def queue(port: int, name: bytes) -> list[bytes]:
    """Return the keys of a lock, the oldest first."""
    request = {"key": name + b"/", "range_end": name + b"0", "sort_target": "CREATE"}
    return [item["key"] for item in post(port, "kv/range", encode(request)).value.get("kvs", [])]


class Caller:
    """A JSON call of Lock, by default with a new lease. It returns once its key is in the queue."""

    def __init__(self, port: int, name: bytes, lease: int = 0) -> None:
        self.lease = lease or new_lease(port)
        self.key = b"%b/%x" % (name, self.lease)
        self._connection = http.client.HTTPConnection("localhost", port, timeout=60)
        body = encode({"name": name, "lease": self.lease})
        self._connection.request("POST", "/v3/lock/lock", body)
        assert within(60, lambda: self.key in queue(port, name))

    def response(self) -> Any:
        with self._connection.getresponse() as response:
            return decode(json.load(response))

    def close(self) -> None:
        self._connection.close()
