"""Evaluates a write's expressions (defaults, generated columns, checks, assignments, RETURNING) over its rows with the
engine.

A batch that fails is bisected until the failing rows are isolated, so that each error is attributed to its row.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError, ScriptStopped, VersionConflict
from cratepy.execution.batches import copied_bytes
from cratepy.execution.engine.engine import PYTHON_ROWS_MAX, Engine
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.functions.registry import declaration_of, is_scalar
from cratepy.model.catalog.schema import SYSTEM_COLUMNS
from cratepy.model.plan.expressions import Call, Case, Cast, Column, Expression, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import referenced_columns, replace_subexpressions, subexpressions
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import is_undetermined
from cratepy.types.memory_checks import reserve

#: The ids of the items that :func:`try_returning` makes, which lie above those of all columns.
_TRIED_IDS: Final = 3 << 29


def is_deterministic(expression: Expression) -> bool:
    """Return True if the expression always gives the same value for the same row, which ``now()`` does not."""
    calls = (part for part in subexpressions(expression) if isinstance(part, Call))
    return all(declaration_of(call.function).is_immutable for call in calls if is_scalar(call.function))


def parameter_column_id(index: int) -> int:
    """Return the column id that stands for a parameter. It is positive, as the engine's column names require."""
    return index + 2


def with_columns_for_parameters(expression: Expression) -> Expression:
    """Replace each parameter in an expression with a column reference, so that it can be evaluated for many parameter
    rows at once.
    """

    def change(part: Expression) -> Expression | None:
        if not isinstance(part, Parameter):
            return None
        return Column(parameter_column_id(part.index), f"${part.index + 1}", part.type)

    return replace_subexpressions(expression, change)


def evaluate(
    engine: Engine,
    items: tuple[Item, ...],
    columns: Mapping[int, pa.Array],
    count: int,
    context: StatementContext,
    errors: dict[int, CrateError] | None,
) -> list[pa.Array]:
    """Evaluate each item over ``count`` rows, and return one array per item in the execution representation.

    Rows that fail are NULL and are added to ``errors``; without it, the error is raised. ``columns`` maps ids to arrays
    in either representation, and a missing column is all NULL.
    """
    if not items:
        return []
    named = referenced_columns(items)
    arrays = [_to_execution_type(columns.get(key), column, count) for key, column in named.items()]
    fields = [pa.field(f"c{key}", array.type) for key, array in zip(named, arrays, strict=True)]
    if not arrays:
        # A batch must have a column to have rows.
        arrays, fields = [pa.nulls(count, pa.int64())], [pa.field("c0", pa.int64())]
    batch = pa.RecordBatch.from_arrays(arrays, schema=pa.schema(fields))
    pieces, size = [], 0
    for piece in _evaluate_bisecting(engine, items, batch, context, errors, 0):
        pieces.append(piece)
        # Rows may share string buffers here, but each is written with its own copy.
        size += sum(map(copied_bytes, piece.columns))
        if size >= limits.LARGE_BATCH_BYTES:
            reserve("the values of a write", size)
    columns_out = []
    for position in range(len(items)):
        chunks = [piece.column(position) for piece in pieces]
        columns_out.append(chunks[0] if len(chunks) == 1 else pa.concat_arrays(chunks))
    return columns_out


def try_returning(
    engine: Engine, items: Sequence[Item], columns: Mapping[int, pa.Array], count: int, context: StatementContext
) -> dict[int, CrateError]:
    """Return the errors that RETURNING would raise for rows, so that the statement can fail before it writes them.

    If an item must not be evaluated twice, or reads a system column that ``columns`` lacks because only the write
    decides it, its operands are tried instead. For ``o['n'] + _version``, that is the key as a number.
    """
    tried: list[Item] = []
    pending = [item.expression for item in items]
    while pending:
        if not may_fail(expression := pending.pop()):
            continue
        read = (part for part in subexpressions(expression) if isinstance(part, Column))
        if not is_volatile(expression) and all(part.id in columns or part.name not in SYSTEM_COLUMNS for part in read):
            tried.append(Item(_TRIED_IDS + len(tried), "", expression))
        elif isinstance(expression, Cast) and not expression.is_try:
            pending.append(expression.argument)
        elif isinstance(expression, Case):
            pending.append(expression.branches[0].condition)
        elif isinstance(expression, Call) and not _may_skip_arguments(expression.function):
            pending += expression.arguments
    errors: dict[int, CrateError] = {}
    evaluate(engine, tuple(tried) if count else (), columns, count, context, errors)
    return errors


def _may_skip_arguments(function: str) -> bool:
    """Return False if all arguments of the function are evaluated, unlike those of ``coalesce`` or OR."""
    return function not in ("_array", "_map", "concat") and is_scalar(function) and declaration_of(function).takes_null


def _evaluate_bisecting(
    engine: Engine,
    items: tuple[Item, ...],
    batch: pa.RecordBatch,
    context: StatementContext,
    errors: dict[int, CrateError] | None,
    offset: int,
) -> Iterator[pa.RecordBatch]:
    """Yield the evaluated items for a batch, bisecting it on errors.

    A single row that fails yields NULLs and is added to ``errors``.
    """
    try:
        yield evaluate_items(engine, items, batch, context)
        return
    except ScriptStopped:
        raise
    except CircuitBreaking:
        # Lack of memory is not a row's fault, so no row may be skipped for it. The engine has already tried smaller
        # batches.
        if batch.num_rows <= 1 or batch.num_rows > PYTHON_ROWS_MAX:
            raise
    except CrateError as error:
        if errors is None:
            raise
        if batch.num_rows <= 1:
            errors.setdefault(offset, error.without_frames())
            yield pa.RecordBatch.from_arrays(
                [pa.nulls(batch.num_rows, arrow_type(item.expression.type)) for item in items],
                names=[f"c{item.id}" for item in items],
            )
            return
    middle = batch.num_rows // 2
    yield from _evaluate_bisecting(engine, items, batch.slice(0, middle), context, errors, offset)
    yield from _evaluate_bisecting(engine, items, batch.slice(middle), context, errors, offset + middle)


def _to_execution_type(array: pa.Array | None, column: Column, count: int) -> pa.Array:
    """Cast a column's array to its execution type, or return NULLs if it is missing.

    Raises VersionConflict if its type changed.
    """
    wanted = arrow_type(column.type)
    if array is None:
        return pa.nulls(count, wanted)
    try:
        if array.type != wanted and is_undetermined(column.type):
            return pa.array(array.to_pylist(), wanted)  # Arrow has no such cast, even for empty arrays.
        return array if array.type == wanted else array.cast(wanted)
    except pa.ArrowInvalid as error:
        # Another writer has stored a fraction in a dynamic column that was a bigint when the statement was compiled.
        raise VersionConflict(f'Column "{column.name}" changed its type while the statement was running') from error
