"""Random requests under random policies, compared with the model.

After each request, an operator reads the whole store. The runner checks that

- the request is allowed or denied as the model says,
- the caller may read each key that it gets, and write each key that changes,
- a request that fails changes nothing,
- gets, ranges and lists of leases return exactly what they should,
- open watches and tokens follow a new policy.
"""

import json
from collections import Counter
from contextlib import ExitStack, closing
from functools import cache
from random import Random
from typing import Any, NamedTuple

from kvstore._generated import kv
from kvstore.client.admin import prove_cluster_key
from kvstore.cluster_key import make_key
from kvstore.kvd.access.accounts import hash_password
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.changes import put_op, range_op, txn_op
from tests.kvstore.cluster import KEY_FILE, Kvd
from tests.kvstore.kvd.access.clients import (
    API_PROCEDURES,
    TIMEOUT,
    Answer,
    ApiClient,
    OpenWatch,
    RpcClient,
)
from tests.kvstore.kvd.access.model import (
    ACCOUNTS,
    HOSTS,
    LOCKS,
    NAMESPACES,
    USERS,
    Caller,
    ModelPolicy,
    is_inside,
    random_rule,
    random_word,
)
from tests.kvstore.kvd.access.requests import LEASES, Need, RandomRequests, Request, needs_of
from tests.kvstore.kvd.service.calls import Calls, arguments, header

REQUESTS_PER_POLICY = 60

_PASSWORDS = ("first password", "second password")
_hash_of = cache(hash_password)

State = dict[tuple[bytes, bytes], kv.kv_item]
"""All items, by namespace and key."""


class AccessError(Exception):
    """An answer or a change that the model forbids."""


class _Watcher(NamedTuple):
    """An open watch, and the number of the policy under which it has started."""

    caller: Caller
    watch: OpenWatch
    first_policy: int


