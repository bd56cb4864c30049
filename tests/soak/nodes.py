"""Starts the nodes of the soak, with TLS and with caches that fill within minutes, and reads their metrics."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from dataclasses import dataclass
from typing import ClassVar

import requests
from prometheus_client.parser import text_string_to_metric_families

from cratepy.library import launcher
from cratepy.limits import KIB
from harness.processes import Cluster
from tests.soak import node_process
from tests.stress.nodes import ROOT, WatchedNode

#: The values that replace the product's limits. With those, some caches would take days to fill.
SMALL_LIMITS = {
    "ARRAY_PROGRAMS_MAX": 32,
    "COLUMN_CACHE_BYTES_MAX": 256 * KIB,
    "DONE_CHANGES_MAX": 500,
    "DROPPED_TABLES_MAX": 100,
    "INGEST_SERIES_CACHE_BYTES_MAX": 256 * KIB,
    "JOB_TOMBSTONES_MAX": 256,
    "OBJECT_CACHE_BYTES_MAX": 128 * KIB,
    "OPERATIONS_LOG_MAX": 500,
    "PATTERN_CACHE_BYTES_MAX": 64 * KIB,
    "PLAN_CACHE_ENTRIES_MAX": 48,
    "PROMQL_PARSED_CHARS_MAX": 1 * KIB,
    "STREAM_TOMBSTONES_MAX": 512,
    # Free memory is returned between any two samples, even in a short run.
    "SWEEP_INTERVAL_S": 5,
    "WRITE_OPERATIONS_REMEMBERED": 300,
}
SMALL_SETTINGS = "cluster.cold.cache_size = '1mb', stats.jobs_log_size = 500"
#: All users that have a password have this one, which the examples of the manual use.
PASSWORD = "choose-a-password"


@dataclass
class SmallNode(WatchedNode):
    """A node with lower limits and a clock of its own. Its allocators have the settings that users get."""

    limits: ClassVar[dict[str, float]] = SMALL_LIMITS

    has_small_caches: bool = True

    @property
    def _clock_file(self):
        return self.data.with_name(f"{self.name}-clock")

    def spawn(self, arguments, log):
        self._clock_file.write_bytes(node_process.CLOCK_ERROR.pack(0))
        limits = json.dumps(self.limits if self.has_small_caches else {})
        command = [sys.executable, "-m", node_process.__name__, limits, self._clock_file, *arguments]
        return subprocess.Popen(
            command, cwd=ROOT, stdout=log, stderr=log, stdin=subprocess.DEVNULL, process_group=self.process_group
        )

    def set_clock_error(self, ahead_ms):
        # The node has mapped the file, so it must not be truncated.
        with self._clock_file.open("r+b") as file:
            file.write(node_process.CLOCK_ERROR.pack(ahead_ms))


@dataclass
class SmallCluster(Cluster):
    node_class = SmallNode

    is_guarded: bool = True


@dataclass
class SecuredNode(SmallNode):
    """A node that serves HTTPS. While it has a ``prefix``, it runs an earlier release with that release's limits."""

    @property
    def url(self):
        return f"https://{self.host}:{self.http_port}"

    @property
    def configuration(self):
        """The directory of the node's ``crate.yml``, certificate and key."""
        return self.data.with_name(f"{self.name}-etc")

    def spawn(self, arguments, log):
        arguments = [*arguments, "--config", str(self.configuration / "crate.yml")]
        if not self.prefix:
            return super().spawn(arguments, log)
        return launcher.Node.spawn(self, arguments, log)


@contextlib.contextmanager
def reserving_ports(node):
    """Keep the kernel from giving a stopped node's ports to another process. Connections to them are still refused."""
    with contextlib.ExitStack() as stack:
        for port in (node.http_port, node.psql_port, node.transport_port):
            holder = stack.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind((node.host, port))
        yield


@contextlib.contextmanager
def pausing(node):
    """Stop all threads of a node for the length of the block, so that its files do not change."""
    node.process.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(node.process.pid, os.WUNTRACED)
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


def open_session(user, password):
    """Return an HTTPS client that keeps its connections, and trusts the authority in ``SSL_CERT_FILE``."""
    session = requests.Session()
    session.trust_env = False
    session.verify = os.environ["SSL_CERT_FILE"]
    session.auth = (user, password)
    return session


def read_metrics(node):
    """Return the values of a node's ``/metrics``, each by its name without ``cratepy_`` and the name of its cache."""
    with urllib.request.urlopen(f"{node.url}/metrics", timeout=60) as reply:
        families = text_string_to_metric_families(reply.read().decode())
    return {
        " ".join(filter(None, (sample.name.removeprefix("cratepy_"), sample.labels.get("cache")))): sample.value
        for family in families
        for sample in family.samples
    }
