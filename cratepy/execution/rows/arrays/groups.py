"""Groups the rows of a batch by their keys.

Each key is first turned into small integers (:class:`KeyCodes`), and the codes of several keys are combined by
arithmetic. The groups come out in the order of their codes, which is usually the order that a chart asks for.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.batches import distinct_values
from cratepy.execution.rows.arrays.ordering import (
    RUN_ROWS_MIN,
    argsort_integers,
    find_run_starts,
    has_room_for_positions,
    measure_runs,
    rank_values,
    to_ordinals,
)
from cratepy.execution.rows.arrays.vectors import Vector
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.scalar.time.datetime_kernels import TICKS_MAX
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.plan_analysis.time_buckets import TimeBucket
from cratepy.storage.segment.row_order import invert_order
from cratepy.types.fixed_width import from_numpy, view_numbers

#: An array with this many counters is cheaper than a hash table, however few rows there are.
_DENSE_CODES_MIN: Final = 4_096
#: Up to this many integers of any range are sorted in less time than Arrow needs to hash them.
_SORTED_NUMBERS_MAX: Final = 4_096


class KeyCodes(msgspec.Struct, frozen=True):
    """A key as a small integer for each row. Rows have the same code exactly if their values are not distinct."""

    numbers: np.ndarray
    #: The value of each code. Some codes may be unused.
    values: Vector


class Groups(msgspec.Struct, frozen=True):
    """The groups of some rows."""

    #: The number of each row's group.
    numbers: np.ndarray
    #: The number of rows in each group.
    sizes: np.ndarray

    def take(self, rows: np.ndarray) -> Groups:
        """Return the same groups with only some of their rows. Groups may become empty."""
        numbers = self.numbers.take(rows)
        return Groups(numbers, np.bincount(numbers, minlength=len(self.sizes)))


def group_rows(keys: Sequence[KeyCodes], count: int) -> tuple[Groups, list[Vector]]:
    """Return the groups of ``count`` rows, and each key's value in each group.

    Without keys there is one group, even if there are no rows.
    """
    if not keys:
        return Groups(np.zeros(count, np.intp), np.array([count])), []
    # Each combination of codes has a cell, and the cells that have rows are the groups.
    cells: np.ndarray = keys[0].numbers.astype(np.intp, copy=False)
    #: For each key so far, its code in each cell.
    codes: list[np.ndarray] = [np.arange(len(keys[0].values.values))]
    for key in keys[1:]:
        if (size := len(key.values.values)) == 1:
            codes.append(np.zeros(len(codes[0]), np.intp))
            continue
        cells = cells * size
        cells += key.numbers
        if len(codes[0]) * size <= max(count, _DENSE_CODES_MIN):
            pairs = np.arange(len(codes[0]) * size)
        else:
            pairs, cells = _rank_integers(cells)
        earlier, latest = np.divmod(pairs, max(size, 1))
        codes = [*(of_key.take(earlier) for of_key in codes), latest]
    groups, used = drop_empty_groups(cells, len(codes[0]))
    return groups, [key.values.take(key_codes.take(used)) for key, key_codes in zip(keys, codes, strict=True)]


def drop_empty_groups(numbers: np.ndarray, count: int) -> tuple[Groups, np.ndarray]:
    """Renumber those of ``count`` groups that have rows. Return them, and their former numbers."""
    sizes = np.bincount(numbers, minlength=count)
    (used,) = sizes.nonzero()
    if len(used) == count:
        return Groups(numbers, sizes), used
    renumbered: np.ndarray = np.empty(count, np.intp)
    renumbered[used] = np.arange(len(used))
    return Groups(renumbered.take(numbers), sizes.take(used)), used


def encode_key(vector: Vector) -> KeyCodes:
    """Return codes that ascend with the values of a vector. NULL has the last code."""
    if not len(vector.values):
        return KeyCodes(np.zeros(0, np.intp), vector)
    if vector.dictionary is not None:
        ranked = rank_values(vector)
        assert ranked.dictionary is not None
        numbers, values = ranked.values, Vector(np.arange(len(ranked.dictionary)), None, ranked.dictionary, True)
    else:
        ordinals = to_ordinals(vector)
        low, high = int(ordinals.min()), int(ordinals.max())
        if vector.values.dtype.kind != "f" and high - low < max(len(ordinals), _DENSE_CODES_MIN):
            numbers = np.subtract(ordinals, low, dtype=np.intp)
            values = Vector((np.arange(high - low + 1) + low).astype(vector.values.dtype))
        else:
            distinct, numbers = _rank_integers(ordinals.astype(np.int64, copy=False))
            rows: np.ndarray = np.empty(len(distinct), np.intp)
            rows[numbers] = np.arange(len(numbers))
            values = Vector(vector.values.take(rows))
    if vector.is_valid is None:
        return KeyCodes(numbers, values)
    codes = np.arange(len(values.values) + 1)
    return KeyCodes(np.where(vector.is_valid, numbers, codes[-1]), values.take_or_null(codes, codes < codes[-1]))


def _rank_integers(numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the distinct 64-bit integers in ascending order, and each number's index among them.

    Only the first number of a run is looked at, such as the buckets of rows in time order.
    """
    starts, lengths = find_run_starts(numbers[1:] != numbers[:-1]), None
    if len(starts) * RUN_ROWS_MIN <= len(numbers):
        numbers, lengths = numbers.take(starts), measure_runs(starts, len(numbers))
    if (numbers[1:] > numbers[:-1]).all():
        distinct, ranks = numbers, np.arange(len(numbers))
    elif len(numbers) <= _SORTED_NUMBERS_MAX or has_room_for_positions(numbers):
        order = numbers.argsort() if len(numbers) <= _SORTED_NUMBERS_MAX else argsort_integers(numbers)
        ordered, ranks = numbers.take(order), np.zeros(len(numbers), np.intp)
        changes = ordered[1:] != ordered[:-1]
        ranks[order[1:]] = changes.cumsum()
        distinct = ordered.take(find_run_starts(changes))
    else:
        found, codes = distinct_values(from_numpy(np.ascontiguousarray(numbers), pa.int64()))
        order = view_numbers(found).argsort()
        distinct, ranks = view_numbers(found).take(order), invert_order(order).take(codes)
    return distinct, ranks if lengths is None else ranks.repeat(lengths)


def compile_buckets(bucket: TimeBucket) -> Callable[[Vector], KeyCodes | None] | None:
    """Return a function that numbers the buckets of its column's times, or None if they differ in length.

    That function returns None if a time is NULL or out of range, or if the times span more buckets than are worth
    counting.
    """
    if (width := bucket.regular_ticks) is None:
        return None
    try:
        origin = evaluate_expression(bucket.expression, {bucket.column.id: 0}, NO_STATEMENT)
    except CrateError:
        return None
    if origin is None or width >= TICKS_MAX:
        return None

    def encode(times: Vector) -> KeyCodes | None:
        ticks = times.values
        if not len(ticks) or (times.is_valid is not None and not times.is_valid.all()):
            return None
        low, high = int(ticks.min()), int(ticks.max())
        if max(-low, high) >= TICKS_MAX or (high - low) // width > max(len(ticks), _DENSE_CODES_MIN):
            return None
        first = low - (low - origin) % width
        numbers = ticks - first
        numbers //= width
        return KeyCodes(numbers, Vector(np.arange((high - first) // width + 1) * width + first))

    return encode
