"""Estimates cardinalities and selectivities, mainly for join ordering.

:class:`cratepy.sql.plan.cost.estimates.Estimates` gives upper estimates that ignore filters. Here each predicate has a
selectivity. Values are assumed to be uniformly distributed and columns to be independent (Selinger and others, 1979);
without statistics a default selectivity is used. A wrong estimate costs time but never changes a result.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.model.plan.expressions import Column, Expression, SubqueryValue, conjuncts, strip_casts
from cratepy.model.plan.relations import (
    ASOF,
    NEAREST,
    Aggregation,
    Barrier,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    ScanColumn,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
)
from cratepy.model.plan.statistics import ColumnStatistics
from cratepy.model.plan.walk import column_ids, has_columns
from cratepy.plan_analysis.bounds import compute_bounds
from cratepy.plan_analysis.bucket_boundaries import find_time_bucket
from cratepy.plan_analysis.restrictions import (
    INEQUALITIES,
    AnyOf,
    Restriction,
    Term,
    analyze_conjuncts,
    required_parts,
    restrictions_of,
)
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.plan.cost.estimates import UNKNOWN, Estimates
from cratepy.sql.plan.join_keys import find_equi_join_keys
from cratepy.types.data_types import TypeKind

#: The default selectivity of an equality on a column that is not a key.
EQUALITY_SELECTIVITY: Final = 0.1
#: The default selectivity of any other filter or join predicate.
DEFAULT_SELECTIVITY: Final = 0.3
#: Min/max come from a sample and cached plans outlive new rows, so no range is assumed to be empty.
_RANGE_SELECTIVITY_MIN: Final = 0.001
#: The assumed length of an array that is known only when the statement runs.
_ARRAY_VALUES: Final = 10
SMALL_GROUP_ROWS: Final = 4
#: If one side of a join has this many times the keys of the other, the ranges of both are compared.
_LARGER_DOMAIN_FACTOR: Final = 2
_LOOKUP_SELECTIVITY_MAX: Final = 0.05


def estimate_cardinality(relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the number of rows that the relation returns after filters, at least 1.

    Return None if the table sizes are unknown. Filters below a LIMIT, a subquery or a recursion are ignored.
    """
    if estimates is UNKNOWN:
        return _estimate_operator(relation, estimates)  # All statements share it, so it must keep nothing.
    # Each operator of a plan asks for its own estimate, which needs those of all operators below it.
    if (known := estimates.cardinalities.get(id(relation))) is None:
        spend_steps(0)  # A cancelled compilation ends here.
        known = estimates.cardinalities[id(relation)] = relation, _estimate_operator(relation, estimates)
    return known[1]


def _estimate_operator(relation: Relation, estimates: Estimates) -> float | None:
    match relation:
        case Scan():
            rows = estimates.rows(relation)
            return (
                None if rows is None else max(1.0, rows * _selectivity(restrictions_of(relation), relation, estimates))
            )
        case Filter(child=child, predicate=condition):
            below = estimate_cardinality(child, estimates)
            return (
                None
                if below is None
                else max(1.0, below * _selectivity(analyze_conjuncts(condition), child, estimates))
            )
        case Project(child=child) | Sort(child=child) | Barrier(child=child) | WindowCalculation(child=child):
            return estimate_cardinality(child, estimates)
        case SetOperation(kind=kind, children=branches):
            sizes = [size for branch in branches if (size := estimate_cardinality(branch, estimates)) is not None]
            if len(sizes) < len(branches):
                return None
            return {"intersect": min(sizes), "except": sizes[0]}.get(kind, sum(sizes))
        case Join():
            return _estimate_join(relation, estimates)
        case Aggregation(child=child, keys=keys) if keys:
            below = estimate_cardinality(child, estimates)
            groups = math.prod(estimate_key_values(key.expression, child, estimates) or math.inf for key in keys)
            return None if below is None else min(below, groups)
        case _:
            rows = estimates.rows(relation)
            return None if rows is None else max(1.0, float(rows))


def has_small_groups(aggregation: Aggregation, estimates: Estimates, group_rows: float = SMALL_GROUP_ROWS) -> bool:
    """Return True if one group key alone has a distinct value for every ``group_rows`` rows, or more.

    Combinations of keys are not considered, because they may be correlated.
    """
    columns = (key.expression for key in aggregation.keys if isinstance(key.expression, Column))
    values = max((estimate_distinct(column, aggregation.child, estimates) or 0 for column in columns), default=0)
    rows = estimates.rows(aggregation.child)
    return rows is not None and values * group_rows >= rows


