"""Recognizes the groupings, DISTINCTs and set operations whose keys are so large that they need short batches.

All operators of a fragment share one batch length, and short batches make other work slower. A fragment therefore gets
them for texts and objects only if it does little but group them: ``SELECT DISTINCT body``, but not ``SELECT host,
max(length(body)) … GROUP BY host``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cratepy.execution.engine.batch_sizes import WIDE_ROW_BYTES
from cratepy.execution.engine.inputs import EngineInput
from cratepy.execution.engine.wide_results import measure_columns
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Limit,
    Project,
    Relation,
    SetOperation,
    Sort,
    output_columns,
)
from cratepy.model.plan.walk import reference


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


def groups_large_columns(nodes: Sequence[Relation], inputs: Sequence[EngineInput]) -> bool:
    """Return True if a key is a large column of an input, and at least half of the rows have such a column.

    ``nodes`` are the operators of a bound fragment, parents first. With a join, a window, a set-returning call or a
    recursion among them, the answer is False: those can make many short rows from a few large ones, or need more
    memory if their batches are short.
    """
    plain = ExchangeInput | Filter | Project | Aggregation | SetOperation | Sort | Limit
    if not all(isinstance(node, plain) for node in nodes):
        return False
    widths = [measure_columns(given) for given in inputs]
    wide_rows = sum(given.row_count for given, own in zip(inputs, widths, strict=True) if sum(own) >= WIDE_ROW_BYTES)
    if 2 * wide_rows < sum(given.row_count for given in inputs):
        return False
    sizes = _trace_column_bytes(nodes, widths)
    return any(_find_bytes(key, sizes) >= WIDE_ROW_BYTES for node in nodes for key in list_distinct_keys(node))


def _trace_column_bytes(nodes: Sequence[Relation], widths: Sequence[Sequence[int]]) -> dict[int, int]:
    """Return the average size of a value by the id of each column that passes on a column of an input."""
    sizes: dict[int, int] = {}
    for node in reversed(nodes):
        match node:
            case ExchangeInput(number, columns):
                sizes.update(zip((column.id for column in columns), widths[number], strict=False))
            case Project(items=items) | Aggregation(keys=items):
                sizes.update({item.id: _find_bytes(item.expression, sizes) for item in items})
            case SetOperation():
                for column, *sources in zip(node.columns, *map(output_columns, node.children), strict=True):
                    sizes[column.id] = max(sizes.get(source.id, 0) for source in sources)
    return sizes


def _find_bytes(expression: Expression, sizes: Mapping[int, int]) -> int:
    """Return the size of a column or of its comparison key. That of any other expression is unknown, and gives 0."""
    match expression:
        case Column() as column:
            return sizes.get(column.id, 0)
        case Call("_comparison_key", (Column() as column,)):
            return sizes.get(column.id, 0)
    return 0
