"""Evaluates the aggregations that sort or count the values of a group: topk, bottomk, quantile and count_values.

Each step (evaluation time) is ranked separately. If series a has the values ``[1, 5]`` and b has ``[3, 2]``, then
``topk(1, …)`` returns both series: b with only its first value, and a with only its second. ``padded_groups`` arranges
the groups in matrices, so that one call of NumPy sorts many groups and steps.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import native, series
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, chunks, padded_groups, quantiles
from cratepy.functions.promql.histograms import Histograms
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import CELL_BYTES, Context, Scalar, Vector
from cratepy.resources.work_budget import spend_work
from cratepy.types import lazy_compute as pc

#: What printing a bucket of a native histogram costs: in memory, in time, and as the cells of a chunk.
_BUCKET_TEXT_BYTES, _BUCKET_TEXT_NS, _BUCKET_TEXT_CELLS = 150, 10_000, 100

_LAST: Final = np.iinfo(np.int64).max


def sort_keys(values: Floats, present: Mask, *, is_descending: bool) -> Indexes:
    """Return integers that sort like the values, with NaN after all numbers and absent values last."""
    # Adding 0 turns -0 into 0, and the bits of negative floats count in the opposite direction.
    bits = ((-values if is_descending else values) + 0.0).view(np.int64)
    keys = bits ^ ((bits >> 63) & _LAST)
    keys[np.isnan(values)] = _LAST - 1
    keys[~present] = _LAST
    return keys


@np.errstate(all="ignore")
def top(
    vector: Vector, keys_of: Callable[[Labels], Labels], counts: Scalar, context: Context, *, is_descending: bool
) -> Vector:
    """Keep the largest or smallest values of each group at each step.

    Of equal values, those whose labels sort first are kept, so the result does not depend on the order of the rows.
    With one step, the rows are ordered by group and rank.
    """
    if np.isnan(counts).any():
        raise PromqlEvaluationError("Parameter value is NaN")
    if not (counts >= 1).any():
        return series.empty_vector(vector.step_count)
    if (extreme := counts[np.abs(counts).argmax()]) >= 2**63 or extreme <= -(2**63):
        shown = repr(float(extreme)).replace("-inf", "-Inf").replace("inf", "+Inf")
        raise PromqlEvaluationError(f"Scalar value {shown} {'overflows' if extreme > 0 else 'underflows'} int64")
    ordered, wanted = label_sets.order(vector.labels), np.maximum(counts, 0).astype(np.int64)
    ids = label_sets.group(keys_of(vector.labels))[0]
    is_kept = np.zeros(vector.present.shape, np.bool_)
    for _, positions, steps in padded_groups(ids[ordered], step_count=vector.step_count):
        context.check()
        rows, is_real = ordered[positions], positions >= 0
        present = vector.present[rows, steps] & is_real[..., None]
        keys = sort_keys(vector.values[rows, steps], present, is_descending=is_descending).transpose(0, 2, 1).copy()
        # The keys are groups × steps × series. Keep all that sort before the k-th, and fill up to k with its ties.
        count = np.minimum(wanted[steps], rows.shape[1])[None, :, None]
        limit = np.take_along_axis(np.sort(keys, axis=-1), np.maximum(count - 1, 0), axis=-1)
        is_better, is_tied = keys < limit, keys == limit
        is_better |= is_tied & (is_tied.cumsum(axis=-1) <= count - is_better.sum(axis=-1, keepdims=True))
        is_kept[rows[is_real], steps] = (is_better.transpose(0, 2, 1) & present)[is_real]
    rows = ordered[is_kept.any(axis=1)[ordered]]
    if vector.step_count == 1:
        keys = sort_keys(vector.values[rows, 0], is_kept[rows, 0], is_descending=is_descending)
        # The groups come in the order of their first series.
        firsts = np.unique(ids[ordered], return_index=True)[1]
        rows = rows[np.lexsort((keys, firsts[ids[rows]]))]
    return series.take(Vector(vector.labels, vector.values, is_kept), rows)


@np.errstate(all="ignore")
def quantile(vector: Vector, keys: Labels, fractions: Scalar, context: Context) -> Vector:
    """Return a quantile of the values of each group."""
    context.check_quantiles(fractions)
    ids, firsts = label_sets.group(keys)
    shape = (len(firsts), vector.step_count)
    values = np.empty(shape)
    is_found: np.ndarray = np.empty(shape, np.bool_)
    for groups, rows, steps in padded_groups(ids, step_count=vector.step_count):
        context.check()
        present = (vector.present[rows, steps] & (rows >= 0)[..., None]).transpose(0, 2, 1).copy()
        given = vector.values[rows, steps].transpose(0, 2, 1).copy()
        values[groups, steps], is_found[groups, steps] = quantiles(given, present, fractions[steps]), present.any(-1)
    return series.compact(Vector(label_sets.take(keys, firsts), values, is_found))


def count_values(vector: Vector, label: str, keys_of: Callable[[Labels], Labels], context: Context) -> Vector:
    """Count how often each value occurs in each group, with the value in the given label."""
    if not label:
        raise PromqlEvaluationError('invalid label name ""')
    others = keys_of(label_sets.drop(vector.labels, {label}))
    ids, firsts = label_sets.group(others)
    context.reserve(int(np.count_nonzero(vector.occupied)) * 8 * np.dtype(np.int64).itemsize)
    rows, steps = vector.present.nonzero()
    values = vector.values[rows, steps]
    distinct, codes = np.unique(np.where(np.isnan(values), np.nan, values).view(np.int64), return_inverse=True)
    printed = _format(distinct.view(np.float64))
    if vector.histograms is not None:
        slots = vector.histograms.slots
        more_rows, more_steps = (slots >= 0).nonzero()
        more = _print_histograms(vector.histograms.table, slots[slots >= 0], context)
        rows, steps = np.append(rows, more_rows), np.append(steps, more_steps)
        codes = np.append(codes, len(printed) + more.indices.to_numpy())
        printed = pa.concat_arrays([printed, more.dictionary])
    context.check()
    # A clause "without" that names the label removes it again.
    if label not in keys_of(label_sets.with_column(others, label, others.column(label))).columns:
        codes = np.zeros_like(codes)
    # Each distinct pair of a group and a value, encoded as one integer, becomes a series of the result.
    width = max(1, len(printed))
    pairs, targets = np.unique(ids[rows] * width + codes, return_inverse=True)
    shape = (len(pairs), vector.step_count)
    context.reserve(shape[0] * shape[1] * (CELL_BYTES + 8))
    counts = np.bincount(targets * shape[1] + steps, minlength=shape[0] * shape[1]).reshape(shape)
    texts = printed.take(pa.array(pairs % width, pa.int64()))
    labels = keys_of(label_sets.with_column(label_sets.take(others, firsts[pairs // width]), label, texts))
    return Vector(labels, counts.astype(np.float64), counts > 0)


def _print_histograms(table: Histograms, slots: Indexes, context: Context) -> pa.DictionaryArray:
    """Return the text of each of some histograms, as codes for the distinct texts."""
    used, positions = np.unique(slots, return_inverse=True)
    size, texts = 1 + int(np.diff(table.offsets).max(initial=0)), list[str]()
    context.reserve(len(used) * size * _BUCKET_TEXT_BYTES)
    for some in chunks(len(used), cells_each=size * _BUCKET_TEXT_CELLS):
        context.check()
        spend_work((some.stop - some.start) * size * _BUCKET_TEXT_NS)
        texts += native.to_texts(table, used[some])
    return pa.array(texts, pa.string()).dictionary_encode().take(pa.array(positions))


def _format(values: Floats) -> pa.Array:
    """Write floats with the fewest digits that identify them, and without an exponent."""
    texts = pa.array(values, pa.float64()).cast(pa.string())
    is_special = pc.match_substring_regex(texts, "[en]")
    names = {"nan": "NaN", "inf": "+Inf", "-inf": "-Inf"}
    special = [np.format_float_positional(value, trim="-") for value in values[is_special.to_numpy(False)]]
    return pc.replace_with_mask(texts, is_special, pa.array([names.get(text, text) for text in special], pa.string()))
