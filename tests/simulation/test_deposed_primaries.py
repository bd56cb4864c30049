"""Tests that a primary which has not heard of its successor loses no write and serves no stale row."""

from functools import partial

import pytest

from tests import effort
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.mutants import broken
from tests.simulation.nodes.races import RACES, resume_a_replaced_primary, use_a_deposed_primary
from tests.simulation.nodes.scenarios import run_scenario


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=6))
def test_a_deposed_primary_is_fenced(seed, is_moved):
    run_scenario(partial(use_a_deposed_primary, is_moved=is_moved), seed=seed)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=60))
def test_a_frozen_primary_that_was_replaced_resumes_without_a_lease(seed):
    run_scenario(resume_a_replaced_primary, seed=seed)


@pytest.mark.parametrize("name", [name for name, race in RACES.items() if race.func is use_a_deposed_primary])
def test_a_missing_fence_is_detected(name):
    with broken(name), pytest.raises(Violation):
        run_scenario(RACES[name])
