"""The `KVD_` variables, which set the options that the command line lacks."""

import os
import re
from pathlib import Path
from unittest.mock import patch

import pytest

from kvstore.kvd.server.options import KvdOptions, build_parser, parse
from tests.kvstore.cluster import ENVIRONMENT, run
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports


def options(*arguments: str, **variables: str) -> KvdOptions:
    with patch.dict(os.environ, variables):
        return parse(arguments)


def test_each_option_has_variable() -> None:
    names = set(re.findall(r"--([a-z-]+)", build_parser().format_usage())) - {"version"}
    assert {"listen", "no-rpcbind", "tls-cert", "log-level"} < names
    for name in names:
        parser = build_parser()
        variable = "KVD_" + name.upper().replace("-", "_")
        number = "600" if name in {"cache-slot-size", "socket-mode"} else "1"
        values = {"log-level": "info", "log-format": "json", "cache-group": str(os.getegid())}
        values |= {"password": "auto"}
        value = values.get(name, number)
        with patch.dict(os.environ, {variable: value}):
            parser.parse_with_environment([])
        assert parser.variables == {f"--{name}": variable}


def test_variables_mean_the_same_as_options() -> None:
    node = options(KVD_ID="2", KVD_NO_RPCBIND="true", KVD_LISTEN="a, b:7", KVD_PEERS="c:1,d:2")
    expected = options("--id=2", "--no-rpcbind", "--listen=a", "--listen=b:7", "--peers=c:1,d:2")
    assert node._replace(variables={}) == expected


def test_command_line_wins(tmp_path: Path) -> None:
    (tmp_path / "options").write_text("--no-rpcbind=false\n--id=1\n")
    arguments = f"@{tmp_path}/options", "--listen=c", "--peers=e:1", "--port", "9001"
    variables = {"KVD_ID": "2", "KVD_NO_RPCBIND": "1", "KVD_LISTEN": "a,b", "KVD_PEERS": "d:1"}
    node = options(*arguments, KVD_PORT="wrong", **variables)
    assert node == options("--listen=c", "--peers=e:1")


def test_empty_variable_counts_as_unset() -> None:
    assert options(KVD_HTTP_PORT="", KVD_NO_RPCBIND="") == options()


def test_variables_of_kubernetes_services_are_ignored() -> None:
    node = options(
        KVD_PORT="tcp://10.0.0.1:7000",
        KVD_PORT_7000_TCP="tcp://10.0.0.1:7000",
        KVD_PORT_7000_TCP_PORT="7000",
        KVD_SERVICE_HOST="10.0.0.1",
        KVD_SERVICE_PORT_RPC="7000",
        KVD_PEERS_PORT="udp://10.0.0.2:7000",
        KVD_PEERS_SERVICE_PORT="7000",
    )
    assert node == options()


def test_variable_for_data_directory_does_not_hinder_etcd() -> None:
    assert options("--engine=etcd://host", KVD_DATA_DIR="/data").etcd is not None


@pytest.mark.parametrize(
    ("arguments", "address"),
    [(["--port=7"], "host:7"), (["--listen=[::]:8"], "host:8"), (["--listen=unix:///s"], None)],
)
def test_advertised_host_gets_port_of_node(arguments: list[str], address: str | None) -> None:
    assert options(*arguments, KVD_ADVERTISE="host").advertise == address


def test_member_does_not_advertise_default_of_image(capsys: pytest.CaptureFixture[str]) -> None:
    image = {"KVD_ADVERTISE": "localhost", "KVD_LISTEN": "::"}
    assert options("--peers=other:1", "--listen=10.0.0.1", **image).advertise is None
    with pytest.raises(SystemExit):
        options("--peers=other:1", **image)
    assert "add KVD_ADVERTISE=HOST:PORT" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"KVD_PORT": "x"}, "KVD_PORT: 'x' is not a port"),
        ({"KVD_LISTEN": "a:b"}, "KVD_LISTEN: 'a:b'"),
        ({"KVD_CACHE_SIZE": "99"}, "KVD_CACHE_SIZE=99: use "),
        ({"KVD_NO_RPCBIND": "maybe"}, "KVD_NO_RPCBIND=maybe: use true or false"),
        ({"KVD_TLS_CERT": ""}, "KVD_TLS_CERT is empty"),
        ({"KVD_PEERS": ""}, "KVD_PEERS is empty"),
        ({"KVD_ENGINE": "etcd://host", "KVD_PEERS": "a:1"}, "KVD_PEERS does not work with"),
    ],
)
def test_error_names_variable(
    variables: dict[str, str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        options(**variables)
    assert capsys.readouterr().err.startswith(f"kvd: {message}")


def test_node_warns_of_ignored_variables() -> None:
    variables = {
        "KVD_DATADIR": "/data",
        "KVD_HTTP_PORT": "tcp://10.0.0.1:80",
        "KVD_NAME": "secret",
    }
    result = run(command("kvd"), "--check", env=ENVIRONMENT | variables)
    misspelled, link, of_etcd = result.stderr.splitlines()
    assert misspelled.endswith("KVD_DATADIR is ignored (did you mean KVD_DATA_DIR?)")
    assert "KVD_HTTP_PORT=tcp://10.0.0.1:80: ignored, because Kubernetes" in link
    assert of_etcd == "kvd: warning: unknown variable KVD_NAME is ignored; use KVD_ID=N"
    assert result.returncode == 0


def test_local_cluster_ignores_variables(tmp_path: Path) -> None:
    variables = {"KVD_ENGINE": "etcd://localhost:1", "KVCTL_CLUSTER_DIR": str(tmp_path / "cluster")}
    cluster, environment = (command("kvctl"), "cluster"), ENVIRONMENT | variables
    try:
        port = f"--port={free_ports(1)[0]}"
        result = run(*cluster, "start", "-n", "1", port, "--no-rpcbind", env=environment)
        assert result.returncode == 0, result.stderr
    finally:
        run(*cluster, "stop", env=environment)
