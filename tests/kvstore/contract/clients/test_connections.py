"""Rules for setting up a connection: TLS, logins, wrong ports, and kvctl's variables."""

import socket
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from pathlib import Path

import pytest
from msgspec.structs import replace

import kvstore
from kvstore import errors
from kvstore.kvd.access.accounts import hash_password
from rpcgen_py import Server, TlsOptions
from tests.kvstore.cluster import Kvd, run_in_threads, tls_flags
from tests.kvstore.contract.clients.adapters import PATIENCE
from tests.kvstore.contract.clients.scenes import (
    MEMORY,
    OUTAGE,
    RAFT,
    REAL,
    Scene,
    fails,
    scenario,
    wait_until,
)
from tests.support.environment.certificates import Authority
from tests.support.environment.ports import free_ports

ACCOUNT = {"user": "app", "password": "a:secret"}

POLICY = """
[[account]]
name = "app"
password = "{hash}"

[[allow]]
accounts = ["app"]
operations = ["read", "write", "status"]
prefixes = ["app/"]

[[allow]]
operations = ["read", "write"]
prefixes = ["open/"]
"""
"""Anonymous clients may not even ask for the status."""


@cache
def policy(password: str = ACCOUNT["password"], salt: int = 0) -> str:
    return POLICY.format(hash=hash_password(password, bytes([salt]) * 16))


def start_node(scene: Scene, name: str, *options: str) -> Kvd:
    def write_policy(directory: Path) -> AbstractContextManager[Path]:
        (file := directory / "policy.toml").write_text(policy())
        return nullcontext(file)

    file = scene.engine.shared("policy", write_policy)
    return scene.engine.lone_node(name, f"--initial-policy={file}", *options)


def http_port(scene: Scene) -> int:
    return scene.engine.shared("port", lambda _: nullcontext(free_ports(1)[0]))


def plain_node(scene: Scene) -> Kvd:
    return start_node(scene, "plain", f"--http-port={http_port(scene)}")


def certificates(scene: Scene) -> Authority:
    return scene.engine.shared("authority", lambda path: nullcontext(Authority(path)))


def tls_node(scene: Scene) -> Kvd:
    """Return a node that also listens at 127.0.0.3, for which its certificate is not valid."""
    names = "DNS:localhost,DNS:*.good.test,IP:127.0.0.1,IP:127.0.0.2"
    tls = scene.engine.shared(
        "certificate", lambda _: nullcontext(certificates(scene).issue("node", "/CN=node", names))
    )
    listen = (f"--listen=127.0.0.{number}" for number in (1, 2, 3))
    return start_node(scene, "tls", *tls_flags(tls), *listen)


# ---------------------------------------------------------------------- TLS


@pytest.mark.deep
@scenario("tls", on=REAL)
def test_tls_verifies_the_name_or_address_of_the_node(scene: Scene) -> None:
    port, tls, key = tls_node(scene).port, certificates(scene).client, f"open/{scene.key}"
    name = scene.name_for("127.0.0.2")
    scene.connect(f"localhost:{port}", tls=tls).put(key, "v")
    assert scene.connect(f"127.0.0.2:{port}", tls=tls).get(key) == "v"
    renamed = replace(tls, server_name="localhost")
    assert scene.connect(f"{name}:{port}", tls=renamed).get(key) == "v"
    for host, options in (
        (name, tls),  # although the certificate has the address that the name stands for
        ("127.0.0.3", tls),
        ("localhost", replace(tls, server_name="other.example")),
    ):
        with fails(errors.TlsHandshakeError, "certificate"):
            scene.connect(f"{host}:{port}", tls=options).put(key, "wrong")


@scenario("tls", on=REAL)
def test_tls_ignores_the_final_dot_of_a_name(scene: Scene) -> None:
    address, tls = f"127.0.0.3:{tls_node(scene).port}", certificates(scene).client
    key = f"open/{scene.key}"
    scene.connect(address, tls=replace(tls, server_name="localhost.")).put(key, "v")
    with fails(errors.TlsHandshakeError, "certificate.*subjectAltName"):
        scene.connect(address, tls=replace(tls, server_name="other.example.")).put(key, "wrong")


