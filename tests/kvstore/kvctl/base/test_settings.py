"""A setting in an options file, a path or a variable means what it says, or is refused."""

import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest

import kvstore
from _sunrpc_stdlib.cmdline import output_path
from ipc_suite.cli.main import PROGRAM as IPC_SUITE
from kvstore.client.connect import parse_store_arguments
from kvstore.errors import InvalidRequestError
from kvstore.kvctl.main import PROGRAM as KVCTL
from kvstore.kvd.server.options import parse
from rpcgen_py.cli.main import PROGRAM as RPCGEN_PY
from tests.docs.pages import blocks, page, section
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run
from tests.support.environment.network_namespaces import run_in_process


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def parse_kvd_options() -> int:
    parse(None)
    return 0


def run_line(line: str) -> subprocess.CompletedProcess[str]:
    """Run a command line, which may begin with variables. Of kvd, run only the parser."""
    words = shlex.split(line)
    programs = {program.name: program.run for program in (KVCTL, RPCGEN_PY, IPC_SUITE)}
    with pytest.MonkeyPatch.context() as patch:
        while "=" in words[0]:
            name, _, value = words.pop(0).partition("=")
            patch.setenv(name, value)
        return run_in_process(programs.get(words[0], parse_kvd_options), *words[1:])


@pytest.mark.parametrize("separator", ["=", "\n"])
@pytest.mark.parametrize(
    "value",
    [
        "/x  # fast",
        "/x\t#fast",
        "/x --policy=p",
        "/x \\",
        '"/x"',
        "'/x'",
        "$HOME/x",
        "/srv/$USER",
        "/kv-${HOST}",
        "/srv/node-$ID",
        "/srv/node$1/data",
        "/x ; fast",
        "/my\\ disk",
        '/srv/"my disk"',
        "`pwd`/x",
        "“/x”",
        "„/x“",
        "«/x»",
        "/srv/\u2018my disk\u2019",
    ],
)
def test_shell_syntax_is_a_value_only_on_the_command_line(value: str, separator: str) -> None:
    Path("options").write_text(f"--data-dir{separator}{value}\n")
    result = run_line("kvd @options")
    assert (result.returncode, "pass it on the command line" in result.stderr) == (2, True)
    assert parse([f"--data-dir={value}"]).config.data_dir == Path(value).absolute()


@pytest.mark.parametrize("separator", ["=", "\n"])
@pytest.mark.parametrize(
    "value",
    [
        "/a b",
        "/C# code",
        "/a--b",
        "/a -- b",
        "/Bo's",
        "/a='b'",
        "/c$",
        "/C$/kv",
        "/Bo\u2019s",
        "/a “b”",
    ],
)
def test_options_file_takes_unusual_path(value: str, separator: str) -> None:
    Path("options").write_text(f"  # a comment\n--data-dir{separator}{value} \r\n")
    assert parse(["@options"]).config.data_dir == Path(value)


@pytest.mark.parametrize(
    "line",
    [
        "kvd --data-dir={}",
        "kvd --cluster-key-file={}",
        "KVD_DATA_DIR={} kvd",
        "XDG_STATE_HOME={} kvd --data-dir=data",
        "XDG_STATE_HOME={} kvd --cluster-key-file=key",
        "kvctl cluster stop --dir={}",
        "KVCTL_CLUSTER_DIR={} kvctl cluster stop",
        "XDG_STATE_HOME={} kvctl cluster stop",
        "kvctl cluster start --dir=/dev/null/x --cluster-key-file={}",
        "kvctl --server= snapshot save {}",
        "kvctl --server= export --output={}",
        "kvctl snapshot restore missing --dir={}",
        "kvctl repair missing --dir={}",
        "kvctl repair missing --export={}",
        "rpcgen-py compile missing.x -o{}",
        "rpcgen-py wireshark missing.x -o{}",
        "ipc_suite mmapdb create {}",
    ],
)
def test_only_leading_tilde_is_refused(line: str) -> None:
    for path in ("~", "~/kv", "~alice/kv"):
        result = run_line(line.format(path))
        assert (result.returncode, "full path" in result.stderr) == (2, True), result
        assert not any(Path().iterdir())
    for path in ("./~/kv", "kv~"):
        assert "full path" not in run_line(line.format(path)).stderr


@pytest.mark.parametrize("separator", ["=", "\n"])
def test_only_paths_in_options_file_cannot_contain_variable(separator: str) -> None:
    lines = ["--cluster-key-file=key", "--engine=etcd://host:2379", f"--prefix{separator}us$east/"]
    Path("options").write_text("\n".join(lines))
    assert "us$east/" in repr(parse(["@options"]))
    for line in f"--etcd-login{separator}login-$ID", f"--listen{separator}unix:///run/kv-$ID":
        Path("options").write_text("\n".join([*lines, line]))
        assert "without quotes, variables" in run_line("kvd @options").stderr


