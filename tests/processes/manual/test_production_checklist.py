"""Runs the examples of the checklist for production, and of the short procedures that it leads to."""

from __future__ import annotations

from itertools import chain
from pathlib import Path

from harness.processes import Cluster
from tests.processes.guides import blocks, run_shell, sql_blocks

PAGES = [
    "start/production-checklist.md",
    "operations/configuration.md",
    "operations/disks.md",
    "operations/monitoring.md",
    "operations/overload.md",
    "operations/troubleshooting.md",
    "reference/checks.md",
]


def test_the_statements_work_and_the_monitoring_user_can_scrape(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1) as cluster:
        node = cluster.nodes[0]
        for page in PAGES:
            assert sql_blocks(page)
            for statement in chain.from_iterable(sql_blocks(page)):
                node.sql(statement)
        (health,) = blocks("operations/monitoring.md", "sh")
        run_shell(health, node, tmp_path)
        scrape = "curl -fsS -u 'monitor:a long secret' http://127.0.0.1:4200/metrics"
        assert "cratepy_missing_primaries" in run_shell(scrape, node, tmp_path)
