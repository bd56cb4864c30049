"""Groups, sorts and cuts small batches with NumPy and Arrow, without starting the engine.

The engine needs about three milliseconds to plan a grouped and sorted query, whatever the number of rows. The few
thousand rows behind a dashboard's chart take a tenth of that here.

Only the plain cases are computed: ``count``, ``min``, ``max``, ``sum`` and ``avg`` of finite numbers, and keys that are
numbers, times or strings. Everything else is left to the engine, including every error. Tests compare both.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from operator import and_, eq, ge, gt, le, lt, or_
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import batch_of, batch_of_rows
from cratepy.execution.engine.direct_kernels import evaluate_with_kernels
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.array_groups import (
    GROUPED_KINDS,
    NUMBER_KINDS,
    WHOLE_KINDS,
    aggregate_groups,
    divide_by_counts,
    encode_buckets,
    encode_values,
    group_rows,
    is_plain_aggregate,
)
from cratepy.execution.rows.executor import NeedsEngine, limit_slice, try_run_in_python
from cratepy.functions.kernel_utils import to_mask
from cratepy.functions.time_buckets import as_time_bucket
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Column, Expression, Literal, SortKey
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Item,
    Limit,
    OutputColumn,
    Project,
    Relation,
    Scan,
    SetOperation,
    Sort,
    output_columns,
)
from cratepy.model.plan.walk import expressions_of, operators
from cratepy.model.settings.access_paths import AccessPath, Declined, may_try, note_path, run_path
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import BIGINT, DOUBLE, TypeKind
from cratepy.types.fixed_width import to_numpy, view_numbers

_SORTED_KINDS: Final = NUMBER_KINDS | {TypeKind.TEXT}
_SLICES_MAX: Final = 8
_COMPARISONS: Final = {"op_=": eq, "op_<": lt, "op_<=": le, "op_>": gt, "op_>=": ge}


def needs_engine(context: StatementContext) -> bool:
    """Return True if the statement's operators must spill, which only the engine can do."""
    return not may_try(AccessPath.IN_MEMORY, context)


def can_run_on_arrays(relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext) -> bool:
    """Return True if the operators and the size of their input suit this executor. It may still decline the values."""
    if not inputs or not may_try(AccessPath.SMALL_BATCHES, context) or needs_engine(context):
        return False
    rows, reason = sum(given.row_count for given in inputs), ""
    if rows > limits.SMALL_FRAGMENT_ROWS_MAX or any(given.files or given.is_streamed for given in inputs):
        reason = "there are too many rows"
    elif not all(given.columns for given in inputs) or not _is_supported(relation):
        reason = "an operator, aggregate, condition or type is not supported"
    elif rows > limits.ARRAY_EXECUTOR_ROWS_MAX:
        reason = "" if _is_simple_grouping(relation) else "there are too many rows"
    elif any(given.unread for given in inputs):
        reason = "the rows have not been read yet"
    if reason:
        note_path(AccessPath.SMALL_BATCHES, context, reason)
    return not reason


def _is_supported(relation: Relation) -> bool:
    """Return True if the array executor supports every operator of the tree."""
    match relation:
        case Scan() | ExchangeInput():
            return (
                isinstance(relation, ExchangeInput) or relation.filter is None or _is_plain_condition(relation.filter)
            )
        case SetOperation(kind="union_all"):
            return all(map(_is_supported, relation.children))
        case Aggregation():
            is_plain = all(key.expression.type.kind in GROUPED_KINDS for key in relation.keys) and all(
                is_plain_aggregate(item.expression) for item in relation.aggregates
            )
        case Sort():
            is_plain = all(key.expression.type.kind in _SORTED_KINDS for key in relation.keys)
        case Filter() | Project() | Limit():
            is_plain = True
        case _:
            return False
    return is_plain and _is_supported(relation.child)


def _is_simple_grouping(relation: Relation) -> bool:
    """Return True if the operators group all their rows, and compute only time buckets and merged aggregates.

    Such work is rarely declined, so it is worth trying on a larger input.
    """
    steps = [step for step in operators(relation) if not isinstance(step, Scan)]
    return any(isinstance(step, Aggregation) and step.keys and step.aggregates for step in steps) and all(
        isinstance(one, Column) or _as_merged_result(one) or (isinstance(one, Call) and as_time_bucket(one))
        for step in steps
        for expression in expressions_of(step)
        for one in (expression.arguments if isinstance(expression, Aggregate) else (expression,))
    )


