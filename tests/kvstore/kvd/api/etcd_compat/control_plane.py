"""The API server and the controllers of Kubernetes, and requests to that server."""

import http.client
import json
import os
import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.kvstore.cluster import ROOT, run, started, within
from tests.kvstore.kvd.api.etcd_compat.nodes import Response
from tests.support.environment.ports import free_ports

SEARCH_PATH = os.pathsep.join([str(ROOT / "build/kubernetes/bin"), *os.get_exec_path()])
PROGRAMS = {
    name: shutil.which(name, path=SEARCH_PATH) or ""
    for name in ("kube-apiserver", "kube-controller-manager", "kubectl")
}

TIMEOUT = 180.0
"""Timeout in seconds for each step. On a busy machine, Kubernetes starts slowly."""

TOKEN = "secret"  # noqa: S105 (of a server that only this test runs)

MAX_RECONNECTS = 20


class ControlPlane:
    """An API server that keeps its data at `endpoints`, and a controller manager."""

    def __init__(self, directory: Path, endpoints: list[str]) -> None:
        self._directory = directory
        self._endpoints = endpoints
        (self._port,) = free_ports(1)
        self._processes: dict[str, subprocess.Popen[Any]] = {}
        self._stack = ExitStack()
        self._tls = ssl.create_default_context()
        self._tls.check_hostname = False
        self._tls.verify_mode = ssl.CERT_NONE  # the server signs its own certificate

        run("openssl", "genrsa", "-out", directory / "accounts.key").check_returncode()
        (directory / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
        server = {"server": f"https://127.0.0.1:{self._port}", "insecure-skip-tls-verify": True}
        settings = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }
        (directory / "kubeconfig").write_text(json.dumps(settings))

    @contextmanager
    def running(self) -> Iterator[None]:
        with self._stack:
            self._start_api_server()
            self._start(
                "kube-controller-manager",
                f"--kubeconfig={self._directory}/kubeconfig",
                "--secure-port=0",
                f"--service-account-private-key-file={self._directory}/accounts.key",
                f"--flex-volume-plugin-dir={self._directory}/plugins",
                # It exits if it cannot renew its lease, by default for 10 s.
                f"--leader-elect-renew-deadline={TIMEOUT}s",
                f"--leader-elect-lease-duration={2 * TIMEOUT}s",
            )
            yield

    def restart_api_server(self) -> None:
        process = self._processes["kube-apiserver"]
        process.kill()
        process.wait(TIMEOUT)
        self._start_api_server()

    def _start_api_server(self) -> None:
        self._start(
            "kube-apiserver",
            "--etcd-servers=" + ",".join(f"http://{endpoint}" for endpoint in self._endpoints),
            "--bind-address=127.0.0.1",
            f"--secure-port={self._port}",
            "--advertise-address=192.0.2.1",  # it must not be loopback, and is only stored
            f"--cert-dir={self._directory}",
            f"--token-auth-file={self._directory}/tokens",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=https://test.invalid",
            f"--service-account-key-file={self._directory}/accounts.key",
            f"--service-account-signing-key-file={self._directory}/accounts.key",
        )
        self.wait(lambda: self.request("GET", "/readyz").status == 200)

    def _start(self, name: str, *options: str) -> None:
        with (self._directory / f"{name}.log").open("ab") as log:
            process = started(PROGRAMS[name], *options, stdout=log, stderr=log)
            self._processes[name] = self._stack.enter_context(process)

    def wait(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition. If it stays false, or a program exits, fail with the logs."""

        def has_exited() -> bool:
            return any(process.poll() is not None for process in self._processes.values())

        def is_over() -> bool:
            with suppress(ConnectionRefusedError):
                return has_exited() or condition()
            return False

        if not within(TIMEOUT, is_over) or has_exited():
            pytest.fail("\n".join(log.read_text()[-3000:] for log in self._directory.glob("*.log")))

    def kubectl(self, *arguments: str) -> None:
        """Run `kubectl`, and assert success."""
        files = f"--kubeconfig={self._directory}/kubeconfig", f"--cache-dir={self._directory}/cache"
        process = run(PROGRAMS["kubectl"], *files, *arguments, timeout=TIMEOUT)
        assert process.returncode == 0, process

    def request(self, method: str, path: str, body: object = None) -> Response:
        """Return the API server's response, with its body as text or decoded JSON."""
        with self._send(method, path, body) as response:
            text = response.read().decode()
            return Response(response.status, json.loads(text) if text.startswith("{") else text)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Send a request, assert success, and return the response body."""
        status, value = self.request(method, path, body)
        assert status in {200, 201}, value
        return value

    @contextmanager
    def watch(self, path: str, version: str) -> Iterator[Iterator[tuple[str, str]]]:
        """Start a watch, and yield the type and the object's name of each change after `version`.

        Like the clients of Kubernetes, it resumes if the server ends it.
        """
        with ExitStack() as stack:

            def connect(version: str) -> http.client.HTTPResponse:
                query = f"watch=true&resourceVersion={version}"
                return stack.enter_context(self._send("GET", f"{path}?{query}"))

            def read(response: http.client.HTTPResponse, version: str) -> Iterator[tuple[str, str]]:
                for _ in range(MAX_RECONNECTS):
                    for change in map(json.loads, response):
                        if change["type"] != "ERROR":
                            version = version_of(change["object"])
                            yield change["type"], change["object"]["metadata"]["name"]
                    response = connect(version)

            yield read(connect(version), version)

    @contextmanager
    def _send(
        self, method: str, path: str, body: object = None
    ) -> Iterator[http.client.HTTPResponse]:
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        with closing(
            http.client.HTTPSConnection("127.0.0.1", self._port, context=self._tls, timeout=TIMEOUT)
        ) as client:
            client.request(method, path, None if body is None else json.dumps(body), headers)
            yield client.getresponse()


def version_of(resource: dict[str, Any]) -> str:
    """Return the resource version of an object or a list, which is a revision of the store."""
    return str(resource["metadata"]["resourceVersion"])
