"""Holds many native histograms as arrays, and adds and compares them.

A native histogram is one sample with all its buckets. Their bounds are either listed (*custom*) or *exponential*: at
*scale* 0, the bucket with index i covers (2**(i-1), 2**i], and each higher scale splits every bucket in two. The *zero
bucket* counts the observations near 0. ``add_up`` is the core, on which differences and resets are built.

The buckets of all histograms lie in two flat arrays, ordered by their values within each histogram. The key of an
exponential bucket is its index plus ``KEY_BIAS``, negated for negative observations. The key of a custom bucket is its
upper bound, and empty custom buckets are kept because they define the layout. Source: Prometheus' specification
"Native Histograms".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from cratepy.functions.promql.arrays import Floats, Indexes, Mask, count_before, expand_runs, owners_of, to_offsets
from cratepy.support.records import dataclass

#: The scale of a histogram with custom bounds.
CUSTOM: Final = -53
#: Makes every index positive, so that the sign of a key is free to tell the sign of the observations.
KEY_BIAS: Final = 2**32
#: The rows of ``Histograms.fields``. The first three can be added.
COUNT, SUM, ZERO_COUNT, ZERO_THRESHOLD, SCALE, HINT = range(6)
FIELD_COUNT: Final = 6
#: What the sender says about a reset before a histogram.
UNKNOWN, RESET, NO_RESET, GAUGE = range(4)
#: The scales from -4 to 8. A zero bucket can be widened to a boundary of each in turn.
_SCALE_COUNT: Final = 13


@dataclass(frozen=True, slots=True)
class Histograms:
    """Native histograms. Number ``i`` has the column ``fields[:, i]`` and the buckets ``offsets[i]:offsets[i + 1]``."""

    fields: Floats
    offsets: Indexes
    keys: Floats
    counts: Floats

    def __len__(self) -> int:
        return len(self.offsets) - 1

    @property
    def owners(self) -> Indexes:
        """Return the histogram of each bucket."""
        return owners_of(np.diff(self.offsets))

    @property
    def nbytes(self) -> int:
        return self.fields.nbytes + self.offsets.nbytes + self.keys.nbytes + self.counts.nbytes


@dataclass(frozen=True, slots=True)
class HistogramCells:
    """The histograms among samples or in a vector. ``slots`` has the shape of the values, with -1 for none."""

    slots: Indexes
    table: Histograms


def take(table: Histograms, rows: Indexes) -> Histograms:
    """Return the histograms with these numbers."""
    starts = table.offsets[rows]
    lengths = table.offsets[rows + 1] - starts
    buckets = expand_runs(starts, lengths)
    return Histograms(table.fields[:, rows], to_offsets(lengths), table.keys[buckets], table.counts[buckets])


def concat(tables: Sequence[Histograms]) -> Histograms:
    """Return the histograms of one or more tables, one table after the other."""
    return Histograms(
        np.concatenate([table.fields for table in tables], axis=1),
        to_offsets(np.concatenate([np.diff(table.offsets) for table in tables])),
        np.concatenate([table.keys for table in tables]),
        np.concatenate([table.counts for table in tables]),
    )


def place(where: Mask, table: Histograms) -> HistogramCells | None:
    """Put the histograms, in their order, into the cells that a mask selects."""
    if not len(table):
        return None
    slots = np.full(where.shape, -1, np.int64)
    slots[where] = np.arange(len(table))
    return HistogramCells(slots, table)


def concat_cells(parts: Sequence[HistogramCells | None], shapes: Sequence[tuple[int, ...]]) -> HistogramCells | None:
    """Stack the cells of several parts along their first axis."""
    tables = [part.table for part in parts if part is not None]
    if not tables:
        return None
    slots, base = [], 0
    for part, shape in zip(parts, shapes, strict=True):
        slots.append(np.full(shape, -1, np.int64) if part is None else np.where(part.slots < 0, -1, part.slots + base))
        base += 0 if part is None else len(part.table)
    return HistogramCells(np.concatenate(slots), concat(tables))


def forget_resets(cells: HistogramCells) -> HistogramCells:
    """Return the cells without what their sender has said about resets. Gauges stay gauges."""
    table, fields = cells.table, cells.table.fields.copy()
    fields[HINT, fields[HINT] != GAUGE] = UNKNOWN
    return HistogramCells(cells.slots, Histograms(fields, table.offsets, table.keys, table.counts))


def bounds(keys: Floats, scales: Floats) -> tuple[Floats, Floats]:
    """Return the lower and the upper bounds of exponential buckets."""
    index, width = np.abs(keys) - KEY_BIAS, np.exp2(-scales)
    near, far = np.exp2((index - 1) * width), np.exp2(index * width)
    # The last bucket of finite numbers ends at the largest one, and the next is for infinity.
    largest = np.finfo(np.float64).max
    near, far = np.minimum(near, largest), np.where(index * width == 1024, largest, far)
    return np.where(keys < 0, -far, near), np.where(keys < 0, -near, far)


def scaled(table: Histograms, factors: Floats, operation: np.ufunc = np.multiply) -> Histograms:
    """Multiply or divide the counts and the sum of each histogram by its factor."""
    fields, owners = table.fields.copy(), table.owners
    fields[:ZERO_THRESHOLD] = operation(fields[:ZERO_THRESHOLD], factors)
    fields[HINT, factors < 0] = GAUGE
    is_dropped = (table.counts == 0) | ((factors == 0)[owners] & (operation is np.divide))
    counts = np.where(is_dropped, 0, operation(table.counts, factors[owners]))
    return without_empty_buckets(Histograms(fields, table.offsets, table.keys, counts))


def scale_cells(cells: HistogramCells | None, factors: Floats) -> HistogramCells | None:
    """Multiply the histogram in each cell by that cell's factor."""
    if cells is None:
        return None
    is_used = cells.slots >= 0
    return place(is_used, scaled(take(cells.table, cells.slots[is_used]), factors[is_used]))


