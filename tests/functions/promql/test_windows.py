"""Compares both ways of finding the ends of windows, by a search in each series and by a guess, with plain counting."""

import numpy as np
import pytest

from cratepy.functions.promql import windows
from cratepy.functions.promql.arrays import to_offsets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Samples


@pytest.mark.parametrize("guessing_edges", [0, 10**9])
def test_a_window_ends_after_the_last_sample_up_to_its_time(monkeypatch, guessing_edges):
    monkeypatch.setattr(windows, "_GUESSING_EDGES", guessing_edges)
    for seed in range(100):
        chance = np.random.default_rng(seed)
        lengths = chance.permutation([30, *chance.choice([0, 1, 2, 40, 400], chance.integers(5))])
        intervals = [[15], [14, 15, 16], [1, 15, 15, 300]][seed % 3]
        series = [chance.integers(200) + chance.choice(intervals, length).cumsum() for length in lengths]
        offsets = to_offsets(lengths)
        samples = Samples(Labels(len(series), {}), offsets, np.concatenate(series), np.zeros(offsets[-1]))
        edges = np.arange(-20, 900, chance.choice([1, 15, 400]))
        wanted = np.array([(times <= edges[:, None]).sum(axis=1) for times in series]) + offsets[:-1, None]
        assert (windows.find_after(samples, edges) == wanted).all(), seed
