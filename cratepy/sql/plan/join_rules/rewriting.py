"""Applies the join rules to an optimized tree, from the top down.

A rule returns None, or an operator with the same rows, which may have further columns. The rules run after reads by key
and lookups have been split off, so they see how small those inputs are and cannot hide a key from them.

Volatile conditions are left alone. A key within an OR is computed for all rows, so a join stays as it is if that key
can fail and another term might guard it. A rewrite that needs an input twice is skipped if that input is volatile, has
a LIMIT, or reads files or foreign tables.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cratepy.errors import StatementTooComplex
from cratepy.model.plan.relations import (
    ALL_ROWS,
    ASOF,
    Barrier,
    Filter,
    Join,
    Relation,
    SeriesEvaluation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import expressions_of, unused_ids, with_output
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, is_forced, take_path
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import count_steps_apart
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.join_rules.aggregate_subqueries import join_aggregate_subquery
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.sql.plan.join_rules.duplicates import drop_duplicates_early
from cratepy.sql.plan.join_rules.equi_joins import hash_alternatives, hash_null_matches
from cratepy.sql.plan.join_rules.existence import find_unmatched_rows, mark_subquery, reduce_semi_join
from cratepy.sql.plan.join_rules.products import limit_cross_join
from cratepy.sql.plan.join_rules.row_lists import join_row_list
from cratepy.sql.plan.optimizer import Step
from cratepy.sql.plan.rules.columns import prune_columns, remove_redundant_projects
from cratepy.sql.plan.subqueries import is_self_contained

#: The rewrites of one tree. Each adds a few operators, and the engine limits their nesting.
JOIN_REWRITES_MAX: Final = 24

JOIN_RULES: Final[tuple[Callable[[Relation, RuleContext], Relation | None], ...]] = (
    join_row_list,
    limit_cross_join,
    drop_duplicates_early,
    find_unmatched_rows,
    mark_subquery,
    join_aggregate_subquery,
    reduce_semi_join,
    hash_null_matches,
    hash_alternatives,
)


def rewrite_joins(relation: Relation, estimates: Estimates, paths: PlanningScope, steps: list[Step]) -> Relation:
    """Return the tree with its costly joins rewritten, and append each rewritten operator to ``steps``."""
    rewriter = _Rewriter(RuleContext(estimates, unused_ids(relation), is_forced=is_forced(paths)))
    with count_steps_apart(), suppress(StatementTooComplex):  # The plan is complete without these rules.
        rewritten = rewriter.rewrite(relation, ())
        # ``take_path`` records that the rules were used, and returns False if a setting has switched them off.
        if rewriter.steps and take_path(AccessPath.JOIN_RULES, paths):
            relation = remove_redundant_projects(prune_columns(rewritten))
            steps += rewriter.steps
    return relation


class _Rewriter:
    def __init__(self, context: RuleContext) -> None:
        self._context = context
        self.steps: list[Step] = []

    def rewrite(self, operator: Relation, above: tuple[Relation, ...]) -> Relation:
        """Rewrite an operator and then its inputs. ``above`` are the operators on the way to it from the top."""
        # A SeriesEvaluation is a PromQL query, whose inputs are left as they were planned.
        if isinstance(operator, SeriesEvaluation) or len(self.steps) >= JOIN_REWRITES_MAX:
            return operator
        is_asof_join = isinstance(operator, Join) and operator.kind == ASOF
        rules = () if is_asof_join else JOIN_RULES
        for rule in rules:
            if (changed := rule(operator, self._context)) is None:
                continue
            if any(map(is_volatile, expressions_of(operator))):
                break
            if children(operator) and not is_self_contained(operator):  # It reads columns of an outer query.
                break
            self.steps.append(Step(rule.__name__, changed))
            rows = with_output(self.rewrite(changed, above), output_columns(operator))
            # The engine would move a condition from above to rows that the original operator has kept from it.
            conditions = (term for step in above if isinstance(step, Filter | Join) for term in expressions_of(step))
            # A Barrier prevents that: it is a limit that is never reached, and no condition is moved below a limit.
            return Barrier(rows, ALL_ROWS) if any(map(may_fail, conditions)) else rows
        return with_children(operator, [self.rewrite(child, (*above, operator)) for child in children(operator)])
