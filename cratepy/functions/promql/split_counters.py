"""Joins the streams (:mod:`cratepy.functions.promql.streams`) of OTLP that are really one counter.

A sender that derives its start from the uptime reports different ones, and two collectors may add different attributes
to one sender's resource. Each part has the whole counter's rate, so the parts must not be added up::

    start 12:00:00   10   20        40
    start 12:00:07             30        50   60

The points decide: mixed, they must never fall, and be as far apart as those of one sender. Starts and resources only
suggest which streams to try together, because trying every combination would take too long.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import series
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, expand_runs, owners_of
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Context, Samples
from cratepy.functions.promql.stray_points import (
    DELAY_SHARE,
    HANDOVER_RATE_FACTOR,
    JUMP_RATE_FACTOR,
    find_falls_and_jumps,
    find_stray_points,
)
from cratepy.functions.promql.stream_identities import DELTA, STREAM, has_label, parse_streams, read_counts
from cratepy.resources.work_budget import spend_work

#: Starts that are this close may well be the same one. A boot time is often rounded to seconds.
_SAME_START_MS: Final = 1_000
#: Streams are tried together if their starts are this close. The smaller distances leave other senders out.
_START_DISTANCES_MS: Final = (math.inf, 600_000, 30_000, _SAME_START_MS)
#: A gap between two points is one interval if it is less than this multiple of the shortest gap.
_ONE_INTERVAL_FACTOR: Final = 1.5
#: The gaps that one timer makes are usually less than this multiple of the shortest.
_SAME_SCHEDULE_FACTOR: Final = 1.01
#: Points are regular if so many of their gaps are one interval for each that is longer, as after a lost request.
_INTERVALS_PER_PAUSE: Final = 4
#: The rough time in nanoseconds for trying some groups, and for each of their points.
_TRIAL_NS, _POINT_NS = 150_000, 150


class _Pairs(NamedTuple):
    """Each point of some groups of streams, together with the next point of its group."""

    groups: Indexes
    #: The positions of the two samples.
    earlier: Indexes
    later: Indexes
    changes: Floats


class _Verdict(NamedTuple):
    """What the points say about each group."""

    is_one: Mask
    #: The streams alternate, and together they grow without ever falling.
    is_matching: Mask
    is_regular: Mask
    #: A stream has a point where those of another were dropped by thinning.
    lacks_points: Mask
    #: The values jump from one stream to another, which may be that of another sender.
    has_odd_jump: Mask


class _Origins:
    """The series, the stored series and the start of each stream."""

    def __init__(self, labels: Labels) -> None:
        tables, stored_ids, self.starts = parse_streams(labels)
        self.series = _number_pairs(label_sets.group(label_sets.drop(labels, [STREAM]))[0], tables)
        self.stored = _number_pairs(self.series, stored_ids)

    def group(self, keys: Indexes, distance_ms: float, first_times: Indexes | None = None) -> Indexes:
        """Group the streams with equal keys and close starts. Return for each the row of its group's latest start."""
        order = np.lexsort((self.starts, keys))
        is_same = (np.diff(keys[order]) == 0) & (np.diff(self.starts[order]) <= distance_ms)
        if first_times is not None:
            # A counter that began after another had reported is a new one.
            is_same &= self.starts[order[1:]] < first_times[order[:-1]]
        lasts = np.append(~is_same, True).nonzero()[0]
        groups: Indexes = np.empty(len(keys), np.int64)
        groups[order] = order[lasts].repeat(np.diff(lasts, prepend=-1))
        return groups


def group_likely_parts(labels: Labels) -> tuple[Indexes, Indexes]:
    """Group the streams that may be parts of one counter: once by their stored series, and once by their start."""
    origins = _Origins(labels)
    return origins.stored, origins.group(origins.series, _SAME_START_MS)


