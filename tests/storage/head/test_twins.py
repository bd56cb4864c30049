"""Checks that the same operations give the same rows, versions and refusals with a head and without one."""

from __future__ import annotations

import pytest

from cratepy.errors import SegmentBuildFailed, ShardFailed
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
        try:
            for seed in range(60):
                Twins(seed).run(60)
        except SegmentBuildFailed as error:  # The twins are also compared during a build, which wraps the error.
            raise error.__cause__ from None

    with small_heads(), MUTANTS[mutant](), pytest.raises((AssertionError, IndexError, ShardFailed)):
        run_histories()


def test_a_replica_resolves_references_and_is_sent_labels_after_it_has_written_its_head() -> None:
    with small_heads():
        twins = Twins(1)
        for step in range(40):
            twins.samples()
            twins._send(twins.replica, 10**6)
            if step % 10 == 9:
                twins.replica.flush()
        twins.run(0)
    assert twins.seen["resolved references"]
    assert twins.seen["refused references"]
