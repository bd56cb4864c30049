"""Turns an aggregate subquery that is correlated by OR or by an array into a join, which can then be hashed.

``(SELECT count(*) FROM calls c WHERE p.id IN (c.caller, c.callee))`` becomes a left join of the numbered people with
their calls, which is grouped by that number.

An ``Apply`` evaluates the subquery ``right`` for each row of ``left``, the *outer* rows. To *pull up* its predicates is
to take out the conditions that read outer columns, which become the condition of the join.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.plan.expressions import Aggregate, Expression, conjuncts
from cratepy.model.plan.relations import Aggregation, Apply, Item, Join, Project, Relation, output_columns
from cratepy.model.plan.walk import column_ids, conjunction, output_ids, reference, substitute
from cratepy.plan_analysis.dependent_join import default_for_empty_group
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.sql.plan.decorrelation import is_joinable, localize_outer_columns, pull_up_predicates
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.sql.plan.join_rules.expansion import find_expansion


def join_aggregate_subquery(apply: Relation, context: RuleContext) -> Relation | None:
    """Rewrite such a subquery, unless its outer values repeat. The engine computes it only once for each of them."""
    # A subquery with a guard, as within CASE, must not fail for the rows whose value is not read.
    if not isinstance(apply, Apply) or apply.kind != "scalar" or apply.guard is not None:
        return None
    top, outer = apply.right, output_ids(apply.left)
    groups = top.child if isinstance(top, Project) else top
    if not isinstance(groups, Aggregation) or groups.keys or is_volatile_relation(top):
        return None
    if not is_joinable(groups, outer) or (pulled := pull_up_predicates(groups.child, outer)) is None:
        return None
    join = Join("left", apply.left, pulled.relation, conjunction(pulled.predicates))
    columns = list(map(reference, output_columns(apply.left)))
    named = column_ids(*pulled.predicates)
    # The rewrite helps only if ``expansion`` can then give the join keys to hash.
    if not find_expansion(join, context):
        return None
    if all(context.repeats(column, apply.left) for column in columns if column.id in named):
        return None

    # Each outer row becomes one group, which keeps that row's columns and aggregates its partners.
    numbered, number = context.number_rows(apply.left)
    pairs, is_matched = context.join_with_marker(replace(join, left=numbered))
    items: list[Item] = []
    results: dict[int, Expression] = {
        column.id: context.add_item(items, column.name, Aggregate("any_value", (column,), column.type))
        for column in columns
    }
    for item in groups.aggregates:
        call = localize_outer_columns(item.expression, outer)
        assert isinstance(call, Aggregate)
        # An outer row without a partner is padded with NULLs, which the aggregate must not count.
        call = replace(call, filter=conjunction([is_matched, *conjuncts(call.filter)]))
        results[item.id] = default_for_empty_group(context.add_item(items, item.name, call), call)
    value = top.items[0].expression if isinstance(top, Project) else reference(output_columns(top)[0])
    results[apply.id] = substitute(localize_outer_columns(value, outer), results)
    grouped = Aggregation(pairs, (Item(number.id, number.name, number),), tuple(items))
    return Project(grouped, tuple(Item(column.id, column.name, results[column.id]) for column in output_columns(apply)))
