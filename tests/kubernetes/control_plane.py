"""Runs etcd, Kubernetes' API server and its controllers on loopback.

There is no scheduler and no kubelet, so pods are admitted and stored, but never run.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness.processes import free_ports, polls, tail

ROOT = Path(__file__).parents[2]
PROGRAMS = ROOT / ".drivers/kubernetes/bin"
WAIT_S = 120


class CommandFailed(Exception):
    """A command has failed or printed a warning. The message has its error output."""


class ControlPlane:
    """Runs commands as the administrator of the cluster whose files are in a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # Nothing else is inherited, so that no command can find a real cluster of the developer.
        self._environment = {
            "PATH": f"{PROGRAMS}:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
        }
        self._servers: dict[Path, subprocess.Popen] = {}

    def run(self, script: str, stdin: str = "") -> str:
        """Run shell commands in the root of the checkout, and return their output. Raises CommandFailed."""
        command = ["bash", "-e", "-o", "pipefail", "-c", script]
        done = subprocess.run(
            command, input=stdin, cwd=ROOT, env=self._environment, capture_output=True, text=True, check=False
        )
        if done.returncode != 0 or "Warning:" in done.stderr:
            raise CommandFailed(done.stderr)
        return done.stdout

    def get(self, arguments: str) -> Any:
        return json.loads(self.run(f"kubectl get -o json {arguments}"))

    def wait_for_pods(self, namespace: str, count: int) -> None:
        self.wait_until(lambda: len(self.get(f"pods -n {namespace}")["items"]) == count)

    def wait_until(self, condition: Callable[[], object]) -> None:
        for _ in polls(WAIT_S, interval_s=0.5):
            for log, server in self._servers.items():
                assert server.poll() is None, tail(log)
            with contextlib.suppress(CommandFailed):
                if condition():
                    return
        raise AssertionError("\n".join(map(tail, self._servers)))

    def start_server(self, program: str, *arguments: str) -> None:
        log = self.directory / f"{program}.log"
        with log.open("wb") as output:
            self._servers[log] = subprocess.Popen(
                [PROGRAMS / program, *arguments],
                cwd=self.directory,
                env=self._environment,
                stdout=output,
                stderr=output,
            )

    def close(self) -> None:
        for server in reversed(self._servers.values()):
            server.kill()
            server.wait()


@contextlib.contextmanager
def run_control_plane(directory: Path) -> Iterator[ControlPlane]:
    """Start an empty cluster, and kill its servers at the end."""
    api_port, etcd_port, peer_port = free_ports(3)
    etcd_url = f"http://127.0.0.1:{etcd_port}"
    peer_url = f"http://127.0.0.1:{peer_port}"
    _write_credentials(directory, api_port)
    with contextlib.closing(ControlPlane(directory)) as plane:
        plane.start_server(
            "etcd",
            f"--listen-client-urls={etcd_url}",
            f"--advertise-client-urls={etcd_url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=default={peer_url}",
        )
        plane.start_server(
            "kube-apiserver",
            f"--etcd-servers={etcd_url}",
            f"--secure-port={api_port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",  # The Service "kubernetes" cannot have an endpoint on loopback.
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://127.0.0.1:{api_port}",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        )
        plane.wait_until(lambda: plane.run("kubectl get --raw /readyz"))
        plane.start_server(
            "kube-controller-manager",
            "--kubeconfig=kubeconfig",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=statefulset,daemonset,serviceaccount,garbagecollector",
        )
        yield plane


def _write_credentials(directory: Path, api_port: int) -> None:
    """Write the key for service accounts and the administrator's login. The API server makes its own certificate."""
    subprocess.run(["openssl", "genrsa", "-out", directory / "accounts.key", "2048"], capture_output=True, check=True)
    token = secrets.token_hex(16)
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{api_port}", "certificate-authority": "apiserver.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(json.dumps(config))
