"""Rewrites plans and their parts into the forms that nodes of earlier versions can run, during a rolling upgrade."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import StatementTooComplex
from cratepy.functions.aggregate.moments import MEAN_REFINEMENTS, MOMENT_MERGERS
from cratepy.model.plan.expressions import BIND, BOUND_OPERAND, FALSE, Aggregate, Call, Expression, Literal
from cratepy.model.plan.external import FileTable
from cratepy.model.plan.walk import count_nodes, replace_subexpressions
from cratepy.types import intervals
from cratepy.types.data_types import DOUBLE, INTERVAL, TEXT, DataType, with_millis

#: The nodes of an expression whose operands are copied for a node of an earlier version.
UNBOUND_NODES_MAX: Final = 10_000

_Fold = Callable[[Sequence[Expression]], list[Expression]]


def inline_bound_operands[T](plan: T) -> T:
    """Return the plan or plan node with each ``_bind`` call replaced by its body, with the operands inlined.

    ``_bind`` computes operands once for repeated use, and nodes of an earlier version do not support it. Raise
    StatementTooComplex if inlining makes an expression too large.
    """
    rewritten: Any = plan
    if isinstance(plan, tuple):
        rewritten = tuple(map(inline_bound_operands, plan))
    elif isinstance(plan, msgspec.Struct) and not isinstance(plan, Literal | DataType):
        fields = {name: inline_bound_operands(getattr(plan, name)) for name in plan.__struct_fields__}
        rewritten = replace(plan, **fields)
        if isinstance(rewritten, Call) and rewritten.function == BIND:
            rewritten = _expand(rewritten)
    result: T = rewritten
    return result


def _expand(bind: Call) -> Expression:
    """Return the body of a BIND call with its operands substituted for the references to them."""

    def operand_for(part: Expression) -> Expression | None:
        match part:
            case Call(function, (Literal(int() as index),)) if function == BOUND_OPERAND:
                return bind.arguments[index]
        return None

    body = replace_subexpressions(bind.arguments[-1], operand_for)
    if count_nodes(body, up_to=UNBOUND_NODES_MAX + 1) > UNBOUND_NODES_MAX:
        raise StatementTooComplex("Statement is too complex for the nodes that run an earlier version")
    return body


def without_refinements(node: Expression) -> Expression:
    """Return an aggregate as nodes of earlier versions can compute it. A refinement of a mean becomes NULL."""
    if not isinstance(node, Aggregate):
        return node
    if node.function in (*MEAN_REFINEMENTS, "_merge_mean_offset"):
        return Aggregate("avg", node.arguments[-1:], DOUBLE, filter=FALSE)
    if node.function in MOMENT_MERGERS:
        return replace(node, arguments=node.arguments[: 4 if node.function == "_merge_covariance" else 3])
    return node


def fold_to_milliseconds(fold: _Fold, expressions: Sequence[Expression]) -> list[Expression]:
    """Fold constants for a cluster with older nodes, which cannot read an interval with microseconds."""
    return [
        Literal(intervals.without_micros(folded.value), INTERVAL)
        if isinstance(folded, Literal) and folded.type == INTERVAL and folded.value is not None
        else folded
        for folded in fold(expressions)
    ]


def files_without_micros(table: FileTable) -> FileTable:
    """Return the files with the types that older nodes give them: milliseconds in Parquet, and otherwise text."""
    finer = {column.source for column in table.columns if with_millis(column.type) != column.type}
    is_parquet = table.options.get("format") == "parquet"
    columns = tuple(
        replace(c, type=with_millis(c.type), is_inferred=False)  # An inferred type would refuse the microseconds.
        if is_parquet and c.source in finer
        else replace(c, type=TEXT if c.type.has_micros and c.is_inferred else with_millis(c.type))
        for c in table.columns
    )
    return replace(table, columns=columns, converted=(*table.converted, *sorted(finer)))
