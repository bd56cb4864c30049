"""Finds the points of OTLP that continue another stream than their own.

If several senders vary their start times or resources, one can take over the stream of another::

    stream a   1000   1010   1020   9030
    stream b   9000   9010   9020   1030

Each stream is cut into *runs* wherever it pauses, falls or jumps. A stray point is at the edge of a run, and has the
time and the value that another run would have had next, or just before its beginning.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np

from cratepy.functions.promql.arrays import Floats, Indexes, Mask, owners_of
from cratepy.functions.promql.series import Samples
from cratepy.functions.promql.stream_identities import DELTA, has_label, read_counts

#: Unless its start proves it, a stream continues another only if that implies at most this multiple of their rates.
HANDOVER_RATE_FACTOR: Final = 4
#: Growth at this multiple of the usual rate may be a total that was counted elsewhere.
JUMP_RATE_FACTOR: Final = 100
#: A point that arrives within this share of an interval of its due time is punctual.
DELAY_SHARE: Final = 0.1


class _Points(NamedTuple):
    """The stream, series, start time, time and value of each point."""

    streams: Indexes
    series_ids: Indexes
    starts: Floats
    times: Indexes
    values: Floats


def find_stray_points(samples: Samples, series_ids: Indexes, starts: Floats, cuts: Indexes) -> Indexes:
    """Return the streams that a stray point continues, given the series and the start time of each stream.

    ``cuts`` has the positions of the points that follow a pause, a fall or a jump.
    """
    owners = owners_of(np.diff(samples.offsets))
    values = read_counts(samples, np.arange(len(owners)))
    is_usable = (samples.all_weights == 1) & ~has_label(samples.labels, DELTA)[owners]
    points = _Points(owners, series_ids[owners], starts[owners], samples.times, np.where(is_usable, values, np.nan))
    offsets = np.union1d(samples.offsets, cuts)
    firsts = offsets[:-1]
    lasts = offsets[1:] - 1
    has_rate = firsts < lasts
    with np.errstate(all="ignore"):
        continued = _find_continued(points, lasts[has_rate], firsts, direction=1)
        preceded = _find_continued(points, firsts[has_rate], lasts, direction=-1)
    rows: Indexes = owners[np.append(continued, preceded)]
    return rows


def find_falls_and_jumps(values: Floats, offsets: Indexes, series_ids: Indexes) -> Mask:
    """Return which points are below their predecessor, or suddenly bring most of their stream's growth."""
    firsts = offsets[:-1]
    lengths = np.diff(offsets)
    with np.errstate(all="ignore"):
        changes = np.diff(values, prepend=np.nan)
        changes[firsts] = np.nan
        growth = np.where(changes > 0, changes, np.nan)
        usual_growth = np.fmin(np.roll(growth, 1), np.roll(growth, -1))
        # A stream of two points can only be compared with the others of its series.
        series_growth = np.full(len(firsts), np.nan)
        np.fmin.at(series_growth, series_ids, np.fmin.reduceat(growth, firsts))
        usual_growth[firsts[lengths == 2] + 1] = series_growth[series_ids[lengths == 2]]
        is_jump = growth > JUMP_RATE_FACTOR * usual_growth
        # A counter with bursts has other large changes too.
        is_jump &= 2 * growth > np.add.reduceat(np.nan_to_num(growth), firsts).repeat(lengths)
    is_found: Mask = is_jump | (changes < 0)
    return is_found


def _find_continued(points: _Points, edges: Indexes, candidates: Indexes, *, direction: int) -> Indexes:
    """Return the edges of runs that a candidate continues, forward (1) or backward (-1) in time."""
    streams, series_ids, starts, times, values = points
    gaps = times[edges] - times[edges - direction]
    changes = values[edges] - values[edges - direction]
    due_times = times[edges] + gaps
    # Complex numbers are ordered like the pairs of a series and a time.
    keys = series_ids[candidates] + 1j * times[candidates]
    order = keys.argsort()
    places = keys[order].searchsorted(series_ids[edges] + 1j * due_times)
    is_continued: Mask = np.zeros(len(edges), np.bool_)
    for shift in (-2, -1, 0, 1):
        nearby = candidates[order.take(places + shift, mode="clip")]
        rate_factors = (values[nearby] - values[edges]) / changes
        is_restart = np.maximum(starts[nearby], starts[edges]) >= np.minimum(times[nearby], times[edges])
        is_continued |= (
            (series_ids[nearby] == series_ids[edges])
            & (streams[nearby] != streams[edges])
            & ~is_restart
            & (np.abs(times[nearby] - due_times) < DELAY_SHARE * np.abs(gaps))
            & (rate_factors > 0)
            & (rate_factors <= HANDOVER_RATE_FACTOR)
        )
    return edges[is_continued]
