"""The store's pages, whose commands run unchanged except for the ports."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.kvd.cache_writer.node_segment import sweep
from tests.docs.pages import (
    PATH,
    PROJECT,
    blocks,
    expected_output,
    on_free_ports,
    page,
    run,
    section,
    typed_commands,
)
from tests.kvstore.cluster import ENVIRONMENT, TRANSCRIPT, Kvd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, program
from tests.support.environment.ports import free_ports

STOP_JOBS = "kill $(jobs -p) 2>/dev/null\nwait\n"


def in_background(script: str) -> str:
    """Redirect the output of a script's nodes to a file."""
    lines = re.sub(r" &$", " >>$HOME/nodes.log 2>&1 &", script, flags=re.MULTILINE)
    return re.sub(r"^kvd ", "kvd --no-rpcbind ", lines, flags=re.MULTILINE)


# ---------------------------------------------------------------------- a first cluster


@pytest.mark.deep
def test_cluster_started_by_hand(user: dict[str, str]) -> None:
    assert TRANSCRIPT in blocks(page("cluster"))
    script = on_free_ports(in_background(typed_commands(TRANSCRIPT)), 9001, 9002, 9003)
    result = run("bash", "-mc", f"{script}\n{STOP_JOBS}", env=user)
    log = (Path(user["HOME"]) / "nodes.log").read_text()
    assert result.stdout == expected_output(TRANSCRIPT), (result.stderr, log)
    assert log.count("kvd: stopping") == 3


# ---------------------------------------------------------------------- operators

START_CLUSTER = """\
kvd --id=1 --port=9001 --data-dir=node-1 --peers=localhost:9002,localhost:9003 &
kvd --id=2 --port=9002 --data-dir=node-2 --peers=localhost:9001,localhost:9003 &
kvd --id=3 --port=9003 --data-dir=node-3 --peers=localhost:9001,localhost:9002 &
kvctl --server=localhost:9001 put mykey "Hello World"
kill %1 %2 %3
wait
"""
LOSE_MAJORITY = "kill -9 %2 %3\nrm -r node-2 node-3"


@pytest.mark.deep
def test_disaster_recovery_commands(user: dict[str, str], tmp_path: Path) -> None:
    move, _, repair, _, inspect = map(typed_commands, blocks(page("disaster-recovery")))
    repair = repair.replace("--dir", "--yes --dir")  # as the page says for scripts
    script = "\n".join((START_CLUSTER, move, LOSE_MAJORITY, repair, inspect))
    script = re.sub(r"^((\S+).*[^&\n])$", r"\1 || echo 'failed: \2'", script, flags=re.MULTILINE)
    documented = sorted(map(int, set(re.findall(r"\b90[0-3]\d\b", script))))
    ports = dict(zip(documented, free_ports(len(documented)), strict=True))
    script = re.sub(r"\b90[0-3]\d\b", lambda match: str(ports[int(match[0])]), script)
    result = run("bash", "-mc", in_background(script) + f"\n{STOP_JOBS}", cwd=tmp_path, env=user)
    log = (Path(user["HOME"]) / "nodes.log").read_text()
    for cluster in set(re.findall(r"\bcluster ([0-9a-f]{16})", log)):
        sweep(int(cluster, 16))  # remove the shared memory of killed nodes
    details = result.stdout, result.stderr, log
    assert result.stdout.count("Hello World\n") == 2, details
    assert "failed" not in result.stdout, details
    survivor = r"^node-1: last_term \d+, last_index \d+ \(node 1 of "
    assert re.search(survivor, result.stdout, re.MULTILINE)
    # The page shows the commands that `repair` prints.
    output = result.stdout
    for port, free_port in ports.items():
        output = output.replace(str(free_port), str(port))
    commands = re.findall(r"^kvd .*", output, re.MULTILINE)
    assert len(commands) == 3, details
    assert all(f"$ {command} &\n" in page("disaster-recovery") for command in commands)


