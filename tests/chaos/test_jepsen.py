"""Looks for the three anomalies that Jepsen found in CrateDB 0.54.9, on three real nodes: a short `make chaos` without
network faults.

Source: https://aphyr.com/posts/332-jepsen-crate-0-54-9-version-divergence. All tests share one run, during which
columns are added and tables are resized, snapshotted and restored. Each snapshot is also restored into another cluster.
An agent sends samples all the while, and workers compete for the rows of another table that is resized.
"""

from __future__ import annotations

import random
import time
from dataclasses import dataclass
from typing import Final

import pytest

from harness.processes import Cluster
from tests.chaos.clients import Clients
from tests.chaos.copies import differing_copies
from tests.chaos.drills import Drills
from tests.chaos.faults import Fault, Round, run_round, wait_green
from tests.chaos.history import Finding, History
from tests.chaos.ledgers import Period
from tests.chaos.operations import CHECKS, Operations
from tests.chaos.samples import Samples
from tests.chaos.sessions import Activity
from tests.chaos.views import create_views, find_wrong_views
from tests.chaos.workers import CHECKS as WORKER_CHECKS
from tests.chaos.workers import Workers

pytestmark = pytest.mark.processes

#: Without replicas, a row survives the death of its node and is readable again when the node returns.
TABLES: Final = {"none": 0, "one": 1}
#: The old primary resumes after a replica was promoted; a node dies while a shard copy relocates; all nodes die.
PLAN: Final = (
    Round((Fault("frozen", (0, 1, 2), 4.5),), is_followed_at_once=True),
    Round((Fault("moved", (1, 0, 2), 0.0), Fault("killed", (1, 2, 0), 0.5)), is_followed_at_once=True),
    Round((Fault("all_killed", (2, 1, 0), 0.0),), is_followed_at_once=False),
)


@dataclass(frozen=True)
class Outcome:
    """The results of running the clients through the faults in PLAN."""

    findings: list[Finding]
    differing_copies: list[str]
    failed_operations: list[str]
    wrong_views: list[str]
    wrong_samples: list[str]
    broken_invariants: list[str]
    history: History
    #: When each round of faults began and ended, on the clock of the history.
    timeline: list[str]

    def of_kind(self, *kinds: str) -> list[Finding]:
        return [finding for finding in self.findings if finding.kind in kinds]

    def describe(self, findings: list[Finding]) -> str:
        """Return the times of the faults, and every call on the rows of the findings."""
        return "\n".join([*self.timeline, self.history.describe(findings)])


@pytest.fixture(scope="module")
def outcome(tmp_path_factory: pytest.TempPathFactory) -> Outcome:
    directory = tmp_path_factory.mktemp("jepsen")
    repositories = directory / "repositories"
    drills = Drills(directory, repositories=repositories)
    with Cluster(directory, settings=(f"path.repo={repositories}",)) as cluster, drills.running():
        history = History()
        clients = Clients(cluster.nodes, TABLES, history, seed=1)
        clients.create_tables(shards=1, epochs=1)
        samples = Samples(drills.counts)
        agent = Activity(samples.write, pause_s=0.2)
        workers = Workers(drills.counts, [])
        others = [agent, *workers.list_activities(pause_s=0.3, resize_pause_s=3.0)]
        operations = Operations(cluster.nodes, clients, drills, seed=1, pause_s=0.3, others=others)
        operations.create_tables()
        session = operations.open_session(random.Random(1))
        samples.create(session)
        workers.create(session)
        create_views(cluster.nodes[0], clients)
        wait_green(cluster)
        timeline = []
        with clients, operations:
            for faults in PLAN:
                clients.wait_for_calls(100)
                begun = time.monotonic()
                run_round(cluster, faults)
                timeline.append(f"from {begun:.3f} to {time.monotonic():.3f}: {faults}")
            operations.wait_for_all_checks((*CHECKS, *WORKER_CHECKS))
        wait_green(cluster)
        drills.finish()
        assert clients.unexpected == []
        findings = history.check_final_state(cluster.nodes[0], TABLES)
        wrong_views = find_wrong_views(cluster.nodes[1], clients)
        now = time.monotonic()
        session.read(f"REFRESH TABLE {samples.table}")
        rows = session.read(f"SELECT {samples.columns} FROM {samples.table}")
        wrong_samples = [*samples.find_wrong_rows(rows, Period(now, now))]
        workers.finish(session)
        differing = differing_copies(cluster, ["one"])
        return Outcome(
            findings, differing, operations.failures, wrong_views, wrong_samples, workers.violations, history, timeline
        )


def test_updates_by_version_are_not_lost(outcome: Outcome) -> None:
    """Of two clients that read a row and update it if its version is unchanged, only one succeeds.

    No other write is lost either.
    """
    findings = outcome.of_kind("lost", "doubled")
    assert findings == [], outcome.describe(findings)


def test_there_are_no_dirty_reads(outcome: Outcome) -> None:
    """Every value that a read or scan returned was really written, and does not disappear."""
    findings = outcome.of_kind("dirty", "stale")
    assert findings == [], outcome.describe(findings)


def test_copies_do_not_diverge(outcome: Outcome) -> None:
    """Every shard copy returns the same rows and versions when it is the only one left."""
    assert outcome.differing_copies == []


def test_new_columns_and_backups_keep_what_was_acknowledged(outcome: Outcome) -> None:
    """Values of added columns survive, and a successful snapshot restores every row acknowledged before it began."""
    assert outcome.failed_operations == []


def test_acknowledged_samples_are_stored_once(outcome: Outcome) -> None:
    """The samples in the heads of shards survive failovers and the death of all nodes, also if they are sent again."""
    assert outcome.wrong_samples == []


def test_competing_workers_keep_their_invariants(outcome: Outcome) -> None:
    """A job is claimed once, stock is never negative, no increment is lost, and the newest version wins."""
    assert outcome.broken_invariants == []


def test_materialized_views_equal_their_queries(outcome: Outcome) -> None:
    """No bucket is lost or counted twice, although the faults interrupt refreshes."""
    assert outcome.wrong_views == []
