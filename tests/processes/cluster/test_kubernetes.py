"""Runs the command, environment, settings and probes of the Kubernetes manifests through the life of a cluster.

``tests/clients/test_kubernetes.py`` checks the manifests against the schemas, and runs the Collector.
``tests/kubernetes/admission.py`` gives them to a real API server.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import psycopg
import pytest

from cratepy import __version__
from cratepy.cluster.discovery.discovery import BOOTSTRAP_GRACE_S
from cratepy.model.cluster.state import format_address
from harness.processes import SqlError, polls
from tests.named_limits import limits
from tests.processes.guides import blocks, sql_blocks
from tests.processes.kubelet import MANIFESTS, Pod, StatefulSet, build_environment, read_manifest

pytestmark = pytest.mark.linux
PAGE = "operations/kubernetes.md"
ROWS = 300
#: The requested memory with which a pod runs one process.
SMALL = "2Gi"


def _create_rows(pod: Pod, options: str = "") -> None:
    pod.wait_until(lambda: pod.sql("SELECT 1"))  # The first user is created just after the first election.
    pod.sql(f"CREATE TABLE t (n int PRIMARY KEY) CLUSTERED INTO 6 SHARDS {options}")
    pod.sql(f"INSERT INTO t VALUES {', '.join(f'({n})' for n in range(ROWS))}")
    pod.wait_until(lambda: _is_green(pod))


def _is_green(pod: Pod) -> bool:
    return pod.request("GET", "/health/ready?level=green")[0] == 200


def _count_rows(pod: Pod) -> int:
    pod.sql("REFRESH TABLE t")
    return pod.sql("SELECT count(*) FROM t")[0][0]


def _check_members(pods: StatefulSet) -> None:
    """Wait until each running pod is a member at its current address, and nothing else is."""
    running = [pod for pod in pods.pods if pod.process is not None]
    query = "SELECT DISTINCT split_part(name, '/', 1), rest_url FROM sys.nodes ORDER BY 1"
    members = [[pod.name, format_address(pod.address, pods.ports["http"])] for pod in running]
    for pod in running:
        pod.wait_until(lambda pod=pod: pod.sql(query) == members)


def test_the_objects_of_the_manifests_fit_each_other_and_the_image():
    objects = read_manifest("cratepy.yml") | read_manifest("collector.yml")
    template = objects["StatefulSet", "cratepy"]["spec"]["template"]
    pod, labels = template["spec"], template["metadata"]["labels"]
    (container,) = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for name in ("cratepy", "cratepy-nodes"):
        service = objects["Service", name]["spec"]
        assert service["selector"] == labels
        assert all(ports[port["targetPort"]] == port["port"] for port in service["ports"])
    assert objects["PodDisruptionBudget", "cratepy"]["spec"]["selector"] == {"matchLabels": labels}
    assert objects["StatefulSet", "cratepy"]["spec"]["podManagementPolicy"] == "Parallel"
    assert not labels.items() <= objects["DaemonSet", "cratepy-collector"]["spec"]["selector"]["matchLabels"].items()
    hook_s = int(container["lifecycle"]["preStop"]["exec"]["command"][1])
    assert pod["terminationGracePeriodSeconds"] > hook_s + limits.PROCESSES_STOP_S
    assert f"\nUSER {pod['securityContext']['runAsUser']}\n" in (MANIFESTS.parent / "Containerfile").read_text()
    assert container["image"].endswith(f":{__version__}")
    assert container["image"] in "".join(blocks(PAGE, "sh"))


def test_the_network_policy_opens_only_the_ports_of_clients_to_other_pods():
    objects = read_manifest("cratepy.yml")
    nodes = objects["StatefulSet", "cratepy"]["spec"]["selector"]
    client_ports = [{"port": port["port"]} for port in objects["Service", "cratepy"]["spec"]["ports"]]
    policy = objects["NetworkPolicy", "cratepy"]["spec"]
    assert policy["podSelector"] == nodes
    assert policy["ingress"] == [{"from": [{"podSelector": nodes}]}, {"ports": client_ports}]


def test_a_pod_has_room_above_its_budget_and_a_process_for_each_processor(tmp_path):
    with StatefulSet(tmp_path) as pods:
        fields = {"metadata.name": "cratepy-0", "status.podIP": "127.0.0.1"}
        budget_bytes = int(build_environment(pods.container, fields, pods.secret)["MEMORY_LIMIT"])
        enforced = pods.container["resources"]["limits"]
    assert int(enforced["memory"].removesuffix("Gi")) << 30 >= 1.25 * budget_bytes
    assert budget_bytes // limits.AUTO_PROCESS_MEMORY_BYTES == int(enforced["cpu"])


def test_the_secrets_are_empty_and_the_manual_fills_every_key():
    commands = "".join(blocks(PAGE, "sh"))
    for file in MANIFESTS.glob("*.yml"):
        (secret,) = (one for (kind, _), one in read_manifest(file.name).items() if kind == "Secret")
        assert secret.keys() == {"apiVersion", "kind", "metadata"}
        for name, key in re.findall(r"secretKeyRef: \{name: (\S+), key: (\S+?)\}", file.read_text()):
            assert name == secret["metadata"]["name"]
            assert re.search(rf'kubectl patch secret {name} ((?!kubectl).)*{key}"?:', commands, re.DOTALL)


@pytest.mark.parametrize("memory", [SMALL, pytest.param("4Gi", marks=pytest.mark.long)])
def test_pods_find_each_other_when_names_resolve_late_and_addresses_change(tmp_path, memory):
    with StatefulSet(tmp_path, memory=memory) as pods:
        first, second, third = pods.pods
        for pod in pods.pods:
            pod.start()
        for pod in pods.pods:
            pod.wait_for_log("cannot resolve the host name")
            pod.wait_for_probe("startupProbe")
            assert pod.probe("livenessProbe")
            assert not pod.probe("readinessProbe")
        pods.publish_names()
        pods.wait_until_ready()
        _create_rows(first)
        assert first.request("POST", "/_sql", '{"stmt": "SELECT 1"}')[0] == 401
        assert "copied data directory" not in first.log.read_text()  # One of the seeds is the pod itself.

        # The others still resolve the pod's name to its old address.
        third.delete()
        third.start()
        third.wait_for_probe("readinessProbe")
        assert _is_green(third)
        _check_members(pods)

        # Each pod gets the address of another, so the stored addresses and the stale names all lead to a wrong node.
        addresses = [second.address, third.address, first.address]
        with ThreadPoolExecutor() as threads:
            list(threads.map(Pod.delete, pods.pods))
        for pod, address in zip(pods.pods, addresses, strict=True):
            pod.start(address)
        pods.wait_until_ready()
        _check_members(pods)
        assert _count_rows(second) == ROWS


@pytest.mark.long
def test_the_name_of_the_headless_service_is_enough_as_a_seed(tmp_path):
    with StatefulSet(tmp_path) as pods:
        data = pods.objects["ConfigMap", "cratepy"]["data"]
        data["crate.yml"], count = re.subn(r"- cratepy-\d\.cratepy-nodes", "- cratepy-nodes", data["crate.yml"])
        assert count == 3
        pods.start()
        _check_members(pods)


@pytest.mark.long
def test_a_rolling_update_under_writes_keeps_a_copy_of_every_shard(tmp_path):
    with StatefulSet(tmp_path) as pods, ThreadPoolExecutor() as threads, contextlib.ExitStack() as stack:
        pods.start()
        _create_rows(pods.pods[0])
        # This table can never be green, which must not hold the update up.
        pods.pods[0].sql("CREATE TABLE wide (n int) WITH (number_of_replicas = 5)")
        acknowledged, is_over = set(range(ROWS)), threading.Event()
        stack.callback(is_over.set)

        def write() -> None:
            for n, pod in zip(itertools.count(ROWS), itertools.cycle(pods.pods)):
                if is_over.wait(0.02):
                    return
                with contextlib.suppress(OSError, SqlError):
                    pod.sql(f"INSERT INTO t VALUES ({n})")
                    acknowledged.add(n)

        writer = threads.submit(write)
        for pod in reversed(pods.pods):
            others = [other for other in pods.pods if other is not pod]
            pod.delete(runs_hook=True)
            for other in others:
                other.wait_until(lambda other=other: _count_rows(other) >= ROWS)
                other.wait_for_probe("readinessProbe")
            pod.start()
            pods.publish_names()
            pod.wait_for_probe("readinessProbe")
            assert pod.sql("SELECT health FROM sys.health WHERE table_name = 't'") == [["GREEN"]]
        is_over.set()
        writer.result()
        pod.sql("REFRESH TABLE t")
        assert len(acknowledged) > ROWS
        assert acknowledged <= {n for (n,) in pod.sql("SELECT n FROM t")}
        assert not _is_green(pod)


@pytest.mark.long
def test_a_pod_without_a_majority_is_live_and_two_of_three_serve_after_a_full_restart(tmp_path):
    with StatefulSet(tmp_path, memory=SMALL) as pods:
        first, second, third = pods.pods
        pods.start()
        _create_rows(first, "WITH (\"unassigned.node_left.delayed_timeout\" = '1h')")
        second.kill()
        third.kill()
        first.wait_for_probe("readinessProbe", succeeds=False)
        assert first.probe("livenessProbe")
        first.delete()

        for pod in (first, second):
            pod.start()
            pod.wait_for_probe("startupProbe")
        assert not first.probe("readinessProbe")
        pods.publish_names()
        pods.wait_until_ready()
        assert not _is_green(first)
        third.start()
        third.wait_for_probe("readinessProbe")
        assert _is_green(third)
        assert _count_rows(third) == ROWS


@pytest.mark.long
def test_pods_that_have_lost_their_volumes_form_no_second_cluster(tmp_path):
    with StatefulSet(tmp_path, memory=SMALL) as pods:
        first, second, third = pods.pods
        pods.start()
        _create_rows(first, "WITH (\"unassigned.node_left.delayed_timeout\" = '1h')")
        cluster = first.sql("SELECT id FROM sys.cluster")

        first.lose_volume()
        first.start()
        pods.publish_names()
        _check_members(pods)
        assert first.sql("SELECT id FROM sys.cluster") == cluster
        assert not first.probe("readinessProbe")  # The lost copies are not rebuilt yet.
        assert second.probe("readinessProbe")
        first.sql("ALTER TABLE t SET (\"unassigned.node_left.delayed_timeout\" = '1ms')")
        first.wait_for_probe("readinessProbe")
        assert _is_green(first)
        assert _count_rows(first) == ROWS

        third.kill()
        for pod in (first, second):
            pod.lose_volume()
        for pod in (first, second):
            pod.start()
        pods.publish_names()
        first.wait_for_log("no master is known yet: connected to cratepy-1")
        third.start()
        pods.publish_names()
        third.wait_for_log("no master is known yet: connected to cratepy-0, cratepy-1")
        for _ in polls(2 * BOOTSTRAP_GRACE_S):
            assert not any(pod.probe("readinessProbe") for pod in pods.pods)
        assert not any("bootstrapped" in pod.log.read_text() for pod in pods.pods)


@pytest.mark.long
def test_the_manual_logs_in_and_scales_up_and_down(tmp_path):
    with StatefulSet(tmp_path) as pods:
        first = pods.pods[0]
        pods.start()
        _create_rows(first, "WITH (number_of_replicas = 0)")
        assert "crate" in first.run_client("shell", "-c", "SELECT current_user")
        first.run_client("wait", "recovered")
        password = pods.secret["cratepy", "admin-password"]
        psycopg.connect(host=first.address, port=pods.ports["postgres"], user="admin", password=password).close()

        (exclude, count), (reset,) = sql_blocks(PAGE)[1:]
        fourth = pods.add_pod()
        fourth.start()
        fourth.wait_for_probe("readinessProbe")
        first.sql("CREATE TABLE more (n int) CLUSTERED INTO 8 SHARDS WITH (number_of_replicas = 0)")
        first.wait_until(lambda: first.sql(count) != [[0]])
        first.sql(exclude)
        first.wait_until(lambda: first.sql(count) == [[0]])
        fourth.delete()
        first.sql(reset)
        _check_members(pods)
        assert _is_green(first)
        assert _count_rows(first) == ROWS
        first.wait_until(lambda: first.sql("SELECT id FROM sys.checks WHERE id IN (101, 103) AND NOT passed") == [])


def _skip_unless_it_runs(*command: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        if subprocess.run(command, capture_output=True, check=False).returncode == 0:
            return
    pytest.skip(f"this user cannot run {' '.join(command)}")


@pytest.mark.long
def test_a_pod_runs_as_the_first_process_of_its_user_on_a_read_only_root_with_ipv6():
    security = read_manifest("cratepy.yml")["StatefulSet", "cratepy"]["spec"]["template"]["spec"]["securityContext"]
    user, group = security["runAsUser"], security["runAsGroup"]
    isolate = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
    become_user = ("setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "--no-new-privs")
    _skip_unless_it_runs(*isolate, *become_user, sys.executable, "-c", "import cratepy")
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    with tempfile.TemporaryDirectory() as directory, StatefulSet(Path(directory)) as pods:
        os.chmod(directory, 0o755)
        first, *others = pods.pods
        # With fsGroup, a volume still belongs to root, and its group may write.
        data = first.root / "data"
        data.mkdir(parents=True)
        os.chown(data, 0, security["fsGroup"])
        data.chmod(0o2775)
        script = f'mount --bind {data} {data} && mount -o remount,bind,ro / && exec "$@"'
        first.start("::1", prefix=(*isolate, "sh", "-c", script, "sh", *become_user))
        for pod in others:
            pod.start()
        pods.publish_names()
        pods.wait_until_ready()
        _create_rows(first)
        _check_members(pods)
        assert _count_rows(first) == ROWS
        assert first.sql("SELECT rest_url FROM sys.nodes WHERE name = 'cratepy-0'") == [[f"[::1]:{pods.ports['http']}"]]
        function = "CREATE FUNCTION same(int) RETURNS int LANGUAGE python AS 'def same(n): return n'"
        others[0].run_client("shell", "-c", function)
        assert first.sql("SELECT same(42)") == [[42]]
        (server,) = psutil.Process(first.process.pid).children()
        assert server.uids().effective == user
        server.terminate()
        assert first.process.wait(pods.pod_spec["terminationGracePeriodSeconds"]) == 0


def test_the_first_process_of_a_container_obeys_a_sigterm_while_it_starts(tmp_path):
    isolate = ("unshare", "--map-root-user", "--pid", "--fork", "--kill-child")
    _skip_unless_it_runs(*isolate, "true")
    settings = tmp_path / "crate.yml"
    os.mkfifo(settings)
    started = subprocess.Popen([*isolate, sys.executable, "-m", "cratepy", "start", "--config", settings])
    with settings.open("w"):  # This returns once the server reads its settings, which it then does until the end.
        try:
            psutil.Process(started.pid).children()[0].terminate()
            assert started.wait(30) == 143
        finally:
            for process in psutil.Process(started.pid).children() if started.poll() is None else ():
                process.kill()
            started.wait()