def without_empty_buckets(table: Histograms) -> Histograms:
    """Drop the exponential buckets without observations."""
    is_kept = (table.counts != 0) | (table.fields[SCALE] == CUSTOM)[table.owners]
    return Histograms(table.fields, count_before(is_kept)[table.offsets], table.keys[is_kept], table.counts[is_kept])


def add_up(
    table: Histograms, rows: Indexes, *, targets: Indexes, signs: Floats | None = None
) -> tuple[Histograms, Mask]:
    """Add the histogram ``rows[i]``, times ``signs[i]``, to the sum number ``targets[i]``. No sum may be without terms.

    A sum has the lowest scale, the widest zero bucket and the common custom bounds of its terms. Also returns which
    sums are valid, which those of both exponential and custom buckets are not.
    """
    terms, count = take(table, rows), int(targets.max(initial=-1)) + 1
    signs = np.ones(len(rows)) if signs is None else signs
    term_counts = np.bincount(targets, minlength=count)
    custom_counts = np.bincount(targets, terms.fields[SCALE] == CUSTOM, count)
    is_valid = (custom_counts == 0) | (custom_counts == term_counts)
    fields = np.empty((FIELD_COUNT, count))
    for field in (COUNT, SUM, ZERO_COUNT):
        fields[field] = np.bincount(targets, terms.fields[field] * signs, count)
    for field, extreme in ((SCALE, np.minimum), (ZERO_THRESHOLD, np.maximum), (HINT, np.maximum)):
        fields[field, targets] = terms.fields[field]
        extreme.at(fields[field], targets, terms.fields[field])
    has_other_hints = np.bincount(targets, terms.fields[HINT] != fields[HINT, targets], count) > 0
    fields[HINT, has_other_hints & (fields[HINT] != GAUGE)] = UNKNOWN
    fields[HINT, targets[signs < 0]] = GAUGE

    term_of = terms.owners
    owners, keys, counts = targets[term_of], terms.keys, terms.counts * signs[term_of]
    scales = terms.fields[SCALE, term_of]
    is_kept = is_valid[owners]
    if (terms.fields[ZERO_THRESHOLD] != fields[ZERO_THRESHOLD, targets]).any():
        is_candidate = is_kept & (scales != CUSTOM) & (counts != 0)
        is_zero = _widen_zero_buckets(
            fields[ZERO_THRESHOLD], owners, np.abs(keys), scales, terms.fields[ZERO_THRESHOLD, term_of], is_candidate
        )
        fields[ZERO_COUNT] += np.bincount(owners[is_zero], counts[is_zero], count)
        is_kept &= ~is_zero
    # Reduce each term to the scale of its sum. One scale lower, the buckets 1 and 2 become 1, and 3 and 4 become 2.
    halvings = np.where(is_kept, scales - fields[SCALE, owners], 0)
    if halvings.any():
        coarser = np.copysign(np.ceil((np.abs(keys) - KEY_BIAS) / np.exp2(halvings)) + KEY_BIAS, keys)
        keys = np.where(halvings > 0, coarser, keys)
    # A custom bound survives only if every term has it.
    needed = np.where(custom_counts > 0, term_counts, 1)
    return _merge_buckets(fields, owners[is_kept], keys[is_kept], counts[is_kept], needed), is_valid


