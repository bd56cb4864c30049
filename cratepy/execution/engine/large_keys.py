"""Recognizes the groupings, DISTINCTs and set operations whose keys are so large that they need short batches.

All operators of a fragment share one batch length, and short batches make other work slower. A fragment therefore gets
them for texts and objects only if its groups may spill: for ``SELECT DISTINCT body`` over a large table, but not for
``SELECT host, max(length(body)) … GROUP BY host``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from cratepy.execution.batches import array_bytes
from cratepy.execution.engine.batch_sizes import WIDE_ROW_BYTES
from cratepy.execution.engine.inputs import EngineInput, Series, streamed_row_bytes
from cratepy.execution.engine.wide_results import measure_columns
from cratepy.execution.lazy_batches import chain_batches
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
from cratepy.types.value_sizes import has_variable_size

#: A key of this stored size is harmless in the engine too, where an array of short strings or of booleans is up to
#: sixteen times as large.
_SMALL_KEY_BYTES: Final = WIDE_ROW_BYTES // 16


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


def has_only_small_keys(nodes: Sequence[Relation], inputs: Sequence[EngineInput]) -> bool:
    """Return True if all keys are known to be small, as for ``GROUP BY tags`` with a document beside the tags.

    A mistake can exhaust a node's memory, so this looks at every batch and block, and judges by the largest. The size
    of a computed text or list is unknown.
    """
    sizes = _trace_column_bytes(nodes, [_measure_largest_parts(given) for given in inputs], unknown=WIDE_ROW_BYTES)
    keys = [key for node in nodes for key in list_distinct_keys(node) if has_variable_size(key.type)]
    return all(_find_bytes(key, sizes, unknown=WIDE_ROW_BYTES) <= _SMALL_KEY_BYTES for key in keys)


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
    sizes = _trace_column_bytes(nodes, [measure_columns(given) for given in inputs], unknown=0)
    keys = [key for node in nodes for key in list_distinct_keys(node)]
    return any(_find_bytes(key, sizes, unknown=0) >= WIDE_ROW_BYTES for key in keys)


def _is_large_stream(given: EngineInput, memory_bytes: int) -> bool:
    """Return True if an input has wide rows on disk that take at least half of the pool.

    The engine would cut rows in memory into slices, and its pool counts the whole batch for each of them.
    """
    row_bytes = streamed_row_bytes(given)
    return row_bytes >= WIDE_ROW_BYTES and 2 * row_bytes * given.row_count >= memory_bytes


def _measure_largest_parts(given: EngineInput) -> list[int]:
    """Return each column's highest average size of a value in any batch or block, or nothing if it has neither."""
    if isinstance(given, Series) or given.files is not None:
        return []
    parts = [unread.value_bytes() for unread in given.unread]
    batches = chain_batches(given.partitions)
    parts += ([array_bytes(column) // batch.num_rows for column in batch.columns] for batch in batches)
    # Only NULLs and the keys of buffered objects measure 0, and the latter may have any size.
    return [max(sizes) or WIDE_ROW_BYTES for sizes in zip(*parts, strict=True)]


def _trace_column_bytes(nodes: Sequence[Relation], widths: Sequence[Sequence[int]], *, unknown: int) -> dict[int, int]:
    """Return the size of a value by the id of each column that passes on a column of an input.

    A column that is computed or has not been measured counts as ``unknown`` bytes.
    """
    sizes: dict[int, int] = {}
    for node in reversed(nodes):
        match node:
            case ExchangeInput(number, columns):
                sizes.update(zip((column.id for column in columns), widths[number], strict=False))
            case Project(items=items) | Aggregation(keys=items):
                sizes.update({item.id: _find_bytes(item.expression, sizes, unknown=unknown) for item in items})
            case SetOperation():
                for column, *sources in zip(node.columns, *map(output_columns, node.children), strict=True):
                    sizes[column.id] = max(sizes.get(source.id, unknown) for source in sources)
    return sizes


def _find_bytes(expression: Expression, sizes: Mapping[int, int], *, unknown: int) -> int:
    """Return the size of a column or of its comparison key, and ``unknown`` for any other expression."""
    match expression:
        case Column() as column:
            return sizes.get(column.id, unknown)
        case Call("_comparison_key", (Column() as column,)):
            return sizes.get(column.id, unknown)
    return unknown
