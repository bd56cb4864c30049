"""Renders a :class:`SortedJoin` as a hash join on its keys and a binary search for its bounds.

The engine collects the right rows of each key, and hands them to an index that numbers these groups. It joins the left
rows with the numbers, and kernels then find each row's partners in its group and fetch their values. ::

    -- add, find and fetch are kernels
    SELECT left.*, fetch(found), … FROM (
      SELECT left.*, find(number, left.time) AS found
      FROM (SELECT key, add(array_agg(time), array_agg(value), …) AS number FROM right GROUP BY key)
      RIGHT JOIN left USING (key))

In ``a JOIN b ON b.k = a.k AND b.t <= a.t``, the equality gives the *key*, and the inequality is a *bound*. The *engine*
is DataFusion, and a *kernel* is a Python function that it calls for each batch. Its SQL names a column ``c<id>``.

A *position* is the number of a right row in the sorted index, and a *run* is a range of consecutive positions. What
``found`` holds depends on ``join.search``:

- with aggregates, a struct of their values for the left row's matches, so that nothing has to be fetched;
- with the limit 1, the position of the first match, or that of a row of NULLs;
- otherwise, the position of one *candidate*, which may still have to be tested. ``find`` then returns runs, which are
  cut and unnested in several steps, so that no batch grows by more than a fixed factor at a time.

An index that outgrows its share of the memory fails the attempt, and the fragment is then run without one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.layout import BATCH_ROWS
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.expressions import join_conditions, render
from cratepy.execution.engine.search.collected_rows import CollectedRows, IndexResources
from cratepy.execution.engine.search.join_index import Columns, JoinIndex
from cratepy.execution.engine.search.sorted_join import SortedJoin
from cratepy.functions.kernel_utils import to_numbers
from cratepy.model.plan.expressions import conjuncts
from cratepy.model.plan.relations import OutputColumn, output_columns
from cratepy.model.plan.walk import column_ids
from cratepy.types.arrow import arrow_type, is_text

#: The most pieces into which one step cuts a run, and thus the factor by which it may enlarge a batch.
RUN_PIECES: Final = 64
#: A run travels as one number, ``(count - 1) << 32 | start``. A run of one position thus equals that position.
_POSITION_BITS: Final = 32
_RUNS: Final = pa.list_(pa.int64())


class SortedJoinRenderer:
    """Renders one join, and is the owner of the rows that its kernels share."""

    def __init__(
        self, join: SortedJoin, ctx: RenderContext, resources: IndexResources, new_alias: Callable[[], str]
    ) -> None:
        self._join, self._ctx, self._new_alias = join, ctx, new_alias
        search, right = join.search, output_columns(join.right)
        # The right side has three kinds of columns: the keys, a placeholder for the result of each aggregate, and the
        # values, which the index stores.
        self._keys = [column for column in right if column.id in column_ids(*conjuncts(join.condition))]
        self._results = [OutputColumn(item.id, item.name, item.expression.type) for item in search.aggregates]
        self._values = [column for column in right if column not in (*self._keys, *self._results)]
        self._rows = CollectedRows(search, self._values, resources)
        # The search is passed only the left columns that it reads. Those are in the bounds (`left_open` is true where
        # one does not apply), in the filter of left rows (`guard`), in the other conditions (`residual`), in the
        # condition as the query has it (`written`), and in a test of points or shapes (`places`).
        of_bounds = (value for bound in search.bounds for value in (*bound.left, bound.left_open))
        read = column_ids(search.guard, search.residual, search.written, *of_bounds)
        if search.places is not None:
            test = search.places.test
            read |= column_ids(*(place.value for place in test.places), *([test.radius] if test.radius else []))
        self._probed = [column for column in output_columns(join.left) if column.id in read]
        #: The columns that the SELECT returns.
        self.columns = (*output_columns(join.left), *(self._results or self._values))

    def render(self, left: str, right: str, right_rows_max: float) -> str:
        """Render a SELECT for the join. The sides are FROM items, and the right has at most ``right_rows_max`` rows."""
        search, source = self._join.search, self._join_groups(left, right)
        if search.aggregates:
            kind = pa.struct([(f"c{column.id}", arrow_type(column.type)) for column in self._results])
            source = self._add_found(self._render_search(partial(_aggregate, kind), kind), source)
            return self._select([f"found['{field.name}'] AS {field.name}" for field in kind], source)
        if search.limit == 1:
            source = self._add_found(self._render_search(_find_first, pa.int64()), source)
        else:
            source = self._unnest_runs(source, min(right_rows_max, self._rows.rows_max))
        return self._select([*map(self._render_fetch, self._values)], source)

    def _join_groups(self, left: str, right: str) -> str:
        """Render the left rows with the number of the group that has their keys."""
        keys, collected = [f"c{key.id}" for key in self._keys], [*map(_render_collected_value, self._values)]
        add = self._add_kernel(self._rows.add_groups, [pa.list_(kind) for _, kind in collected], pa.int64())
        lists = ", ".join(f"array_agg({value})" for value, _ in collected)
        # Without keys, all right rows form one group, and the aggregation always returns one row. The limit keeps the
        # engine from pushing a false condition below it.
        grouping = f" GROUP BY {', '.join(keys)}" if keys else " LIMIT 1"
        groups = f"SELECT {', '.join([*keys, f'{add}({lists}) AS number'])} FROM {right}{grouping}"
        # This CASE changes no number. But its window makes the engine wait for all groups, so the index is complete
        # before any number reaches the join.
        complete = ", ".join([*keys, "CASE WHEN count(number) OVER () > 0 THEN number END AS number"])
        groups = f"(SELECT {complete} FROM ({groups}) AS {self._new_alias()}) AS {self._new_alias()}"
        if not keys:
            return f"{groups} CROSS JOIN {left}"
        equalities = [render(equality, self._ctx) for equality in conjuncts(self._join.condition)]
        return f"{groups} RIGHT JOIN {left} ON {join_conditions(equalities)}"

    def _unnest_runs(self, source: str, rows_max: float) -> str:
        """Render each left row with the position of each of its candidates.

        For an index of 100,000 rows, the search returns runs of at most 4,096 positions. The next step cuts those into
        runs of 64, and the last into single positions.
        """
        self._ctx.batch_rows_max = min(self._ctx.batch_rows_max, BATCH_ROWS)
        length = 1
        while length * RUN_PIECES < rows_max:
            length *= RUN_PIECES
        source = self._add_found(f"unnest({self._render_search(partial(_find_runs, length), _RUNS)})", source)
        while length := length // RUN_PIECES:
            cut = self._add_kernel(partial(_cut_runs, length), [pa.int64()], _RUNS)
            source = self._add_found(f"unnest({cut}(found))", source)
        return source

    def _render_search(self, find: Callable[..., pa.Array], result: Any) -> str:
        """Render a call of ``find`` with the index, the left rows' group numbers and their columns by id."""
        rows, ids = self._rows, [column.id for column in self._probed]

        def kernel(groups: pa.Array, *columns: pa.Array) -> pa.Array:
            with np.errstate(all="ignore"):
                return find(rows.index_once(), groups, dict(zip(ids, columns, strict=True)))

        name = self._add_kernel(kernel, [pa.int64(), *(arrow_type(column.type) for column in self._probed)], result)
        return f"{name}({', '.join(['number', *(f'c{number}' for number in ids)])})"

    def _render_fetch(self, column: OutputColumn) -> str:
        """Render the value of a right column at the position ``found``."""
        fetch = self._add_kernel(partial(_fetch, self._rows, column.id), [pa.int64()], arrow_type(column.type))
        return f"{fetch}(found) AS c{column.id}"

    def _add_found(self, value: str, source: str) -> str:
        """Render a FROM item with the left columns of ``source``, and ``value`` as the column ``found``."""
        return f"({self._select([f'{value} AS found'], source)}) AS {self._new_alias()}"

    def _select(self, values: Sequence[str], source: str) -> str:
        passed = [f"c{column.id}" for column in output_columns(self._join.left)]
        return f"SELECT {', '.join([*passed, *values])} FROM {source}"

    def _add_kernel(self, kernel: Callable[..., Any], arguments: Sequence[Any], result: Any) -> str:
        # The kernels only repeat values as any join does, so their batches need no further size checks.
        return self._ctx.add_kernel(kernel, lambda: kernel, arguments, result, is_volatile=True, checks_sizes=True)


