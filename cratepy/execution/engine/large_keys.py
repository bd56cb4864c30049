"""Recognizes the groupings, DISTINCTs and set operations whose keys are so large that they need short batches.

All operators of a fragment share one batch length, and short batches make other work slower. A fragment therefore gets
them for texts and objects only if its groups may spill: for ``SELECT DISTINCT body`` over a large table, but not for
``SELECT host, max(length(body)) … GROUP BY host``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cratepy.execution.engine.batch_sizes import WIDE_ROW_BYTES
from cratepy.execution.engine.inputs import EngineInput, streamed_row_bytes
from cratepy.execution.engine.wide_results import measure_columns
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Project,
    Relation,
    SetOperation,
    output_columns,
)
from cratepy.model.plan.walk import reference
from cratepy.types.data_types import TypeKind


def list_distinct_keys(operator: Relation) -> list[Expression]:
    """Return the expressions whose distinct values an aggregation or a set operation keeps."""
    keys: list[Expression] = []
    if isinstance(operator, SetOperation) and operator.kind != "union_all":
        keys += map(reference, operator.columns)
    elif isinstance(operator, Aggregation):
        keys += [item.expression for item in operator.keys]
        for item in operator.aggregates:
            if isinstance(item.expression, Aggregate) and item.expression.is_distinct:
                keys += item.expression.arguments
    return keys


def groups_long_lists(nodes: Sequence[Relation], inputs: Sequence[EngineInput]) -> bool:
    """Return True if a key is an array or a vector, unless the keys are known to be small.

    For example, ``GROUP BY tags`` gives False even if a document lies beside the tags. The size of a computed list is
    unknown, so it counts as long.
    """
    keys = [key for node in nodes for key in list_distinct_keys(node)]
    lists = [key for key in keys if key.type.kind in (TypeKind.ARRAY, TypeKind.FLOAT_VECTOR)]
    if not lists:
        return False
    sizes = _trace_column_bytes(nodes, [measure_columns(given) for given in inputs])
    if any(_find_bytes(key, sizes) is None for key in lists):
        return True
    return sum(_find_bytes(key, sizes) or 0 for key in keys) >= WIDE_ROW_BYTES


def groups_large_columns(nodes: Sequence[Relation], inputs: Sequence[EngineInput], memory_bytes: int) -> bool:
    """Return True if a key is a large column, and each input has wide rows that would fill much of the pool.

    ``nodes`` are the operators of a bound fragment, parents first. They may only filter, compute and group rows. A
    join or a set-returning call can make many short rows from a few large ones, and a sort or a window needs more
    memory if its batches are short.
    """
    if not all(isinstance(node, ExchangeInput | Filter | Project | Aggregation | SetOperation) for node in nodes):
        return False
    if not all(_is_large_stream(given, memory_bytes) for given in inputs):
        return False
    sizes = _trace_column_bytes(nodes, [measure_columns(given) for given in inputs])
    keys = (key for node in nodes for key in list_distinct_keys(node))
    return any((_find_bytes(key, sizes) or 0) >= WIDE_ROW_BYTES for key in keys)


def _is_large_stream(given: EngineInput, memory_bytes: int) -> bool:
    """Return True if an input has wide rows on disk that take at least half of the pool.

    The engine would cut rows in memory into slices, and its pool counts the whole batch for each of them.
    """
    row_bytes = streamed_row_bytes(given)
    return row_bytes >= WIDE_ROW_BYTES and 2 * row_bytes * given.row_count >= memory_bytes


def _trace_column_bytes(nodes: Sequence[Relation], widths: Sequence[Sequence[int]]) -> dict[int, int | None]:
    """Return the average size of a value by the id of each column that passes on a column of an input."""
    sizes: dict[int, int | None] = {}
    for node in reversed(nodes):
        match node:
            case ExchangeInput(number, columns):
                # A sub-column that has not been encoded yet is measured as 0.
                sizes.update({column.id: width or None for column, width in zip(columns, widths[number], strict=False)})
            case Project(items=items) | Aggregation(keys=items):
                sizes.update({item.id: _find_bytes(item.expression, sizes) for item in items})
            case SetOperation():
                for column, *sources in zip(node.columns, *map(output_columns, node.children), strict=True):
                    sizes[column.id] = _combine_sizes([sizes.get(source.id) for source in sources])
    return sizes


def _combine_sizes(sizes: Sequence[int | None]) -> int | None:
    """Return the largest size among the branches of a set operation, or None if an unknown one could matter."""
    largest = max(size or 0 for size in sizes)
    return None if None in sizes and largest < WIDE_ROW_BYTES else largest


def _find_bytes(expression: Expression, sizes: Mapping[int, int | None]) -> int | None:
    """Return the size of a column or of its comparison key, and None if it is unknown, as for any other expression."""
    match expression:
        case Column() as column:
            return sizes.get(column.id)
        case Call("_comparison_key", (Column() as column,)):
            return sizes.get(column.id)
    return None
