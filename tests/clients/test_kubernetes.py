"""Checks the Kubernetes manifests against Kubernetes' schemas, and runs the Collector with the manifest's settings."""

import json
import subprocess
from datetime import UTC, datetime

import pytest

from harness.processes import Cluster
from tests.clients.agents.processes import Agent, Collector, now_ms
from tests.clients.conftest import INSTALLED
from tests.processes.guides import sql_blocks
from tests.processes.kubelet import MANIFESTS, build_environment, mount_volumes, prepare_for_logs, read_manifest

#: Prints the violations in the objects on its input. An object without a schema makes it fail.
VALIDATE = """
import json, sys
from kubernetes_validate.utils import ValidationError, validate
for one in json.load(sys.stdin):
    try:
        assert validate(one, sys.argv[1], strict=True) == sys.argv[1]
    except ValidationError as error:
        print(one["kind"], error.message)
"""


def find_violations(objects, version):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the schemas are not installed: make clients")
    command = [INSTALLED / "bin/python", "-c", VALIDATE, version]
    return subprocess.check_output(command, input=json.dumps(list(objects.values())), text=True).splitlines()


@pytest.mark.parametrize("version", ["1.25", "1.37"])
@pytest.mark.parametrize("manifest", sorted(file.name for file in MANIFESTS.glob("*.yml")))
def test_a_manifest_passes_the_strict_schemas(manifest, version):
    assert find_violations(read_manifest(manifest), version) == []


def test_the_schemas_refuse_an_unknown_field_at_any_depth():
    mistakes = {"publishNotReadyAddresses": "publishUnready", "readOnlyRootFilesystem": "readOnlyRoot"}
    service, pods = find_violations(read_manifest("cratepy.yml", mistakes), "1.37")
    assert "publishUnready" in service
    assert "readOnlyRoot" in pods


class PodLogCollector(Agent):
    """The container of the DaemonSet, whose Service is one node."""

    loss = Collector.loss

    def __init__(self, directory, node, token):
        super().__init__(directory)
        objects = read_manifest("collector.yml", {"http://cratepy.cratepy.svc:4200": node.url})
        pod = objects["DaemonSet", "cratepy-collector"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        self._arguments = list(map(mount_volumes(objects, pod, directory), container["args"]))
        secret = {("cratepy-collector", "token"): token}
        self._variables = build_environment(container, {"spec.nodeName": "worker-1"}, secret)

    def start_container(self):
        self.start("collector", *self._arguments, variables=self._variables)

    def stop_container(self):
        self.process.terminate()
        assert self.process.wait(30) == 0

    def write(self, pod, container, *entries):
        """Append entries of the form ``stream tag text`` to a log as containerd does, and return its path."""
        path = self.directory / f"var/log/pods/{pod}_0b5e9c1a-7d42-4f6b-9c3e-5a1d2e8f7b60/{container}/0.log"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.writelines(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%f}123Z {entry}\n" for entry in entries)
        return path


def test_the_collector_stores_each_line_of_the_pods_once(tmp_path):
    ((query,),) = sql_blocks("operations/kubernetes.md")[:1]
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        (node,) = cluster.nodes
        with PodLogCollector(tmp_path / "collector", node, prepare_for_logs(node)) as collector:
            began_ms, bodies = now_ms(), []

            def write(*texts):
                bodies.extend(texts)
                return collector.write("shop_web-0", "nginx", *(f"stdout F {text}" for text in texts))

            def check_stored():
                def select():
                    node.sql("REFRESH TABLE otel.logs")
                    return sorted(body for (body,) in node.sql("SELECT body FROM otel.logs")["rows"])

                collector.wait_until(lambda: len(select()) >= len(bodies), f"{len(bodies)} rows")
                assert select() == sorted(bodies)

            write("before the start", "  indented état", '{"level": "warn"}')
            collector.write("shop_web-0", "nginx", "stderr P a long ", "stderr P line in ", "stderr F three parts")
            bodies.append("a long line in three parts")
            collector.write("cratepy-collector_cratepy-collector-x7k2p", "collector", "stderr F its own line")
            collector.start_container()
            check_stored()
            assert {tuple(row[1:4]) for row in node.sql(query)["rows"]} == {("shop", "web-0", "nginx")}
            details = "SELECT resource['k8s.node.name'], attributes['log.iostream'], time::bigint FROM otel.logs"
            ((machine, stream, time_ms),) = node.sql(f"{details} WHERE body LIKE 'a long%'")["rows"]
            assert (machine, stream) == ("worker-1", "stderr")
            assert began_ms <= time_ms <= now_ms()

            # The kubelet rotates a log by renaming it.
            path = write("before the rotation")
            path.rename(path.with_suffix(".log.20260101-000000"))
            write("after the rotation")
            check_stored()

            collector.stop_container()
            write("while the Collector is down")
            collector.start_container()
            check_stored()

            # Only the queue on the disk has these lines when the node is back.
            node.kill()
            path = write(*(f"while the node is down {n}" for n in range(50)))
            collector.wait_until(lambda: "Will retry" in collector.read_log(), "a retry")
            collector.stop_container()
            path.unlink()
            node.start()
            cluster.wait_ready()
            collector.start_container()
            check_stored()
