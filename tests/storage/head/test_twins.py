"""Checks that the same operations give the same rows, versions and refusals with a head and without one."""

from __future__ import annotations

import pytest

from tests import effort
from tests.storage.head.twins import Twins, small_heads


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=60))
def test_a_shard_with_a_head_equals_its_twin_without(seed: int) -> None:
    with small_heads():
        twins = Twins(seed)
        twins.run(60)
    assert twins.seen["refused rows"]