@pytest.mark.deep
def test_restore_on_own_host(user: dict[str, str]) -> None:
    (block,) = blocks(section(page("backup"), "## Restore a local cluster"))
    script = f"""
        trap 'kvctl cluster stop --dir restored' EXIT
        eval "$(kvctl cluster start --port=9001)"
        kvctl put mykey "Hello World"
        {typed_commands(block)}"""
    result = run("bash", "-ec", on_free_ports(script, 9001, 9002, 9003), cwd=user["HOME"], env=user)
    assert result.returncode == 0, result.stderr
    assert result.stdout.endswith(expected_output(block))


needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")


@pytest.mark.deep
@needs_curl
def test_status_page_commands(user: dict[str, str]) -> None:
    script = typed_commands(page("status-page"))
    result = run("bash", "-c", f"{on_free_ports(script, 9001, 9101)}; kill %1; wait", env=user)
    (numbers,) = [line for line in result.stdout.splitlines() if line.startswith("{")]
    assert json.JSONDecoder().raw_decode(numbers)[0]["version"]


@pytest.mark.deep
@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
@needs_curl
def test_etcdctl_and_curl(user: dict[str, str]) -> None:
    first, *_ = blocks(page("etcd-api"))
    script = on_free_ports(in_background(typed_commands(first)), 9001, 9101)
    result = run("bash", "-c", f"{script}; kill %1; wait", env=user)
    *output, response = result.stdout.splitlines()
    assert output == expected_output(first).splitlines()
    assert json.loads(response)["kvs"][0]["value"] == "aGVsbG8="  # hello, in base64


ETCDCTL_OUTPUT = '{"header":{"revision":2},"kvs":[{"key":"L2t2L2E=","value":"Yg=="}],"count":1}'
"""The key /kv/a with the value b, both in base64."""


@pytest.mark.deep
def test_export_and_import_commands(tmp_path: Path) -> None:
    copy, from_etcd = blocks(section(page("kvctl"), "## Export and import"))
    # Another test imports from a real etcd.
    (tmp_path / "etcdctl").write_text(f"#!/bin/sh\necho '{ETCDCTL_OUTPUT}'\n")
    (tmp_path / "etcdctl").chmod(0o755)
    with Kvd(tmp_path / "source") as source, Kvd(tmp_path / "target") as target:
        environment = ENVIRONMENT | {"PATH": f"{tmp_path}:{PATH}", "KVCTL_SERVER": source.server}
        warning = "kvctl: etcd's users and roles are not imported, and this cluster has no policy\n"
        for block, errors in ((copy, ""), (from_etcd, warning)):
            script = typed_commands(block).replace("host4:9001", target.server)
            result = run("sh", "-ec", script, cwd=tmp_path, env=environment)
            assert (result.returncode, result.stderr) == (0, errors)
            assert result.stdout == (expected_output(block) or "imported 1 key\n")
        assert target.ctl("get", "config/colour") == b"blue\n"
        assert source.ctl("get", "a") == b"b\n"


# ---------------------------------------------------------------------- etcd

START = blocks(page("etcd"))[0]


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path_factory.mktemp("etcd")) as etcd_cluster:
        yield etcd_cluster


