"""Runs operators over small batches with NumPy and Arrow, without starting the engine.

The engine needs three to thirty milliseconds to plan a dashboard's query, whatever the number of rows. Here a tree of
operators is compiled once into an ``ArrayProgram``, which then takes a few microseconds for each operator. Callers ask
``can_run_on_arrays``, and then call ``try_run_on_arrays``.

A program raises NeedsEngine when it cannot finish, and the engine then runs the operators from the start. That happens
for every error, such as a division by zero, for too large a result or too much work in Python, and where either 0.0 or
-0.0 could represent a group. Tests compare the two executors.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import batch_of
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.rewrite.decorrelate import decorrelate_subqueries
from cratepy.execution.rows.arrays.operators import Produce, combine_batches, compile_operators
from cratepy.execution.rows.arrays.vectors import Execution, to_array
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Join,
    Limit,
    MaterializedScan,
    Relation,
    Scan,
    Sort,
    SystemScan,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import count_nodes, expressions_of, operators, subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, may_try, note_path, run_path
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema, is_text

#: Work in NumPy cannot be cancelled, so the array executor computes at most this many values with it.
ARRAY_EXECUTOR_VALUES_MAX: Final = 8_388_608
#: The nodes of all expressions of a plan that the array executor compiles.
ARRAY_EXECUTOR_NODES_MAX: Final = 1_024
#: A program counts as one entry of the cache for each this many bytes of its encoded plan.
_ENTRY_BYTES: Final = 4 * limits.KIB
#: About how many copies of its input a program holds at a time.
_MEMORY_PER_INPUT_BYTE: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class ArrayProgram:
    """A compiled tree of operators. It holds no rows and no values of parameters, and any thread may run it."""

    produce: Produce
    schema: pa.Schema
    #: The id and the Arrow type of each column of the result.
    outputs: tuple[tuple[int, pa.DataType], ...]
    #: The number of nodes in its expressions, other than bare columns.
    weight: int
    #: True if it groups its rows or keeps the first of an order, and neither joins them nor has windows.
    is_reducing: bool
    #: True if it groups its rows and filters no strings, so that it gains little from the steps that reduce scans.
    reads_all: bool

    def run(self, batches: Sequence[pa.RecordBatch], context: StatementContext) -> pa.RecordBatch:
        """Return the result, given one batch for each leaf, from left to right, with the leaf's columns in order.

        Raise NeedsEngine if the engine has to compute it, which includes every error. On the event loop,
        raise NeedsWorkerThread before the rows multiply or many values are computed in Python.
        """
        if sum([batch.num_rows for batch in batches]) * self.weight > ARRAY_EXECUTOR_VALUES_MAX:
            raise NeedsEngine
        ceiling = context.memory_bytes_max
        if ceiling and sum(batch.nbytes for batch in batches) * _MEMORY_PER_INPUT_BYTE > ceiling:
            raise NeedsEngine  # Only the engine counts memory against a user's ceiling.
        try:
            with np.errstate(all="ignore"):
                found = self.produce(iter(batches), Execution(context))
            arrays = [to_array(found.columns[column_id], kind) for column_id, kind in self.outputs]
        except (CrateError, BatchTooLarge, OverflowError) as error:
            raise NeedsEngine from error
        return batch_of(self.schema, arrays, found.count)


#: Does what :func:`compile_arrays` does. A bound program has a faster way.
FindProgram = Callable[[Relation], ArrayProgram | None]
#: By the encoded plan, so that plans which differ only in the conditions that their scans apply share a program.
_PROGRAMS: Final[Cache[bytes, tuple[ArrayProgram | None]]] = Cache(CacheName.PLAN_DETAILS, limits.ARRAY_PROGRAMS_MAX)


def compile_arrays(relation: Relation) -> ArrayProgram | None:
    """Return the program of a tree of operators, or None if one of them needs the engine."""
    key = msgspec.msgpack.encode(relation)
    return _PROGRAMS.get_or_build(key, lambda: ((_compile(relation),), 1 + len(key) // _ENTRY_BYTES))[0]


def _compile(relation: Relation) -> ArrayProgram | None:
    steps, weight = list(operators(relation)), 0
    for expression in (computed for step in steps for computed in expressions_of(step) if type(computed) is not Column):
        weight += count_nodes(expression, up_to=ARRAY_EXECUTOR_NODES_MAX + 1)
        if weight > ARRAY_EXECUTOR_NODES_MAX:
            return None
    try:
        is_looked_up = {Apply, MaterializedScan} <= set(map(type, steps))
        produce = _compile_subqueries(relation) if is_looked_up else compile_operators(relation)
    except NeedsEngine, CrateError, OverflowError:
        return None
    columns = output_columns(relation)
    schema, is_single = (
        arrow_schema(columns),
        not any(isinstance(step, Join | Apply | WindowCalculation) for step in steps),
    )
    has_groups = any(isinstance(step, Aggregation) and step.keys and step.aggregates for step in steps)
    has_top_k = any(isinstance(step, Limit) and isinstance(step.child, Sort) for step in steps)
    return ArrayProgram(
        produce=produce,
        schema=schema,
        outputs=tuple(zip([column.id for column in columns], schema.types, strict=True)),
        weight=weight,
        is_reducing=is_single and (has_groups or has_top_k),
        reads_all=is_single and has_groups and not any(map(_filters_strings, steps)),
    )


def _compile_subqueries(relation: Relation) -> Produce:
    """Compile correlated subqueries as the joins that the engine would run, which may read an input several times.

    Those joins test every pair here, which suits only the few outer rows that a lookup has kept.
    """

    def list_leaves(tree: Relation) -> list[Relation]:
        return [step for step in operators(tree) if isinstance(step, Scan | SystemScan | ExchangeInput)]

    joined, given = decorrelate_subqueries(relation), list_leaves(relation)
    if any(leaf not in given for leaf in list_leaves(joined)):
        raise NeedsEngine
    indexes, produce = list(map(given.index, list_leaves(joined))), compile_operators(joined)
    return lambda batches, execution: produce(map(list(batches).__getitem__, indexes), execution)


def _filters_strings(step: Relation) -> bool:
    if not isinstance(step, Scan) or step.filter is None:
        return False
    return any(is_text(node.type) for node in subexpressions(step.filter))


def needs_engine(context: StatementContext) -> bool:
    """Return True if the statement's operators must spill, which only the engine can do."""
    return not may_try(AccessPath.IN_MEMORY, context)


