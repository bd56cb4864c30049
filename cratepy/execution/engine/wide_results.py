"""Recognizes a fragment that streams a large result of wide rows, and chooses short batches for it.

Every queue between a scan and a client holds a few batches, and the engine limits a batch only by its rows. For
``SELECT repeat('x', 100000) FROM t``, a batch of 8,192 rows would take 800 MB. ``choose_result_rows`` therefore divides
``RESULT_BATCH_BYTES`` by the width of a row. Widths are estimated from the inputs' metadata and the select lists, and a
wrong estimate changes no result.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import array_bytes
from cratepy.execution.engine.inputs import EngineInput, Series
from cratepy.execution.lazy_batches import chain_batches
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    ExchangeInput,
    Filter,
    Limit,
    Project,
    Relation,
    Scan,
    SetOperation,
    SystemScan,
    output_columns,
)
from cratepy.model.plan.walk import child_expressions, operators, subexpressions
from cratepy.support.records import dataclass
from cratepy.types.value_sizes import has_variable_size

#: The engine's threads that filter or compute a result with wide rows. Each holds two batches.
WIDE_RESULT_THREADS_MAX: Final = 8
#: The size of a value of a fixed width, and the least size of a computed string, such as a hash.
_FIXED_BYTES, _COMPUTED_BYTES = 8, 32
#: The blocks or batches of an input whose widths are averaged.
_SAMPLES: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class _Size:
    rows: int
    #: The average bytes of a value, by the id of its column.
    widths: Mapping[int, int]


def is_pipelined(operator: Relation) -> bool:
    """Return True if the operator passes each batch on without waiting for the next, and adds no rows."""
    if isinstance(operator, SetOperation):
        return operator.kind == "union_all"
    return isinstance(operator, Scan | SystemScan | ExchangeInput | Filter | Project | Limit)


def is_wide_result(*, rows: int, row_bytes: int) -> bool:
    """Return True if a result is too large to be produced at once, and too wide for batches of the usual length."""
    return row_bytes >= limits.WIDE_RESULT_ROW_BYTES and rows * row_bytes > limits.WIDE_RESULT_BYTES


def choose_result_rows(relation: Relation, inputs: Sequence[EngineInput], context: StatementContext) -> int | None:
    """Return the rows of a batch if the fragment streams a wide result, and otherwise None.

    ``inputs`` are in the order of the leaves. This reads no stored rows.
    """
    if not all(map(is_pipelined, operators(relation))):
        return None
    size = _estimate(relation, iter(inputs), context)
    row_bytes = sum(size.widths.values())
    if not is_wide_result(rows=size.rows, row_bytes=row_bytes):
        return None
    return max(1, limits.RESULT_BATCH_BYTES // row_bytes)


def limit_result_threads(relation: Relation, threads: int) -> int:
    """Return how many threads produce a wide result. One keeps up with a client if the rows are only read."""
    is_computed = any(
        isinstance(operator, Filter)
        or (isinstance(operator, Project) and not all(isinstance(item.expression, Column) for item in operator.items))
        for operator in operators(relation)
    )
    return min(threads, WIDE_RESULT_THREADS_MAX) if is_computed else 1


def _estimate(relation: Relation, inputs: Iterator[EngineInput], context: StatementContext) -> _Size:
    """Estimate the output of pipelined operators, assuming that every row passes the filters."""
    match relation:
        case Filter():
            return _estimate(relation.child, inputs, context)
        case Limit():
            size, end = _estimate(relation.child, inputs, context), None
            with contextlib.suppress(CrateError):  # The execution reports it.
                end = limit_end(relation, context)
            return size if end is None else _Size(rows=min(size.rows, end), widths=size.widths)
        case Project():
            size = _estimate(relation.child, inputs, context)
            widths = {item.id: _estimate_value(item.expression, size.widths, context) for item in relation.items}
            return _Size(rows=size.rows, widths=widths)
        case SetOperation():
            sizes = [_estimate(child, inputs, context) for child in relation.children]
            widest = max(sizes, key=lambda size: sum(size.widths.values()))
            widths = dict(zip((column.id for column in relation.columns), widest.widths.values(), strict=False))
            return _Size(rows=sum(size.rows for size in sizes), widths=widths)
    given = next(inputs)
    ids = (column.id for column in output_columns(relation))
    return _Size(rows=given.row_count, widths=dict(zip(ids, measure_columns(given), strict=False)))


def measure_columns(given: EngineInput) -> list[int]:
    """Return the average bytes of a value in each column of an input, from a few of its parts."""
    samples: list[tuple[int, Sequence[int]]] = []
    if not isinstance(given, Series) and any(has_variable_size(column.type) for column in given.columns):
        batches = chain_batches(given.partitions)
        samples += [
            (batch.num_rows, [array_bytes(column) // batch.num_rows for column in batch.columns])
            for batch in batches[:: len(batches) // _SAMPLES + 1]
        ]
        samples += [
            (unread.row_count, unread.value_bytes()) for unread in given.unread[:: len(given.unread) // _SAMPLES + 1]
        ]
    if not (total := sum(rows for rows, _ in samples)):
        return [_FIXED_BYTES] * len(given.columns)
    return [sum(rows * widths[index] for rows, widths in samples) // total for index in range(len(given.columns))]


def _estimate_value(expression: Expression, widths: Mapping[int, int], context: StatementContext) -> int:
    """Estimate the bytes of an expression's value. A function's result counts as large as its arguments together."""
    if isinstance(expression, Column):
        return widths.get(expression.id, _FIXED_BYTES)
    found: dict[int, int] = {}
    # Operands come before their operators, without recursion, because clients write long chains.
    for node in reversed(list(subexpressions(expression))):
        match node:
            case _ if not has_variable_size(node.type):
                size = _FIXED_BYTES
            case Column():
                size = widths.get(node.id, _FIXED_BYTES)
            case _ if isinstance(text := _find_constant(node, context), str):
                size = len(text)
            case Call("repeat", (part, count)) if isinstance(times := _find_constant(count, context), int):
                size = found[id(part)] * max(times, 0)
            case Call("lpad" | "rpad" | "left" | "right", (_, count, *_)) if (
                isinstance(length := _find_constant(count, context), int) and length >= 0
            ):
                size = length
            case _:
                size = max(_COMPUTED_BYTES, sum(found[id(child)] for child in child_expressions(node)))
        found[id(node)] = min(size, limits.RESULT_ROW_BYTES_MAX)
    return found[id(expression)]


def _find_constant(expression: Expression, context: StatementContext) -> object:
    """Return the value of a literal or a parameter, and None for any other expression."""
    if isinstance(expression, Parameter):
        return context.parameters[expression.index]
    return expression.value if isinstance(expression, Literal) else None