def is_lookup(scan: Scan, estimates: Estimates) -> bool:
    """Return True if the scan's filter asks for a few of the many values of a column, as that of a dashboard does.

    A search for words in a text index counts too. The answer does not depend on the values themselves, so it is the
    same for literals and for parameters.
    """
    if any(match.is_required and match.kind != NEAREST for match in scan.matches):
        return True
    return any(
        _selectivity(part, scan, estimates) <= _LOOKUP_SELECTIVITY_MAX
        for part in required_parts(restrictions_of(scan))
        if all(
            isinstance(alternative, Term) and alternative.is_equality
            for alternative in (part.parts if isinstance(part, AnyOf) else [part])
        )
    )


def _estimate_join(join: Join, estimates: Estimates) -> float | None:
    """Estimate the rows of a join from the cardinalities of its inputs and the selectivity of its condition."""
    left, right = estimate_cardinality(join.left, estimates), estimate_cardinality(join.right, estimates)
    if left is None or right is None:
        return None
    pairs = find_equi_join_keys(join)
    selectivities = [
        equi_join_selectivity([(left_key, join.left), (right_key, join.right)], estimates)
        for left_key, right_key in pairs
    ]
    rows = left * right * combine_selectivities(selectivities, children(join), estimates)
    rows *= DEFAULT_SELECTIVITY ** (len(conjuncts(join.condition)) - len(pairs))
    by_kind = {
        "semi": min(left, rows),
        "anti": max(left - rows, left * DEFAULT_SELECTIVITY),
        "left": max(left, rows),
        ASOF: left,
        "right": max(right, rows),
        "full": max(left, right, rows),
    }
    return max(1.0, by_kind.get(join.kind, rows))


def combine_selectivities(selectivities: Sequence[float], sides: Sequence[Relation], estimates: Estimates) -> float:
    """Combine the selectivities of several equalities between two relations.

    They usually form one composite key, which cannot have more distinct values than there are rows.
    """
    if len(selectivities) < 2:
        return math.prod(selectivities)
    return min(*selectivities, max(math.prod(selectivities), 1 / min(estimates.rows(side) or 1 for side in sides)))


def equi_join_selectivity(sides: Sequence[tuple[Expression, Relation]], estimates: Estimates) -> float:
    """Estimate the fraction of row pairs of two relations in which an expression of one equals an expression of the
    other.
    """
    keys = [values for side in sides if (values := estimate_distinct(*side, estimates)) is not None]
    if len(keys) == 2 and max(keys) > _LARGER_DOMAIN_FACTOR * min(keys):
        many, few = sides if keys[0] > keys[1] else reversed(sides)
        return 1 / max(min(keys), _count_keys_in_use(many, max(keys), few, estimates))
    if keys:
        return 1 / max(keys)
    # Most joins follow a key anyway. Assuming the smaller side's key gives more matches, which is the safer estimate.
    rows = [count for _, relation in sides if (count := estimates.rows(relation)) is not None]
    return EQUALITY_SELECTIVITY if len(rows) < len(sides) else 1 / max(1, min(rows))


def _count_keys_in_use(
    side: tuple[Expression, Relation], distinct: float, other: tuple[Expression, Relation], estimates: Estimates
) -> float:
    """Estimate the number of keys from which a join side's filter selects: all, or those in the other side's range.

    A calendar may have 200 years, of which the sales use five. A query that selects one year surely means one of those,
    and so finds a fifth of the sales. One that selects more days than five years have, such as all Mondays, does not.
    """
    span, used = _find_bounds(*side, estimates), _find_bounds(*other, estimates)
    origin = _find_source_column(*side)
    if span is None or used is None or origin is None or span[0] >= span[1]:
        return distinct
    in_use = distinct * (min(span[1], used[1]) - max(span[0], used[0])) / (span[1] - span[0])
    return in_use if (estimate_cardinality(origin[0], estimates) or math.inf) <= in_use else distinct


def _find_bounds(column: Expression, relation: Relation, estimates: Estimates) -> tuple[float, float] | None:
    """Return the least and the greatest value of a column of numbers or times, or None if they are unknown."""
    origin = _find_source_column(column, relation)
    known = None if origin is None else _statistics(*origin, estimates)
    return None if known is None else known.bounds


def _selectivity(restriction: Restriction, relation: Relation, estimates: Estimates) -> float:
    """Estimate the fraction of the relation's rows that satisfy a restriction."""
    selectivity = 1.0
    # Two bounds on one column are not independent: each removes its own end of the range.
    within: dict[frozenset[int], float] = {}
    # In "year IN (2025, 2026) AND year = 2026", only the narrowest condition on the column counts.
    listed: dict[frozenset[int], float] = {}
    for part in required_parts(restriction):
        if isinstance(part, AnyOf):
            selectivity *= min(1.0, sum(_selectivity(alternative, relation, estimates) for alternative in part.parts))
        elif part.is_equality and part.column is not None:
            column = frozenset([part.column.id])
            listed[column] = min(listed.get(column, 1.0), _term_selectivity(part, relation, estimates))
        elif (outside := _fraction_outside_range(part, relation, estimates)) is None:
            selectivity *= _term_selectivity(part, relation, estimates)
        else:
            within[column_ids(part.operand)] = within.get(column_ids(part.operand), 1.0) - outside
    for column, rest in within.items():
        listed[column] = min(listed.get(column, 1.0), max(rest, _RANGE_SELECTIVITY_MIN))
    return selectivity * math.prod(listed.values())