def _render_collected_value(column: OutputColumn) -> tuple[str, Any]:
    """Return the SQL and the Arrow type in which a column is collected.

    Texts are cast, because the engine's memory pool would not count the bytes of string views.
    """
    if is_text(column.type):
        return f"arrow_cast(c{column.id}, 'LargeUtf8')", pa.large_string()
    return f"c{column.id}", arrow_type(column.type)


def _aggregate(kind: pa.StructType, index: JoinIndex, groups: pa.Array, columns: Columns) -> pa.Array:
    return pa.StructArray.from_arrays(index.aggregate(groups, columns), fields=list(kind))


def _find_first(index: JoinIndex, groups: pa.Array, columns: Columns) -> pa.Array:
    return pa.array(index.find_first(groups, columns))


def _find_runs(length: int, index: JoinIndex, groups: pa.Array, columns: Columns) -> pa.Array:
    """Return a list for each left row, with its candidates as runs of at most ``length`` positions."""
    # Each run has the number of its left row, and these ascend. A row may have any number of runs.
    rows, starts, ends = index.find_candidates(groups, columns)
    pieces = _cut_runs(length, pa.array((ends - starts - 1) << _POSITION_BITS | starts))
    # The first run of each row leads to its first piece, so the pieces can be listed by row instead of by run.
    first_runs: np.ndarray = np.append(0, np.bincount(rows, minlength=len(groups)).cumsum())
    return pa.ListArray.from_arrays(to_numbers(pieces.offsets).take(first_runs), pieces.values)


