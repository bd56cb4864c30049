"""Runs the pods of ``deploy/kubernetes`` as processes, with what a kubelet would derive from the manifests.

Only what has to differ on a shared machine is replaced: the ports are free ones, the volumes are folders, and the
addresses of pods are in 127.0.0.0/8. ``pod_resolver`` answers for the cluster's DNS.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import psutil
import yaml

from harness.processes import Node, SqlError, free_ports, polls, tail, wait_until_ended

MANIFESTS = Path(__file__).parents[2] / "deploy/kubernetes"
#: The address from which the kubelet and clients connect. The manifest trusts only 127.0.0.1.
OUTSIDE = "127.0.0.6"
WAIT_S = 90


def read_manifest(name: str, replacements: Mapping[str, object] | None = None) -> dict[tuple[str, str], Any]:
    """Return the objects of a manifest by their kind and name, after replacing whole words in its text."""
    text = (MANIFESTS / name).read_text()
    if replacements:
        words = "|".join(map(re.escape, replacements))
        text, used = re.sub(rf"\b({words})\b", lambda found: str(replacements[found[0]]), text), text
        assert all(word in used for word in replacements)
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text)}


def build_environment(container: Any, fields: Mapping[str, str], secret: Mapping[tuple[str, str], str]) -> dict:
    """Return a container's variables. ``fields`` is keyed by a field's path, and ``secret`` by name and key."""
    environment = {}
    for variable in container["env"]:
        match variable:
            case {"value": value}:
                pass
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                value = secret[name, key]
            case {"valueFrom": {"resourceFieldRef": {"resource": "requests.memory"}}}:
                value = str(int(container["resources"]["requests"]["memory"].removesuffix("Gi")) << 30)
            case _:
                raise AssertionError(variable)
        environment[variable["name"]] = value
    return environment


def mount_volumes(objects: Mapping[tuple[str, str], Any], pod: Any, root: Path) -> Callable[[str], str]:
    """Create the volumes of a pod's container below ``root``. Return a function that moves a text's paths there."""
    mounts = {mount["mountPath"]: mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
    pattern = re.compile("|".join(map(re.escape, mounts)))

    def move_paths(text: str) -> str:
        return pattern.sub(lambda found: f"{root}{found[0]}", text)

    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    for path, name in mounts.items():
        folder = Path(move_paths(path))
        folder.mkdir(parents=True, exist_ok=True)
        if source := volumes.get(name, {}).get("configMap"):
            for file, text in objects["ConfigMap", source["name"]]["data"].items():
                (folder / file).write_text(move_paths(text))
    return move_paths


class StatefulSet(contextlib.ExitStack):
    """The pods of ``cratepy.yml``. Leaving a ``with`` block kills them."""

    def __init__(self, directory: Path, *, memory: str = "4Gi") -> None:
        super().__init__()
        self.directory = directory
        http_port, psql_port, transport_port = free_ports(3)
        ports = {"4200": http_port, "5432": psql_port, "4300": transport_port, "4363": min(transport_port + 63, 65535)}
        self.objects = read_manifest("cratepy.yml", ports | {"4Gi": memory})
        self.spec = self.objects["StatefulSet", "cratepy"]["spec"]
        self.pod_spec = self.spec["template"]["spec"]
        (self.container,) = self.pod_spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        self.secret = {("cratepy", key): secrets.token_hex(16) for key in ("cluster-secret", "admin-password")}
        self._addresses = (f"127.{1 + http_port % 250}.{http_port // 256}.{n}" for n in itertools.count(2))
        self.hosts_file = directory / "hosts.json"
        self.pods: list[Pod] = []
        self.publish_names()
        for _ in range(self.spec["replicas"]):
            self.add_pod()

    def add_pod(self) -> Pod:
        self.pods.append(Pod(self, f"cratepy-{len(self.pods)}"))
        self.callback(self.pods[-1].kill)
        return self.pods[-1]

    def allocate_address(self) -> str:
        return next(self._addresses)

    def publish_names(self) -> None:
        """Make the names of the running pods resolve to their current addresses, and no others."""
        service = self.objects["Service", self.spec["serviceName"]]["spec"]
        assert service["clusterIP"] == "None"
        assert service["publishNotReadyAddresses"]
        names = {f"{pod.name}.{self.spec['serviceName']}": pod.address for pod in self.pods if pod.process}
        if names:  # The Service's own name has all addresses.
            names[self.spec["serviceName"]] = list(names.values())
        self.hosts_file.with_suffix(".new").write_text(json.dumps(names))
        self.hosts_file.with_suffix(".new").replace(self.hosts_file)

    def start(self) -> None:
        """Start all pods at once, and wait until they are ready."""
        for pod in self.pods:
            pod.start()
        self.publish_names()
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        for pod in self.pods:
            if pod.process is not None:
                pod.wait_for_probe("readinessProbe")


class Pod:
    """A pod of the StatefulSet across its restarts."""

    def __init__(self, owner: StatefulSet, name: str) -> None:
        self._owner, self.name = owner, name
        self.root = owner.directory / name
        self.log = owner.directory / f"{name}.log"
        self.address = ""
        self.process: subprocess.Popen | None = None

    def start(self, address: str | None = None, *, prefix: Sequence[str] = ()) -> None:
        """Start the container, by default at an address that no pod has had. Its name is not published."""
        assert self.process is None
        owner, container = self._owner, self._owner.container
        self.address = address or owner.allocate_address()
        move_paths = mount_volumes(owner.objects, owner.pod_spec, self.root)
        (self.root / "data/lost+found").mkdir(mode=0o700, exist_ok=True)
        fields = {"metadata.name": self.name, "status.podIP": self.address}
        self.environment = build_environment(container, fields, owner.secret) | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": "/nonexistent",
            "PYTHONPATH": str(Path(__file__).parent / "pod_resolver"),
            "POD_HOSTS_FILE": str(owner.hosts_file),
            # The manifest turns the links to Services off, but other manifests have these variables.
            "CRATEPY_PORT": "tcp://127.0.0.1:1",
            "CRATEPY_SERVICE_HOST": "127.0.0.1",
        }
        command = [*prefix, *map(move_paths, container["command"])]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, cwd=self.root, env=self.environment, stdout=log, stderr=log)

    def delete(self, *, runs_hook: bool = False) -> None:
        """Stop the container as the kubelet does. It has to exit with status 0 within the grace period."""
        if runs_hook:
            subprocess.run(self._owner.container["lifecycle"]["preStop"]["exec"]["command"], check=True)
        self.process.terminate()
        assert self.process.wait(self._owner.pod_spec["terminationGracePeriodSeconds"]) == 0, tail(self.log)
        self.process = None

    def kill(self) -> None:
        if self.process is not None and self.process.poll() is None:
            started = psutil.Process(self.process.pid)
            processes = [started, *started.children(recursive=True)]
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
            self.process.wait()
            wait_until_ended(processes)
        self.process = None

    def lose_volume(self) -> None:
        self.kill()
        shutil.rmtree(self.root / "data")

    def probe(self, kind: str) -> bool:
        """Return True if the manifest's probe of this kind succeeds."""
        target = self._owner.container[kind]["httpGet"]
        try:
            return 200 <= self.request("GET", target["path"], port=target["port"])[0] < 400
        except OSError:
            return False

    def wait_for_probe(self, kind: str, *, succeeds: bool = True) -> None:
        self.wait_until(lambda: self.probe(kind) == succeeds)

    def wait_for_log(self, text: str) -> None:
        self.wait_until(lambda: text in self.log.read_text())

    def wait_until(self, condition: Callable[[], object]) -> None:
        for _ in polls(WAIT_S, interval_s=0.05):
            assert self.process.poll() is None, tail(self.log)
            with contextlib.suppress(ConnectionRefusedError, SqlError):
                if condition():
                    return
        raise AssertionError(f"{self.name} waited in vain:\n{tail(self.log)}")

    def sql(self, statement: str) -> list[list[Any]]:
        """Run a statement as a remote client with the Secret's password, and return its rows. Raises SqlError."""
        login = base64.b64encode(f"admin:{self._owner.secret['cratepy', 'admin-password']}".encode()).decode()
        status, body = self.request("POST", "/_sql", json.dumps({"stmt": statement}), Authorization=f"Basic {login}")
        if status != 200:
            raise SqlError(status, 0, body.decode())
        return json.loads(body)["rows"]

    def request(self, method: str, path: str, body: str | None = None, *, port: str = "http", **headers: str):
        """Send an HTTP request from outside the pod, and return the status and the body of the response."""
        source = None if ":" in self.address else (OUTSIDE, 0)
        connection = http.client.HTTPConnection(self.address, self._owner.ports[port], WAIT_S, source)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers | {"Connection": "close"})
            response = connection.getresponse()
            return response.status, response.read()

    def run_client(self, *arguments: str) -> str:
        """Run a subcommand of ``cratepy`` as ``kubectl exec`` does, from 127.0.0.1, and return its output."""
        command = ["cratepy", *arguments, "--url", f"http://{self.address}:{self._owner.ports['http']}"]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=True).stdout


def prepare_for_logs(node: Node) -> str:
    """Give ``logs.sql`` to the shell as the manual does, and return the token that it prints."""
    command = [sys.executable, "-m", "cratepy", "shell", "--url", node.url]
    done = subprocess.run(
        command, input=(MANIFESTS / "logs.sql").read_text(), capture_output=True, text=True, check=True
    )
    (token,) = re.findall(r"cratepy_token_[\w-]+", done.stdout)
    return token
