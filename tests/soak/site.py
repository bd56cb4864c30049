"""Holds what a team has set up: its machines, certificates and load balancers, and the programs that use them."""

import contextlib
import json
import os
import secrets
import shutil
import subprocess
import sys
import threading
import urllib.request
from dataclasses import dataclass
from unittest import mock

import yaml

from harness.processes import Cluster, free_ports
from tests.clients.agents.balancer import Balancer
from tests.processes.guides import blocks
from tests.soak.incidents import Incidents
from tests.soak.nodes import SecuredNode, reserving_ports
from tests.stress.nodes import ROOT

#: The longest wait for anything that has to happen, such as the recovery of all shard copies.
WAIT_S = 300
_SAMPLES = 60
#: Partitions go cold after a third of the retention period, and refuse the rows of senders that are further behind.
_RETENTION_S_MIN = 180
_DEFAULT_CERTIFICATE_POLL_S = 300


@dataclass(frozen=True, kw_only=True)
class Scale:
    """The size of a run. Its periods are fractions of its length, so that a short run does the same as a long one."""

    seconds: float
    kills: int = 6
    is_light: bool = False
    has_small_caches: bool = True

    @property
    def sample_s(self):
        return self.seconds / _SAMPLES

    @property
    def retention_s(self):
        return max(_RETENTION_S_MIN, round(self.seconds / 10))

    @property
    def partition_s(self):
        return self.retention_s // 4

    @property
    def checked_ms(self):
        """The age up to which short-lived rows are compared. It includes cold partitions."""
        return self.retention_s * 750


class Site:
    """The state that the steps share. Closing the stack stops everything."""

    def __init__(self, directory, scale, journal, stack):
        self.directory = directory
        self.scale = scale
        self.journal = journal
        self.stack = stack
        self.authority = directory / "ca.pem"
        #: The file from which Prometheus learns the nodes' addresses.
        self.targets = directory / "targets.json"
        self.incidents = Incidents()
        #: The nodes that clients know, and the names of those that may fail to answer.
        self.nodes = []
        self.absent = set()
        #: The node that runs from its upgrade until the cluster is lost, so that a leak would show in it.
        self.survivor = None
        #: Held by whoever needs the survivor running, or stops it.
        self.survivor_lock = threading.Lock()
        #: The secrets of the users who have tokens.
        self.tokens = {}
        #: These are set by the steps that start them.
        self.cluster = self.programs = self.senders = self.dashboards = None
        self.warehouse = self.bank = self.deposits = None
        self.http_balancer = stack.enter_context(Balancer([]))
        self.psql_balancer = stack.enter_context(Balancer([], port_name="psql_port"))
        self._secret = secrets.token_urlsafe(24)
        self._node_count = 0
        _run_openssl("-out ca.pem", directory)
        # If the machine sets the second variable, it overrides the authority that OpenTelemetry's SDK is given.
        variables = dict.fromkeys(("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"), str(self.authority))
        stack.enter_context(mock.patch.dict(os.environ, variables))
        # Later versions of Python keep the trusted authorities in a global opener.
        urllib.request.install_opener(None)
        stack.callback(urllib.request.install_opener, None)

    def sql(self, statement, args=None):
        """Run a statement as the superuser on a node's machine, print its warnings, and return its rows."""
        reply = self.survivor.sql(statement, args, timeout_s=WAIT_S)
        for warning in reply.get("warnings", ()):
            self.journal.say(f"  warning: {warning}")
        return reply["rows"]

    def run_command(self, node, *arguments):
        """Run ``cratepy`` in the version that is installed on a node's machine."""
        command = [*node.prefix, sys.executable, "-m", "cratepy", *arguments, "--url", node.url]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"cratepy {' '.join(arguments)}: {done.stdout[-2000:]}{done.stderr[-2000:]}"

    def wait_for_copies(self, node):
        self.run_command(node, "wait", "--timeout", str(WAIT_S))

    def form_cluster(self, *, prefix=()):
        """Start three nodes with empty data directories. Clients do not know them yet."""
        nodes = [self._make_node() for _ in range(3)]
        self.cluster = Cluster(self.directory, size=0, nodes=nodes, name="shop", is_guarded=True)
        for node in nodes:
            node.prefix = prefix
            self._configure(node, {"cluster.initial_master_nodes": [one.name for one in nodes]})
        self.cluster.start("master")
        self.stack.callback(self.cluster.discard)
        master = self.cluster.master()
        self.survivor = next(node for node in nodes if node is not master)

    def start_further_node(self):
        node = self._make_node()
        node.process_group = self.survivor.process_group
        self._configure(node, {})
        self.cluster.nodes.append(node)
        node.start()
        return node

    def point_clients_at(self, nodes):
        """Update the clients' addresses. The balancers prefer the nodes that will be killed."""
        self.nodes[:] = nodes
        for balancer in (self.http_balancer, self.psql_balancer):
            balancer.nodes = sorted(nodes, key=lambda node: node is self.survivor)
        draft = self.targets.with_suffix(".new")
        draft.write_text(json.dumps([{"targets": [f"{node.host}:{node.http_port}" for node in nodes]}]))
        draft.replace(self.targets)

    @contextlib.contextmanager
    def excusing(self, node):
        """Allow a node to fail its clients for the length of the block."""
        self.journal.extend(filter(None, [node.find_failure()]))
        self.absent.add(node.name)
        yield
        self.absent.remove(node.name)

    def destroy(self, nodes):
        """Kill nodes for good. Their directories stay, for the study of a failed run."""
        self.journal.extend(filter(None, (node.find_failure() for node in nodes)))
        self.absent.update(node.name for node in nodes)
        for node in nodes:
            node.kill()
            self.stack.enter_context(reserving_ports(node))
            self.cluster.nodes.remove(node)

    def issue_certificate(self, node):
        _run_openssl("-out node.pem", self.directory)
        for name in ("node.key", "node.pem"):
            shutil.move(self.directory / name, node.configuration / name)

    def _make_node(self):
        self._node_count += 1
        name = f"n{self._node_count}"
        node = SecuredNode(name, self.directory / name, *free_ports(3), settings=())
        node.has_small_caches = self.scale.has_small_caches
        node.configuration.mkdir()
        self.issue_certificate(node)
        return node

    def _configure(self, node, further_settings):
        settings = yaml.safe_load(blocks("operations/security.md", "yaml")[0]) | {
            "cluster.name": self.cluster.name,
            "cluster.secret": self._secret,
            "node.name": node.name,
            "network.host": node.host,
            "http.port": node.http_port,
            "psql.port": node.psql_port,
            "transport.port": node.transport_port,
            "discovery.seed_hosts": [f"{one.host}:{one.transport_port}" for one in self.cluster.nodes],
            "ssl.certificate_filepath": str(node.configuration / "node.pem"),
            "ssl.key_filepath": str(node.configuration / "node.key"),
            "memory.limit": "4gb",
            "path.repo": str(self.directory),
        }
        if self.scale.seconds < 3 * _DEFAULT_CERTIFICATE_POLL_S:
            settings["ssl.resource_poll_interval"] = "10s"
        (node.configuration / "crate.yml").write_text(yaml.safe_dump(settings | further_settings))


def _run_openssl(ending, directory):
    """Run the command of the security guide that ends with these words."""
    commands = blocks("operations/security.md", "sh")[0].replace("\\\n", "").splitlines()
    (command,) = (one for one in commands if one.endswith(ending))
    subprocess.run(["sh", "-c", command], cwd=directory, capture_output=True, check=True)
