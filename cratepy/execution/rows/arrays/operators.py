"""Compiles a tree of operators into nested functions that pass batches of vectors to each other.

For ``SELECT a + 1 FROM t WHERE a > 0``, ``compile_operators`` returns a function that turns the scan's Arrow batch into
vectors, filters them and computes the sum. Each operator gets all its rows in one batch. Whatever is not supported
raises NeedsEngine, and DataFusion runs the tree instead (``rows.array_executor``).
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_of, batch_of_rows
from cratepy.execution.engine.inputs import FragmentInput, table_function_input, values_input
from cratepy.execution.rows.arrays.aggregates import compile_aggregate
from cratepy.execution.rows.arrays.expressions import check_expression, compile_condition, compile_expression
from cratepy.execution.rows.arrays.groups import KeyCodes, compile_buckets, encode_key, group_rows
from cratepy.execution.rows.arrays.joins import compile_join
from cratepy.execution.rows.arrays.ordering import (
    find_page,
    has_negative_zero,
    require_order,
    to_sort_columns,
)
from cratepy.execution.rows.arrays.vectors import (
    Execution,
    Vector,
    VectorBatch,
    check_row_count,
    concatenate,
    from_array,
    to_array,
)
from cratepy.execution.rows.arrays.windows import compile_windows
from cratepy.execution.rows.executor import VALUES_MAX, NeedsEngine, limit_slice
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    Project,
    ProjectSet,
    Relation,
    RowCount,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import expressions_of, identity_items
from cratepy.plan_analysis.time_buckets import as_time_bucket
from cratepy.resources.work_budget import leave_event_loop
from cratepy.types.arrow import arrow_type
from cratepy.types.fixed_width import view_numbers

#: A compiled operator. It takes the batches of its leaves from the iterator, from left to right.
Produce = Callable[[Iterator[pa.RecordBatch], Execution], VectorBatch]
_Step = Callable[[VectorBatch], VectorBatch]

_TABLE_FUNCTIONS: Final = frozenset({"generate_series", "unnest"})


def compile_operators(relation: Relation, depth: int = 0) -> Produce:
    """Compile an operator and those below it."""
    if depth > limits.ARRAY_EXECUTOR_DEPTH_MAX:
        raise NeedsEngine
    if isinstance(relation, Scan | KeyRead | SystemScan):
        leaf = _compile_leaf(relation)
        return leaf if relation.filter is None else _chain(leaf, _compile_filter(relation.filter))
    for expression in expressions_of(relation):
        check_expression(expression)
    match relation:
        case ExchangeInput() | RowCount():
            return _compile_leaf(relation)
        case Values() | TableFunction():
            return _compile_generated_rows(relation)
        case Join():
            join = compile_join(relation)
            left, right = compile_operators(relation.left, depth + 1), compile_operators(relation.right, depth + 1)
            return lambda batches, execution: join(left(batches, execution), right(batches, execution))
        case SetOperation(kind="union_all" | "union"):
            return _compile_union(relation, [compile_operators(child, depth + 1) for child in relation.children])
        case Limit(Sort() as sort):
            for key in sort.keys:
                check_expression(key.expression)
            return _chain(compile_operators(sort.child, depth + 1), _compile_sort(sort, relation))
        case Limit():
            steps = [_compile_limit(relation)]
        case Sort():
            steps = [_compile_sort(relation, None)]
        case Filter():
            steps = [_compile_filter(relation.predicate)]
        case Project():
            steps = [_compile_projection(relation.items)]
        case Aggregation():
            steps = [_compile_aggregation(relation.keys, relation.aggregates)]
        case WindowCalculation():
            steps = compile_windows(relation.items)
        case ProjectSet(items=(Item(column_id, _, Call("unnest", (lists,)) as call),)) if (
            lists.type.element == call.type
        ):
            steps = [_compile_unnest(column_id, lists)]
        case _:
            raise NeedsEngine
    return _chain(compile_operators(relation.child, depth + 1), *steps)


def _chain(source: Produce, *steps: _Step) -> Produce:
    def produce(batches: Iterator[pa.RecordBatch], execution: Execution) -> VectorBatch:
        batch = source(batches, execution)
        for step in steps:
            batch = step(batch)
        return batch

    return produce


def _compile_leaf(leaf: Relation) -> Produce:
    ids = [column.id for column in output_columns(leaf)]

    def read(batches: Iterator[pa.RecordBatch], execution: Execution) -> VectorBatch:
        batch = next(batches)
        # An input without columns may have one that only keeps its number of rows.
        return VectorBatch(dict(zip(ids, map(from_array, batch.columns), strict=bool(ids))), batch.num_rows, execution)

    return read


def _compile_generated_rows(leaf: Values | TableFunction) -> Produce:
    """Compile a leaf that has no input, such as the series of buckets that a chart's groups are joined to."""
    if isinstance(leaf, TableFunction) and leaf.function not in _TABLE_FUNCTIONS:
        raise NeedsEngine
    read, width = _compile_leaf(leaf), max(len(leaf.columns), 1)
    rows_max = limits.ARRAY_EXECUTOR_PYTHON_VALUES_MAX // width + 1

    def generate(_: Iterator[pa.RecordBatch], execution: Execution) -> VectorBatch:
        if isinstance(leaf, Values):
            execution.spend_in_python(len(leaf.rows) * width)
            rows = values_input(leaf, execution.context)
        else:
            leave_event_loop()
            generated = table_function_input(leaf, execution.context, rows_max=rows_max)
            if not isinstance(generated, FragmentInput):
                raise NeedsEngine
            execution.spend_in_python(generated.row_count * width)
            rows = generated
        return read(iter([combine_batches(rows)]), execution)

    if isinstance(leaf, Values) and all(type(value) is Literal for row in leaf.rows for value in row):
        constant = generate(iter(()), Execution(NO_STATEMENT)) if len(leaf.rows) * width <= VALUES_MAX else None
        if constant is not None:
            return lambda _, execution: VectorBatch(constant.columns, constant.count, execution)
    return generate


