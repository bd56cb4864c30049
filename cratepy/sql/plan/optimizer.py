"""The logical optimizer, which applies rewrite rules until nothing changes.

A rule is a pure function from a relation to one with the same rows and output columns; the columns are asserted after
each rule. The rules run in the order of :data:`RULES` and are repeated while any of them changes something, at most
``OPTIMIZER_PASSES_MAX`` times. Stopping early makes a plan slower, not wrong. Every change is recorded for EXPLAIN
VERBOSE, under the name of the rule's function.

Constant folding and subquery rewriting run once, before the rules: the first needs the functions' implementations, and
the second turns one relation into several.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial, update_wrapper
from typing import Final

from cratepy.model.plan.relations import Relation, SetOperation, output_columns
from cratepy.model.plan.walk import balance_chains, map_all_expressions, operators, unused_ids
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, run_path
from cratepy.plan_analysis.time_bounds import round_time_bounds
from cratepy.sql.plan.cost.estimates import UNKNOWN, Estimates
from cratepy.sql.plan.order_readers import make_orders_explicit
from cratepy.sql.plan.rules.aggregates import group_distinct_unions, share_sums, split_distinct_aggregates
from cratepy.sql.plan.rules.barriers import drop_needless_barriers, has_barrier
from cratepy.sql.plan.rules.columns import merge_projects, prune_columns, remove_redundant_projects
from cratepy.sql.plan.rules.constants import Fold, count_rows, fold_conditions, fold_constants, simplify_booleans
from cratepy.sql.plan.rules.disjunctions import split_disjunctions
from cratepy.sql.plan.rules.filters import drop_constant_filters, narrow_outer_joins, push_filters_down
from cratepy.sql.plan.rules.group_keys import drop_dependent_keys
from cratepy.sql.plan.rules.join_order import order_joins
from cratepy.sql.plan.rules.limits import push_limits_down, push_sorts_down
from cratepy.sql.plan.rules.matches import require_matches, take_best_matches
from cratepy.sql.plan.rules.outer_joins import postpone_left_joins
from cratepy.sql.plan.rules.search_queries import inline_search_queries
from cratepy.sql.plan.rules.subcolumns import take_leaves
from cratepy.sql.plan.subqueries import Subqueries, Subquery, rewrite_subqueries
from cratepy.sql.plan.subquery_placement import place_subqueries
from cratepy.sql.plan.volatile_operands import isolate_volatile_operands
from cratepy.support.records import dataclass

#: Optimizer rules are applied until nothing changes, or for this many passes.
OPTIMIZER_PASSES_MAX: Final = 10

Rule = Callable[[Relation], Relation]

RULES: Final[tuple[Rule, ...]] = (
    simplify_booleans,
    count_rows,
    group_distinct_unions,
    # Merge projections first, so that filters, limits and aggregations are next to the operators they can move into.
    merge_projects,
    push_filters_down,
    drop_needless_barriers,
    # After filter pushdown, so that the filters are directly above the joins that they affect.
    narrow_outer_joins,
    order_joins,
    postpone_left_joins,
    drop_constant_filters,
    require_matches,
    drop_dependent_keys,
    split_distinct_aggregates,
    share_sums,
    # Before the limits, because a top-k is recognized by a sort directly below the limit.
    push_sorts_down,
    push_limits_down,
    take_best_matches,
    # After filter pushdown, and before pruning removes the object columns that this makes unnecessary.
    take_leaves,
    prune_columns,
    remove_redundant_projects,
)

#: The rules that are the entry point of an access path, and are skipped if it is closed.
_PATHS: Final[dict[Rule, AccessPath]] = {
    require_matches: AccessPath.TEXT_INDEX,
    take_best_matches: AccessPath.LEADING_ROWS,
    take_leaves: AccessPath.OBJECT_PARTS,
}


@dataclass(frozen=True, slots=True)
class Step:
    """The name of a rule and the tree after it made a change."""

    rule: str
    relation: Relation


@dataclass(frozen=True, slots=True)
class Optimized:
    """An optimized tree, the subqueries that run before it (in order), and the rewrites that produced it."""

    relation: Relation
    subqueries: tuple[Subquery, ...]
    steps: tuple[Step, ...]


def optimize(
    relation: Relation,
    fold: Fold,
    paths: PlanningScope | None = None,
    estimates: Estimates = UNKNOWN,
    *,
    has_positions: bool = True,
    first_slot: int = 0,
) -> Optimized:
    """Fold constants, rewrite subqueries and apply the rules, to prepare a relation for distribution.

    ``has_positions`` is as in ``OrderColumns``, and ``first_slot`` as in ``Subqueries``.
    Raises the CrateError of a constant expression that cannot be evaluated.
    """
    paths = paths or PlanningScope()
    bound: dict[Rule, Rule] = {rule: _as_path(rule, paths) for rule in _PATHS}
    for by_size in (order_joins, postpone_left_joins):
        bound[by_size] = update_wrapper(partial(by_size, estimates=estimates), by_size)
    rules = [bound.get(rule, rule) for rule in RULES]
    if not has_barrier(relation):
        rules.remove(drop_needless_barriers)
    if any(isinstance(operator, SetOperation) for operator in operators(relation)):
        folding = update_wrapper(partial(fold_conditions, fold=fold), fold_conditions)
        rules.insert(rules.index(push_filters_down) + 1, folding)
    steps: list[Step] = []
    # A cast of a column to microseconds can fail, which would keep its condition above a join.
    relation = map_all_expressions(relation, lambda expression: round_time_bounds(balance_chains(expression)))
    current = _record_step(relation, fold_constants(relation, fold), "fold_constants", steps)
    ordered = make_orders_explicit(current, has_positions=has_positions)
    current = _record_step(current, ordered, "make_orders_explicit", steps)
    current = _record_step(current, split_disjunctions(current), "split_disjunctions", steps)
    current = _record_step(current, inline_search_queries(current), "inline_search_queries", steps)
    subqueries = Subqueries(unused_ids(current).__next__, first_slot=first_slot)
    isolate = partial(isolate_volatile_operands, new_id=subqueries.new_id, precompute=subqueries.precompute)
    current = _record_step(current, place_subqueries(current), "place_subqueries", steps)
    current = _record_step(current, isolate(current), "isolate_volatile_operands", steps)
    rewritten = _record_step(current, rewrite_subqueries(current, subqueries), "rewrite_subqueries", steps)
    if rewritten is not current:  # The new joins can have volatile keys too.
        current = _record_step(rewritten, isolate(rewritten), "isolate_volatile_operands", steps)
    current = apply_rules(current, steps, rules)
    optimized = [replace(s, relation=apply_rules(isolate(s.relation), [], rules)) for s in subqueries.found]
    return Optimized(current, tuple(optimized), tuple(steps))


def _as_path(rule: Rule, paths: PlanningScope) -> Rule:
    """Return a rule that runs as its access path, which is taken if the rule changes the tree."""

    def change(relation: Relation) -> Relation | None:
        return None if (changed := rule(relation)) is relation or changed == relation else changed

    def run(relation: Relation) -> Relation:
        return run_path(_PATHS[rule], paths, change, relation) or relation

    run.__name__ = rule.__name__
    return run


def apply_rules(relation: Relation, steps: list[Step], rules: Sequence[Rule] = RULES) -> Relation:
    """Apply the rules in turn until none changes the tree, and append each change to ``steps``.

    After ``OPTIMIZER_PASSES_MAX`` passes the tree is returned as it is.
    """
    unchanged_by = 0
    for rule in itertools.islice(itertools.cycle(rules), OPTIMIZER_PASSES_MAX * len(rules)):
        before = relation
        relation = _record_step(before, rule(before), rule.__name__, steps)
        unchanged_by = unchanged_by + 1 if relation is before else 0
        if unchanged_by == len(rules):
            break
    return relation


def _record_step(before: Relation, after: Relation, rule: str, steps: list[Step]) -> Relation:
    """Return the result of a rule and record it in ``steps``, or return ``before`` itself if nothing changed."""
    if after is before or after == before:
        return before
    assert output_columns(after) == output_columns(before), f"{rule} changed the output columns"
    steps.append(Step(rule, after))
    return after