def run_with_etcd(
    etcd: EtcdCluster, script: str, directory: Path, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run a script with etcdctl on the PATH and pointed at `etcd`."""
    path = f"{PATH}:{Path(program('etcdctl')).parent}"
    etcd_variables = {"PATH": path, "ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": etcd.endpoints[0]}
    return run("bash", "-ec", script, cwd=directory, env=ENVIRONMENT | etcd_variables | variables)


def test_first_commands_with_etcd(etcd: EtcdCluster, tmp_path: Path) -> None:
    script = re.sub(r"etcd1:\S+", etcd.endpoints[0], typed_commands(START))
    script = on_free_ports(script.replace(" &", " --no-rpcbind >kvd.log 2>&1 &"), 9001)
    result = run_with_etcd(etcd, f"{script}\nkill $!; wait $!", tmp_path)
    output = re.sub(r"revision \d+", "revision 4711", result.stdout)
    assert (output, result.stderr) == (expected_output(START), ""), (
        tmp_path / "kvd.log"
    ).read_text()


@pytest.mark.deep
def test_demo_with_etcd_cleans_up(etcd: EtcdCluster, tmp_path: Path) -> None:
    script = f"KVCTL_TLS=1 ETCD_NAME=mine sh '{PROJECT}/examples/demo-etcd.sh'"
    result = run_with_etcd(etcd, script, tmp_path, TMPDIR=str(tmp_path))
    assert result.returncode == 0, result.stderr
    assert re.search(r"^OK \(replicated by etcd, revision \d+\)$", result.stdout, re.MULTILINE)
    assert result.stdout.endswith("/kv/mykey\nHello World\n")
    assert list(tmp_path.iterdir()) == []


# ---------------------------------------------------------------------- web servers

FLASK_APP, FASTAPI_APP, CELERY_APP, FASTAPI_TEST = blocks(page("web-servers"), "python")

FLASK_TEST = """\
from flask_app import app

def test_visits_are_counted(kvstore_client):
    assert [app.test_client().post("/visits").text for _ in range(2)] == ["1", "2"]
"""

FAKE_CELERY = """\
class Celery(str):
    task = staticmethod(lambda function: function)
"""

CELERY_TEST = """\
import multiprocessing
from tasks import send_report

def test_task_runs_in_forked_worker(kvstore_client):
    send_report(1)
    worker = multiprocessing.get_context("fork").Process(target=send_report, args=(2,))
    worker.start()
    worker.join()
    assert kvstore_client.count(prefix="sent/") == 2
"""


@pytest.mark.deep
def test_web_server_examples(tmp_path: Path) -> None:
    for package in ("fastapi", "flask", "httpx"):
        pytest.importorskip(package)
    (option,) = re.findall(r"`(addopts = .*?)`", page("web-servers"))
    files = {
        "pytest.ini": f"[pytest]\n{option}\n",
        "app.py": FASTAPI_APP,
        "test_app.py": FASTAPI_TEST,
        "flask_app.py": FLASK_APP,
        "test_flask_app.py": FLASK_TEST,
        "celery.py": FAKE_CELERY,
        "tasks.py": CELERY_APP,
        "test_tasks.py": CELERY_TEST,
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    options = ("-q", "-p", "no:cacheprovider", "--disable-plugin-autoload")
    result = run(sys.executable, "-m", "pytest", *options, cwd=tmp_path)
    assert "3 passed" in result.stdout, result.stdout


# ---------------------------------------------------------------------- tests with a store


@pytest.mark.deep
def test_store_testing_examples(tmp_path: Path) -> None:
    *tests, program = blocks(page("store-testing"), "python")
    (settings,) = blocks(page("store-testing"), "ini")
    (tmp_path / "pytest.ini").write_text(settings)
    for number, test in enumerate(tests):
        (tmp_path / f"test_{number}.py").write_text(test)
    options = ("-q", "-p", "no:cacheprovider", "--disable-plugin-autoload", "-W", "error")
    result = run(sys.executable, "-m", "pytest", *options, cwd=tmp_path)
    assert f"{len(tests)} passed" in result.stdout, result.stdout
    assert run(sys.executable, "-c", program).stdout == "Hello World\n"


# ---------------------------------------------------------------------- hot keys


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_hot_keys_can_be_seen(user: dict[str, str]) -> None:
    (block,) = blocks(section(page("hotcache"), "## Example"))
    script = typed_commands(block).replace("-n 1", f"-n 1 --port={free_ports(1)[0]}")
    script = script.replace("in 1 2 3", "in {1..9}")  # as the page says for busy machines
    result = run("bash", "-c", script, cwd=user["HOME"], env=user, stderr=subprocess.STDOUT)
    for line in block.splitlines():
        # The first miss wakes the cache, sometimes before kvctl has looked for the reason.
        if line.startswith(("OK", "kvctl:", "SERVER", "key ")) and "pauses" not in line:
            assert " ".join(line.partition(", at most")[0].split()) in " ".join(
                result.stdout.split()
            )
    assert re.search(r"^sunrpc-kv-\w+-1-\w+-side$", result.stdout, re.MULTILINE)