def join_split_counters(samples: Samples, context: Context) -> Samples:
    """Join the streams whose mixed points look like those of one sender, and warn where that stays open."""
    origins = _Origins(samples.labels)
    streams = np.arange(samples.labels.count)
    first_times = samples.times[samples.offsets[:-1]]
    is_delta = has_label(samples.labels, DELTA)
    if (is_delta | (origins.group(origins.series, math.inf, first_times) == streams)).all():
        return samples  # The senders have only been restarted, or send deltas.
    joined = streams.copy()
    doubtful_groupings = []
    # Different trials often have the same groups. One in which each stream is alone has nothing to judge.
    verdicts: dict[bytes, _Verdict | None] = {streams.tobytes(): None}
    for distance_ms, keys in itertools.product(_START_DISTANCES_MS, (origins.series, origins.stored)):
        # A key of its own keeps a stream of deltas out of all groups.
        groups = origins.group(np.where(is_delta, -1 - streams, keys), distance_ms, first_times)
        groups = np.where(_find_unjoined(groups, joined), groups, streams)
        if groups.tobytes() not in verdicts:
            context.check()
            verdicts[groups.tobytes()] = _try_groups(samples, groups, origins.starts)
        if (verdict := verdicts[groups.tobytes()]) is None:
            continue
        is_one = verdict.is_one[groups]
        # A stream takes those along that an earlier trial has joined with it.
        targets = streams.copy()
        targets[joined[is_one]] = groups[is_one]
        # A few short streams of two senders can match by chance, although those that they take along do not.
        is_refuted = np.isin(origins.series, origins.series[_find_falling_groups(samples, targets[joined])])
        joined = np.where(is_refuted, joined, targets[joined])
        _warn_of_jumps(samples, (is_one & ~is_refuted & verdict.has_odd_jump[groups]).nonzero()[0], context)
        # Hosts behind a load balancer have matching values too, so a warning needs a further reason.
        has_reason = verdict.lacks_points | (verdict.is_regular & (keys is origins.stored))
        if distance_ms == _SAME_START_MS:
            has_reason |= verdict.is_regular | (origins.starts > 0)
        doubtful_groupings.append(np.where((verdict.is_matching & has_reason)[groups], groups, streams))
    for groups in doubtful_groupings:
        _warn(samples, _find_unjoined(groups, joined).nonzero()[0], context)
    if (joined != streams).any():
        samples = series.merge_samples([replace(samples, labels=label_sets.take(samples.labels, joined))])
        origins = _Origins(samples.labels)
    _warn(samples, _find_filled_pauses(samples, origins), context)
    return samples


def _find_concurrent(samples: Samples, origins: _Origins) -> Mask:
    """Return which streams are in a series where some overlap. If they only follow each other, they are joined."""
    first_times = samples.times[samples.offsets[:-1]]
    last_times = samples.times[samples.offsets[1:] - 1]
    order = np.lexsort((first_times, origins.series))
    is_overlap = (np.diff(origins.series[order]) == 0) & (first_times[order[1:]] <= last_times[order[:-1]])
    return np.isin(origins.series, origins.series[order[1:][is_overlap]])


def _find_unjoined(groups: Indexes, joined: Indexes) -> Mask:
    """Return which streams are in a group that has not been joined as a whole."""
    is_unjoined: Mask = np.zeros(len(groups), np.bool_)
    is_unjoined[groups[joined != joined[groups]]] = True
    return is_unjoined[groups]


def _warn(samples: Samples, rows: Indexes, context: Context) -> None:
    if len(rows):
        context.warn(
            f"{series.metric_name(samples.labels, rows[0])} has matching values under several start times or "
            "resources. Their rates were added up, which is wrong if they report the same counter"
        )


def _warn_of_jumps(samples: Samples, rows: Indexes, context: Context) -> None:
    if len(rows):
        context.warn(
            f"{series.metric_name(samples.labels, rows[0])} jumps where its start time or resource changes. "
            "Its rate is wrong if several processes send it"
        )


def _try_groups(samples: Samples, groups: Indexes, starts: Floats) -> _Verdict | None:
    """Judge the groups that may be one counter. Return None if there are none."""
    spend_work(_TRIAL_NS)
    firsts = samples.offsets[:-1]
    lengths = np.diff(samples.offsets)
    is_possible = np.bincount(groups, minlength=len(groups)) > 1
    is_possible[groups[starts[groups] > samples.times[firsts]]] = False
    # Their first and last points already tell most senders apart.
    is_possible[_find_falling_groups(samples, groups)] = False
    rows = is_possible[groups].nonzero()[0]
    if not len(rows):
        return None
    positions = expand_runs(firsts[rows], lengths[rows])
    spend_work(_POINT_NS * len(positions))
    is_real = samples.all_weights[positions] > 0  # The others stand in for a summary, and have made-up times.
    pairs = _pair_points(samples, groups[rows].repeat(lengths[rows])[is_real], positions[is_real])
    return _judge(samples, groups, pairs)