def _fraction_outside_range(term: Term, relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the fraction of rows that an inequality of a column and a number or time rejects.

    Return None for any other term, or if the column's minimum and maximum are unknown or equal.
    """
    if term.operator not in INEQUALITIES or term.column is None:
        return None
    bounds = _find_bounds(term.column, relation, estimates)
    if bounds is None or not bounds[0] < bounds[1]:
        return None
    domain = compute_bounds(term, (term.column.id,), None).domains.get(term.column.id)
    if domain is None or not isinstance(end := domain.high if domain.low is None else domain.low, int | float):
        return None
    least, most = bounds
    outside = most - end if domain.low is None else end - least
    return min(1.0, max(0.0, outside / (most - least + isinstance(end, int))))


def _term_selectivity(term: Term, relation: Relation, estimates: Estimates) -> float:
    """Estimate the selectivity of a term from its operator."""
    if not has_columns(term.condition):
        return 1.0  # It holds for all rows or for none, and only the first case takes time.
    if term.operator == "op_=":
        distinct = estimate_distinct(term.operand, relation, estimates)
        each = EQUALITY_SELECTIVITY if distinct is None else 1 / distinct
        passing = min(1.0, len(term.values) * each)
        if term.is_array:
            keys = estimates.key_counts.get(array.slot) if isinstance(array := term.values[0], SubqueryValue) else None
            passing = min(DEFAULT_SELECTIVITY, (keys or _ARRAY_VALUES) * each)
    else:
        passing = EQUALITY_SELECTIVITY if term.operator in ("op_like", "op_ilike") else DEFAULT_SELECTIVITY
    return max(EQUALITY_SELECTIVITY, 1 - passing) if term.is_negated else passing


def estimate_key_values(key: Expression, relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the distinct values of a group key, which for a time bucket follow from the range of its column."""
    if (origin := _find_source_column(key, relation)) is not None:
        listed = (
            len(part.values)
            for part in required_parts(restrictions_of(origin[0]))
            if isinstance(part, Term)
            and part.is_equality
            and not part.is_array
            and part.column
            and part.column.id == origin[1].id
        )
        if fewest := min(listed, default=0):  # "year IN (2025, 2026)" leaves two values.
            return fewest
    # The groups of fewer rows are merged on one node anyway, so their buckets are not worth fetching statistics.
    if (estimates.rows(relation) or 0) <= limits.GATHERED_GROUPS_MAX or (found := find_time_bucket(key)) is None:
        return estimate_distinct(key, relation, estimates)
    bucketing = found.bucketing
    if (bounds := _find_bounds(bucketing.column, relation, estimates)) is None:
        return None
    least, most = bounds
    return (most - least) / max(1, bucketing.width) + 1


def estimate_distinct(expression: Expression, relation: Relation, estimates: Estimates) -> float | None:
    """Estimate the distinct values of a column before any filter. Return None if that is unknown."""
    origin = _find_source_column(expression, relation)
    rows = None if origin is None else estimates.rows(origin[0])
    if origin is None or rows is None:
        return None
    if estimates.has_key(origin[0], {origin[1].id}):
        return max(1, rows)
    if origin[1].type.kind is TypeKind.NUMERIC:
        return None  # Blocks of decimals have neither a sketch nor a dictionary.
    known = _statistics(*origin, estimates)
    return None if known is None else max(1, min(rows, known.distinct))


def _statistics(scan: Scan, column: ScanColumn, estimates: Estimates) -> ColumnStatistics | None:
    """Return the statistics of a scanned column, or None if there are none."""
    return estimates.statistics(scan.table_uuid, column.source)


def _find_source_column(expression: Expression, relation: Relation) -> tuple[Scan, ScanColumn] | None:
    """Return the scan and the table column that an expression refers to, ignoring casts.

    The column is traced down through projections, group keys, filters, sorts, limits, windows and joins. Return None if
    it is computed or comes from any other operator.
    """
    expression = strip_casts(expression)
    if not isinstance(expression, Column):
        return None
    match relation:
        case Scan():
            return next(((relation, column) for column in relation.columns if column.id == expression.id), None)
        case Project(items=items) | Aggregation(keys=items):
            return next(
                (_find_source_column(item.expression, relation.child) for item in items if item.id == expression.id),
                None,
            )
        case Filter() | Sort() | Limit() | Join() | WindowCalculation():
            return next(
                filter(None, (_find_source_column(expression, child) for child in reversed(children(relation)))), None
            )
    return None