def _widen_zero_buckets(
    thresholds: Floats, owners: Indexes, keys: Floats, scales: Floats, own_thresholds: Floats, is_candidate: Mask
) -> Mask:
    """Raise the thresholds of the sums until they cut no bucket, and return the buckets that lie within them."""
    near, far = bounds(keys, scales)
    for _ in range(_SCALE_COUNT + 1):
        threshold = thresholds[owners]
        is_within: Mask = is_candidate & (own_thresholds < threshold) & (near < threshold)
        is_cut = is_within & (far > threshold)
        if not is_cut.any():
            break
        np.maximum.at(thresholds, owners[is_cut], far[is_cut])
    return is_within


def _merge_buckets(fields: Floats, owners: Indexes, keys: Floats, counts: Floats, needed: Indexes) -> Histograms:
    """Add the buckets with the same owner and key. A key that fewer terms have than needed joins the next bucket."""
    distinct, codes = np.unique(keys, return_inverse=True)
    width = max(1, len(distinct))
    cells, positions, occurrences = np.unique(owners * width + codes, return_inverse=True, return_counts=True)
    is_bound = occurrences >= needed[cells // width]
    merged = np.bincount(count_before(is_bound)[positions], counts).astype(np.float64)
    cells = cells[is_bound]
    offsets = to_offsets(np.bincount(cells // width, minlength=fields.shape[1]))
    return without_empty_buckets(Histograms(fields, offsets, distinct[cells % width], merged))


def combine_pairs(table: Histograms, *, left: Indexes, right: Indexes, sign: float) -> tuple[Histograms, Mask]:
    """Return the sums or, with the sign -1, the differences of pairs of histograms, and which of them are valid."""
    pairs = np.arange(len(left))
    signs: np.ndarray = np.repeat([1.0, sign], len(left))
    return add_up(table, np.concatenate([left, right]), targets=np.concatenate([pairs, pairs]), signs=signs)


def are_resets(table: Histograms, *, before: Indexes, after: Indexes) -> Mask:
    """Return for pairs of successive histograms of a counter whether it was reset between them."""
    old, new = table.fields[:, before], table.fields[:, after]
    change, is_valid = combine_pairs(table, left=after, right=before, sign=-1)
    is_reset = ~is_valid | (new[COUNT] < old[COUNT]) | (new[SCALE] > old[SCALE])
    is_reset |= (change.fields[ZERO_THRESHOLD] != new[ZERO_THRESHOLD]) | (change.fields[ZERO_COUNT] < 0)
    is_reset[change.owners[change.counts < 0]] = True
    result: Mask = is_reset | (new[HINT] == RESET)
    return result


def are_equal(table: Histograms, *, left: Indexes, right: Indexes) -> Mask:
    """Return for pairs of histograms whether they have the same layout, counts and sum."""
    lengths = np.diff(table.offsets)
    bits = table.fields[:HINT].view(np.int64)
    is_equal: Mask = (bits[:, left] == bits[:, right]).all(axis=0) & (lengths[left] == lengths[right])
    pairs = is_equal.nonzero()[0]
    first, second = take(table, left[pairs]), take(table, right[pairs])
    differs = (first.keys != second.keys) | (first.counts.view(np.int64) != second.counts.view(np.int64))
    is_equal[pairs[first.owners[differs]]] = False
    return is_equal