def _find_falling_groups(samples: Samples, groups: Indexes) -> Indexes:
    """Return the groups of several streams whose first and last points fall when they are mixed."""
    ends = _pair_points(samples, np.tile(groups, 2), np.append(samples.offsets[:-1], samples.offsets[1:] - 1))
    falling: Indexes = ends.groups[(ends.changes < 0) & (np.bincount(groups)[ends.groups] > 1)]
    return falling


def _pair_points(samples: Samples, groups: Indexes, positions: Indexes) -> _Pairs:
    """Mix the samples at some positions, given the group of each."""
    order = series.order_by_series_and_time(groups, samples.times[positions])
    groups = groups[order]
    positions = positions[order]
    pairs = (np.diff(groups) == 0).nonzero()[0]
    with np.errstate(all="ignore"):
        changes = np.diff(read_counts(samples, positions))[pairs]
    return _Pairs(groups[pairs], positions[pairs], positions[pairs + 1], changes)


def _judge(samples: Samples, groups: Indexes, pairs: _Pairs) -> _Verdict:
    """Compare the mixed points of each group with those that one sender would have."""

    def count(is_counted: Mask) -> Indexes:
        return np.bincount(pairs.groups[is_counted], minlength=len(groups))

    stream_counts = np.bincount(groups, minlength=len(groups))
    owners = owners_of(np.diff(samples.offsets))
    streams = owners[pairs.earlier]
    next_streams = owners[pairs.later]
    is_switch = streams != next_streams
    is_interleaved = count(is_switch) >= stream_counts
    never_falls = count(pairs.changes < 0) == 0
    weights = samples.all_weights[pairs.later]
    lacks_points = count(is_switch & (weights > 1)) > 0

    gaps = (samples.times[pairs.later] - samples.times[pairs.earlier]) / weights
    # A sender that shuts down reports its last point early.
    is_final = ~is_switch & (pairs.later + 1 == samples.offsets[next_streams + 1])
    shortest_gaps = np.full(len(groups), np.inf)
    np.minimum.at(shortest_gaps, pairs.groups[~is_final], gaps[~is_final])
    is_one_interval = gaps < _ONE_INTERVAL_FACTOR * shortest_gaps[pairs.groups]
    intervals = count(is_one_interval)
    pauses = count(~is_one_interval)
    is_regular = intervals >= _INTERVALS_PER_PAUSE * pauses

    # Several senders take turns, and the interval of each is at least twice the shortest gap between their points.
    turns = (~is_final).nonzero()[0]
    next_turns = np.arange(len(turns)) + stream_counts[pairs.groups[turns]] - 1
    successors = turns.take(next_turns, mode="clip")
    is_out_of_turn: Mask = np.zeros(len(streams), np.bool_)
    has_successor = (next_turns < len(turns)) & (pairs.groups[successors] == pairs.groups[turns])
    is_out_of_turn[turns] = has_successor & (next_streams[successors] != streams[turns])
    has_no_turns = (pauses == 0) & (count(is_out_of_turn) > 0)
    has_no_turns |= count(is_one_interval & ~is_switch & ~is_final) > 0

    # Of streams that only follow each other, the later may be another host with a much higher total.
    own_growth = np.zeros(len(groups))
    np.fmax.at(own_growth, pairs.groups[~is_switch], (pairs.changes / weights)[~is_switch])
    has_no_jump = count(is_switch & (pairs.changes > HANDOVER_RATE_FACTOR * own_growth[pairs.groups])) == 0
    # A start that is computed anew for each point leaves most streams with a single one.
    has_single_points = is_regular & (intervals >= _INTERVALS_PER_PAUSE) & (2 * stream_counts > intervals + pauses + 1)
    is_one_sender = np.where(is_interleaved, has_no_turns, has_no_jump & (has_no_turns | (pauses == 0)))
    is_one_sender |= has_single_points
    return _Verdict(
        is_one=is_one_sender & never_falls & ~lacks_points & (intervals > 0),
        is_matching=is_interleaved & never_falls & (count(pairs.changes > 0) > 0),
        is_regular=is_regular,
        lacks_points=lacks_points,
        has_odd_jump=_find_odd_jumps(pairs, is_switch, gaps, shortest_gaps),
    )


