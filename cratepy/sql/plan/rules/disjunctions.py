"""Derives separate predicates from an OR over several tables: the terms common to all branches, and one OR for each
table.

    (a.k = b.k AND a.x = 1 AND b.y = 2) OR (a.k = b.k AND a.x = 3 AND b.y = 4)

This gives the join key ``a.k = b.k``, and the filters ``a.x = 1 OR a.x = 3`` and ``b.y = 2 OR b.y = 4``, which can be
pushed into the scans. It is applied once, before the rules.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence

from cratepy import limits
from cratepy.model.plan.expressions import TRUE, Call, Expression, conjuncts, disjuncts
from cratepy.model.plan.relations import Filter, Join, Relation, Scan
from cratepy.model.plan.walk import column_ids, map_expressions, map_relations, operators, output_ids
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.types.data_types import BOOLEAN


def split_disjunctions(relation: Relation) -> Relation:
    """Factor the common terms out of each multi-table OR in filters and joins, and add the per-table filters it
    implies.
    """
    tables = [output_ids(operator) for operator in operators(relation) if isinstance(operator, Scan)]

    def split(predicate: Expression) -> Expression:
        written = conjuncts(predicate)
        parts = [part for condition in written for part in _factor_disjunction(condition, tables)]
        return predicate if parts == written else merge_predicates(parts) or TRUE

    if len(tables) < 2:
        return relation
    return map_relations(
        relation, lambda operator: map_expressions(operator, split) if isinstance(operator, Filter | Join) else operator
    )


def _factor_disjunction(condition: Expression, tables: Sequence[frozenset[int]]) -> list[Expression]:
    """Return conjuncts equivalent to an OR: its common terms, an implied filter per table, and the remaining OR.

    ``tables`` holds the column ids of each table. Return ``[condition]`` if it is not an OR, is too large, refers to
    only one table, may fail or is volatile.
    """
    branches, named = [conjuncts(branch) for branch in disjuncts(condition)], column_ids(condition)
    if len(branches) < 2 or sum(map(len, branches)) > limits.SPLIT_DISJUNCTION_PARTS_MAX:
        return [condition]
    if any(named <= table for table in tables) or may_fail(condition) or is_volatile(condition):
        return [condition]
    common = [part for part in branches[0] if all(part in branch for branch in branches)]
    branches = [[part for part in branch if part not in common] for branch in branches]
    by_table = [
        [[part for part in branch if set() < column_ids(part) <= table] for branch in branches] for table in tables
    ]
    return [*common, *(_build_disjunction(of_table) for of_table in (*by_table, branches) if all(of_table))]


def _build_disjunction(branches: Sequence[Sequence[Expression]]) -> Expression:
    """Build the OR of the branches, each of which is the AND of its terms."""
    whole = [merge_predicates(branch) or TRUE for branch in branches]
    return functools.reduce(lambda left, right: Call("op_or", (left, right), BOOLEAN), whole)
