"""Turns the values of a vector into integers that compare as the values do, and sorts rows by such integers.

Sorts, groups, windows and joins all compare these integers, so SQL's order of floats and strings is defined once.
They are called *ordinals*. The strings ['b', 'a', 'b'] have the ordinals [1, 0, 1], and ``sort_rows`` then returns the
positions [1, 0, 2].
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.rows.arrays.vectors import Vector, flatten_strings
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.model.plan.expressions import Expression, SortKey
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.segment.row_order import invert_order
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import view_numbers

#: Leading rows are picked before a sort if they are at most one in this many.
_TOP_SHARE: Final = 4
#: Runs of equal values are worth finding if they have this many rows on average, among the first rows.
RUN_ROWS_MIN: Final = 4
_SAMPLE_ROWS: Final = 256
#: With fewer rows, the calls that pack positions into values take longer than the sort.
_PACKED_ROWS_MIN: Final = 1_024
_INT64_MAX: Final = 2**63 - 1


def require_order(expression: Expression) -> None:
    """Raise NeedsEngine unless :func:`to_ordinals` supports the expression's type."""
    if expression.type.kind not in NATIVE_ORDER:
        raise NeedsEngine


def to_ordinals(vector: Vector) -> np.ndarray:
    """Return an integer for each row that compares as its value does. A NULL gets an arbitrary one.

    The two zeros are equal. So are all NaNs, which are greater than any number.
    """
    values = vector.values if vector.dictionary is None else rank_values(vector).values
    if values.dtype.kind != "f":
        return values.view(np.int8) if values.dtype.kind == "b" else values
    # Adding 0.0 turns -0.0 into 0.0, and the next line gives all NaNs the same bits.
    numbers = np.add(values, 0.0, dtype=np.float64)
    numbers[np.isnan(numbers)] = np.nan
    bits = numbers.view(np.int64)
    # As integers, negative floats are in reverse order. Flipping all their bits but the sign corrects that.
    ordinals: np.ndarray = bits ^ ((bits >> 63) & _INT64_MAX)
    return ordinals


def has_negative_zero(vector: Vector) -> bool:
    """Return True if a row is -0.0. The engine has its own rules for which of two equal zeros it returns."""
    values = vector.values
    return values.dtype.kind == "f" and not values.all() and bool(np.signbit(values[values == 0]).any())


def rank_values(vector: Vector) -> Vector:
    """Return a vector that has a dictionary as indexes into an ascending dictionary of distinct values."""
    dictionary = vector.dictionary
    assert dictionary is not None
    if vector.is_ranked or len(dictionary) == 1 or not len(vector.values):
        return vector
    distinct, numbers = number_values(vector)
    if len(distinct) > 1:
        order: np.ndarray = view_numbers(pc.sort_indices(distinct)).astype(np.intp)
        distinct, numbers = take_rows(distinct.cast(dictionary.type), order), invert_order(order).take(numbers)
    elif distinct.type != dictionary.type:
        distinct = distinct.cast(dictionary.type)
    return Vector(numbers, vector.is_valid, distinct, is_ranked=True)


def number_values(vector: Vector) -> tuple[pa.Array, np.ndarray]:
    """Return the distinct values of a vector with rows and a dictionary, in no order, and each row's index there.

    Only the first of several equal string views in a row is hashed, as in the rows of one series.
    """
    dictionary, rows = vector.dictionary, None if vector.array is not None else vector.values
    assert dictionary is not None
    if rows is not None and len(rows) < len(dictionary):
        dictionary, rows = take_rows(dictionary, rows), None
    lengths = None
    if dictionary.type == pa.string_view() and not dictionary.null_count:
        views = np.frombuffer(dictionary.buffers()[1], np.int64, 2 * len(dictionary), 16 * dictionary.offset)
        sample = _find_view_changes(views[: 2 * _SAMPLE_ROWS])
        if np.count_nonzero(sample) * RUN_ROWS_MIN <= len(sample):
            starts = find_run_starts(_find_view_changes(views))
            if len(starts) == 1:
                return dictionary.slice(0, 1), np.zeros(len(vector.values), np.intp)
            dictionary, lengths = take_rows(dictionary, starts), measure_runs(starts, len(dictionary))
    encoded = flatten_strings(dictionary).dictionary_encode(null_encoding="encode")
    numbers = view_numbers(encoded.indices)
    numbers = numbers if lengths is None else numbers.repeat(lengths)
    return encoded.dictionary, numbers if rows is None else numbers.take(rows)


