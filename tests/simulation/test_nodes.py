"""Tests that whole simulated nodes keep their guarantees under faults. ``make sim ARGS=nodes`` runs it at length."""

from __future__ import annotations

import pytest

from tests.simulation.nodes.history import explore
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.mutants import CODE_MUTANTS, broken
from tests.simulation.nodes.world import World
from tests.simulation.runs import explore_nodes


def test_whole_nodes_neither_lose_nor_duplicate_writes_and_recover() -> None:
    tally = explore_nodes(4, seconds=15.0)
    assert tally.failures == []
    assert " 0 restores" not in tally.figures


def test_a_short_history_detects_a_write_that_is_acknowledged_too_early() -> None:
    """The histories run in this process, and only until one of them has detected the mutant."""

    def explore_until_failure() -> None:
        for seed in range(20):
            explore(World(seed), seconds=8.0)

    with (
        broken("a write is acknowledged before the replicas have it"),
        pytest.raises((Violation, ExceptionGroup)) as raised,
    ):
        explore_until_failure()
    # A client that notices the loss while it runs raises the violation within a group.
    assert ExceptionGroup("all failures", [raised.value]).split(Violation)[1] is None


@pytest.mark.parametrize("name", CODE_MUTANTS)
def test_every_mutant_patches_code_that_exists(name: str) -> None:
    assert all(hasattr(where, what) for where, what, _ in CODE_MUTANTS[name])
