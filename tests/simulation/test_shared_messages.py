"""Tests that a node's loss in the middle of writes to several of its shards neither loses nor repeats a row."""

from __future__ import annotations

from functools import partial

import pytest

from cratepy.errors import DuplicateKey
from tests import effort
from tests.simulation.nodes.mutants import broken
from tests.simulation.nodes.races import lose_a_node_during_inserts
from tests.simulation.nodes.scenarios import run_scenario


@pytest.mark.parametrize("rows", [12, 90])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=12))
def test_inserts_survive_the_loss_of_a_node(seed: int, rows: int) -> None:
    run_scenario(partial(lose_a_node_during_inserts, rows=rows), seed=seed)


@pytest.mark.long
def test_a_retry_under_a_new_id_is_detected() -> None:
    def run_seeds() -> None:
        for seed in range(12):
            run_scenario(partial(lose_a_node_during_inserts, rows=12), seed=seed)

    with broken("a batch that shared a message is retried under a new id"), pytest.raises(ExceptionGroup) as raised:
        run_seeds()
    assert raised.group_contains(DuplicateKey)