def can_run_on_arrays(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext, find: FindProgram = compile_arrays
) -> bool:
    """Return True if the operators and the size of their input suit this executor. It may still decline the values."""
    if not inputs or not may_try(AccessPath.SMALL_BATCHES, context) or needs_engine(context):
        return False
    rows, reason = sum(given.row_count for given in inputs), ""
    if rows > limits.SMALL_FRAGMENT_ROWS_MAX or any(given.files or given.is_streamed for given in inputs):
        reason = "there are too many rows"
    elif (program := find(relation)) is None:
        reason = "an operator, function or type is not supported"
    elif rows > limits.ARRAY_EXECUTOR_ROWS_MAX and not program.is_reducing:
        reason = "there are too many rows"
    elif any(given.unread for given in inputs) and not (rows > limits.ARRAY_EXECUTOR_ROWS_MAX and program.reads_all):
        reason = "the rows have not been read yet"
    if reason:
        note_path(AccessPath.SMALL_BATCHES, context, reason)
    return not reason


def try_run_on_arrays(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext, find: FindProgram = compile_arrays
) -> list[pa.RecordBatch] | None:
    """Return the result of operators that :func:`can_run_on_arrays` accepts, or None if the engine must run them."""

    def attempt() -> list[pa.RecordBatch] | Declined:
        program = find(relation)
        assert program is not None
        try:
            found = program.run([combine_batches(given) for given in inputs], context)
        except NeedsEngine, CrateError:
            return Declined("a value, or the size of a result, needs the engine")
        note_path(AccessPath.SMALL_BATCHES, context, rows=found.num_rows)
        return [found] if found.num_rows else []

    return run_path(AccessPath.SMALL_BATCHES, context, attempt)
