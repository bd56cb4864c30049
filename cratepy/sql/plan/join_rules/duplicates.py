"""Removes duplicates before a join if the DISTINCT, ``min`` or ``max`` above it would discard them anyway.

``SELECT DISTINCT a.name FROM a JOIN b USING (country)`` only asks whether ``b`` has the country, and so becomes a semi
join. ``SELECT a.id, max(b.t) … GROUP BY a.id`` needs one row of ``b`` for each country, with its greatest ``t``.

A join has *many pairs* if its keys leave far more pairs of rows than its inputs have rows. A *mixed* term of its
condition reads both sides, and is no equality. A side is *tested* if it only matters whether it has a partner.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.plan.expressions import TRUE, Aggregate, Column, Expression
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Item,
    Join,
    Project,
    Relation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    expressions_of,
    identity_items,
    map_expressions,
    output_ids,
    reference,
    substitute,
)
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.join_keys import is_partitionable
from cratepy.sql.plan.join_rules.conditions import RIGHT, Sides, are_key_types
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.sql.plan.rules.aggregates import DUPLICATE_INSENSITIVE


def drop_duplicates_early(groups: Relation, context: RuleContext) -> Relation | None:
    """Rewrite a join below an aggregation that ignores duplicates as a semi join, or as a join of groups."""
    if isinstance(groups, Join) and groups.kind in ("semi", "anti") and _multiplies_rows(groups.right, context):
        # A test for existence ignores duplicates too. Its new DISTINCT is rewritten in its turn.
        # The empty aggregation only wraps the join for ``_group_side``, which then puts a DISTINCT on its right side.
        tested = _group_side(Aggregation(groups, (), ()), RIGHT, context).child
        return None if tested is groups else tested
    if not isinstance(groups, Aggregation):
        return None
    if not all(_ignores_duplicates(item.expression) for item in groups.aggregates):
        return None
    join = _skip_renaming(groups.child)
    if not isinstance(join, Join) or not _multiplies_rows(join, context):
        return None
    if isinstance(groups.child, Project):
        # Remove the projection, which only renames, by using the join's own columns in the aggregation.
        columns = {item.id: item.expression for item in groups.child.items}
        groups = map_expressions(groups, lambda expression: substitute(expression, columns))
        assert isinstance(groups, Aggregation)
    used = column_ids(*expressions_of(groups))
    # If the aggregation reads only one side, the other one is only tested for a partner.
    if join.kind in ("inner", "cross"):
        for kept, tested in (children(join), children(join)[::-1]):
            if used <= output_ids(kept):
                return replace(groups, child=Join("semi", kept, tested, join.condition or TRUE))
    # Otherwise, the sides are grouped before they are joined.
    is_semi = join.kind in ("semi", "anti")
    groups_both = not is_semi and not Sides(join).classify(join.condition).mixed and context.has_many_pairs(join)
    grouped = groups = replace(groups, child=join)
    for index, side in enumerate(children(join)):
        if groups_both or _multiplies_rows(side, context):
            grouped = _group_side(grouped, index, context)
    return None if grouped is groups else grouped


def _ignores_duplicates(call: Expression) -> bool:
    return isinstance(call, Aggregate) and (call.is_distinct or call.function in DUPLICATE_INSENSITIVE)


def _skip_renaming(rows: Relation) -> Relation:
    is_plain = isinstance(rows, Project) and all(isinstance(item.expression, Column) for item in rows.items)
    return children(rows)[0] if is_plain else rows


def _multiplies_rows(rows: Relation, context: RuleContext) -> bool:
    """Return True for a tree of joins in which one has many pairs."""
    join = _skip_renaming(rows)
    if not isinstance(join, Join) or join.kind == ASOF or is_volatile(join.condition or TRUE):
        return False
    if join.kind not in ("semi", "anti") and context.has_many_pairs(join):
        return True
    return any(_multiplies_rows(side, context) for side in children(join))


def _group_side(groups: Aggregation, index: int, context: RuleContext) -> Aggregation:
    """Group one side of the join by the columns that are needed for more than their minimum and maximum."""
    sides = list(children(groups.child))
    needed = [*expressions_of(groups.child), *(key.expression for key in groups.keys)]
    early: list[Item] = []  # The aggregates below the join.
    late: list[Item] = []  # Those above it, such as the maximum of the early maxima.
    for item in groups.aggregates:
        match call := item.expression:
            case Aggregate("min" | "max", (Column() as value,), filter=None, order_by=()) if (
                value.id in output_ids(sides[index]) and value.type == call.type
            ):
                call = replace(call, arguments=(context.add_item(early, item.name, call),))
            case _:
                needed.append(call)
        late.append(Item(item.id, item.name, call))
    ids = column_ids(*needed)
    keys = [column for column in output_columns(sides[index]) if column.id in ids]
    if not keys or context.is_unique(sides[index], map(reference, keys)):
        return groups
    if not all(is_partitionable(key.type) and are_key_types(key.type, key.type) for key in keys):
        return groups  # A group would merge values that an expression can tell apart, such as 0.0 and -0.0.
    sides[index] = Aggregation(sides[index], identity_items(keys), tuple(early))
    return replace(groups, child=with_children(groups.child, sides), aggregates=tuple(late))
