"""Names the streams (:mod:`cratepy.functions.promql.streams`) of OTLP, and joins those that are really one counter.

A sender that derives its start from the uptime reports slightly different ones, and two collectors may add different
attributes to one sender's resource. Each part has the whole counter's rate, so the parts must not be added up::

    start 12:00:00   10   20        40
    start 12:00:01             30        50   60
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import series
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, owners_of
from cratepy.functions.promql.histograms import COUNT
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Context, Samples
from cratepy.types import lazy_compute as pc

#: The numbers of the table and of the stored series, and the start in microseconds or 0, with spaces between them.
STREAM: Final = "__otlp stream__"
#: Marks deltas. A series has one sample for each millisecond, so further deltas of that time have other values here.
DELTA: Final = "__otlp delta__"
#: Marks a series whose values are the milliseconds of the deltas that have the same labels otherwise.
INTERVALS: Final = "__otlp intervals__"
#: Marks cumulative points that each claim to count from a new start.
RESTARTING: Final = "__otlp restarting__"
STREAM_LABELS: Final = (STREAM, DELTA, INTERVALS, RESTARTING)

_STREAM_PATTERN: Final = r"^(?P<table>\d{1,18}) (?P<stored>\d{1,18}) (?P<start>\d{1,18})$"
#: Starts that are this close may be the same one. A boot time is often rounded to seconds.
_START_JITTER_MS: Final = 1_000
#: A gap between two points is one interval if it is less than this multiple of the shortest gap.
_ONE_INTERVAL_FACTOR: Final = 1.5


def parse_streams(labels: Labels) -> tuple[Indexes, Indexes, Floats]:
    """Return each stream's table, stored series and start in milliseconds. They are 0 where they are unknown."""
    parsed = pc.extract_regex(labels.column(STREAM), _STREAM_PATTERN)
    tables, stored_ids, starts = (field.cast(pa.int64()).fill_null(0).to_numpy() for field in parsed.flatten())
    return tables, stored_ids, starts / 1000


def group_by_start(labels: Labels) -> Indexes:
    """Return for each stream the row of one that stands for all of its series that have about the same known start."""
    tables, _, starts = parse_streams(labels)
    ids = label_sets.group(label_sets.drop(labels, [STREAM]))[0]
    order = np.lexsort((starts, tables, ids))
    is_same = (np.diff(ids[order]) == 0) & (np.diff(tables[order]) == 0)
    is_same &= (np.diff(starts[order]) <= _START_JITTER_MS) & (starts[order[:-1]] > 0)
    is_first: Mask = np.append(True, ~is_same)
    groups: Indexes = np.empty(labels.count, np.int64)
    groups[order] = order[is_first][is_first.cumsum() - 1]
    return groups


def join_split_counters(samples: Samples, context: Context) -> Samples:
    """Join the streams that have about the same start, if their mixed points look like those of one sender."""
    count = samples.labels.count
    groups = group_by_start(samples.labels)
    stream_counts = np.bincount(groups, minlength=count)
    streams = owners_of(np.diff(samples.offsets))
    positions = (stream_counts[groups] > 1)[streams].nonzero()[0]
    if not len(positions):
        return samples
    positions = positions[series.order_by_series_and_time(groups[streams[positions]], samples.times[positions])]
    streams = streams[positions]
    # A pair is a point and the next one of its group.
    pairs = (np.diff(groups[streams]) == 0).nonzero()[0]
    pair_groups = groups[streams[pairs]]

    def count_pairs(is_counted: Mask) -> Indexes:
        return np.bincount(pair_groups[is_counted], minlength=count)

    changes = np.diff(read_counts(samples, positions))[pairs]
    is_switch = np.diff(streams)[pairs] != 0
    is_interleaved = count_pairs(is_switch) >= stream_counts
    may_be_one = is_interleaved & (count_pairs(changes < 0) == 0) & (count_pairs(changes > 0) > 0)
    if not may_be_one.any():
        return samples

    # Several senders take turns, and the interval of each is at least twice the shortest gap between their points.
    gaps: Floats = np.diff(samples.times[positions])[pairs].astype(np.float64)
    shortest_gaps = np.full(count, np.inf)
    np.minimum.at(shortest_gaps, pair_groups, gaps)
    is_one_interval = gaps < _ONE_INTERVAL_FACTOR * shortest_gaps[pair_groups]
    next_turns = pairs + stream_counts[pair_groups]
    successors = streams.take(next_turns, mode="clip")
    is_out_of_turn = (next_turns < len(streams)) & (groups[successors] == pair_groups) & (successors != streams[pairs])
    is_even_without_turns = (count_pairs(~is_one_interval) == 0) & (count_pairs(is_out_of_turn) > 0)
    is_one = may_be_one & (is_even_without_turns | (count_pairs(is_one_interval & ~is_switch) > 0))
    if (is_doubtful := may_be_one & ~is_one).any():
        context.warn(
            f"{series.metric_name(samples.labels, int(is_doubtful.argmax()))} has senders with the same start and "
            "matching values. Their rates were added up, which is wrong if they report the same counter"
        )
    rows = np.where(is_one[groups], groups, np.arange(count))
    return series.merge_samples([replace(samples, labels=label_sets.take(samples.labels, rows))])


def read_counts(samples: Samples, positions: Indexes) -> Floats:
    """Return the values of some samples, with its number of observations for a histogram."""
    values = samples.values[positions]
    if samples.histograms is not None:
        slots = samples.histograms.slots[positions]
        values[slots >= 0] = samples.histograms.table.fields[COUNT, slots[slots >= 0]]
    return values


def has_label(labels: Labels, name: str) -> Mask:
    """Return which series have a label."""
    if name not in labels.columns:
        return np.zeros(labels.count, np.bool_)
    is_set: Mask = pc.not_equal(labels.column(name), label_sets.EMPTY).to_numpy(zero_copy_only=False)
    return is_set
