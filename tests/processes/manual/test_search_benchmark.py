"""Each part of the benchmark ``search`` runs on a few rows, and its answers agree with those of the earlier release."""

import subprocess
from unittest import mock

import pytest

from benchmarks.search.options import Options  # noqa: TID251 - it is the subject
from benchmarks.search.report import PARTS  # noqa: TID251 - it is the subject
from benchmarks.search.versions import EARLIER, Query, start_versions  # noqa: TID251 - it is the subject
from benchmarks.series.servers import WrongData  # noqa: TID251

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def versions():
    """Without the git history, the working tree stands in for the earlier release."""
    has_release = (
        subprocess.run(["sh", "-c", f"git cat-file -e {EARLIER}"], capture_output=True, check=False).returncode == 0
    )
    with (
        mock.patch("benchmarks.search.versions.EARLIER", EARLIER if has_release else None),
        start_versions(Options(size=0.02, budget_s=0, is_installed=False)) as started,
    ):
        yield started


@pytest.mark.parametrize("part", PARTS)
def test_a_part_measures_both_versions(versions, part):
    claims = list(PARTS[part](versions))
    assert claims
    assert all(claim.ours > 0 and claim.peer > 0 for claim in claims)


@pytest.mark.parametrize("sql", ["SELECT id FROM sys.nodes", "SELECT 1 WHERE false"])
def test_different_or_empty_answers_are_not_timed(versions, sql):
    with pytest.raises(WrongData):
        list(versions.ask("wrong", [Query("", sql, lambda turn: [])]))
