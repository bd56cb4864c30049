"""Checks that the same operations give the same rows, versions and refusals with a head and without one."""

from __future__ import annotations

import pytest

from cratepy.errors import ShardFailed
from tests import effort
from tests.storage.head.mutants import MUTANTS
from tests.storage.head.twins import Twins, small_heads


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=60))
def test_a_shard_with_a_head_equals_its_twin_without(seed: int) -> None:
    with small_heads():
        twins = Twins(seed)
        twins.run(60)
    assert twins.seen["refused rows"]


@pytest.mark.parametrize("mutant", effort.choose(short=list(MUTANTS)[:2], long=list(MUTANTS)))
def test_the_twins_detect_a_missing_rule(mutant: str) -> None:
    def run_histories() -> None:
        for seed in range(60):
            Twins(seed).run(60)

    with small_heads(), MUTANTS[mutant](), pytest.raises((AssertionError, IndexError, ShardFailed)):
        run_histories()
