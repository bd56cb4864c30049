"""The three faults that Jepsen found in CrateDB 0.54.9, looked for on three real nodes: `make chaos` at length, without a network to cut.

Source: https://aphyr.com/posts/332-jepsen-crate-0-54-9-version-divergence. One run serves all tests.
Columns are added, and tables are resized, saved and restored during it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import pytest

from demo.processes import Cluster
from tests.chaos.clients import Clients
from tests.chaos.copies import differing_copies
from tests.chaos.faults import Fault, Round, carry_out, wait_green
from tests.chaos.history import Finding, History
from tests.chaos.operations import Operations

pytestmark = pytest.mark.processes

#: Without replicas a row survives the death of its node, and is read again when that comes back.
TABLES: Final = {"none": 0, "one": 1}
#: The old primary goes on when another one leads; it dies; all die; and a copy moves meanwhile.
PLAN: Final = (
    Round((Fault("frozen", (0, 1, 2), 4.5),), is_followed_at_once=True),
    Round((Fault("moved", (1, 0, 2), 0.0), Fault("killed", (1, 2, 0), 0.5)), is_followed_at_once=True),
    Round((Fault("all_killed", (2, 1, 0), 0.0),), is_followed_at_once=False),
)


@dataclass(frozen=True)
class Outcome:
    """Of clients that worked while the faults of PLAN happened."""

    findings: list[Finding]
    differing_copies: list[str]
    failed_operations: list[str]

    def of_kind(self, *kinds: str) -> list[Finding]:
        return [finding for finding in self.findings if finding.kind in kinds]


@pytest.fixture(scope="module")
def outcome(tmp_path_factory: pytest.TempPathFactory) -> Outcome:
    directory = tmp_path_factory.mktemp("jepsen")
    repositories = directory / "repositories"
    with Cluster(directory, settings=(f"path.repo={repositories}",)) as cluster:
        history = History()
        clients = Clients(cluster.nodes, TABLES, history, seed=1)
        clients.create_tables(shards=1, epochs=1)
        operations = Operations(cluster.nodes, clients, repositories=repositories, seed=1, pause_s=0.3)
        operations.create_tables()
        wait_green(cluster)
        with clients, operations:
            for one in PLAN:
                clients.wait_for_calls(100)
                carry_out(cluster, one)
            operations.wait_for_all_checks()
        wait_green(cluster)
        assert clients.unexpected == []
        findings = history.judged_at_the_end(cluster.nodes[0], TABLES)
        return Outcome(findings, differing_copies(cluster, ["one"]), operations.failures)


def test_updates_by_version_are_not_lost(outcome: Outcome) -> None:
    """Of two clients that read a row and write it if its version is still the same, only one succeeds. Nor is any other write lost."""
    assert outcome.of_kind("lost", "doubled") == []


def test_there_are_no_dirty_reads(outcome: Outcome) -> None:
    """What a read or a search has shown was written, and stays."""
    assert outcome.of_kind("dirty", "stale") == []


def test_copies_do_not_diverge(outcome: Outcome) -> None:
    """Every copy has the same rows with the same versions when it is the only one left."""
    assert outcome.differing_copies == []


def test_new_columns_and_backups_keep_what_was_acknowledged(outcome: Outcome) -> None:
    """Values of added columns stay, and a successful snapshot restores every row from before its beginning."""
    assert outcome.failed_operations == []