class AccessRun:
    """A run against one node. With `http_port`, it also uses etcd's API."""

    def __init__(self, node: Kvd, http_port: int | None, seed: int) -> None:
        self.counts: Counter[tuple[str, str]] = Counter()
        """The number of requests, by protocol and outcome."""
        self._node = node
        self._random = Random(seed)  # noqa: S311
        self._stack = stack = ExitStack()
        connection = stack.enter_context(connect(f"tcp://{node.server}", timeout=TIMEOUT))
        assert prove_cluster_key(make_key(KEY_FILE), connection, "tcp", TIMEOUT)
        self._operator = Calls(kv.KV_V1, connection)
        self._callers = [Caller("rpc", host, uid=uid) for host in HOSTS for uid in (None, *USERS)]
        self._rpc_clients = {
            caller: stack.enter_context(closing(RpcClient(caller, node.port)))
            for caller in self._callers
        }
        self._passwords: dict[str, str] = {}
        if http_port is not None:
            self._api = stack.enter_context(closing(ApiClient(http_port)))
            self._passwords = dict.fromkeys(ACCOUNTS, _PASSWORDS[0])
            for account in (None, *ACCOUNTS):
                self._callers += [Caller("json", host, account) for host in HOSTS]
                self._callers += [Caller("grpc", HOSTS[0], account)] * len(HOSTS)
        self._tokens: dict[str | None, str] = {None: ""}
        self._policies: list[tuple[int, ModelPolicy]] = []
        """All policies so far, each with a revision from before its first change."""
        self._watchers: list[_Watcher] = []
        self._revision = 0

    def close(self) -> None:
        self._stack.close()

    def run(self, policy_count: int) -> None:
        """Try some policies. Raises `AccessError`."""
        for number in range(policy_count):
            policy = self._set_random_policy()
            self._fill_store(policy)
            state = self._read_all()
            for _ in range(REQUESTS_PER_POLICY):
                state = self._try_request(policy, state)
            self._close_watches(started_before=number - 1)
        self._close_watches(started_before=policy_count)

    # ------------------------------------------------------------------ the operator

    def _set_random_policy(self) -> ModelPolicy:
        random = self._random
        changed = [name for name in self._passwords if random.random() < 0.15]
        for name in changed:
            self._passwords[name] = _PASSWORDS[self._passwords[name] == _PASSWORDS[0]]
        hashes = {name: _hash_of(self._passwords.get(name, _PASSWORDS[0])) for name in ACCOUNTS}
        policy = ModelPolicy([random_rule(random) for _ in range(random.randint(1, 6))], hashes)
        self._node.set_policy(policy.to_toml())
        self._read_all()
        self._policies.append((self._revision, policy))
        for name, password in self._passwords.items():
            if name in changed and name in self._tokens:
                body = self._api.post("kv/range", "{}", HOSTS[0], self._tokens.pop(name))
                if "invalid auth token" not in str(body):
                    raise AccessError(f"the token of an old password works: {body}")
            if name not in self._tokens:
                login = json.dumps({"name": name, "password": password})
                body = self._api.post("auth/authenticate", login, HOSTS[0], token="")
                self._tokens[name] = body["token"]
        return policy

    def _call(self, procedure: str, namespace: bytes = b"", **fields: Any) -> Any:
        arg = arguments(procedure, head=header(name_space=namespace), **fields)
        return getattr(self._operator, procedure)(arg).result

    def _fill_store(self, policy: ModelPolicy) -> None:
        """Put keys everywhere. Give each lease a few keys, most of which one caller may use."""
        random = self._random
        puts = {namespace: {random_word(random): 0 for _ in range(20)} for namespace in NAMESPACES}
        for lease in LEASES:
            self._call("KV_LEASE_REVOKE", lease=lease)
            self._call("KV_LEASE_GRANT", lease=lease, ttl_ms=3_600_000)
            caller, namespace = random.choice(self._callers), random.choice((b"", *NAMESPACES))
            requests = RandomRequests(random, policy, caller, namespace, self._revision)
            for key in [requests.key() for _ in range(random.randint(0, 3))]:
                is_lock = b"~" not in key and random.random() < 0.4
                puts[namespace][b"%b%b~%016x" % (LOCKS, key, lease) if is_lock else key] = lease
        for namespace, leases in puts.items():
            txn = txn_op(*(put_op(k, random.randbytes(4), lease) for k, lease in leases.items()))
            assert self._call("KV_TXN", namespace, txn=txn).code == kv.KV_OK

    def _read_all(self) -> State:
        state: State = {}
        for namespace in NAMESPACES:
            op, has_more = range_op(), True
            while has_more:
                ok = self._call("KV_RANGE", namespace, range=op).ok
                state |= {(namespace, item.key): item for item in ok.items}
                op, has_more, self._revision = range_op(page=ok.next), ok.more, ok.revision
        return state

    # ------------------------------------------------------------------ the callers

    def _try_request(self, policy: ModelPolicy, before: State) -> State:
        """Send a request, and check its answer and its effects. Return the new state."""
        random = self._random
        caller = random.choice(self._callers)
        namespace = random.choice(NAMESPACES) if caller.protocol == "rpc" else b""
        requests = RandomRequests(random, policy, caller, namespace, self._revision)
        request = requests.request()
        while caller.protocol != "rpc" and request.procedure not in API_PROCEDURES:
            request = requests.request()
        if request.procedure == "KV_WATCH" and caller.protocol == "json":
            caller = Caller("grpc", HOSTS[0], caller.account)
        answer = self._ask(caller, namespace, request, requests)
        self.counts[caller.protocol, answer.outcome] += 1
        after = self._read_all()
        judge = _Judge(policy, caller, namespace, before)
        fault = judge.check_decision(request, answer) or judge.check_keys(answer, after)
        if not fault and answer.outcome == "ok":
            if request.procedure == "KV_LEASE_LIST":
                leases = [info.lease for info in self._call("KV_LEASE_LIST").ok.leases]
                fault = judge.check_leases(answer, leases)
            else:
                fault = judge.check_items(request, answer)
        if fault:
            raise AccessError(f"{fault}: {caller}, {namespace=}, {request}, {answer}, {policy}")
        return after

    def _ask(
        self, caller: Caller, namespace: bytes, request: Request, requests: RandomRequests
    ) -> Answer:
        if caller.protocol == "rpc":
            client, consistency = self._rpc_clients[caller], kv.KV_LINEARIZABLE
            if request.procedure == "KV_GET":
                # The first gets open the fast path.
                consistency = self._random.choice((kv.KV_LINEARIZABLE, kv.KV_SERIALIZABLE))
                for key in (requests.key(), request.fields["key"], request.fields["key"]):
                    client.ask(Request("KV_GET", {"key": key}), namespace, consistency)
            return client.ask(request, namespace, consistency)
        token = self._tokens[caller.account]
        if request.procedure != "KV_WATCH":
            return self._api.ask(request, caller, token)
        answer, watch = self._api.watch(request, token)
        if watch is not None:
            self._watchers.append(_Watcher(caller, watch, len(self._policies) - 1))
        return answer

    def _close_watches(self, started_before: int) -> None:
        """Check the events of old watches.

        An event must be readable under a policy from its own revision on, or under one from the
        start of the watch on if it is older. The caller's password must not have changed by then.
        """
        while self._watchers and self._watchers[0].first_policy < started_before:
            caller, watch, first_policy = self._watchers.pop(0)
            account = caller.account or ""
            password = self._policies[first_policy][1].passwords.get(account)
            for event in watch.close():
                older_count = sum(start < event.kv.mod_revision for start, _ in self._policies)
                if not any(
                    policy.allows_key(caller, "read", b"", event.kv.key)
                    and policy.passwords.get(account) == password
                    for _, policy in self._policies[max(first_policy, older_count - 1) :]
                ):
                    raise AccessError(f"a watch got a forbidden event: {caller}, {event}")


