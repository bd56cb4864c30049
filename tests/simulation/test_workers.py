"""Tests competing workers on simulated nodes. ``make sim ARGS=workers`` runs them at length."""

from __future__ import annotations

import pytest

from tests.simulation.nodes.workers import explore
from tests.simulation.nodes.world import World
from tests.simulation.runs import find_nodes_mutants
from tests.workers.mutants import STATEMENT_MUTANTS
from tests.workers.shapes import SHAPES

_HISTORIES_MAX = 10


def test_every_shape_keeps_the_invariants_across_failovers_and_resizes() -> None:
    """Any change of the product changes what a seed leads to, so histories run until they have covered everything."""
    missing = {*SHAPES, "failover", "resize"}
    for seed in range(_HISTORIES_MAX):
        history = explore(World(seed), seconds=10.0)
        counts = {**history.successes, "failover": history.failovers, "resize": history.resizes}
        missing = {name for name in missing if not counts.get(name)}
        if not missing:
            break
    assert missing == set()


@pytest.mark.long
def test_the_workers_detect_a_statement_that_sees_an_old_version() -> None:
    tally = find_nodes_mutants([*STATEMENT_MUTANTS], seeds=_HISTORIES_MAX)
    assert tally.failures == []
    assert all("Violation" in note for note in tally.notes), tally.notes