def _as_merged_result(expression: Expression) -> tuple[Column | None, Column] | None:
    """Return the sum and the count in the last step of a merged average. A merged count has no sum."""
    match expression:
        case Call("coalesce", (Column() as count, Literal(0))) if count.type == expression.type == BIGINT:
            return None, count
        case Call("op_/", (Column() as total, Cast(Call("nullif", (Column() as count, Literal(0)))))):
            return (total, count) if total.type == expression.type == DOUBLE and count.type == BIGINT else None
    return None


def _is_plain_condition(condition: Expression) -> bool:
    """Return True for AND and OR of boolean columns, tests for NULL, and comparisons of integers and timestamps."""
    match condition:
        case Call("op_and" | "op_or", parts):
            return all(map(_is_plain_condition, parts))
        case Column() | Call("op_not" | "op_isnull", (Column(),)) | Call("op_not", (Call("op_isnull", (Column(),)),)):
            return True
        case Call(operator, (Column(type=kind), Literal(int()) as value)) if operator in _COMPARISONS:
            return kind == value.type and kind.kind in WHOLE_KINDS - {TypeKind.DATE}
    return False


def try_run_on_arrays(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext
) -> list[pa.RecordBatch] | None:
    """Return the result of operators that :func:`can_run_on_arrays` accepts, or None if the engine must run them."""

    def attempt() -> list[pa.RecordBatch] | Declined:
        try:
            found = _execute(relation, iter(inputs), context)
        except (NeedsEngine, CrateError):
            return Declined("an expression, a value or a long sort needs the engine")
        note_path(AccessPath.SMALL_BATCHES, context, rows=found.num_rows)
        return [found] if found.num_rows else []

    return run_path(AccessPath.SMALL_BATCHES, context, attempt)


def _read_leaf(given: FragmentInput, condition: Expression | None) -> pa.RecordBatch:
    """Return the rows of an input that pass a plain condition, as one batch."""
    batches = [*(batch for partition in given.partitions for batch in partition), *(one.read() for one in given.unread)]
    if condition is not None:
        batches = [part for batch in batches if batch.num_rows for part in _select(batch, _test(condition, batch))]
    batches = [batch for batch in batches if batch.num_rows]
    return pa.concat_batches(batches) if len(batches) > 1 else (batches or [batch_of_rows([], given.columns)])[0]


def _select(batch: pa.RecordBatch, passing: np.ndarray) -> list[pa.RecordBatch]:
    """Return the rows that a mask selects. A few runs of rows are not copied."""
    edges = np.flatnonzero(np.diff(passing, prepend=False, append=False))
    if len(edges) > 2 * _SLICES_MAX:
        return [_take(batch, passing.nonzero()[0])]
    return [batch[start:end] for start, end in edges.reshape(-1, 2).tolist()]


def _execute(relation: Relation, given: Iterator[FragmentInput], context: StatementContext) -> pa.RecordBatch:
    """Return the operator's rows as a batch with columns ``c<id>``. Raise NeedsEngine if it needs the engine.

    ``given`` yields the inputs of the leaves, from left to right.
    """
    if isinstance(relation, SetOperation):
        schema, branches = arrow_schema(relation.columns), [_execute(one, given, context) for one in relation.children]
        return pa.concat_batches([batch_of(schema, one.columns, one.num_rows) for one in branches])
    if not isinstance(relation, Aggregation | Sort | Filter | Project | Limit):
        return _read_leaf(next(given), relation.filter if isinstance(relation, Scan) else None)
    batch = _execute(relation.child, given, context)

    def evaluate(expression: Expression) -> pa.Array:
        return _evaluate(expression, batch, relation.child, context)

    def encode_key(key: Expression) -> Codes:
        bucket = None if isinstance(key, Column) else as_time_bucket(key)
        codes = None if bucket is None else encode_buckets(bucket, evaluate(bucket.column))
        return codes or encode_values(evaluate(key))

    match relation:
        case Limit():
            return batch[limit_slice(relation, context)]
        case Filter():
            passing = evaluate(relation.predicate).fill_null(False).to_numpy(zero_copy_only=False)
            return _take(batch, passing.nonzero()[0])
        case Sort():
            if batch.num_rows > limits.ARRAY_EXECUTOR_SORTED_ROWS_MAX:
                raise NeedsEngine
            keys = [part for key in relation.keys for part in _sort_keys(evaluate(key.expression), key)]
            is_sorted = len(keys) == 1 and not (keys[0][1:] < keys[0][:-1]).any()
            return batch if is_sorted else _take(batch, np.lexsort(keys[::-1]))
        case Project():
            arrays, rows = [evaluate(item.expression) for item in relation.items], batch.num_rows
        case Aggregation():
            groups = group_rows([encode_key(item.expression) for item in relation.keys], batch.num_rows)
            arrays, rows = list(groups.keys), len(groups.used)
            for item in relation.aggregates:
                aggregate = item.expression
                assert isinstance(aggregate, Aggregate)
                argument = next(map(evaluate, aggregate.arguments), None)
                arrays.append(aggregate_groups(aggregate.function, aggregate.type, argument, groups))
    return batch_of(arrow_schema(output_columns(relation)), arrays, rows)