class _Judge(NamedTuple):
    """The checks of one request, which has found `state`. Each returns a fault, or ""."""

    policy: ModelPolicy
    caller: Caller
    namespace: bytes
    state: State

    def _allows(self, need: Need) -> bool | None:
        if not need.lease:
            return self.policy.allows(self.caller, need.operation, self.namespace, need.span)
        return all(
            self.policy.allows_key(self.caller, need.operation, namespace, key)
            for (namespace, key), item in self.state.items()
            if item.lease == need.lease
        )

    def check_decision(self, request: Request, answer: Answer) -> str:
        decisions = [self._allows(need) for need in needs_of(request)]
        if answer.outcome == "ok" and False in decisions:
            return "a forbidden request was allowed"
        if answer.outcome == "denied" and all(decisions):
            return "an allowed request was denied"
        return ""

    def check_keys(self, answer: Answer, after: State) -> str:
        policy, caller, _, before = self
        for key, _ in answer.items:
            if not policy.allows_key(caller, "read", self.namespace, key):
                return f"the caller got the forbidden key {key!r}"
        for name in before.keys() | after.keys():
            if before.get(name) != after.get(name):
                if answer.outcome != "ok":
                    return f"the request failed, but changed {name}"
                if not policy.allows_key(caller, "write", *name):
                    return f"the caller changed the forbidden key {name}"
        return ""

    def check_leases(self, answer: Answer, leases: list[int]) -> str:
        expected = [lease for lease in leases if self._allows(Need("write", lease=lease))]
        return "" if answer.leases == expected else f"the leases should be {expected}"

    def check_items(self, request: Request, answer: Answer) -> str:
        op = request.fields.get("range", range_op())
        is_complete = not (op.want or op.revision or op.page.after or answer.has_more)
        if request.procedure not in {"KV_GET", "KV_RANGE"} or not is_complete:
            return ""
        ((_, span, _),) = needs_of(request)
        assert span is not None
        expected = sorted(
            (key, item.value)
            for (namespace, key), item in self.state.items()
            if namespace == self.namespace and is_inside(key, span)
        )
        return "" if sorted(answer.items) == expected else f"the items should be {expected}"