def test_error_in_options_file_shows_no_password() -> None:
    Path("options").write_text("--engine=etcd://user:secret@host  # a comment\n")
    error = run_line("kvd @options").stderr
    assert ("--engine" in error, "secret" in error) == (True, False)


def test_unused_variable_may_have_tilde() -> None:
    assert run_line("XDG_STATE_HOME=~ kvd --data-dir=d --cluster-key-file=k").returncode == 0
    assert run_line("KVCTL_CLUSTER_DIR=~ kvctl cluster wipe --dir=d").returncode == 0


@pytest.mark.parametrize(
    ("texts", "is_on"), [("true,1,Yes,ON", True), ("false,0,No,OFF,", False)], ids=["on", "off"]
)
def test_all_programs_read_flags_alike(
    texts: str, is_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for text in texts.split(","):
        monkeypatch.setenv("KVCTL_TLS", text)
        monkeypatch.setenv("KVD_CHECK", text)
        assert parse([]).check is is_on
        assert (parse_store_arguments()[2].tls is not None) is is_on
        assert KVCTL.parser(["status"]).parse_args(["status"]).tls is is_on
        assert KVCTL.parser(["status"]).parse_args(["status", "--tls"]).tls is True


def test_unclear_flag_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    for line in ("KVCTL_TLS=flase kvctl get k", "RPCGEN_PY_TLS=2 rpcgen-py call calc.x host ADD"):
        result = run_line(line)
        assert result.returncode == 2
        assert f"{line.split()[0]}: use true or false" in result.stderr
    monkeypatch.setenv("KVCTL_TLS", "flase")
    assert run_line("kvctl get --help").returncode == 0
    with pytest.raises(InvalidRequestError, match="KVCTL_TLS=flase: use true or false"):
        kvstore.connect()


@pytest.mark.parametrize(
    ("variable", "command", "target"),
    [
        ("KVCTL_NAMESPACE", "del --all --server={}", "--namespace=unused"),
        ("KVCTL_SERVER", "del --all --namespace=unused", "--server={}"),
        ("KVCTL_CLUSTER_DIR", "cluster wipe --yes", "--dir=unused"),
        ("XDG_STATE_HOME", "cluster wipe --yes", "--dir=unused"),
    ],
)
def test_empty_variable_does_not_select_what_to_delete(
    kvd: Kvd, variable: str, command: str, target: str
) -> None:
    line = f"{variable}= kvctl {command}"
    result = run_line(line.format(kvd.server))
    assert (result.returncode, f"{variable} is empty; " in result.stderr) == (2, True)
    for legal_line in (f"{line} {target}", f"{variable}= kvctl --server={{}} del unused"):
        assert run_line(f"{legal_line.format(kvd.server)} --timeout=60").returncode == 0


def test_recipe_under_watch_reads_the_watched_namespace(kvd: Kvd) -> None:
    (recipe,) = blocks(section(page("kvctl"), "## Watching"), "sh")
    kvd.ctl("put", "catalog", "wrong")
    with kvstore.connect(kvd.server, namespace="shop", timeout=60) as store:
        revision = store.put("catalog", "right").revision
    recipe = recipe.replace("watch", f"watch --count=1 --rev={revision}")
    variables = {"KVCTL_SERVER": kvd.server, "KVCTL_TIMEOUT": "60"}
    assert run("sh", "-c", recipe, env=ENVIRONMENT | variables).stdout == "right\n"


def test_intended_tilde_is_accepted_again_when_printed() -> None:
    """A restore prints the commands that start its directory."""
    assert output_path(str(output_path("./~/kv"))) == Path.cwd() / "~/kv"


CARRIAGE_RETURN = "contains a carriage return; save the file that sets it with Unix line ends"

CLIENT_VARIABLES = {
    "KVCTL_SERVER": "localhost:1",
    "KVCTL_TIMEOUT": "1",
    "KVCTL_NAMESPACE": "shop",
    "KVCTL_AUTH": "sys",
    "KVCTL_USER": "app:secret",
    "KVCTL_PASSWORD": "secret",
    "KVCTL_TLS": "true",
    "KVCTL_TLS_CA": "ca",
    "KVCTL_TLS_CERT": "cert",
    "KVCTL_TLS_KEY": "key",
    "KVCTL_TLS_SERVER_NAME": "host",
}


@pytest.mark.parametrize(
    ("setting", "command"),
    [
        *((f"{name}={value}", "kvctl get k") for name, value in CLIENT_VARIABLES.items()),
        ("KVCTL_NAMESPACE=", "kvctl status"),
        ("KVCTL_NAMESPACE=shop", "kvctl policy test 0 read k"),
        ("KVCTL_OUTPUT=json", "kvctl get k"),
        ("KVCTL_DURABLE=all", "kvctl put k v"),
        ("KVCTL_CONSISTENCY=lease", "kvctl get k"),
        ("KVCTL_TTL=5", "kvctl lock name true"),
        ("KVCTL_NAMESPACE=shop", "kvctl lock name true"),
        ("KVCTL_CLUSTER_KEY_FILE=key", "kvctl snapshot save backup"),
        ("KVCTL_CLUSTER_KEY_FILE=key", "kvctl cluster start"),
        ("KVCTL_CLUSTER_DIR=trial", "kvctl cluster start"),
        ("KVCTL_CLUSTER_DIR=trial", "kvctl cluster wipe --yes"),
        ("XDG_STATE_HOME=state", "kvctl snapshot save backup"),
        ("XDG_STATE_HOME=state", "kvctl cluster stop"),
        ("XDG_STATE_HOME=state", "kvctl cluster start --dir=trial"),
        ("XDG_STATE_HOME=state", "kvd"),
        ("KVD_DATA_DIR=data", "kvd"),
        ("KVD_PORT=1", "kvd"),
        ("KVD_NO_RPCBIND=true", "kvd"),
        ("RPCGEN_PY_TLS_CA=ca", "rpcgen-py ping localhost:1 100000"),
    ],
)
def test_variable_with_windows_line_end_is_refused(setting: str, command: str) -> None:
    others = "KVCTL_SERVER=localhost:1 KVCTL_USER=app KVCTL_PASSWORD=x"
    result = run_line(f"{others} '{setting}\r' {command}")
    assert result.returncode == (125 if " lock " in command else 2)
    assert f"{setting.partition('=')[0]} {CARRIAGE_RETURN}" in result.stderr
    assert "secret" not in result.stderr
    assert not [*Path().iterdir()]


@pytest.mark.parametrize("servers", ["{}\r", "{},host\r:1"])
def test_shortcut_refuses_windows_line_end(kvd: Kvd, servers: str) -> None:
    result = kvctl("put", "k", "v", KVCTL_SERVER=servers.format(kvd.server))
    assert f"KVCTL_SERVER {CARRIAGE_RETURN}" in result.stderr.decode()


@pytest.mark.parametrize(
    ("names", "command"),
    [
        ("KVCTL_SERVER KVCTL_TIMEOUT", "kvctl --timeout=60 get k --count --server={}"),
        ("KVCTL_NAMESPACE", "kvctl --server={} get k --count --namespace='odd\r'"),
        ("KVCTL_PASSWORD KVCTL_CLUSTER_DIR XDG_STATE_HOME", "kvctl --server={} get k --count"),
        ("KVCTL_WATCH_VALUE KVCTL_LOCK_KEY KVCTL_TTL", "kvctl --server={} get k --count"),
        ("KVCTL_SERVER KVCTL_NAMESPACE KVCTL_USER KVCTL_TLS_CA", "kvctl cluster wipe --dir=a"),
        ("KVCTL_CLUSTER_DIR XDG_STATE_HOME", "kvctl cluster wipe --dir=a"),
        ("KVD_DATA_DIR KVD_OTHER XDG_STATE_HOME", "kvd --data-dir=a --cluster-key-file=b"),
        ("KVD_DATA_DIR", "kvd --engine=etcd://localhost:1"),
    ],
)
def test_unused_variable_may_have_windows_line_end(kvd: Kvd, names: str, command: str) -> None:
    settings = " ".join(f"'{name}=x\r'" for name in names.split())
    result = run_line(f"{settings} {command.format(kvd.server)}")
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("name", CLIENT_VARIABLES)
def test_connect_refuses_windows_line_end(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVCTL_USER", "app")
    monkeypatch.setenv(name, CLIENT_VARIABLES[name] + "\r")
    with pytest.raises(InvalidRequestError, match=f"^{name} {CARRIAGE_RETURN}") as exc_info:
        kvstore.connect()
    assert "secret" not in str(exc_info.value)
    kvstore.connect("localhost:1").close()
    if name != "KVCTL_SERVER":
        login: dict[str, Any] = {"user": "app", "password": "x"}
        if name == "KVCTL_AUTH":  # which excludes an account
            monkeypatch.delenv("KVCTL_USER")
            login = {"auth": "sys"}
        kvstore.connect(timeout=1, namespace="", tls=True, **login).close()
