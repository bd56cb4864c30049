"""How many rows are likely, for the order of joins.

:class:`cratepy.sql.plan.estimates.Estimates` gives bounds, which filters do not lower. Here each condition leaves a share of
the rows: a key's value one row, equality between tables as many as refer to each other's keys, anything else a usual share.
A wrong guess costs time, never a row.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from cratepy.model.expressions import Call, Cast, Column, Expression, InList, conjuncts, disjuncts
from cratepy.model.relations import Aggregation, Filter, Join, Limit, Project, Relation, Scan, Sort
from cratepy.sql.plan.estimates import Estimates
from cratepy.sql.plan.walk import columns_of

#: Share of the rows that have a certain value in a column that is no key.
SHARE_OF_VALUE: Final = 0.1
#: Share of the rows, or of the pairs of rows, that pass a condition of another kind.
SHARE_OF_CONDITION: Final = 0.3


def likely_rows(relation: Relation, estimates: Estimates) -> float | None:
    """Rows after the filters, at least one; None if nothing is known of the tables."""
    match relation:
        case Scan(filter=condition):
            rows = estimates.rows(relation)
            return None if rows is None else max(1.0, rows * _share(condition, relation, estimates))
        case Filter(child=child, predicate=condition):
            below = likely_rows(child, estimates)
            return None if below is None else max(1.0, below * _share(condition, child, estimates))
        case Project(child=child) | Sort(child=child):
            return likely_rows(child, estimates)
        case _:
            rows = estimates.rows(relation)
            return None if rows is None else max(1.0, float(rows))


def share_of_equal(sides: Sequence[tuple[Expression, Relation]], estimates: Estimates) -> float:
    """The share of the pairs of rows of two relations in which an expression of one equals one of the other."""
    keys = [values for side in sides if (values := _different(*side, estimates)) is not None]
    if keys:
        return 1 / max(keys)
    # Most joins follow a key all the same. That of the smaller side gives more matches, which is the safer guess.
    rows = [count for _, relation in sides if (count := estimates.rows(relation)) is not None]
    return SHARE_OF_VALUE if len(rows) < len(sides) else 1 / max(1, min(rows))


def _share(condition: Expression | None, relation: Relation, estimates: Estimates) -> float:
    return math.prod([_share_of_one(part, relation, estimates) for part in conjuncts(condition)])


def _share_of_one(condition: Expression, relation: Relation, estimates: Estimates) -> float:
    match condition:
        case Call(function="op_or"):
            return min(1.0, sum(_share(part, relation, estimates) for part in disjuncts(condition)))
        case Call(function="op_=", arguments=(one, other)) if not (columns_of(one) and columns_of(other)):
            return _share_of_value(one if columns_of(one) else other, relation, estimates)
        case InList(operand=operand, items=items):
            return min(1.0, len(items) * _share_of_value(operand, relation, estimates))
        case _:
            return SHARE_OF_CONDITION


def _share_of_value(operand: Expression, relation: Relation, estimates: Estimates) -> float:
    different = _different(operand, relation, estimates)
    return SHARE_OF_VALUE if different is None else 1 / different


def _different(expression: Expression, relation: Relation, estimates: Estimates) -> float | None:
    """How many values a column has that is the key of a table or of groups; None for others."""
    while isinstance(expression, Cast):
        expression = expression.argument
    if not isinstance(expression, Column):
        return None
    match relation:
        case Scan():
            is_key = estimates.is_key(relation, expression.id)
        case Aggregation(keys=(key,)):
            is_key = key.id == expression.id
        case Project(items=items):
            source = next((item.expression for item in items if item.id == expression.id), None)
            return None if source is None else _different(source, relation.child, estimates)
        case Filter() | Sort() | Limit():
            return _different(expression, relation.child, estimates)
        case Join(kind="semi" | "anti"):
            return _different(expression, relation.left, estimates)
        case _:
            return None
    rows = estimates.rows(relation) if is_key else None
    return None if rows is None else max(1.0, float(rows))
