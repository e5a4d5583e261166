"""The section "Migration" of etcd.md, followed in both directions with a policy and a lock."""

import json
import re
import shutil
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import PATH, Step, page, run, section, steps
from tests.kvstore.cluster import ENVIRONMENT, KEY_FILE, Kvd, kvctl
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import NO_ETCD, find_etcd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd

pytestmark = pytest.mark.deep

POLICY = '[[allow]]\noperations = ["read", "write", "lease"]\nprefixes = ["public/"]\n'
AS_OPERATOR = f"--cluster-key-file={KEY_FILE}"


class Reader:
    """A user who types the commands of the page, with the real addresses and revisions."""

    def __init__(self, directory: Path, etcd: EtcdCluster, etcdutl: str) -> None:
        self.replacements = {"etcdutl": etcdutl}
        self._directory = directory
        self._environment = ENVIRONMENT | {
            "PATH": PATH,
            "KVCTL_CLUSTER_KEY_FILE": str(KEY_FILE),
            "KVCTL_TIMEOUT": "60",
            "ETCDCTL_API": "3",
            "ETCDCTL_ENDPOINTS": etcd.endpoints[0],
        }
        self._revision = 0

    def type(self, step: Step) -> tuple[int, str, str]:
        """Run a command. Return its exit code, its output and its errors."""
        command = re.sub(r"(?<=--bump-revision=)\d+", str(self._revision + 10**6), step.command)
        for old, new in self.replacements.items():
            command = command.replace(old, new)
        result = run("sh", "-c", command, cwd=self._directory, env=self._environment)
        return result.returncode, result.stdout, result.stderr

    def follow(self, *page_steps: Step) -> None:
        """Run commands, which must succeed and print what the page shows."""
        for step in page_steps:
            code, output, errors = self.type(step)
            assert code == 0, (step.command, errors)
            if match := re.search(r"^exported .* (\d+)$", output):
                self._revision = int(match[1])
                output = output.replace(f" {match[1]}\n", f" {step.expected_output[0].split()[-1]}")
            if step.expected_output:
                assert output.strip() == step.expected_output[0].strip()

    def check_refusal(self, step: Step, node: Kvd) -> None:
        """Assert that an import into an unprepared cluster names both steps and writes nothing."""
        code, _, errors = self.type(step)
        assert code == 1
        assert "policy set keys.jsonl" in errors
        assert f"--bump-revision={self._revision + 10**6} " in errors
        assert json.loads(node.ctl("export").splitlines()[-1])["count"] == 0


def fencing_number(node: Kvd) -> int:
    with kvstore.connect(node.server, timeout=60.0) as store, store.lock("public/job") as lock:
        return lock.revision


def check_keys(node: Kvd) -> None:
    assert kvctl("get", "secret", server=node.server).returncode == 4
    assert node.ctl(AS_OPERATOR, "get", "secret") == b"hidden\n"
    assert node.ctl("get", "public/a", "--namespace=shop") == b"49\n"


def test_move_to_etcd_and_back(tmp_path: Path) -> None:
    newer_etcd = find_etcd()
    etcdutl = newer_etcd and shutil.which("etcdutl", path=Path(newer_etcd).parent)
    if not etcdutl:
        pytest.skip(NO_ETCD)
    with EtcdCluster(tmp_path) as etcd:
        reader = Reader(tmp_path, etcd, etcdutl)

        export, save, restore, set_policy, import_ = steps(
            section(page("etcd"), "### Migrate to etcd")
        )
        with Kvd(tmp_path / "old") as old:
            with kvstore.connect(old.server, namespace="shop", timeout=60.0) as store:
                for number in range(50):
                    store.put("public/a", str(number))
            old.ctl("put", "secret", "hidden")
            old.set_policy(POLICY)
            first_number = fencing_number(old)
            reader.replacements["host1:9001"] = old.server
            reader.follow(export)
        with EtcdKvd(etcd) as node:
            reader.replacements["localhost:9001"] = node.server
            reader.check_refusal(import_, node)
        reader.follow(save)
        etcd.kill(0)
        reader.follow(restore)
        shutil.rmtree(tmp_path / "m0")
        (tmp_path / "raised").rename(tmp_path / "m0")
        etcd.restart(0)
        with EtcdKvd(etcd) as node:
            reader.replacements["localhost:9001"] = node.server
            reader.follow(set_policy, import_)
            check_keys(node)
            second_number = fencing_number(node)

            text = section(page("etcd"), "### Migrate from etcd")
            export, save, restore, set_policy, import_ = steps(text)
            reader.follow(export)
    with Kvd(tmp_path / "empty") as empty:
        reader.replacements = {",host2:9001,host3:9001": "", "host1:9001": empty.server}
        reader.check_refusal(import_, empty)
        reader.follow(save, restore)
    (directory,) = (tmp_path / "new").glob("node-*")
    with Kvd(directory, port=empty.port) as new:
        reader.follow(set_policy, import_)
        check_keys(new)
        assert first_number < second_number < fencing_number(new)
