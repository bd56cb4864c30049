"""Estimates cardinalities and selectivities, mainly for join ordering.

:class:`cratepy.sql.plan.estimates.Estimates` gives upper estimates that ignore filters. Here each predicate has a
selectivity. Values are assumed to be uniformly distributed and columns to be independent (Selinger and others, 1979);
without statistics a default selectivity is used. A wrong estimate costs time but never changes a result.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from cratepy.model.expressions import Call, Cast, Column, Expression, InList, Literal, conjuncts, disjuncts
from cratepy.model.relations import (
    Aggregation,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    ScanColumn,
    Sort,
    children,
)
from cratepy.model.statistics import ColumnStatistics
from cratepy.sql.plan.estimates import Estimates
from cratepy.sql.plan.joining import equal_pairs
from cratepy.sql.plan.walk import columns_of

#: The default selectivity of an equality on a column that is not a key.
SHARE_OF_VALUE: Final = 0.1
#: The default selectivity of any other filter or join predicate.
SHARE_OF_CONDITION: Final = 0.3
#: Min/max come from a sample and cached plans outlive new rows, so no range is assumed to be empty.
_SHARE_OF_RANGE_MIN: Final = 0.001
_SMALL_GROUP_ROWS: Final = 4


def likely_rows(relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the relation's rows after filters, at least 1. Return None if the table sizes are unknown."""
    match relation:
        case Scan(filter=condition):
            rows = estimates.rows(relation)
            return None if rows is None else max(1.0, rows * _share(condition, relation, estimates))
        case Filter(child=child, predicate=condition):
            below = likely_rows(child, estimates)
            return None if below is None else max(1.0, below * _share(condition, child, estimates))
        case Project(child=child) | Sort(child=child):
            return likely_rows(child, estimates)
        case Join():
            return _joined(relation, estimates)
        case Aggregation(child=child, keys=keys) if keys:
            below = likely_rows(child, estimates)
            groups = math.prod(_different(key.expression, child, estimates) or math.inf for key in keys)
            return None if below is None else min(below, groups)
        case _:
            rows = estimates.rows(relation)
            return None if rows is None else max(1.0, float(rows))


def has_small_groups(aggregation: Aggregation, estimates: Estimates) -> bool:
    """Return True if one group key alone has nearly as many distinct values as there are rows.

    Combinations of keys are not considered, because they may be correlated.
    """
    columns = (key.expression for key in aggregation.keys if isinstance(key.expression, Column))
    values = max((_different(column, aggregation.child, estimates) or 0 for column in columns), default=0)
    rows = estimates.rows(aggregation.child)
    return rows is not None and values * _SMALL_GROUP_ROWS >= rows


def _joined(join: Join, estimates: Estimates) -> float | None:
    """Estimate the rows of a join from the cardinalities of its inputs and the selectivity of its condition."""
    left, right = likely_rows(join.left, estimates), likely_rows(join.right, estimates)
    if left is None or right is None:
        return None
    pairs = equal_pairs(join)
    shares = [share_of_equal([(one, join.left), (other, join.right)], estimates) for one, other in pairs]
    rows = left * right * share_of_all(shares, children(join), estimates)
    rows *= SHARE_OF_CONDITION ** (len(conjuncts(join.condition)) - len(pairs))
    by_kind = {
        "semi": min(left, rows),
        "anti": max(left - rows, left * SHARE_OF_CONDITION),
        "left": max(left, rows),
        "right": max(right, rows),
        "full": max(left, right, rows),
    }
    return max(1.0, by_kind.get(join.kind, rows))


def share_of_all(shares: Sequence[float], sides: Sequence[Relation], estimates: Estimates) -> float:
    """Combine the selectivities of several equalities between two relations.

    They usually form one composite key, which cannot have more distinct values than there are rows.
    """
    if len(shares) < 2:
        return math.prod(shares)
    return min(*shares, max(math.prod(shares), 1 / min(estimates.rows(side) or 1 for side in sides)))


