"""Defines and reads the internal labels of the streams (:mod:`cratepy.functions.promql.streams`) of OTLP."""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask
from cratepy.functions.promql.histograms import COUNT
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Samples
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


def parse_streams(labels: Labels) -> tuple[Indexes, Indexes, Floats]:
    """Return each stream's table, stored series and start in milliseconds. They are 0 where they are unknown."""
    parsed = pc.extract_regex(labels.column(STREAM), _STREAM_PATTERN)
    tables, stored_ids, starts = (field.cast(pa.int64()).fill_null(0).to_numpy() for field in parsed.flatten())
    return tables, stored_ids, starts / 1000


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
