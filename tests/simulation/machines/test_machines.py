"""Tests a cluster with one bad machine. ``make sim ARGS=machines`` runs it at length."""

from __future__ import annotations

import pytest

from tests.simulation.machines.faults import FAULTS
from tests.simulation.machines.history import explore, list_seeds
from tests.simulation.nodes.world import World


@pytest.mark.parametrize(("fault", "seed"), [(fault, seed) for fault in FAULTS for seed in list_seeds(fault, 2)])
def test_nothing_is_lost_and_the_other_machines_make_progress(fault, seed):
    assert explore(World(seed)) == fault
