"""Computes counts, sums, minima and maxima of runs of sorted rows, in a time that hardly depends on their lengths.

Counts and exact sums are differences of running totals. Floats would lose digits that way, and one NaN would spoil all
later runs, so they are merged from the results for 1, 2, 4 … rows, as minima and maxima are.

For the values 5, 1, 4, 2, 3, take the run 1, 4, 2. The running totals are 0, 5, 6, 10, 12, 15, so its sum is 12 - 5.
For maxima, each *level* merges pairs of the one below, as in a segment tree: 5, 1, 4, 2, 3, then 5, 4, then 5. The
run's maximum is that of the 1 in the first level and the 4 in the second.

A join (:mod:`.join_index`) or a window uses this in three steps: ``start``, ``add`` for each batch of runs, and
``finish``. A *run* is a range of positions that belongs to one result row, which for a join is a left row.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.search.order_codes import CODE_MAX, OrderCodes, invert_order, view_decimals
from cratepy.execution.engine.search.runs import Runs
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.plan.expressions import Aggregate
from cratepy.plan_analysis.join_bounds import is_searchable
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DOUBLE, decimal_digits

#: Decimals are added in pieces of this many bits, whose sums cannot overflow.
_PIECE_BITS: Final = 32


def can_aggregate_runs(partial: Aggregate) -> bool:
    """Return True if :class:`RunAggregate` computes this partial aggregate, such as the sum or the count of an avg."""
    if partial.function in ("sum", "_sum_exact"):
        return partial.type == DOUBLE or None not in map(decimal_digits, (partial.type, partial.arguments[0].type))
    return partial.function == "count" or (partial.function in ("min", "max") and is_searchable(partial.type))


class RunAggregate:
    """One aggregate over the values of sorted rows.

    A *state* has an entry for each left row in each of its arrays: the number of values, and then their summary.
    """

    def __init__(self, function: str, values: pa.Array, result: pa.DataType) -> None:
        self._function, self._result = function, result
        is_valid = to_mask(values.is_valid())
        # Each of the addends gets running totals. The first one counts the values that are not NULL.
        addends = [is_valid]
        self._levels: list[np.ndarray] = []
        if function in ("min", "max"):
            order = OrderCodes(values, CODE_MAX).encode_column(is_descending=function == "min").argsort()
            # Values are replaced by ranks from 1 on, in which the best value is the highest, so that both functions
            # take a maximum. The rank 0 stands for no value, and `_ranked` has the value of each rank.
            self._ranked = pa.concat_arrays([pa.nulls(1, values.type), take(values, order)])
            self._build_levels(invert_order(order) + 1, np.maximum)
        elif pa.types.is_floating(result):
            self._build_levels(to_numbers(values), np.add)
        elif pa.types.is_decimal(result):
            # A decimal is added in pieces, and ``finish`` carries what overflows one piece into the next.
            addends += [piece * is_valid for piece in view_decimals(values.cast(result), "<u4").T]
        elif function != "count":
            addends.append(to_numbers(values))
        self._totals: list[np.ndarray] = [np.append(0, addend.cumsum(dtype=np.int64)) for addend in addends]

    def _build_levels(self, values: np.ndarray, merge: np.ufunc) -> None:
        self._merge = merge
        while len(values):
            self._levels.append(values)
            values = merge(values[:-1:2], values[1::2])

    def start(self, count: int) -> list[np.ndarray]:
        """Return the state of ``count`` rows without any matches."""
        return [np.zeros(count, array.dtype) for array in (*self._totals, *self._levels[:1])]

    def add(self, state: list[np.ndarray], runs: Runs) -> None:
        """Add the values of the runs to the state of their rows."""
        for sums, totals in zip(state, self._totals, strict=False):
            np.add.at(sums, runs.rows, totals.take(runs.ends) - totals.take(runs.starts))
        for level in self._levels:
            rows, starts, ends = runs
            if not len(rows):
                break
            # An entry at an odd start, or before an odd end, lacks its partner in the run, so it is merged now. The
            # rest of the run consists of whole pairs, which are the entries of the next level. 0 is neutral for sums
            # and for ranks.
            first = np.where(starts & 1, level.take(starts), 0)
            last = np.where(ends & 1, level.take(ends - 1), 0)
            self._merge.at(state[-1], rows, self._merge(first, last))
            runs = Runs(rows, (starts + 1) >> 1, ends >> 1).drop_empty()

    def finish(self, state: list[np.ndarray]) -> pa.Array:
        """Return the aggregate's value for each row."""
        counts, *summary = state
        if self._function == "count":
            return pa.array(counts)
        if self._function in ("min", "max"):
            return take(self._ranked, summary[0]).cast(self._result)
        if not pa.types.is_decimal(self._result):
            return pa.array(summary[0], mask=counts == 0)
        # Carry from the least significant piece upwards. The cast below drops the bits that were carried.
        for index in range(1, len(summary)):
            summary[index] += summary[index - 1] >> _PIECE_BITS
        content = pa.py_buffer(np.stack(summary, axis=1).astype("<u4"))
        return pc.if_else(counts > 0, pa.Array.from_buffers(self._result, len(counts), [None, content]), None)