def _find_view_changes(halves: np.ndarray) -> np.ndarray:
    """Return whether each string view from the second on differs from the one before it, given their halves."""
    # A view is two 64-bit halves. Reading their two booleans as one 16-bit number tests both at once.
    changes: np.ndarray = (halves[2:] != halves[:-2]).view(np.uint16) != 0
    return changes


def find_run_starts(changes: np.ndarray) -> np.ndarray:
    """Return the first row of each run, given whether each row from the second on differs from the one before it."""
    (before,) = changes.nonzero()
    starts: np.ndarray = np.zeros(len(before) + 1, np.intp)
    np.add(before, 1, out=starts[1:])
    return starts


def measure_runs(starts: np.ndarray, count: int) -> np.ndarray:
    """Return the lengths of the runs that begin at ``starts``, among ``count`` rows."""
    lengths = np.empty_like(starts)
    lengths[:-1], lengths[-1] = starts[1:], count
    lengths -= starts
    return lengths


def to_sort_columns(vector: Vector, key: SortKey) -> list[np.ndarray]:
    """Return arrays of integers, the most significant first, whose ascending order is the order of the key."""
    numbers, is_valid = to_ordinals(vector), vector.is_valid
    numbers = ~numbers if key.is_descending else numbers
    if is_valid is None or is_valid.all():
        return [numbers]
    return [(is_valid if key.nulls_first else ~is_valid).view(np.int8), np.where(is_valid, numbers, numbers.min())]


def sort_rows(columns: Sequence[np.ndarray], *, wanted: int | None = None) -> np.ndarray | None:
    """Return the positions of the rows in the stable ascending order of the columns, or None if they are in that order.

    With ``wanted``, the result may end after that many rows.
    """
    if not columns or len(columns[0]) < 2:
        return None
    combined = columns[0] if len(columns) == 1 else _combine_columns(columns)
    if combined is not None and not (combined[1:] < combined[:-1]).any():
        return None
    first = columns[0] if combined is None else combined
    if wanted and wanted * _TOP_SHARE <= len(first):
        (rows,) = (first <= np.partition(first, wanted - 1)[wanted - 1]).nonzero()
        order = sort_rows([column.take(rows) for column in (columns if combined is None else [combined])])
        return rows if order is None else rows.take(order)
    return np.lexsort(columns[::-1]) if combined is None else argsort_integers(combined)


def find_page(columns: Sequence[np.ndarray], page: slice) -> np.ndarray | slice:
    """Return the positions of a slice of the sorted rows. Most rows before a deep page are counted, and not sorted."""
    skipped = page.start or 0
    if not columns or not 0 < skipped < len(columns[0]):
        order = sort_rows(columns, wanted=page.stop)
        return page if order is None else order[page]
    (rows,) = (columns[0] >= np.partition(columns[0], skipped)[skipped]).nonzero()
    counted = len(columns[0]) - len(rows)
    rest = slice(skipped - counted, None if page.stop is None else page.stop - counted)
    order = sort_rows([column.take(rows) for column in columns], wanted=rest.stop)
    return rows[rest] if order is None else rows.take(order[rest])


def argsort_integers(numbers: np.ndarray) -> np.ndarray:
    """Return the positions of integers in their stable ascending order.

    NumPy sorts values several times as fast as it sorts positions. If there is room, each position therefore goes into
    the low bits of its value.
    """
    if len(numbers) < _PACKED_ROWS_MIN or not has_room_for_positions(numbers):
        return numbers.argsort(kind="stable")
    position_bits = len(numbers).bit_length()
    packed: np.ndarray = np.subtract(numbers, numbers.min(), dtype=np.int64)
    packed <<= position_bits
    packed |= np.arange(len(numbers))
    packed.sort()
    packed &= (1 << position_bits) - 1
    return packed


def has_room_for_positions(numbers: np.ndarray) -> bool:
    """Return True if the range of some integers and their positions fit into 63 bits together."""
    return (int(numbers.max()) - int(numbers.min()) + 1) << len(numbers).bit_length() <= _INT64_MAX


def _combine_columns(columns: Sequence[np.ndarray]) -> np.ndarray | None:
    """Return one integer for each row that orders it as the columns do, or None if that takes more than 63 bits."""
    combined: np.ndarray = np.zeros(len(columns[0]), np.int64)
    size = 1
    for column in columns:
        low = int(column.min())
        span = int(column.max()) - low + 1
        if (size := size * span) > _INT64_MAX:
            return None
        if span > 1:
            combined *= span
            combined += np.subtract(column, low, dtype=np.int64)
    return combined