def _test(condition: Expression, batch: pa.RecordBatch) -> np.ndarray:
    """Return a mask of the rows for which a plain condition is true."""
    match condition:
        case Call("op_and" | "op_or" as operator, parts):
            return reduce(and_ if operator == "op_and" else or_, (_test(part, batch) for part in parts))
        case Column(id=column):
            return to_mask(batch.column(f"c{column}").fill_null(False))
        case Call("op_isnull", (Column(id=column),)):
            return to_mask(batch.column(f"c{column}").is_null())
        case Call("op_not", (Column(id=column),)):
            return ~to_mask(batch.column(f"c{column}").fill_null(True))
        case Call("op_not", (never_null,)):
            return ~_test(never_null, batch)
        case Call(operator, (Column(id=column), Literal(value))):
            numbers, is_valid = to_numpy(batch.column(f"c{column}"))
            passing: np.ndarray = _COMPARISONS[operator](numbers, value)
            return passing if is_valid is None else passing & is_valid
    raise NeedsEngine


def _evaluate(expression: Expression, batch: pa.RecordBatch, source: Relation, context: StatementContext) -> pa.Array:
    """Evaluate an expression over the rows of ``source``: by Arrow kernels, or for a few rows in Python.

    Raise NeedsEngine if neither is possible.
    """
    if isinstance(expression, Column):
        return batch.column(f"c{expression.id}")
    if (merged := _as_merged_result(expression)) is not None:
        total, counts = merged[0], batch.column(f"c{merged[1].id}")
        return counts.fill_null(0) if total is None else divide_by_counts(batch.column(f"c{total.id}"), counts)
    if (array := evaluate_with_kernels(expression, batch)) is not None:
        return array
    item, columns = Item(0, "", expression), output_columns(source)
    rows = try_run_in_python(Project(ExchangeInput(0, columns), (item,)), [FragmentInput(columns, [[batch]])], context)
    if rows is None:
        raise NeedsEngine
    return batch_of_rows(rows, (OutputColumn(0, "", expression.type),)).column(0)


def _take(batch: pa.RecordBatch, rows: np.ndarray) -> pa.RecordBatch:
    """Return the batch's rows at the given positions."""
    return batch_of(batch.schema, [take_rows(column, rows) for column in batch.columns], len(rows))


def _sort_keys(values: pa.Array, key: SortKey) -> list[np.ndarray]:
    """Return arrays, the most significant first, whose ascending order is the order of the key.

    Raise NeedsEngine if a value is NaN.
    """
    is_valid = values.is_valid().to_numpy(zero_copy_only=False) if values.null_count else None
    if values.type == pa.string_view():
        numbers = pc.rank(values.cast(pa.large_string()), tiebreaker="dense").to_numpy()
    else:
        numbers = view_numbers(values)
    if is_valid is not None:
        numbers = np.where(is_valid, numbers, 0)
    if numbers.dtype.kind == "f" and np.isnan(numbers).any():
        raise NeedsEngine
    if key.is_descending:
        numbers = -numbers if numbers.dtype.kind == "f" else ~numbers
    return [numbers] if is_valid is None else [is_valid if key.nulls_first else ~is_valid, numbers]
