"""Lets a query with a locking clause refer to the tables on the left of the LATERAL subquery that it is in.

Such a query locks rows for each row of those tables, as in this claim of one job of each queue::

    SELECT j.id FROM queues q, LATERAL (SELECT id FROM jobs WHERE queue = q.id LIMIT 1 FOR UPDATE SKIP LOCKED) j

Like any locking query, it is materialized before its statement runs. It then runs once for each distinct *outer value*,
here each ``q.id``, which it gets as a parameter and returns with its rows. What remains in its place is an ordinary
LATERAL subquery, ``SELECT id FROM locked WHERE locked.outer IS NOT DISTINCT FROM q.id``.

The query for the outer values starts as ``SELECT q.id``. Each enclosing LATERAL join adds its left side to it, until it
refers to no outer query.

An `AnalyzedLocking` has the query for the ``candidates`` to lock, the ``recheck`` of a row that has changed meanwhile,
and the ``bounds``, which compute LIMIT and OFFSET. ``context.lockings`` and ``context.materialized`` have it and its
relation under one number. A relation is *self-contained* if it refers to no outer query.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.model.plan.expressions import Call, Expression, OuterColumn, Parameter
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Join,
    MaterializedScan,
    OutputColumn,
    Project,
    Relation,
    output_columns,
)
from cratepy.model.plan.row_locks import locate_outer_value
from cratepy.model.plan.walk import (
    bind_outer_columns,
    conjunction,
    identity_items,
    map_all_expressions,
    operators,
    outer_columns,
    outer_references,
    output_ids,
    reference,
    substitute,
)
from cratepy.plan_analysis.dependent_join import sign_items
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.applies import empty_row
from cratepy.sql.analyze.query.lateral_joins import build_lateral_join, keep_asked_rows
from cratepy.sql.analyze.query.materialization import evaluate_once
from cratepy.sql.analyzed_statements import AnalyzedLocking
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BOOLEAN


def list_outer_values(context: Context, *relations: Relation) -> tuple[Item, ...]:
    """Return the outer columns that the trees read, and then what tells equal ones apart, such as -0.0 and 0.0."""
    found: dict[int, OuterColumn] = {}
    for relation in relations:
        ids = outer_references(relation)
        found |= {column.id: column for column in outer_columns(relation).values() if column.id in ids}
    columns = [OutputColumn(column.id, column.name, column.type) for column in found.values()]
    # The iterator is an endless supply of new column ids.
    signs = [substitute(sign.expression, found) for sign in sign_items(columns, iter(context.next_id, 0))]
    return tuple(Item(context.next_id(), "outer", value) for value in (*found.values(), *signs))


def use_parameters(relation: Relation, values: Sequence[Item]) -> Relation:
    """Replace the outer columns among the values with the parameters in which each run of the query gets them."""
    parameters = {
        value.expression.id: Parameter(locate_outer_value(position), value.expression.type)
        for position, value in enumerate(values)
        if isinstance(value.expression, OuterColumn)
    }
    return map_all_expressions(relation, lambda expression: bind_outer_columns(expression, parameters))


def run_for_outer_values(locking: AnalyzedLocking, values: tuple[Item, ...]) -> AnalyzedLocking:
    """Return the locking with parameters for its outer columns, and with the beginning of the query for them."""
    bounds = locking.bounds and use_parameters(locking.bounds, values)
    assert bounds is None or isinstance(bounds, Project)
    return replace(
        locking,
        candidates=use_parameters(locking.candidates, values),
        recheck=use_parameters(locking.recheck, values),
        bounds=bounds,
        outer_values=Project(empty_row(), values),
    )


def keep_rows_of_outer_row(rows: Relation, values: Sequence[Item]) -> Relation:
    """Filter the locked rows by their last columns, which have the outer values, and drop those columns."""
    if not values:
        return rows
    columns = output_columns(rows)
    width = len(columns) - len(values)
    equalities: list[Expression] = [
        Call("op_is_not_distinct_from", (reference(column), value.expression), BOOLEAN)
        for column, value in zip(columns[width:], values, strict=True)
    ]
    return Project(Filter(rows, conjunction(equalities)), identity_items(columns[:width]))


def supply_outer_values(context: Context, join: Join) -> Join:
    """Give the left side of a LATERAL join to the locking queries on its right that refer to it.

    The returned join has a left side that gives the same rows each time that it is read.
    """
    for number in sorted(_find_materialized(context, join.right) & context.lockings.keys()):
        locking = context.lockings[number]
        if (values := locking.outer_values) is None or not (outer := outer_references(values) & output_ids(join.left)):
            continue
        join = replace(join, left=evaluate_once(context, join.left, "LATERAL"))
        # Apply the outer WHERE first, so that no rows are locked for outer rows that it rejects.
        left = keep_asked_rows(join.left, context.where_condition, may_refer_to_outer=True)
        joined = build_lateral_join(context, Join("cross", left, values, None), outer)
        values = Project(joined, identity_items(output_columns(values)))
        if is_self_contained(values):
            # The query is complete. Grouping by all its columns leaves the distinct outer values.
            values = Aggregation(values, identity_items(output_columns(values)), ())
            # The planner learns from this which other materialized relations have to be computed first.
            context.materialized[number] = Join("cross", context.materialized[number], values, None)
        context.lockings[number] = replace(locking, outer_values=values)
    return join


def _find_materialized(context: Context, relation: Relation) -> set[int]:
    """Return the numbers of the materialized relations that a tree reads, directly or through others."""
    numbers: set[int] = set()
    pending = [relation]
    while pending:
        found = {step.number for step in operators(pending.pop()) if isinstance(step, MaterializedScan)} - numbers
        numbers |= found
        pending += [context.materialized[number] for number in found]
    return numbers


def check_outer_values(context: Context) -> None:
    """Raise UnsupportedFeature if a locking query has an outer column that no LATERAL join supplies."""
    for locking in context.lockings.values():
        if locking.outer_values is not None and not is_self_contained(locking.outer_values):
            raise UnsupportedFeature(
                f"{locking.name} is not supported in a subquery of an expression that refers to an outer query. "
                "Make it a LATERAL subquery in FROM"
            )
