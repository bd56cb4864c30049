"""Runs the manual's commands against a real API server, and checks which pods it admits.

Pod Security judges pods, and accepts any StatefulSet or DaemonSet. The tests therefore wait until the real controllers
have created the pods.
"""

from __future__ import annotations

import base64
import json
import re
import subprocess
from urllib.parse import urlsplit

import pytest
import yaml

from tests.kubernetes.control_plane import ROOT, CommandFailed, run_control_plane
from tests.processes.guides import blocks
from tests.processes.kubelet import read_manifest

#: Release 0.3.0, whose Collector shares the namespace of the database.
SHARED_NAMESPACE = "013ce313"
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"
#: A DaemonSet gets one pod for each machine.
MACHINE = json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker-1"}})


def find_commands(words: str, page: str = "operations/kubernetes.md") -> str:
    (script,) = (block for block in blocks(page, "sh") if words in block)
    return script


@pytest.fixture(scope="module")
def deployed(tmp_path_factory):
    """A cluster in which the database and the Collector are deployed as the manual says."""
    with run_control_plane(tmp_path_factory.mktemp("kubernetes")) as plane:
        plane.run("kubectl create -f -", MACHINE)
        for words in ("create namespace", "cluster-secret", "collector.yml"):
            plane.run(find_commands(words))
        plane.wait_until(lambda: plane.get("serviceaccount default"))
        yield plane


def test_the_pods_of_the_database_are_admitted_at_the_restricted_level(deployed):
    assert deployed.run(f"kubectl get namespaces -o name -l {RESTRICTED}") == "namespace/cratepy\n"
    deployed.wait_for_pods("cratepy", 3)
    assert deployed.get("pvc data-cratepy-1")["spec"]["resources"]["requests"] == {"storage": "100Gi"}


def test_the_collector_is_admitted_in_its_own_namespace_and_names_the_service(deployed):
    deployed.wait_for_pods("cratepy-collector", 1)
    settings = yaml.safe_load(deployed.get("configmap cratepy-collector -n cratepy-collector")["data"]["collector.yml"])
    endpoint = urlsplit(settings["exporters"]["otlp_http"]["endpoint"])
    service, namespace, _ = endpoint.hostname.split(".")
    assert endpoint.port in [
        port["port"] for port in deployed.get(f"service {service} -n {namespace}")["spec"]["ports"]
    ]


def test_the_pod_of_the_collector_is_refused_beside_the_database(deployed):
    spec = read_manifest("collector.yml")["DaemonSet", "cratepy-collector"]["spec"]["template"]["spec"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "collector"}, "spec": spec}
    with pytest.raises(CommandFailed, match=r'forbidden: violates PodSecurity "restricted.*hostPath'):
        deployed.run("kubectl create -f -", json.dumps(pod))


def test_a_pod_of_the_database_is_refused_if_it_may_gain_privileges(deployed):
    deployed.wait_for_pods("cratepy", 3)
    pod = deployed.get("pod cratepy-0") | {"metadata": {"name": "changed"}}
    deployed.run("kubectl create --dry-run=server -f -", json.dumps(pod))
    pod["spec"]["containers"][0]["securityContext"]["allowPrivilegeEscalation"] = True
    with pytest.raises(CommandFailed, match=r"forbidden: violates PodSecurity.*allowPrivilegeEscalation"):
        deployed.run("kubectl create -f -", json.dumps(pod))


def test_a_misspelled_field_is_refused(deployed):
    policy = read_manifest("cratepy.yml", {"policyTypes": "policyKinds"})["NetworkPolicy", "cratepy"]
    with pytest.raises(CommandFailed, match=r"unknown field.*policyKinds"):
        deployed.run("kubectl apply -f -", json.dumps(policy))


def test_applying_the_manifest_again_keeps_the_password(deployed):
    password = deployed.run(find_commands("base64 -d"))
    assert re.fullmatch(r"[0-9a-f]{24}", password)
    deployed.run("kubectl apply -f deploy/kubernetes/cratepy.yml")
    assert deployed.run(find_commands("base64 -d")) == password


def test_the_steps_of_the_release_move_an_earlier_collector_with_its_token(tmp_path):
    with run_control_plane(tmp_path) as plane:
        plane.run("kubectl create -f -", MACHINE)
        for manifest in ("cratepy.yml", "collector.yml"):
            earlier = subprocess.check_output(
                ["git", "show", f"{SHARED_NAMESPACE}:deploy/kubernetes/{manifest}"], cwd=ROOT, text=True
            )
            plane.run("kubectl apply -f -", earlier)
        plane.run("kubectl patch secret cratepy-collector --patch-file /dev/stdin", "stringData: {token: earlier}")
        plane.wait_for_pods("default", 4)
        restrict = f"kubectl label --overwrite namespace default {RESTRICTED}"
        with pytest.raises(CommandFailed, match=r"cratepy-collector-.*restricted volume types"):
            plane.run(f"{restrict} --dry-run=server")

        # The API server would refuse a change of the StatefulSet's selector or of its claims.
        assert "statefulset.apps/cratepy configured" in plane.run("kubectl apply -f deploy/kubernetes/cratepy.yml")
        plane.run(find_commands("collector.yml", "releases/upgrade-notes.md"))
        plane.run(restrict)

        plane.wait_for_pods("cratepy-collector", 1)
        plane.wait_for_pods("default", 3)
        assert "collector" not in plane.run("kubectl get daemonsets,pods,secrets,configmaps -o name")
        token = plane.get("secret cratepy-collector -n cratepy-collector")["data"]["token"]
        assert base64.b64decode(token) == b"earlier"
