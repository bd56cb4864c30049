"""Joins two small batches.

The equalities of the condition give each row a number, and the pairs are the rows with the same number. The rest of the
condition is then tested on those pairs.

For example, the left keys [7, 9] and the right keys [9, 7, 9] pair the left rows [0, 1, 1] with the right rows [1, 0,
2]. An outer join adds each unmatched row with the partner -1, which stands for a row of NULLs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.rows.arrays.expressions import compile_condition, compile_expression
from cratepy.execution.rows.arrays.ordering import argsort_integers, number_values, to_ordinals
from cratepy.execution.rows.arrays.vectors import Compute, Vector, VectorBatch, both, check_row_count, concatenate
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.model.plan.expressions import Call, Expression, conjuncts
from cratepy.model.plan.relations import Join, output_columns
from cratepy.model.plan.walk import column_ids, conjunction
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.fixed_width import from_numpy, to_numpy

_KINDS: Final = frozenset({"inner", "cross", "left", "right", "full", "semi", "anti"})
#: Clearing this many entries of a table that is indexed by the key takes less time than hashing one key.
_TABLE_ENTRIES_PER_ROW: Final = 16


def compile_join(join: Join) -> Callable[[VectorBatch, VectorBatch], VectorBatch]:
    """Compile a join into a function of its two inputs. The result is in the order of the left one."""
    if join.kind not in _KINDS:
        raise NeedsEngine
    left_ids = {column.id for column in output_columns(join.left)}
    keys: list[tuple[Compute, Compute]] = []
    rest: list[Expression] = []
    for part in conjuncts(join.condition):
        if (sides := _split_equality(part, left_ids)) is None:
            rest.append(part)
        else:
            keys.append((compile_expression(sides[0]), compile_expression(sides[1])))
    if any(map(may_fail, rest)):
        raise NeedsEngine  # The engine may test such a condition on the rows of one side, before they are paired.
    test, kind = compile_condition(conjunction(rest)) if rest else None, join.kind

    def run(left: VectorBatch, right: VectorBatch) -> VectorBatch:
        numbers, right_numbers, count = _number_keys(
            [(compute_left(left), compute_right(right)) for compute_left, compute_right in keys], left, right
        )
        sizes = np.bincount(right_numbers, minlength=count)
        partners = sizes.take(numbers)
        if test is None and kind in ("semi", "anti"):
            return left.select((partners > 0) == (kind == "semi"))
        left_rows, right_rows = _list_pairs(numbers, partners, right_numbers, sizes)
        if test is not None:
            passing = test(_pair_up(left.take(left_rows), right.take(right_rows)))
            left_rows, right_rows = left_rows[passing], right_rows[passing]
        if kind in ("semi", "anti"):
            return left.select(_mask_rows(left_rows, left.count) == (kind == "semi"))
        if kind in ("left", "full") and len(lone := (~_mask_rows(left_rows, left.count)).nonzero()[0]):
            left_rows, right_rows = np.append(left_rows, lone), np.append(right_rows, np.full(len(lone), -1))
        if kind in ("right", "full") and len(lone := (~_mask_rows(right_rows, right.count)).nonzero()[0]):
            left_rows, right_rows = np.append(left_rows, np.full(len(lone), -1)), np.append(right_rows, lone)
        return _pair_up(_take_padded(left, left_rows), _take_padded(right, right_rows))

    return run


def _split_equality(part: Expression, left_ids: set[int]) -> tuple[Expression, Expression] | None:
    """Return the left and the right key of an equality between the two sides, or None for any other condition."""
    match part:
        case Call("op_=", (first, second)) if first.type.kind in NATIVE_ORDER and arrow_type(first.type) == arrow_type(
            second.type
        ):
            for left, right in ((first, second), (second, first)):
                first_ids, others = column_ids(left), column_ids(right)
                if first_ids and others and first_ids <= left_ids and others.isdisjoint(left_ids):
                    return left, right
    return None


def _number_keys(
    keys: Sequence[tuple[Vector, Vector]], left: VectorBatch, right: VectorBatch
) -> tuple[np.ndarray, np.ndarray, int]:
    """Return a number for each row of both sides, which is the same for equal keys, and a bound on those numbers."""
    if not keys or not left.count or not right.count:
        return np.zeros(left.count, np.intp), np.zeros(right.count, np.intp), 1
    smaller = slice(left.count) if left.count < right.count else slice(left.count, None)
    count, is_valid = min(left.count, right.count) + 1, None
    codes = []
    for pair in keys:
        vector = concatenate(pair)
        is_valid = both(is_valid, vector.is_valid)
        # Strings need no order here.
        values = to_ordinals(vector) if vector.dictionary is None else number_values(vector)[1]
        codes.append(_number_by_side(values, smaller))
    numbers = codes[0]
    for of_next_key in codes[1:]:
        numbers = _number_by_side(numbers * count + of_next_key, smaller)
    if is_valid is None:
        return numbers[: left.count], numbers[left.count :], count
    # The NULLs of each side get a number that the other side does not have.
    numbers = np.where(is_valid, numbers, count + (np.arange(len(numbers)) >= left.count))
    return numbers[: left.count], numbers[left.count :], count + 2


def _number_by_side(values: np.ndarray, side: slice) -> np.ndarray:
    """Return a number from 1 to the rows of one side for each integer that this side has, and 0 for all others.

    Only that side goes into a table, so the rows of a much larger other side cost one lookup each.
    """
    values = values.astype(np.int64, copy=False)
    known, low = values[side], int(values.min())
    if (span := int(values.max()) - low + 1) <= _TABLE_ENTRIES_PER_ROW * len(values):
        table: np.ndarray = np.zeros(span, np.int32)
        table[known - low] = np.arange(1, len(known) + 1)
        return table.take(values - low).astype(np.intp)
    found, is_found = to_numpy(pc.index_in(from_numpy(values, pa.int64()), from_numpy(known, pa.int64())))
    numbers: np.ndarray = np.add(found, 1, dtype=np.intp)
    return numbers if is_found is None else numbers * is_found


def _list_pairs(
    numbers: np.ndarray, partners: np.ndarray, right_numbers: np.ndarray, sizes: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the left and the right row of each pair with the same number.

    ``sizes`` counts the right rows of each number, and ``partners`` those of each left row.
    """
    check_row_count(total := int(partners.sum()))
    left_rows = np.arange(len(numbers)).repeat(partners)
    if sizes.max(initial=0) <= 1:
        # The right keys are unique, so a lookup table finds each partner without a sort.
        rows: np.ndarray = np.zeros(len(sizes), np.intp)
        rows[right_numbers] = np.arange(len(right_numbers))
        return left_rows, rows.take(numbers.take(left_rows))
    # Once the right rows are sorted by number, a left row's partners are adjacent. Its shift is the distance from its
    # pairs in the output to those partners.
    shifts = sizes.cumsum().take(numbers) - partners.cumsum()
    return left_rows, argsort_integers(right_numbers).take(np.arange(total) + shifts.repeat(partners))


def _mask_rows(rows: np.ndarray, count: int) -> np.ndarray:
    """Return a mask of those of ``count`` rows that are listed. The position -1 stands for no row."""
    mask: np.ndarray = np.zeros(count + 1, bool)
    mask[rows] = True
    return mask[:count]


def _take_padded(batch: VectorBatch, rows: np.ndarray) -> VectorBatch:
    """Return the rows at these positions, and a row of NULLs for each position of -1."""
    is_found = rows >= 0
    if is_found.all():
        return batch.take(rows)
    columns = {key: column.take_or_null(rows, is_found) for key, column in batch.columns.items()}
    return VectorBatch(columns, len(rows), batch.execution)


def _pair_up(left: VectorBatch, right: VectorBatch) -> VectorBatch:
    return VectorBatch(left.columns | right.columns, left.count, left.execution)
