"""Finds the column of a table or view that each result column shows, for PostgreSQL's RowDescription.

JDBC and ODBC look up a result column's table, real name and nullability by it. As in PostgreSQL, a column of a view
belongs to the view, so nothing is revealed about the tables beneath.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import NO_ORIGIN, Aggregation, ColumnOrigin, OutputColumn, Project, Relation, children
from cratepy.sql.analyze.context import Context


def find_origins(context: Context, relation: Relation, columns: Sequence[OutputColumn]) -> tuple[ColumnOrigin, ...]:
    """Return the origin of each of a query's columns. That of a computed column is ``NO_ORIGIN``."""
    copied_from = _list_copies(relation)
    origins = []
    for column in columns:
        column_id = column.id
        while column_id not in context.column_origins and column_id in copied_from:
            column_id = copied_from[column_id]
        origins.append(context.column_origins.get(column_id, NO_ORIGIN))
    return tuple(origins)


def _list_copies(relation: Relation) -> dict[int, int]:
    """Map the id of each column that only renames an earlier one, as in ``SELECT a AS b``, to the id of that one."""
    copied_from = {}
    pending = [relation]
    while pending:
        operator = pending.pop()
        pending += children(operator)
        match operator:
            case Project(items=items) | Aggregation(keys=items):
                for item in items:
                    if isinstance(item.expression, Column) and item.expression.id < item.id:
                        copied_from[item.id] = item.expression.id
    return copied_from
