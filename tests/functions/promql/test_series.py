"""Tests how samples in any order are arranged, against a dictionary."""

import numpy as np
import pytest

from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import samples_from_rows


@pytest.mark.parametrize("unit_ms", [1, 10**12, 2**57])
def test_samples_are_sorted_and_the_first_at_each_time_is_kept(unit_ms):
    random = np.random.default_rng(1)
    series = random.integers(0, 9, 200).astype(np.int32)
    times = random.integers(-20, 20, 200) * unit_ms
    expected = {}
    for value, key in enumerate(zip(series.tolist(), times.tolist(), strict=True)):
        expected.setdefault(key, value)
    samples = samples_from_rows(Labels(9, {}), series, times, np.arange(200.0))
    keys = zip(np.repeat(np.arange(9), np.diff(samples.offsets)).tolist(), samples.times.tolist(), strict=True)
    assert list(zip(keys, samples.values.tolist(), strict=True)) == sorted(expected.items())
