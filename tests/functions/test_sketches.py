"""Checks the accuracy of the sketches, and that merged sketches equal the sketch of all their values."""

import math

import numpy as np
import pyarrow as pa
import pytest

from cratepy.errors import SQLParseError
from cratepy.functions.time_series import sketches

DISTINCT_COUNT, APPROX_PERCENTILE = (declaration.row for declaration in sketches.DECLARATIONS)


def hyperloglogs(*groups, size=4096):
    return sketches.build_hyperloglogs(
        pa.array([[size] * len(group) for group in groups]), pa.array(groups)
    ).to_pylist()


def merge(parts):
    return sketches.merge_sketches(pa.array([parts], pa.list_(pa.list_(pa.int64())))).to_pylist()[0]


@pytest.mark.parametrize("count", [1, 10, 1000, 10_000, 100_000])
@pytest.mark.parametrize("convert", [int, str, lambda number: number / 4])
def test_a_hyperloglog_is_within_three_standard_errors(count, convert):
    values = [convert(number) for number in range(count)]
    whole, *parts = hyperloglogs([*values, None], values[::2], [None], values[count // 3 :], values[: count // 3])
    assert merge(parts) == whole
    assert DISTINCT_COUNT(whole) == pytest.approx(count, rel=3 * 1.04 / 64)


def test_stored_sketches_keep_their_meaning():
    assert hyperloglogs([7, 0], size=16) == hyperloglogs([7.0, -0.0], size=16) == [[16, 5 * 2**35 + 4, 10 * 2**35 + 1]]
    assert hyperloglogs(["a"], size=16) == [[16, 15 * 2**35 + 1]]
    assert sketches.build_percentile_sketches(pa.array([[0.0, 1.0, 1.0]])).to_pylist() == [
        [0, 2**17 * 2**35 + 1, (2**17 + 40_000) * 2**35 + 2]
    ]


def test_a_percentile_is_within_one_percent():
    values = np.random.default_rng(1).normal(size=5000) ** 7
    whole, *parts = sketches.build_percentile_sketches(pa.array([values, values[:70], values[70:]])).to_pylist()
    assert merge(parts) == whole
    for fraction in (0, 0.001, 0.3, 0.5, 0.99, 1):
        expected = np.quantile(values, fraction, method="inverted_cdf")
        assert APPROX_PERCENTILE(fraction, whole) == pytest.approx(expected, rel=0.01)
    (extreme,) = sketches.build_percentile_sketches(pa.array([[-math.inf, 0, 1.7e308, math.nan]])).to_pylist()
    found = [APPROX_PERCENTILE(fraction, extreme) for fraction in (0.25, 0.5, 0.75, 1)]
    assert found == pytest.approx([-math.inf, 0, 1.7e308, math.nan], rel=0.01, nan_ok=True)


@pytest.mark.parametrize("array", [[], [16], [16, None], [5, 1], [16, 99], [0, 1]])
def test_other_arrays_are_refused(array):
    with pytest.raises(SQLParseError, match="not a sketch"):
        DISTINCT_COUNT(array)


def test_sketches_of_different_sizes_are_not_merged():
    with pytest.raises(SQLParseError, match="cannot be merged"):
        merge([*hyperloglogs([1], size=16), *hyperloglogs([1], size=32)])
