"""Builds the query that computes the subqueries of ON CONFLICT DO UPDATE for a batch of conflicting rows.

The writer runs it after it has read those rows, and passes the stored and the ``excluded`` values as a parameter. The
subqueries therefore see the latest row, and are not evaluated for a row that has no conflict.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from cratepy.errors import UnsupportedFeature
from cratepy.model.plan.expressions import TRUE, Column, Expression, OuterColumn, Parameter, SortKey
from cratepy.model.plan.plans import CONFLICT_ROWS, ConflictAction
from cratepy.model.plan.relations import Item, OutputColumn, Sort, TableFunction, output_columns
from cratepy.model.plan.walk import column_ids, map_all_expressions, operators, reference, transform, with_output
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import PendingApply
from cratepy.sql.analyze.query.applies import filter_with_applies, with_applies
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.types.data_types import BIGINT, DataType, Field, TypeKind, array_of, innermost


def build_conflict_query(
    context: Context,
    assignments: tuple[Item, ...],
    applies: Sequence[PendingApply],
    where: Expression | None,
    where_applies: Sequence[PendingApply],
) -> tuple[ConflictAction, AnalyzedQuery]:
    """Return the action and its query, given the assignments and the condition, each with its subqueries.

    The query returns the index of each row that meets the condition, in order, and the values of ``applies``.
    """
    subqueries = (*where_applies, *applies)
    inner_ids = {
        column.id
        for subquery in subqueries
        for operator in operators(subquery.right)
        for column in output_columns(operator)
    }
    inner_ids |= {subquery.id for subquery in subqueries}
    inputs: dict[int, tuple[Column, OutputColumn]] = {}

    def read_input(node: Expression) -> Expression:
        if not isinstance(node, Column | OuterColumn) or node.id in inner_ids:
            return node
        if node.id not in inputs:
            inputs[node.id] = (
                Column(node.id, node.name, node.type),
                OutputColumn(context.next_id(), node.name, node.type),
            )
        return msgspec.structs.replace(node, id=inputs[node.id][1].id)

    def rebind(value: Expression) -> Expression:
        return transform(value, read_input)

    def rebind_all(given: Sequence[PendingApply]) -> list[PendingApply]:
        return [
            replace(
                apply, right=map_all_expressions(apply.right, rebind), operand=apply.operand and rebind(apply.operand)
            )
            for apply in given
        ]

    computed, tests, condition = rebind_all(applies), rebind_all(where_applies), rebind(where or TRUE)
    # These are needed only for the guards of their subqueries. The writer evaluates the assignments itself.
    users = [rebind(item.expression) for item in assignments if not column_ids(item.expression).isdisjoint(inner_ids)]
    index = OutputColumn(context.next_id(), "index", BIGINT)
    columns = (index, *(column for _, column in inputs.values()))
    if untyped := next((column for column in columns if innermost(column.type).kind == TypeKind.UNDEFINED), None):
        raise UnsupportedFeature(f"A subquery of ON CONFLICT cannot use the column {untyped.name} before it has a type")
    record = DataType(
        TypeKind.RECORD, fields=tuple(Field(str(place), column.type) for place, column in enumerate(columns))
    )
    rows = TableFunction(function="_rows", arguments=(Parameter(CONFLICT_ROWS, array_of(record)),), columns=columns)
    relation = with_applies(filter_with_applies(rows, tests, condition), computed, users)
    result = (index, *(OutputColumn(apply.id, apply.name, apply.type) for apply in applies))
    ordered = Sort(with_output(relation, result), (SortKey(reference(index), False, False),))
    action = ConflictAction(assignments=assignments, query_inputs=tuple(column for column, _ in inputs.values()))
    return action, AnalyzedQuery(relation=ordered, columns=result, tables=tuple(context.tables))
