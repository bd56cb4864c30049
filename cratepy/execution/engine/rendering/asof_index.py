"""Renders an ASOF join as a hash join on its keys and a binary search for its times.

The engine collects the right rows of each key, and hands them to an index that numbers these groups. It joins the left
rows with the numbers, and kernels then find each row's nearest right row in its group and fetch that row's values. ::

    SELECT left.*, take(position), … FROM (
      SELECT left.*, find(number, left.time) AS position
      FROM (SELECT key, add(array_agg(time), array_agg(value), …) AS number FROM right GROUP BY key)
      RIGHT JOIN left USING (key))

An index that outgrows its share of the memory fails the attempt, and the fragment is then run with sorts that can spill
(``execution.engine.rewrite.asof_joins``).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.rendering.expressions import RenderContext, join_conditions, render
from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.model.plan.expressions import Call, conjuncts
from cratepy.model.plan.relations import Join, OutputColumn, output_columns
from cratepy.model.plan.walk import column_ids
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, is_text

#: The values in the index of an ASOF join. Arrow's string views address less than 2 GiB of one buffer.
ASOF_INDEX_BYTES_MAX: Final = 2**31 - 1
#: The index copies its values once, and sorting takes several numbers for each row.
_VALUE_COPIES: Final = 2
_SORT_BYTES_PER_ROW: Final = 24
_OFFSET_MAX: Final = 2**62


def render_asof_join(
    join: Join, left: str, right: str, ctx: RenderContext, new_alias: Callable[[], str]
) -> tuple[str, tuple[OutputColumn, ...]]:
    """Render a SELECT for an ASOF join in the form that ``rewrite_asof_joins`` leaves. The sides are FROM items.

    Also return its columns, which lack those of the right side that the condition compares.
    """
    *equalities, ordering = conjuncts(join.condition)
    assert isinstance(ordering, Call)
    left_time, right_time = ordering.arguments
    compared = column_ids(*equalities, ordering)
    keys = [f"c{column.id}" for column in output_columns(join.right) if column.id in column_ids(*equalities)]
    values = [column for column in output_columns(join.right) if column.id not in compared]
    index = AsofIndex(ordering.function.removeprefix("op_"), [arrow_type(c.type) for c in values], ctx.memory_bytes)

    def add_kernel(kernel: Callable[..., Any], arguments: Sequence[Any], result: Any) -> str:
        # The kernels only refer to values that exist already, so their batches need no size checks.
        return ctx.add_kernel(kernel, lambda: kernel, arguments, result, is_volatile=True, checks_sizes=True)

    collected = [(render(right_time, ctx), arrow_type(right_time.type)), *map(_render_collected_value, values)]
    add = add_kernel(index.add_groups, [pa.list_(kind) for _, kind in collected], pa.int64())
    lists = ", ".join(f"array_agg({value})" for value, _ in collected)
    # The limit keeps the engine from pushing a false condition below an aggregation that returns a row in any case.
    grouping = f" GROUP BY {', '.join(keys)}" if keys else " LIMIT 1"
    groups = f"SELECT {', '.join([*keys, f'{add}({lists}) AS number'])} FROM {right}{grouping}"
    # The window needs all groups, so the index is complete before any number reaches the join.
    complete = "CASE WHEN count(number) OVER () > 0 THEN number END AS number"
    groups = f"(SELECT {', '.join([*keys, complete])} FROM ({groups}) AS {new_alias()}) AS {new_alias()}"
    condition = join_conditions([render(equality, ctx) for equality in equalities]) if keys else ""
    pairs = f"{groups} RIGHT JOIN {left} ON {condition}" if keys else f"{groups} CROSS JOIN {left}"
    passed = [f"c{column.id}" for column in output_columns(join.left)]
    find = add_kernel(index.find, [pa.int64(), arrow_type(left_time.type)], pa.int64())
    found = f"SELECT {', '.join(passed)}, {find}(number, {render(left_time, ctx)}) AS nearest FROM {pairs}"
    fetched = [
        f"{add_kernel(partial(index.fetch, place), [pa.int64()], arrow_type(column.type))}(nearest) AS c{column.id}"
        for place, column in enumerate(values)
    ]
    return f"SELECT {', '.join(passed + fetched)} FROM ({found}) AS {new_alias()}", (
        *output_columns(join.left),
        *values,
    )


def _render_collected_value(column: OutputColumn) -> tuple[str, Any]:
    """Return the SQL and the Arrow type in which a column is collected. The memory pool does not see string views."""
    if is_text(column.type):
        return f"arrow_cast(c{column.id}, 'LargeUtf8')", pa.large_string()
    return f"c{column.id}", arrow_type(column.type)


@dataclass(frozen=True, slots=True, kw_only=True)
class _SortedRows:
    """The right rows in the order of group and time. A row's code is ``group * span + encode(time)``."""

    codes: np.ndarray
    span: int
    encode: Callable[[np.ndarray], np.ndarray]
    #: The position of the first row of each group, followed by the number of rows.
    bounds: np.ndarray
    #: The position in ``values`` of each row.
    order: np.ndarray
    #: The columns, each followed by a NULL for the left rows that have no partner.
    values: list[pa.Array]


