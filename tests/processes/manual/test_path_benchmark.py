"""Every access path has a workload and a published figure, and a workload that misses its path is noticed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from benchmarks.access_paths import report  # noqa: TID251 - it is the subject
from benchmarks.access_paths.measuring import WrongPath, measure_path  # noqa: TID251
from benchmarks.access_paths.workloads import WORKLOADS  # noqa: TID251
from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Cluster

pytestmark = pytest.mark.processes
_PAGE = Path(__file__).parents[3] / "docs/architecture/indexes.md"


def test_every_path_has_a_workload() -> None:
    assert set(WORKLOADS) == set(AccessPath)


def test_the_manual_has_a_figure_for_every_workload() -> None:
    published = re.findall(r"^\| `(\w+)` \| (.*?) \| .* % \|$", _PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    assert dict(published) == {path.value: workload.description for path, workload in WORKLOADS.items()}


def test_a_workload_is_measured_only_for_a_path_that_it_takes(tmp_path: Path) -> None:
    workload = WORKLOADS[AccessPath.SMALL_BATCHES]
    with Cluster(tmp_path, size=1) as cluster:
        measure_path(AccessPath.SMALL_BATCHES, workload, nodes=cluster.nodes, directory=tmp_path, turns=1)
        with pytest.raises(WrongPath, match="rollups did not take it"):
            measure_path(AccessPath.ROLLUPS, workload, nodes=cluster.nodes, directory=tmp_path, turns=1)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_every_workload_takes_its_path() -> None:
    assert {claim.name for claim in report.run(turns=1)} == set(AccessPath)
