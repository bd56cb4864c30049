"""Applies a LIMIT above a cross join to both of its sides first.

A pair whose left row has 100 rows before it comes after the 100 pairs of those rows with the same right row. The first
100 pairs therefore need only the first 100 rows of each side, each in the order of its own sort keys.
"""

from __future__ import annotations

from cratepy.model.plan.relations import Join, Limit, Project, Relation, Sort, children, with_children
from cratepy.model.plan.walk import map_keys, substitute
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.join_rules.conditions import Sides
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.sql.plan.rules.limits import max_input_rows


def limit_cross_join(limit: Relation, context: RuleContext) -> Relation | None:
    """Limit the sides of a cross join below a top-k, unless a sort key combines both."""
    if not isinstance(limit, Limit) or not isinstance(sort := limit.child, Sort):
        return None
    # ``above`` collects the operators over the join, which are put back on top of the new join at the end.
    above: list[Relation] = [limit, sort]
    join, keys = sort.child, sort.keys
    if isinstance(join, Project) and isinstance(join.child, Join):
        values = {item.id: item.expression for item in join.items}
        above.append(join)
        join, keys = join.child, map_keys(keys, lambda key: substitute(key, values))
    if not isinstance(join, Join) or join.kind != "cross" or (wanted := max_input_rows(limit)) is None:
        return None
    # For each sort key, the side that it reads: 0, 1, or None for both or neither. ``wanted`` is LIMIT plus OFFSET.
    owners = [Sides(join).find_side(key.expression) for key in keys]
    if None in owners or any(is_volatile(key.expression) for key in keys) or not context.has_many_pairs(join):
        return None
    if all(isinstance(side, Limit) and side.count == wanted for side in children(join)):
        return None  # This rule has been applied already.
    sides = []
    for index, side in enumerate(children(join)):
        of_side = tuple(key for key, owner in zip(keys, owners, strict=True) if owner == index)
        sides.append(Limit(Sort(side, of_side) if of_side else side, wanted))
    rows = with_children(join, sides)
    for operator in reversed(above):
        rows = with_children(operator, [rows])
    return rows
