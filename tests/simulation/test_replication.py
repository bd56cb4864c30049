"""Tests that no acknowledged write is lost under node, disk and message faults, and that every mutant is detected."""

from __future__ import annotations

import pytest

from tests import effort
from tests.simulation.replication import explore
from tests.simulation.replication_mutants import NODE_MUTANTS, RULE_MUTANTS, find_violation
from tests.simulation.runs import REPLICATION_STEPS, explore_replication


def test_no_acknowledged_write_is_lost_and_no_read_is_stale() -> None:
    tally = explore_replication(effort.choose(short=1_000, long=10_000))
    assert tally.failures == []


@pytest.mark.parametrize("name", [*NODE_MUTANTS, *RULE_MUTANTS])
def test_a_mutant_is_detected(name: str) -> None:
    assert find_violation(name, REPLICATION_STEPS) is not None


@pytest.mark.parametrize("seed", [92462, 544359, 783793])
def test_a_restarted_node_accepts_no_copy_before_the_master_knows_of_the_restart(seed: int) -> None:
    """One history in 90,000 needs this rule: a copy is reported in sync, lost with its disk, and recreated under the
    same id.
    """
    assert explore(range(seed, seed + 1), REPLICATION_STEPS, "restart")[1] is not None
    assert explore(range(seed, seed + 1), REPLICATION_STEPS)[1] is None


def test_an_initial_replica_does_not_replace_a_cancelled_primary_that_still_serves_reads() -> None:
    assert explore(range(3762, 3763), 250)[1] is None
