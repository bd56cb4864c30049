"""Compares the test of a block's numbers against a list with Python's sets."""

import random
from types import SimpleNamespace

import numpy as np
import pytest

from cratepy.execution.scan.indexes.range_tests import mask_numbers
from cratepy.storage.operations import ColumnRange


@pytest.mark.parametrize("dtype", [np.int8, np.int16, np.int32, np.int64, np.float64])
@pytest.mark.parametrize("step", [1, 1_000, 2**16, 2**50 + 1])
@pytest.mark.parametrize("count", [3, 17, 300])
def test_a_list_finds_exactly_its_numbers(dtype, step, count):
    """With a step of 2¹⁶, all numbers share their lowest bits. Narrow columns keep only those bits."""
    chance = random.Random(count)
    pool = np.arange(-500, 500) * step
    numbers = pool.astype(dtype)
    values = chance.sample(numbers.tolist(), count)
    if dtype is not np.float64:
        values += chance.sample(pool.tolist(), count)
    block = SimpleNamespace(numbers=lambda *_: (numbers, None))
    mask = mask_numbers(block, None, ColumnRange("c", min(values), max(values), values=tuple(values)))
    assert mask.tolist() == list(map(set(values).__contains__, numbers.tolist()))
