"""Starts nodes whose caches and logs are so small that they fill within minutes, and reads their metrics."""

import subprocess
import sys
import urllib.request
from dataclasses import dataclass
from typing import ClassVar

from prometheus_client.parser import text_string_to_metric_families

from cratepy.limits import KIB
from harness.processes import Cluster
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
_COMMAND = """
import sys
from tests.named_limits import lower_at_start
lower_at_start({limits})
from cratepy.server.cli import main
sys.exit(main(sys.argv[1:]))
"""


@dataclass
class SmallNode(WatchedNode):
    """A node with lower limits."""

    limits: ClassVar[dict[str, float]] = SMALL_LIMITS

    def spawn(self, arguments, log):
        command = [sys.executable, "-c", _COMMAND.format(limits=self.limits), *arguments]
        return subprocess.Popen(
            command, cwd=ROOT, stdout=log, stderr=log, stdin=subprocess.DEVNULL, process_group=self.process_group
        )


@dataclass
class SmallCluster(Cluster):
    node_class = SmallNode

    is_guarded: bool = True


@dataclass
class WatchedCluster(Cluster):
    node_class = WatchedNode


def read_metrics(node):
    """Return the values of a node's ``/metrics``, each by its name without ``cratepy_`` and the name of its cache."""
    with urllib.request.urlopen(f"{node.url}/metrics", timeout=60) as reply:
        families = text_string_to_metric_families(reply.read().decode())
    return {
        " ".join(filter(None, (sample.name.removeprefix("cratepy_"), sample.labels.get("cache")))): sample.value
        for family in families
        for sample in family.samples
    }