def _find_odd_jumps(pairs: _Pairs, is_switch: Mask, gaps: Floats, shortest_gaps: Floats) -> Mask:
    """Return which groups grow at every point, jump once between streams, and do not keep to one schedule."""

    def count(is_counted: Mask) -> Indexes:
        return np.bincount(pairs.groups[is_counted], minlength=len(shortest_gaps))

    largest_changes = np.zeros(len(shortest_gaps))
    np.fmax.at(largest_changes, pairs.groups, pairs.changes)
    is_large = pairs.changes >= largest_changes[pairs.groups] / JUMP_RATE_FACTOR
    is_off_schedule = gaps > _SAME_SCHEDULE_FACTOR * shortest_gaps[pairs.groups]
    jumps_once = (count(is_large) == 1) & (count(is_large & is_switch) == 1)
    has_odd_jump: Mask = jumps_once & (count(pairs.changes == 0) == 0) & (count(is_off_schedule) > 0)
    return has_odd_jump


def _find_filled_pauses(samples: Samples, origins: _Origins) -> Indexes:
    """Return the streams that pause or end just when another begins or resumes with a value that would fit there.

    This finds the split counters that no group has isolated, such as those of two workers that started together.
    """
    times = samples.times
    values = read_counts(samples, np.arange(len(times)))
    owners = owners_of(np.diff(samples.offsets))
    firsts = samples.offsets[:-1]
    lasts = samples.offsets[1:] - 1
    gaps = np.diff(times, prepend=0).astype(np.float64)
    gaps[firsts] = np.nan
    gaps[(samples.all_weights != 1) | has_label(samples.labels, DELTA)[owners]] = np.nan
    # A fall or a jump may lead to the point of another sender, so its gap says nothing about the interval.
    is_abrupt = find_falls_and_jumps(values, samples.offsets, origins.series)
    intervals = _estimate_intervals(samples, np.where(is_abrupt, np.nan, gaps), origins.series)
    resumed = (gaps >= _ONE_INTERVAL_FACTOR * intervals[owners]).nonzero()[0]

    is_concurrent = _find_concurrent(samples, origins)
    ends = lasts[is_concurrent]
    stops: Indexes = np.append(resumed - 1, ends)
    stopped = owners[stops]
    with np.errstate(all="ignore"):
        final_ceilings = values[ends] + HANDOVER_RATE_FACTOR * (values[ends] - values[ends - 1])
    ceilings: Floats = np.append(values[resumed], final_ceilings)

    fillers: Indexes = np.append(firsts, resumed)
    fillers = fillers[series.order_by_series_and_time(origins.series[owners[fillers]], times[fillers])]
    due_times = times[stops] + intervals[stopped]
    # Complex numbers are ordered like the pairs of a series and a time.
    filler_keys = origins.series[owners[fillers]] + 1j * times[fillers]
    places = filler_keys.searchsorted(origins.series[stopped] + 1j * due_times)
    is_filled: Mask = np.zeros(len(stops), np.bool_)
    for shift in (-1, 0, 1):
        nearby = fillers.take(places + shift, mode="clip")
        is_filled |= (
            (origins.series[owners[nearby]] == origins.series[stopped])
            & (origins.starts[owners[nearby]] < times[firsts[stopped]])
            & (np.abs(times[nearby] - due_times) < DELAY_SHARE * intervals[stopped])
            & (values[stops] < values[nearby])
            & (values[nearby] <= ceilings)
        )
    continued = find_stray_points(samples, origins.series, origins.starts, np.append(resumed, is_abrupt.nonzero()[0]))
    rows: Indexes = np.append(stopped[is_filled], continued[is_concurrent[continued]])
    return rows


def _estimate_intervals(samples: Samples, gaps: Floats, series_ids: Indexes) -> Floats:
    """Return the interval of each stream's sender, given the gap before each point. NaN stands for an unknown one."""
    firsts = samples.offsets[:-1]
    lengths = np.diff(samples.offsets)
    full_gaps = gaps.copy()
    full_gaps[samples.offsets[1:][lengths > 2] - 1] = np.nan  # A sender that shuts down reports its last point early.
    own_intervals = np.fmin.reduceat(full_gaps, firsts)
    # A short part may have no two consecutive points. The senders of a series nearly always share their interval.
    series_intervals = np.full(len(firsts), np.nan)
    np.fmin.at(series_intervals, series_ids, own_intervals)
    has_own = (
        np.add.reduceat(gaps < _ONE_INTERVAL_FACTOR * own_intervals.repeat(lengths), firsts) >= _INTERVALS_PER_PAUSE
    )
    return np.where(has_own, own_intervals, series_intervals[series_ids])


def _number_pairs(numbers: Indexes, values: Indexes) -> Indexes:
    """Return a small number for each distinct pair of a small number and any value."""
    ranks = np.unique(values, return_inverse=True)[1]
    return np.unique(numbers * len(values) + ranks, return_inverse=True)[1]