def share_of_equal(sides: Sequence[tuple[Expression, Relation]], estimates: Estimates) -> float:
    """Estimate the fraction of row pairs of two relations in which an expression of one equals an expression of the
    other.
    """
    keys = [values for side in sides if (values := _different(*side, estimates)) is not None]
    if keys:
        return 1 / max(keys)
    # Most joins follow a key anyway. Assuming the smaller side's key gives more matches, which is the safer estimate.
    rows = [count for _, relation in sides if (count := estimates.rows(relation)) is not None]
    return SHARE_OF_VALUE if len(rows) < len(sides) else 1 / max(1, min(rows))


def _share(condition: Expression | None, relation: Relation, estimates: Estimates) -> float:
    """Estimate the fraction of the relation's rows that satisfy a condition."""
    share = 1.0
    # Two bounds on one column are not independent: each removes its own end of the range.
    within: dict[frozenset[int], float] = {}
    for part in conjuncts(condition):
        outside = _share_outside(part, relation, estimates)
        if outside is None:
            share *= _share_of_one(part, relation, estimates)
        else:
            within[columns_of(part)] = within.get(columns_of(part), 1.0) - outside
    return share * math.prod(max(rest, _SHARE_OF_RANGE_MIN) for rest in within.values())


def _share_outside(condition: Expression, relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the fraction of rows that a range comparison with a number or time rejects, or None without min/max."""
    match condition:
        case Call("op_<" | "op_<=" | "op_>" | "op_>=" as operator, (operand, Literal(int() | float() as value))):
            origin = _origin(operand, relation)
            known = None if origin is None else _statistics(*origin, estimates)
            if known is not None and known.bounds is not None and known.bounds[0] < known.bounds[1]:
                least, most = known.bounds
                below = min(1.0, max(0.0, (value - least) / (most - least)))
                return below if ">" in operator else 1 - below
    return None


def _share_of_one(condition: Expression, relation: Relation, estimates: Estimates) -> float:
    """Estimate the selectivity of a single conjunct from its operator."""
    match condition:
        case Call(function="op_or"):
            return min(1.0, sum(_share(part, relation, estimates) for part in disjuncts(condition)))
        case Call(function="op_=", arguments=(one, other)) if not (columns_of(one) and columns_of(other)):
            return _share_of_value(one if columns_of(one) else other, relation, estimates)
        case Call(function="op_<>", arguments=(operand, Literal())):
            return max(SHARE_OF_VALUE, 1 - _share_of_value(operand, relation, estimates))
        case Call(function="op_not", arguments=(negated,)):
            return max(SHARE_OF_VALUE, 1 - _share(negated, relation, estimates))
        case Call(function="op_like" | "op_ilike"):
            return SHARE_OF_VALUE
        case InList(operand=operand, items=items):
            return min(1.0, len(items) * _share_of_value(operand, relation, estimates))
        case _:
            return SHARE_OF_CONDITION


def _share_of_value(operand: Expression, relation: Relation, estimates: Estimates) -> float:
    """Estimate the fraction of rows in which the operand equals one given value."""
    different = _different(operand, relation, estimates)
    return SHARE_OF_VALUE if different is None else 1 / different


def _different(expression: Expression, relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the distinct values of a column before any filter. Return None if that is unknown."""
    origin = _origin(expression, relation)
    rows = None if origin is None else estimates.rows(origin[0])
    if origin is None or rows is None:
        return None
    if estimates.has_key(origin[0], {origin[1].id}):
        return max(1, rows)
    known = _statistics(*origin, estimates)
    return None if known is None else max(1, min(rows, known.distinct))


def _statistics(scan: Scan, column: ScanColumn, estimates: Estimates) -> ColumnStatistics | None:
    return estimates.statistics(scan.table_uuid, column.source)


def _origin(expression: Expression, relation: Relation) -> tuple[Scan, ScanColumn] | None:
    """Trace an expression back through casts and operators to the scan and table column that it comes from, or None."""
    while isinstance(expression, Cast):
        expression = expression.argument
    if not isinstance(expression, Column):
        return None
    match relation:
        case Scan():
            return next(((relation, column) for column in relation.columns if column.id == expression.id), None)
        case Project(items=items) | Aggregation(keys=items):
            return next((_origin(item.expression, relation.child) for item in items if item.id == expression.id), None)
        case Filter() | Sort() | Limit() | Join():
            return next(filter(None, (_origin(expression, child) for child in reversed(children(relation)))), None)
    return None