@scenario("tls", on=RAFT)
@pytest.mark.timed
def test_tls_verifies_the_name_at_its_next_address_too(scene: Scene) -> None:
    """At the first address, only the kernel accepts connections. A call waits for it to recover."""
    port, tls = tls_node(scene).port, certificates(scene).client
    scene.engine.shared("hung", lambda _: socket.create_server(("127.0.0.4", port)))

    def get(domain: str, timeout: float) -> None:
        name = scene.name_for("127.0.0.4", "127.0.0.2", domain=domain)
        rejection = fails((errors.TlsHandshakeError, *OUTAGE), f"{name}.*certificate")
        with nullcontext() if domain == "good.test" else rejection:
            scene.connect(f"{name}:{port}", tls=tls, timeout=timeout).get(f"open/{scene.key}")

    run_in_threads(partial(get, "good.test", PATIENCE), partial(get, "test", 6))


@scenario("tls", on=REAL)
def test_tls_needs_trust_on_both_sides(scene: Scene) -> None:
    node, tls = tls_node(scene), certificates(scene).client
    other = scene.engine.shared("other", lambda path: nullcontext(Authority(path, "Other"))).client
    for options in (
        replace(tls, ca=other.ca),
        TlsOptions(ca=tls.ca),
        replace(other, ca=tls.ca),
    ):
        with fails(errors.TlsHandshakeError, "cert|trust"):
            scene.connect(node.server, tls=options).put(f"open/{scene.key}", "v")
    with fails(errors.PermissionDeniedError, "accepts only"):
        scene.connect(node.server).put(f"open/{scene.key}", "v")


@pytest.mark.deep
@scenario("tls", on=REAL)
def test_tls_never_falls_back_to_plain_tcp(scene: Scene) -> None:
    proxy = scene.add_proxy(plain_node(scene).server)
    with fails(errors.TlsHandshakeError, "TLS"):
        scene.connect(proxy.address, tls=certificates(scene).client, **ACCOUNT).put("app/k", "v")
    with fails(errors.TlsHandshakeError, "TLS"):
        scene.connect_with({"KVCTL_SERVER": proxy.address, "KVCTL_TLS": "1"}).put("open/k", "v")
    servers = f"{proxy.address},{tls_node(scene).server}"
    scene.connect(servers, tls=certificates(scene).client, **ACCOUNT).put(f"app/{scene.key}", "v")
    assert {call.name for call in proxy.calls} == {"NULL"}


# ---------------------------------------------------------------------- logins


@scenario(on=REAL)
def test_client_logs_in_on_each_new_connection(scene: Scene) -> None:
    proxy, key = scene.add_proxy(plain_node(scene).server), f"app/{scene.key}"
    with fails(errors.PermissionDeniedError):
        scene.connect(proxy.address).put(key, "anonymous")
    client = scene.connect(proxy.address, **ACCOUNT)
    proxy.intercept("KV_PUT", lose="call")
    client.put(key, "v")
    assert len(proxy.received("ADMIN_LOGIN")) >= 2
    proxy.intercept("KV_GET", lose="reply")
    assert client.get(key) == "v"
    with fails(errors.PermissionDeniedError, "does not let app"):
        client.get("other")
    with fails(errors.PermissionDeniedError, "wrong name or password"):
        scene.connect(proxy.address, user="app", password=ACCOUNT["password"] + "x").put(key, "v")


