"""Converts native histograms from the rows of their table, and to the forms in which Prometheus shows them.

``from_rows`` builds the flat arrays that ``promql.histograms`` describes, and ``to_api`` and ``to_texts`` print them. A
row with the scale 0, ``positive_indexes = [1]`` and ``positive_counts = [3]`` has three observations in ``(1,2]``.
"""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import histograms, native_buckets, series
from cratepy.functions.promql.arrays import Floats, Indexes, chunks, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.histograms import CUSTOM, KEY_BIAS, SCALE, HistogramCells, Histograms
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Samples
from cratepy.types import lazy_compute as pc

#: The columns that ``from_rows`` reads, besides ``is_stale`` if there is one.
COLUMNS: Final = (
    *("count", "sum", "zero_count", "zero_threshold", "scale", "reset_hint", "custom_bounds"),
    *("negative_indexes", "negative_counts", "positive_indexes", "positive_counts"),
)
_HINTS: Final = ("unknown", "yes", "no", "gauge")
#: How the API says which ends belong to a bucket.
_UPPER_END, _LOWER_END, _BOTH_ENDS = 0, 1, 3
_BRACKETS: Final = {_UPPER_END: "(]", _LOWER_END: "[)", _BOTH_ENDS: "[]"}


def from_rows(labels: Labels, rows_of_labels: Indexes, batch: pa.RecordBatch, times: Indexes) -> Samples:
    """Return rows of the table ``histograms`` as samples. Raises PromqlEvaluationError if a row is malformed."""
    numbers = [_to_floats(batch.column(name)) for name in COLUMNS[:5]]
    hints = pc.index_in(batch.column("reset_hint").cast(pa.string()), value_set=pa.array(_HINTS, pa.string()))
    fields = np.array([*numbers, _to_floats(hints)])
    is_stale = numbers[1].view(np.int64) == series.STALE_BITS
    if "is_stale" in batch.schema.names:
        is_stale |= _to_floats(batch.column("is_stale")) != 0
    cells = HistogramCells(np.where(is_stale, -1, np.arange(len(times))), _read_buckets(batch, fields))
    return series.samples_from_rows(labels, rows_of_labels, times, np.zeros(len(times)), is_stale, cells)


def _to_floats(column: pa.Array) -> Floats:
    floats: Floats = column.cast(pa.float64()).fill_null(pa.scalar(0, pa.float64())).to_numpy()
    return floats


def _read_lists(column: pa.Array) -> tuple[Indexes, Floats]:
    return _to_floats(pc.list_value_length(column)).astype(np.int64), _to_floats(column.flatten())


def _read_buckets(batch: pa.RecordBatch, fields: Floats) -> Histograms:
    """Merge each row's lists of custom, negative and positive buckets into one list that is sorted by key."""
    is_custom = fields[SCALE] == CUSTOM
    # Custom buckets are all kept, and the last one ends at infinity.
    bound_counts, bounds = _read_lists(batch.column("custom_bounds"))
    bounds, bound_counts = bounds[np.repeat(is_custom, bound_counts)], bound_counts * is_custom
    custom_offsets = to_offsets(bound_counts + is_custom)
    keys, counts = [np.full(custom_offsets[-1], np.inf)], [np.zeros(custom_offsets[-1])]
    keys[0][expand_runs(custom_offsets[:-1], bound_counts)] = bounds
    owners = [owners_of(bound_counts + is_custom)]
    for side, sign in (("negative", -1), ("positive", 1)):
        lengths, indexes = _read_lists(batch.column(f"{side}_indexes"))
        count_lengths, side_counts = _read_lists(batch.column(f"{side}_counts"))
        rows = owners_of(lengths)
        # A custom histogram has its counts in the positive lists, whose indexes are positions among its bounds.
        is_listed = is_custom[rows]
        is_outside = (sign < 0) | (indexes < 0) | (indexes > bound_counts[rows])
        if (lengths != count_lengths).any() or (is_listed & is_outside).any():
            raise PromqlEvaluationError(f"The {side} counts of a native histogram do not match its buckets")
        counts[0][custom_offsets[rows[is_listed]] + indexes[is_listed].astype(np.int64)] += side_counts[is_listed]
        is_kept = ~is_listed & (side_counts != 0)
        owners.append(rows[is_kept])
        keys.append(sign * (indexes[is_kept] + KEY_BIAS))
        counts.append(side_counts[is_kept])
    all_owners, all_keys, all_counts = np.concatenate(owners), np.concatenate(keys), np.concatenate(counts)
    if ((np.diff(all_owners) < 0) | ((np.diff(all_owners) == 0) & (all_keys[1:] < all_keys[:-1]))).any():
        order = np.lexsort((all_keys, all_owners))
        all_keys, all_counts = all_keys[order], all_counts[order]
    return Histograms(fields, to_offsets(np.bincount(all_owners, minlength=len(is_custom))), all_keys, all_counts)


@np.errstate(all="ignore")
def to_api(table: Histograms, slots: Indexes) -> list[dict[str, Any]]:
    """Return the ``count``, the ``sum`` and any ``buckets`` of some histograms, with floats where the API has strings.

    A bucket is a tuple of the code for its ends, its lower and upper bound, and its count. Empty ones are left out.
    """
    shown: list[dict[str, Any]] = []
    for some in chunks(len(slots), cells_each=1 + int(np.diff(table.offsets).max(initial=0))):
        buckets = native_buckets.lay_out(histograms.take(table, slots[some]))
        is_shown = buckets.counts != 0
        lower, upper = buckets.lower, buckets.upper
        ends = np.where(lower > 0, _UPPER_END, np.where(upper < 0, _LOWER_END, _BOTH_ENDS))
        custom_ends = np.where(lower == -np.inf, _BOTH_ENDS, _UPPER_END)
        ends = np.where((buckets.fields[SCALE] == CUSTOM)[:, None], custom_ends, ends)
        flat = list(zip(*(part[is_shown].tolist() for part in (ends, lower, upper, buckets.counts)), strict=True))
        offsets = to_offsets(is_shown.sum(axis=1)).tolist()
        for count, total, start, end in zip(*buckets.fields[:2].tolist(), offsets, offsets[1:], strict=False):
            shown.append({"count": count, "sum": total, **({"buckets": flat[start:end]} if start < end else {})})
    return shown


def to_texts(table: Histograms, slots: Indexes) -> list[str]:
    """Return some histograms as the values of a label, such as ``{count:3, sum:5, (1,2]:3}``."""
    texts = []
    for shown in to_api(table, slots):
        buckets = [
            f", {_BRACKETS[ends][0]}{_print_number(lower)},{_print_number(upper)}{_BRACKETS[ends][1]}:"
            + _print_number(count)
            for ends, lower, upper, count in shown.get("buckets", ())
        ]
        texts.append(f"{{count:{_print_number(shown['count'])}, sum:{_print_number(shown['sum'])}{''.join(buckets)}}}")
    return texts


def _print_number(value: float) -> str:
    """Write a float with the fewest digits that identify it, and with an exponent where Go's ``%g`` has one."""
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
    number = Decimal(repr(value)).normalize()
    exponent = number.adjusted()
    return f"{number:f}" if -4 <= exponent < 6 else f"{number.scaleb(-exponent):f}e{exponent:+03d}"
