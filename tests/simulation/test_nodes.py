"""Whole nodes under faults keep what they promise; ``make sim ARGS=nodes`` does it at length."""

from __future__ import annotations

import pytest

from tests.simulation.nodes.mutants import OF_CODE
from tests.simulation.runs import explore_nodes, find_nodes_mutants


def test_whole_nodes_lose_double_and_forget_no_write_and_heal() -> None:
    tally = explore_nodes(4, seconds=15.0)
    assert tally.failures == []
    assert " 0 restores" not in tally.figures


def test_a_broken_promise_is_found() -> None:
    """One that nearly every history finds; ``make sim ARGS=nodes-mutants`` looks for all."""
    tally = find_nodes_mutants(["a write is acknowledged before the replicas have it"], seeds=20)
    assert tally.failures == []


@pytest.mark.parametrize("name", OF_CODE)
def test_every_broken_rule_names_code_that_exists(name: str) -> None:
    assert all(hasattr(where, what) for where, what, _ in OF_CODE[name])
