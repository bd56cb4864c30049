"""Thinned samples, and the stand-ins of summaries, give each function the results that all samples give."""

from __future__ import annotations

import numpy as np
import pytest

from cratepy.errors import ThinnedSamplesOverlap
from cratepy.functions.promql import thinning
from cratepy.functions.promql.arrays import to_offsets
from cratepy.functions.promql.labels import from_dicts
from cratepy.functions.promql.ranges import over_range
from cratepy.functions.promql.series import STALE, Context, Samples, Steps, Vector
from tests import effort


def draw_samples(chance: np.random.Generator, count: int) -> Samples:
    """Return counters with resets, of which some go below 0 or have markers and odd values."""
    lengths = chance.integers(4, 80, count)
    times = np.concatenate([chance.integers(1, 5, length).cumsum() for length in lengths])
    values = chance.integers(0, 9, len(times)).cumsum() % 150 / 10 - chance.choice([0, 0, 7], count).repeat(lengths)
    is_odd = chance.random(len(times)) < chance.choice([0, 0, 0.1], count).repeat(lengths)
    values[is_odd] = chance.choice(np.array([STALE, np.nan, np.inf, 1e308, 0]), is_odd.sum())
    return Samples(from_dicts([{"pod": str(pod)} for pod in range(count)]), to_offsets(lengths), times, values)


def assert_equal(found: Vector, wanted: Vector, name: str, rows: np.ndarray | slice = slice(None)) -> None:
    assert np.array_equal(found.present[rows], wanted.present[rows]), name
    values = [np.where(vector.present, vector.values, 0)[rows] for vector in (found, wanted)]
    np.testing.assert_allclose(*values, rtol=1e-13, err_msg=name)


@pytest.mark.parametrize("count", [3, 70])
@pytest.mark.parametrize("seed", effort.seeds(short=6, long=300))
def test_thinning_changes_no_result(seed: int, count: int) -> None:
    chance = np.random.default_rng(seed)
    samples = draw_samples(chance, count)
    steps = Steps(int(chance.integers(50)), int(chance.integers(10, 90)), 6)
    range_ms = int(chance.integers(1, 150))
    edges = np.union1d(steps.times, steps.times - range_ms)
    for name, need in thinning.NEEDS.items():
        with np.errstate(all="ignore"):
            thinned = thinning.thin(samples, thinning.Thinning(need, edges))
        assert len(thinned.times) < len(samples.times) or count == 3
        found, wanted = (over_range(name, given, steps, Context(), range_ms=range_ms) for given in (thinned, samples))
        assert_equal(found, wanted, name)


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=100))
def test_stand_ins_change_no_result(seed: int) -> None:
    samples = draw_samples(np.random.default_rng(seed), 200)
    offsets = samples.offsets
    ends = samples.times[offsets[:-1]], samples.times[offsets[1:] - 1]
    times, weights = thinning.place_stand_ins(*ends, np.diff(offsets))
    with np.errstate(all="ignore"):
        summaries, is_stored = thinning.summarize(samples.values, offsets)
    for name, need in thinning.NEEDS.items():
        values, is_usable = thinning.make_stand_ins(summaries, need)
        assert is_usable.any() or need is thinning.Need.LAST_TWO
        stand_in_offsets = np.arange(len(offsets)) * thinning.STAND_INS
        stand_ins = Samples(samples.labels, stand_in_offsets, times, values.ravel(), weights=weights)
        found, wanted = (
            over_range(name, given, Steps(400, 1, 1), Context(), range_ms=400) for given in (stand_ins, samples)
        )
        assert_equal(found, wanted, name, is_stored & is_usable)


@pytest.mark.parametrize("time", [9, 10, 15, 20, 21])
def test_no_sample_is_merged_into_a_thinned_piece(time: int) -> None:
    labels = from_dicts([{}])
    piece = Samples(labels, np.array([0, 2]), np.array([10, 20]), np.ones(2), weights=np.array([1, 5]))
    single = Samples(labels, np.array([0, 1]), np.array([time]), np.ones(1))
    for parts in ([piece, single], [single, piece]):
        if 10 <= time <= 20:
            with pytest.raises(ThinnedSamplesOverlap):
                thinning.merge_thinned(parts)
        else:
            assert thinning.merge_thinned(parts).all_weights.sum() == 7
