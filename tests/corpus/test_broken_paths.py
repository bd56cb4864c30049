"""Tests that the corpus detects a broken access path and differing executors, and passes once the path is closed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Cluster
from tests.corpus.broken import PLACES
from tests.corpus.configurations import WRITERS, Deployment, SessionOptions
from tests.corpus.executors import differences
from tests.corpus.records import read_all
from tests.corpus.running import Sessions, groups, run_group, schema_of

#: For each path, a record that uses it.
TAKEN_BY = {
    AccessPath.KEY_READS: "keys-of-a-list-in-the-order-asked-for",
    AccessPath.FEW_ROWS: "filter-by-a-part",
    AccessPath.LEADING_ROWS: "best-match-first",
}


class Without:
    """A single configuration: one node with these paths closed. The setup is written with all paths closed."""

    def __init__(self, *closed: AccessPath) -> None:
        self._closed = closed

    def places(self, number: int) -> Iterator[Deployment]:
        yield Deployment(1, 1, WRITERS[-1])

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        yield SessionOptions("http", self._closed)


@pytest.mark.processes
def test_a_deliberately_broken_path_is_detected(tmp_path: Path) -> None:
    records = {record.id: record for record in read_all()}
    cluster = Cluster(tmp_path, size=1)
    report = tmp_path / "differences.jsonl"
    cluster.nodes[0].patcher = ("tests.corpus.broken", str(report))
    with cluster:
        sessions = {1: Sessions(cluster.nodes)}
        for path, name in TAKEN_BY.items():
            (group,) = groups([records[name]])
            others = [other for other in PLACES if other is not path]
            assert run_group(group, Without(*others), sessions)[name], f"{name} does not tell that {path} is broken"
            assert run_group(group, Without(*PLACES), sessions)[name] == []
            differing = [sql for sql, _ in differences(report, schema_of(group))]
            assert (records[name].sql in differing) == (path is AccessPath.FEW_ROWS)
        sessions[1].close()
