"""Runs operators over rows that are here, by the executor that suits their number: this is where it is chosen.

In: a relation, and its inputs or a function that reads them. Out: :class:`Ran`. A few rows are computed in Python, in microseconds; more
by one call of the engine. A stream of the engine costs half a millisecond more than a call, but a
call cannot be stopped in the middle (``reference``: DataFusion's ``collect``), so only what touches a bounded number of rows
is called. The bound follows the operators: joins multiply, everything that makes rows of
its own (table functions, recursion) is unbounded.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, assert_never

import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import reserve_for_rows
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.executor import VALUES_MAX, Input, RowInput, Rows, few_rows, rows_of_batch
from cratepy.execution.rows.unnested_arrays import unnested_arrays
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.plan import StatementContext
from cratepy.model.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
)
from cratepy.records import dataclass

if TYPE_CHECKING:
    from cratepy.execution.cpu import Workers
    from cratepy.execution.engine.engine import Engine


@dataclass(frozen=True, slots=True)
class Ran:
    """The whole answer, as rows or as batches; with neither, what the engine's stream has to start with."""

    rows: Rows | None = None
    batches: list[pa.RecordBatch] | None = None
    inputs: Sequence[FragmentInput] = ()

    def as_rows(self, columns: Sequence[OutputColumn]) -> Rows:
        """An answer that came whole."""
        if self.rows is not None:
            return self.rows
        assert self.batches is not None, "not answered"
        for batch in self.batches:
            reserve_for_rows("the rows of the result", batch)
        return [row for batch in self.batches for row in rows_of_batch(batch, columns)]


async def run(
    relation: Relation,
    inputs: Sequence[Input] | Callable[[], Sequence[Input]],
    context: StatementContext,
    *,
    engine: Engine,
    workers: Workers,
    values_here_max: int = VALUES_MAX,
    may_stream: bool = True,
) -> Ran:
    """The answer over all inputs, in the engine's order. Raises CrateError.

    A function that reads them is called on a worker thread, and few rows are computed there; of inputs that are here
    at most ``values_here_max`` values are computed on the event loop. Without ``may_stream`` the answer comes whole however many rows there are.
    """
    arrays = None if inputs else unnested_arrays(relation, context)
    if arrays is not None:
        is_short_list = sum(arrays.lengths(context)) <= limits.UNNESTED_INLINE_VALUES
        batches = arrays.batches(context) if is_short_list else await workers.compute(arrays.batches, context)
        if batches is not None:
            return Ran(batches=batches)
    if callable(inputs):
        given, rows = await workers.compute(_read_and_run, relation, inputs, context)
    else:
        rows = few_rows(relation, inputs, context, values_max=values_here_max)
        given = [] if rows is not None else _for_engine(inputs)
    if rows is not None:
        return Ran(rows=rows)
    if may_stream and not is_short(relation, [of_leaf.row_count for of_leaf in given], context):
        return Ran(inputs=given)
    return Ran(batches=await engine.run_small(relation, given, context))


def _read_and_run(
    relation: Relation, read: Callable[[], Sequence[Input]], context: StatementContext
) -> tuple[list[FragmentInput], Rows | None]:
    inputs = read()
    rows = few_rows(relation, inputs, context)
    return ([], rows) if rows is not None else (_for_engine(inputs), None)


def _for_engine(inputs: Sequence[Input]) -> list[FragmentInput]:
    return [given.for_engine() if isinstance(given, RowInput) else given for given in inputs]


def is_short(relation: Relation, input_rows: Sequence[int], context: StatementContext) -> bool:
    """``input_rows`` are the rows of each input leaf, in the engine's order."""
    if not all(is_open(path, context.settings) for path in (AccessPath.SHORT_FRAGMENTS, AccessPath.IN_MEMORY)):
        return False
    return rows_touched(relation, iter(input_rows)) <= limits.SMALL_FRAGMENT_ROWS_MAX


def rows_touched(relation: Relation, inputs: Iterator[int]) -> float:
    """An upper bound of the rows any operator of the tree gives; takes the inputs' rows in order."""
    match relation:
        case Scan() | KeyRead() | RowCount() | SystemScan() | ExchangeInput():
            return next(inputs)
        case Values():
            return len(relation.rows)
        case TableFunction() | RecursiveReference():
            return math.inf
        case Filter() | Project() | Aggregation() | WindowCalculation() | Sort() | Limit():
            return max(1, rows_touched(relation.child, inputs))
        case ProjectSet():
            rows_touched(relation.child, inputs)
            return math.inf
        case Join() | Apply():
            left = rows_touched(relation.left, inputs)
            right = rows_touched(relation.right, inputs)
            return max(left, 1) * max(right, 1)
        case SetOperation():
            return sum([rows_touched(child, inputs) for child in relation.children])
        case RecursiveQuery():
            rows_touched(relation.base, inputs)
            rows_touched(relation.step, inputs)
            return math.inf
        case _:
            assert_never(relation)