def _cut_runs(length: int, runs: pa.Array) -> pa.Array:
    """Cut each run into a list of runs of at most ``length`` positions.

    With the length 4, the run of the positions 10 to 19 becomes the runs 10 to 13, 14 to 17, and 18 to 19.
    """
    numbers = to_numbers(runs)
    further = numbers >> _POSITION_BITS  # The positions after the first, which are 9 in the example.
    if further.max(initial=0) < length:
        # No run is too long, so each becomes a list of itself.
        return pa.ListArray.from_arrays(np.arange(len(runs) + 1, dtype=np.int32), runs)
    counts = further // length + 1  # The pieces of each run, which are 3 in the example.
    offsets: np.ndarray = np.append(0, counts.cumsum())
    # The first piece has the start of its run, and `length - 1` further positions.
    first_pieces = numbers + ((length - 1 - further) << _POSITION_BITS)
    # Each piece starts `length` after the one before. These steps are counted through all runs, so the steps of the
    # earlier runs are subtracted again.
    pieces = np.arange(0, offsets[-1] * length, length)
    pieces += (first_pieces - offsets[:-1] * length).repeat(counts)
    # The last piece of a run loses the positions beyond the run's end, which are 3 * 4 - 10 = 2 in the example.
    pieces[offsets[1:] - 1] -= (counts * length - further - 1) << _POSITION_BITS
    return pa.ListArray.from_arrays(offsets.astype(np.int32), pieces)


def _fetch(rows: CollectedRows, column: int, positions: pa.Array) -> pa.Array:
    return rows.index_once().fetch(column, to_numbers(positions))
