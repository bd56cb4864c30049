"""Tests commits and pins on simulated nodes. ``make sim-transactions`` runs many more histories."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

import pytest

from tests import effort
from tests.simulation.nodes.ledger import Violation
from tests.simulation.runs import cause_of
from tests.simulation.transactions.history import explore, make_world
from tests.simulation.transactions.mutants import MUTANTS, broken
from tests.simulation.transactions.scenes import SCENES
from tests.simulation.transactions.stage import Stage, play


@pytest.mark.parametrize("seed", effort.seeds(short=8, long=40))
def test_commits_stay_whole_under_faults(seed: int) -> None:
    explore(make_world(seed))


def test_a_seed_repeats_its_history() -> None:
    first, second = make_world(1), make_world(1)
    assert explore(first) == explore(second)
    assert first.digest == second.digest


@pytest.mark.parametrize("scene", SCENES)
def test_a_scene_breaks_no_guarantee(scene: Callable[[Stage], Awaitable[None]]) -> None:
    play(scene)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_detected(name: str) -> None:
    with broken(name), pytest.raises((Violation, ExceptionGroup)) as raised:
        play(MUTANTS[name].scene)
    assert isinstance(violation := cause_of(raised.value), Violation)
    assert re.search(MUTANTS[name].finding, str(violation))
