"""Runs operators over local rows, choosing the executor by the number of rows.

A few rows are computed in Python, in microseconds, and plain groups and sorts of a small batch with NumPy. More rows
use a single engine call, and unbounded work uses an engine stream. A stream costs half a millisecond more than a call,
but a call (DataFusion's ``collect``) cannot be cancelled midway, so it is used only when the number of rows has a small
upper bound. The bound is derived from the operators: joins multiply their inputs, and operators that generate rows
(table functions, recursion) are unbounded. For example, a join of 100 rows with 50 has the bound 5,000.

Few rows can still be large: grouping 40,000 documents of 20 KB can spill for a minute. Inputs that the engine cannot
hold in memory therefore use a stream too. Start at ``run_operators``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, assert_never

import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_of_rows, reserve_for_rows
from cratepy.execution.engine.inputs import FragmentInput, unread_bytes, with_remaining_scans
from cratepy.execution.engine.wide_results import choose_result_rows
from cratepy.execution.interpreter_turns import INTERPRETER
from cratepy.execution.rows.array_executor import FindProgram, can_run_on_arrays, compile_arrays, try_run_on_arrays
from cratepy.execution.rows.executor import (
    VALUES_MAX,
    Input,
    RowInput,
    Rows,
    has_tuples,
    rows_of_batch,
    try_run_in_python,
)
from cratepy.execution.rows.unnested_arrays import as_unnested_arrays
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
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
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
)
from cratepy.model.settings.access_paths import AccessPath, Declined, is_forced, may_try, run_path, take_path
from cratepy.runtime.tasks import run_in_thread
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.execution.engine.engine import Engine
    from cratepy.shards.lifecycle.workers import Workers

#: Array elements that are unnested on the event loop, at about 10 ns each. More go to a worker thread.
UNNESTED_INLINE_VALUES: Final = 8_192
#: Up to this many rows are faster in Python than in arrays.
_TINY_ROWS_MAX: Final = 4

_TOO_MANY_ROWS: Final = Declined("a phase may touch too many rows for one call")
_TOO_MANY_BYTES: Final = Declined("the rows of a phase are too large for one call")


@dataclass(frozen=True, slots=True)
class OperatorResult:
    """The result of running operators locally: the complete ``rows`` or ``batches``.

    If it has neither, the caller must start an engine stream over ``inputs``.
    """

    rows: Rows | None = None
    batches: list[pa.RecordBatch] | None = None
    inputs: Sequence[FragmentInput] = ()

    @property
    def is_complete(self) -> bool:
        return self.rows is not None or self.batches is not None

    def count_rows(self) -> int | None:
        """Return the number of rows, or None if the result is not complete."""
        if self.rows is not None:
            return len(self.rows)
        return None if self.batches is None else sum(batch.num_rows for batch in self.batches)

    def as_batches(self, columns: tuple[OutputColumn, ...]) -> list[pa.RecordBatch] | None:
        """Return the result as batches, converting rows if necessary, or None if it is not complete."""
        if self.rows is None:
            return self.batches
        return [batch_of_rows(self.rows, columns)] if self.rows else []

    def as_rows(self, columns: Sequence[OutputColumn]) -> Rows:
        """Return a complete result as rows of SQL values, converting batches if necessary."""
        if self.rows is not None:
            return self.rows
        assert self.batches is not None, "the result has neither rows nor batches"
        for batch in self.batches:
            reserve_for_rows("the rows of the result", batch)
        return [row for batch in self.batches for row in rows_of_batch(batch, columns)]


async def run_operators(
    relation: Relation,
    inputs: Sequence[Input] | Callable[[], Sequence[Input]],
    context: StatementContext,
    *,
    engine: Engine,
    workers: Workers,
    inline_values_max: int = VALUES_MAX,
    may_stream: bool = True,
) -> OperatorResult:
    """Evaluate a relation over its inputs, in Python or with one engine call, or return the inputs for an engine
    stream.

    ``inputs`` are in the engine's leaf order. If ``inputs`` is a function, it is called on a worker thread, where a
    small result is also computed. Inputs that are already in memory are computed on the event loop if they have at most
    ``inline_values_max`` values. If ``may_stream`` is False, the complete result is returned whatever its size. Raises
    CrateError.
    """
    if not inputs and (arrays := as_unnested_arrays(relation)) is not None:
        unnest = partial(run_path, AccessPath.UNNESTED_ARRAYS, context, arrays.batches, context)
        is_short_list = sum(arrays.lengths(context)) <= UNNESTED_INLINE_VALUES
        if (batches := unnest() if is_short_list else await workers.compute(unnest)) is not None:
            return OperatorResult(batches=batches)
    if callable(inputs):
        relation, result = await workers.compute(INTERPRETER.run, _read_and_run, relation, inputs, context)
    elif (rows := try_run_in_python(relation, inputs, context, values_max=inline_values_max)) is not None:
        return OperatorResult(rows=rows)
    else:
        result = OperatorResult(inputs=_to_engine_inputs(inputs))
        if can_run_on_arrays(relation, result.inputs, context):
            result = await workers.compute(INTERPRETER.run, _run_on_arrays, relation, result.inputs, context)
    return await finish_in_engine(relation, result, context, engine=engine, may_stream=may_stream)


async def finish_in_engine(
    relation: Relation, result: OperatorResult, context: StatementContext, *, engine: Engine, may_stream: bool = True
) -> OperatorResult:
    """Complete a result that has only inputs with one engine call, unless that is too long and it ``may_stream``."""
    if result.is_complete or (may_stream and await _needs_stream(relation, result.inputs, context, engine)):
        return result
    return OperatorResult(batches=await engine.run_small(relation, result.inputs, context))


async def _needs_stream(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext, engine: Engine
) -> bool:
    """Return True if the operators read or return too much for one engine call."""
    # Scans are reduced only on the way to a stream. If access paths are forced, unread scans must go that way.
    if is_forced(context) and any(given.unread for given in inputs):
        return True
    if not may_try(AccessPath.IN_MEMORY, context):
        return True
    reason = ""
    if not touches_few_rows(relation, [given.row_count for given in inputs]):
        reason = _TOO_MANY_ROWS.reason
    elif await _exceeds_bytes(inputs, engine.held_bytes_max(context)):
        reason = _TOO_MANY_BYTES.reason
    if not take_path(AccessPath.SHORT_FRAGMENTS, context, unless=reason):
        return True
    return choose_result_rows(relation, inputs, context) is not None


async def _exceeds_bytes(inputs: Sequence[FragmentInput], bytes_max: int) -> bool:
    """Return True if an input has been spilled to a file, or the unread rows take more than ``bytes_max``."""
    if any(given.is_streamed and given.partitions for given in inputs):
        return True
    unread = [given for given in inputs if given.unread]
    # Measuring looks at every column of every block, which is too much for the event loop.
    return bool(unread) and await run_in_thread(lambda: sum(map(unread_bytes, unread))) > bytes_max


def _read_and_run(
    relation: Relation, read: Callable[[], Sequence[Input]], context: StatementContext
) -> tuple[Relation, OperatorResult]:
    """Read the inputs. Return the operators that remain to be done, and their result unless it needs the engine."""
    inputs = read()
    relation = with_remaining_scans(relation, [given for given in inputs if isinstance(given, FragmentInput)])
    return relation, run_without_engine(relation, _to_engine_inputs(inputs), context)


def run_without_engine(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext, find: FindProgram = compile_arrays
) -> OperatorResult:
    """Compute the operators on arrays or in Python, or return the inputs if only the engine can compute them."""
    is_tiny = has_tuples(inputs) or (len(inputs) <= 1 and sum([given.row_count for given in inputs]) <= _TINY_ROWS_MAX)
    if is_tiny and (rows := try_run_in_python(relation, inputs, context)) is not None:
        return OperatorResult(rows=rows)
    is_suitable = can_run_on_arrays(relation, inputs, context, find)
    if is_suitable and (batches := try_run_on_arrays(relation, inputs, context, find)) is not None:
        return OperatorResult(batches=batches)
    if not is_tiny and (rows := try_run_in_python(relation, inputs, context)) is not None:
        return OperatorResult(rows=rows)
    return OperatorResult(inputs=inputs)


def _run_on_arrays(relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext) -> OperatorResult:
    """Run the operators with the array executor, or return the inputs unchanged if the engine must run them."""
    batches = try_run_on_arrays(relation, inputs, context)
    return OperatorResult(inputs=inputs) if batches is None else OperatorResult(batches=batches)


def _to_engine_inputs(inputs: Sequence[Input]) -> list[FragmentInput]:
    return [given.to_fragment_input() if isinstance(given, RowInput) else given for given in inputs]


def touches_few_rows(relation: Relation, input_rows: Sequence[int]) -> bool:
    """Return True if the relation touches few enough rows to be run in one engine call, which cannot be cancelled.

    ``input_rows`` has the row count of each input leaf, in the engine's order.
    """
    return row_count_upper_bound(relation, iter(input_rows)) <= limits.SMALL_FRAGMENT_ROWS_MAX


def row_count_upper_bound(relation: Relation, inputs: Iterator[int]) -> float:
    """Return an upper bound on the number of rows that any operator of the tree produces, or infinity.

    ``inputs`` yields the row counts of the leaves in order. A join counts as the product of its sides, which a FULL
    JOIN with a one-row side can exceed by one.
    """
    match relation:
        case Scan() | KeyRead() | RowCount() | SystemScan() | ExchangeInput():
            return next(inputs)
        case Values():
            return len(relation.rows)
        case TableFunction() | RecursiveReference():
            return math.inf
        case Filter() | Project() | Aggregation() | WindowCalculation() | Sort() | Limit():
            return max(1, row_count_upper_bound(relation.child, inputs))
        case ProjectSet():
            row_count_upper_bound(relation.child, inputs)
            return math.inf
        case Join() | Apply():
            left = row_count_upper_bound(relation.left, inputs)
            right = row_count_upper_bound(relation.right, inputs)
            return max(left, 1) * max(right, 1)
        case SetOperation():
            return sum([row_count_upper_bound(child, inputs) for child in relation.children])
        case RecursiveQuery():
            row_count_upper_bound(relation.base, inputs)
            row_count_upper_bound(relation.step, inputs)
            return math.inf
        case SeriesEvaluation():
            raise AssertionError("PromQL is evaluated before the other operators")
        case _:
            assert_never(relation)