class AsofIndex:
    """The right side of an ASOF join. Any thread may add groups, and once all are there, any thread may search."""

    def __init__(self, operator: str, value_types: Sequence[Any], memory_bytes: int) -> None:
        """Create an empty index for the comparison ``left time <operator> right time``."""
        self._operator = operator
        self._value_types = value_types
        self._bytes_left = min(memory_bytes, _VALUE_COPIES * ASOF_INDEX_BYTES_MAX)
        self._lock = threading.Lock()
        self._group_count = 0
        self._sizes: list[np.ndarray] = []
        self._chunks: list[list[pa.Array]] = []
        self._sorted: _SortedRows | None = None

    def add_groups(self, *lists: pa.Array) -> pa.Array:
        """Keep a batch of groups, given as lists of times and of each column's values, and return their numbers.

        Raise MemoryError if the index becomes too large.
        """
        columns = [list_array.flatten() for list_array in lists]
        size = _VALUE_COPIES * sum(column.nbytes for column in columns) + _SORT_BYTES_PER_ROW * len(columns[0])
        with self._lock:
            assert self._sorted is None, "a group was added after the first search"
            self._bytes_left -= size
            if self._bytes_left < 0:
                raise MemoryError("the right side of an ASOF join does not fit")
            self._sizes.append(to_numbers(pc.list_value_length(lists[0])))
            self._chunks.append(columns)
            self._group_count += len(lists[0])
            return pa.array(np.arange(self._group_count - len(lists[0]), self._group_count))

    def find(self, groups: pa.Array, times: pa.Array) -> pa.Array:
        """Return the position of the nearest row for each group number and time, or -1 if there is none."""
        rows = self._sort_once()
        if rows is None:
            return pa.array(np.full(len(groups), -1))
        numbers = to_numbers(groups)
        codes = numbers * rows.span + rows.encode(to_numbers(times))
        positions = _search(rows.codes, codes, after_equal=self._operator in (">=", "<"))
        if self._operator.startswith(">"):
            positions -= 1
            is_missing = positions < rows.bounds.take(numbers)
        else:
            is_missing = positions >= rows.bounds[1:].take(numbers)
        if (nulls := null_mask(groups, times)) is not None:
            is_missing |= nulls
        return pa.array(np.where(is_missing, -1, rows.order.take(positions, mode="clip")))

    def fetch(self, column: int, positions: pa.Array) -> pa.Array:
        """Return the values of a column at the positions that :meth:`find` gave, with NULL for -1."""
        if self._sorted is None:
            return pa.nulls(len(positions), self._value_types[column])
        values, rows = self._sorted.values[column], to_numbers(positions)
        return take(values, np.where(rows < 0, len(values) - 1, rows))

    def _sort_once(self) -> _SortedRows | None:
        """Sort the rows unless that has been done, and return them. Return None if there are none."""
        with self._lock:
            if self._sorted is None and any(len(chunk[0]) for chunk in self._chunks):
                time_chunks, *columns = zip(*self._chunks, strict=True)
                times, sizes = np.concatenate([*map(to_numbers, time_chunks)]), np.concatenate(self._sizes)
                span, encode = _choose_encoding(times, len(sizes))
                codes = (np.arange(len(sizes)) * span).repeat(sizes) + encode(times)
                # The stable sort is fast on runs, and the rows of a group mostly arrive in the order of time.
                order = codes.argsort(kind="stable")
                values = [
                    pa.concat_arrays([*chunks, pa.nulls(1, chunks[0].type)]).cast(kind)
                    for chunks, kind in zip(columns, self._value_types, strict=True)
                ]
                bounds: np.ndarray = np.append(0, sizes.cumsum())
                self._sorted = _SortedRows(
                    codes=codes.take(order), span=span, encode=encode, bounds=bounds, order=order, values=values
                )
                self._chunks.clear()
            return self._sorted


def _choose_encoding(times: np.ndarray, groups: int) -> tuple[int, Callable[[np.ndarray], np.ndarray]]:
    """Return a span, and a function that maps any time to an integer from 0 to below the span.

    The integers compare with those of ``times`` as the times themselves do. They are distances from the first time if
    that cannot overflow, and otherwise ranks, which are even for the times in between.
    """
    if times.dtype.kind == "i":
        low, high = int(times.min()) - 1, int(times.max()) + 1
        if max(-low, high, (high - low + 1) * groups) < _OFFSET_MAX:
            return high - low + 1, lambda some: some.astype(np.int64, copy=False).clip(low, high) - low
    distinct = np.unique(times)
    return 2 * len(distinct) + 1, lambda some: _search(distinct, some) + _search(distinct, some, after_equal=True)


def _search(ordered: np.ndarray, wanted: np.ndarray, *, after_equal: bool = False) -> np.ndarray:
    """Return the position at which each wanted value would be inserted into a sorted array.

    The values are looked up in ascending order, which avoids most cache misses and is six times as fast.
    """
    order = wanted.argsort()
    positions: np.ndarray = np.empty(len(wanted), np.int64)
    positions[order] = ordered.searchsorted(wanted.take(order), side="right" if after_equal else "left")
    return positions
