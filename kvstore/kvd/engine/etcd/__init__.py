"""The engine that keeps the data in an existing etcd cluster.

A node is like a follower: it follows one watch of etcd, and each change leaves a receipt there.

    engine ─────► key_space        kv.x in etcd's terms, and its replies in terms of kv.x
       ├──► joined_gets            gets at the same time, in one transaction
       ├──► leases                 leases, and the rights of callers on their keys
       ├──► sessions               receipts, with which a repeated change is made only once
       ├──► counters               increments, which take turns on each key
       ├──► health                 etcd's leader, version, quota and alarms
       ├──► tenancy                the store's id, and what keeps it apart from others in etcd
       ├──► unused_leases          leases that end with their last key
       ├──► hot_keys               shared memory, which the feed keeps current
       ├──► watches                all watches of a node, from one watch of etcd (`change_feed`)
       ▼
    client ─────► pyqwest          gRPC calls to the first member that can answer
       ├──► connections            certificates, and why a connection has failed
       └──► errors                 what etcd's errors mean, and whether a retry is safe
"""

from typing import Final

from msgspec import Struct

from rpcgen_py import TlsOptions

STORE_ID_PREFIX: Final = b"sunrpc-kv store "
"""The text before the 32 hexadecimal digits of a store's id, by which a snapshot is searched."""


class EtcdOptions(Struct, frozen=True, kw_only=True):
    """Where the data is, and how to log in.

    - `endpoints`: the members' client addresses, each `HOST:PORT` or `[IPv6]:PORT`.
    - `prefix`: the prefix of all keys in etcd. It ends with a slash.
    - `tls`: the certificates, or None for no TLS. Its `required` and `anonymous` have no effect.
    - `user` and `password`: for a cluster with authentication.
    """

    endpoints: tuple[str, ...]
    prefix: str = "/kv/"
    tls: TlsOptions | None = None
    user: str = ""
    password: str = ""
