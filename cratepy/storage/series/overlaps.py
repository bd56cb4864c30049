"""Finds the time in which a run is the only one of its series, because only there can it be thinned.

Runs overlap after late samples, and where requests or the copying of a shard have changed the order of some::

    runs           |-----------------|
                                  |------------------|    |--------|
    own periods    |------------|     |--------------|    |--------|
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from cratepy.functions.promql.arrays import Mask
from cratepy.functions.promql.series import Samples, filter_samples


class OwnPeriods(NamedTuple):
    """For each run, a period in which no other run of its series has samples. It may be empty."""

    first_times: np.ndarray
    last_times: np.ndarray

    def keep(self, is_kept: Mask) -> OwnPeriods:
        """Return the periods of some runs, and empty ones for the others."""
        return OwnPeriods(self.first_times, np.where(is_kept, self.last_times, self.first_times - 1))

    def equal(self, first_times: np.ndarray, last_times: np.ndarray) -> Mask:
        """Return which periods have these first and last times. A run whose period has its times overlaps no other."""
        is_equal: Mask = (self.first_times == first_times) & (self.last_times == last_times)
        return is_equal

    def are_empty(self, numbers: np.ndarray) -> bool:
        """Return True if none of the runs with these numbers has any time of its own."""
        return bool((self.first_times[numbers] > self.last_times[numbers]).all())

    def split(self, runs: Samples, numbers: np.ndarray) -> tuple[Samples, Samples]:
        """Return the samples within the own periods, and the others. Each series is the run with one of the numbers."""
        lengths = np.diff(runs.offsets)
        is_own = runs.times >= self.first_times[numbers].repeat(lengths)
        is_own &= runs.times <= self.last_times[numbers].repeat(lengths)
        return filter_samples(runs, is_own), filter_samples(runs, ~is_own)


def find_own_periods(series: np.ndarray, first_times: np.ndarray, last_times: np.ndarray) -> OwnPeriods:
    """Return for each run the time from the end of all earlier runs of its series to the start of the next one."""
    by_first = np.lexsort((first_times, series))
    by_last = np.lexsort((last_times, series))
    # The ranks of a series are above those of all series before it, so one running maximum serves them all.
    ranks = by_last.argsort()
    latest_ends = last_times[by_last[np.maximum.accumulate(ranks[by_first])]]
    has_next = (np.diff(series[by_first]) == 0).nonzero()[0]
    earlier = by_first[has_next]
    later = by_first[has_next + 1]
    periods = OwnPeriods(first_times.copy(), last_times.copy())
    periods.first_times[later] = np.maximum(first_times[later], latest_ends[has_next] + 1)
    periods.last_times[earlier] = np.minimum(last_times[earlier], first_times[later] - 1)
    return periods