def combine_batches(given: FragmentInput) -> pa.RecordBatch:
    """Return the rows of an input as one batch, reading those that are unread."""
    batches = [*itertools.chain(*given.partitions), *(unread.read() for unread in given.unread)]
    batches = [batch for batch in batches if batch.num_rows]
    if not given.columns:
        return batch_of(pa.schema([]), [], sum(batch.num_rows for batch in batches))
    return pa.concat_batches(batches) if len(batches) > 1 else (batches or [batch_of_rows([], given.columns)])[0]


def _compile_filter(condition: Expression) -> _Step:
    check_expression(condition)
    test = compile_condition(condition)
    return lambda batch: batch.select(test(batch))


def _compile_projection(items: Sequence[Item]) -> _Step:
    computes = [(item.id, compile_expression(item.expression)) for item in items]
    return lambda batch: VectorBatch({key: compute(batch) for key, compute in computes}, batch.count, batch.execution)


def _compile_sort(sort: Sort, limit: Limit | None) -> _Step:
    """Compile a sort, together with the limit above it."""
    for key in sort.keys:
        require_order(key.expression)
    keys = [(compile_expression(key.expression), key) for key in sort.keys]

    def step(batch: VectorBatch) -> VectorBatch:
        columns = [column for compute, key in keys for column in to_sort_columns(compute(batch), key)]
        rows = find_page(columns, slice(None) if limit is None else limit_slice(limit, batch.execution.context))
        return _slice_batch(batch, rows) if isinstance(rows, slice) else batch.take(rows)

    return step


def _compile_limit(limit: Limit) -> _Step:
    return lambda batch: _slice_batch(batch, limit_slice(limit, batch.execution.context))


def _slice_batch(batch: VectorBatch, rows: slice) -> VectorBatch:
    if (count := len(range(batch.count)[rows])) == batch.count:
        return batch
    return VectorBatch({key: column.slice(rows) for key, column in batch.columns.items()}, count, batch.execution)


def _compile_aggregation(keys: Sequence[Item], aggregates: Sequence[Item]) -> _Step:
    encoders, key_ids = [_compile_key(item.expression) for item in keys], [item.id for item in keys]
    computes = [
        (item.id, compile_aggregate(aggregate))
        for item in aggregates
        if isinstance(aggregate := item.expression, Aggregate)
    ]
    assert len(computes) == len(aggregates)

    def step(batch: VectorBatch) -> VectorBatch:
        groups, values = group_rows([encode(batch) for encode in encoders], batch.count)
        columns = dict(zip(key_ids, values, strict=True))
        for column_id, compute in computes:
            columns[column_id] = compute(batch, groups)
        return VectorBatch(columns, len(groups.sizes), batch.execution)

    return step


def _compile_key(key: Expression) -> Callable[[VectorBatch], KeyCodes]:
    require_order(key)
    compute, bucket = compile_expression(key), None if type(key) is Column else as_time_bucket(key)
    encode_buckets = None if bucket is None else compile_buckets(bucket)

    def encode(batch: VectorBatch) -> KeyCodes:
        if bucket is not None and encode_buckets is not None:
            if (codes := encode_buckets(batch.columns[bucket.column.id])) is not None:
                return codes
        if has_negative_zero(vector := compute(batch)):
            raise NeedsEngine
        return encode_key(vector)

    return encode


def _compile_union(union: SetOperation, branches: Sequence[Produce]) -> Produce:
    sources = [output_columns(child) for child in union.children]
    kinds = [arrow_type(column.type) for column in union.columns]
    if any([arrow_type(column.type) for column in columns] != kinds for columns in sources):
        raise NeedsEngine

    def produce(batches: Iterator[pa.RecordBatch], execution: Execution) -> VectorBatch:
        parts = [branch(batches, execution) for branch in branches]
        columns = {
            column.id: concatenate(
                [part.columns[positions[index].id] for part, positions in zip(parts, sources, strict=True)]
            )
            for index, column in enumerate(union.columns)
        }
        return VectorBatch(columns, sum(part.count for part in parts), execution)

    if union.kind == "union_all":
        return produce
    if not union.columns:
        raise NeedsEngine
    return _chain(produce, _compile_aggregation(identity_items(union.columns), ()))


def _compile_unnest(column_id: int, lists: Expression) -> _Step:
    """Compile an operator that repeats each row for the elements of its array, as gap filling does."""
    compute, kind = compile_expression(lists), arrow_type(lists.type)

    def step(batch: VectorBatch) -> VectorBatch:
        vector = compute(batch)
        array = to_array(vector, kind)
        offsets = view_numbers(array.offsets) if batch.count else np.zeros(1, np.int32)
        lengths = np.where(vector.valid_mask(), offsets[1:] - offsets[:-1], 0)
        check_row_count(count := int(lengths.sum()))
        columns: dict[int, Vector] = {key: column.repeat(lengths) for key, column in batch.columns.items()}
        return VectorBatch(columns | {column_id: from_array(array.flatten())}, count, batch.execution)

    return step