@scenario(on=REAL)
def test_wrong_password_is_final(scene: Scene) -> None:
    """On a busy machine, a client may leave a node before it has checked the password."""

    def is_tried_once() -> bool:
        proxies = [scene.add_proxy(plain_node(scene).server) for _ in range(2)]
        servers = ",".join(proxy.address for proxy in proxies)
        with fails(errors.PermissionDeniedError, "wrong name or password"):
            scene.connect(servers, **ACCOUNT | {"password": "a guess"}).put("app/k", "v")
        for proxy in proxies:  # or the client's refresh of the members would keep the node busy
            proxy.stop()
        return [len(proxy.received("ADMIN_LOGIN")) for proxy in proxies] == [1, 0]

    wait_until(is_tried_once)


@scenario("handle", on=REAL)
def test_client_logs_in_again_after_the_account_has_changed(scene: Scene) -> None:
    """A new hash ends the logins of an account, even if the password is the same."""
    node, key = plain_node(scene), f"app/{scene.key}"
    client = scene.connect(node.server, **ACCOUNT)
    client.put(key, "1")
    scene.together(lambda: node.set_policy(policy(salt=1)))
    client.put(key, "2")


@scenario(on=MEMORY)
def test_password_needs_tls_unless_the_node_is_local(scene: Scene) -> None:
    """The name stands for loopback, so that nothing leaves this host if the rule is broken."""
    with fails(errors.InvalidRequestError, "password needs TLS"):
        scene.connect(scene.one_name(), **ACCOUNT).put(scene.key, "v")
    assert [proxy.calls for proxy in scene.proxies] == [[], [], []]


# ---------------------------------------------------------------------- addresses


@scenario(on=REAL)
def test_http_port_is_explained(scene: Scene) -> None:
    plain_node(scene)
    client = scene.connect(f"localhost:{http_port(scene)}")
    with fails(errors.ProtocolError, r"two ports.*\(kvd --port\)"):
        client.get("open/k")
    with fails(errors.ProtocolError, r"two ports.*\(kvd --port\)"):
        client.put("open/k", "v")


@scenario(on=MEMORY)
def test_other_rpc_server_is_no_node(scene: Scene) -> None:
    server = scene.enter_context(Server())
    address = str(server.listen("tcp://127.0.0.1:0")).removeprefix("tcp://")
    server.start()
    with fails(errors.ProtocolError):
        scene.connect(address).put(scene.key, "v")
    scene.connect(f"{address},{scene.servers}").put(scene.key, "v")


@scenario("tls", on=REAL)
def test_variables_of_kvctl_apply_without_servers(scene: Scene) -> None:
    port, tls, key = tls_node(scene).port, certificates(scene).client, f"app/{scene.key}"
    variables = {
        "KVCTL_SERVER": f"localhost:1,127.0.0.3:{port}",
        "KVCTL_TIMEOUT": "1m",
        "KVCTL_TLS_CA": tls.ca,
        "KVCTL_TLS_CERT": tls.cert,
        "KVCTL_TLS_KEY": tls.key,
        "KVCTL_TLS_SERVER_NAME": "localhost",
    }
    scene.connect_with(variables | {"KVCTL_USER": "app:a:secret"}).put(key, "v")
    login = {"KVCTL_USER": ACCOUNT["user"], "KVCTL_PASSWORD": ACCOUNT["password"]}
    assert scene.connect_with(variables | login).get(key) == "v"


@scenario(on=MEMORY)
def test_arguments_outrank_variables(scene: Scene) -> None:
    variables = {"KVCTL_SERVER": scene.servers, "KVCTL_NAMESPACE": "preset"}
    scene.connect_with(variables).put(scene.key, "preset")
    scene.connect_with(variables, namespace="chosen").put(scene.key, "chosen")
    scene.connect_with({"KVCTL_SERVER": "localhost:1"}, scene.servers).put(scene.key, "default")
    for namespace in ("preset", "chosen", ""):
        with kvstore.connect(scene.nodes, namespace=namespace, timeout=PATIENCE) as store:
            assert [item.text for item in store.range(prefix="")] == [namespace or "default"]
    with fails(errors.InvalidRequestError, "KVCTL_TIMEOUT"):
        scene.connect_with(variables | {"KVCTL_TIMEOUT": "bad"}).get(scene.key)
