"""Finds the rows that might equal some row of a subquery, if their NULLs were known. ``(a, b) NOT IN`` needs that.

Two rows might be equal if they agree wherever neither has a NULL. A row's *pattern* says which of its values are NULL.
Each row is repeated for the patterns that occur on the other side, and loses its own values in those places. What is
left can be compared by hashing. Real tables have few patterns, however many rows have NULLs.

Take ``(1, NULL)`` on the left and ``(1, 2)`` on the right. For the left row's pattern, the right row replaces its 2 by
a constant, and the left row does the same with its NULL. Both are then ``(1, 0)``, and a hash join finds the pair.

To *mark* the left rows is to give each a value that says whether it has a partner. ``terms`` sorts the join's condition
into ``keys`` (plain equalities), terms of only the ``left`` or the ``right`` side, and ``mixed`` ones.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.plan.expressions import Branch, Call, Case, Expression
from cratepy.model.plan.relations import Apply, Join, Project, Relation
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    disjunction,
    is_pass_through,
    not_distinct_from,
    output_ids,
    substitute,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.sql.plan.join_rules.conditions import Key, Sides, equal, is_null, keep_rows, make_filler, negate
from cratepy.sql.plan.join_rules.context import Marked, RuleContext, may_copy
from cratepy.types.data_types import BOOLEAN


def might_equal(first: Expression, second: Expression) -> Expression:
    return negate(Call("op_is_false", (equal(first, second),), BOOLEAN))


def mark_by_null_patterns(join: Join, context: RuleContext) -> Marked | None:
    """Mark the left rows that have a partner by keys, and by terms of the form ``(a = x) IS NOT FALSE``."""
    sides = Sides(join)
    terms = sides.classify(join.condition)
    loose: list[Key] = []  # The equalities that a NULL satisfies too.
    for term in terms.mixed:
        match term:
            case Call("op_not", (Call("op_is_false", (Call("op_=") as test,)),)) if key := sides.find_key(test):
                loose.append(key)
            case _:
                return None
    if not loose or join.condition is None or may_fail(join.condition):
        return None
    values = [key.left for key in loose + terms.keys]
    left = keep_rows(_find_source(join.left, column_ids(*values, *terms.left)), terms.left)
    right = keep_rows(join.right, terms.right)
    if not may_copy(left) or not may_copy(right):
        return None
    lefts, rights = [key.left for key in loose], [key.right for key in loose]
    # Each gives the distinct patterns of a side as rows, such as (false, true) for (1, NULL), and their columns.
    left_patterns, left_nulls = _list_patterns(left, lefts, context)
    right_patterns, right_nulls = _list_patterns(right, rights, context)
    tests = [key.as_term() for key in terms.keys]
    for first, second, first_is_null, second_is_null in zip(lefts, rights, left_nulls, right_nulls, strict=True):
        # Each row meets the repetition of its partner that was made for its own pattern.
        tests += [equal(is_null(first), first_is_null), equal(second_is_null, is_null(second))]
        tests.append(equal(_blank_out(first, second_is_null), _blank_out(second, first_is_null)))
    # The search reads a copy of the left rows, because the final join reads them too.
    asked, columns = context.copy(left)
    repeated = Join("cross", asked, right_patterns, None), Join("cross", right, left_patterns, None)
    matched = context.with_key_columns(Join("semi", *repeated, substitute(conjunction(tests), columns)), join)
    # The distinct values that have a partner are joined back to the left rows, which marks those.
    found, keys = context.select_distinct(matched, [substitute(value, columns) for value in values])
    condition = conjunction([*map(not_distinct_from, values, keys), *terms.left])
    return context.join_with_marker(Join("semi", join.left, found, condition))


def _find_source(rows: Relation, ids: frozenset[int]) -> Relation:
    """Return the rows below any earlier subqueries and marks that leave these columns as they are."""
    while True:
        match rows:
            case Apply(left=below) | Join(kind="left", left=below) if ids <= output_ids(below):
                rows = below
            case Project(below, items) if ids <= {item.id for item in items if is_pass_through(item)}:
                rows = below
            case _:
                return rows


def _list_patterns(
    rows: Relation, values: list[Expression], context: RuleContext
) -> tuple[Relation, Sequence[Expression]]:
    copied, columns = context.copy(rows)
    return context.select_distinct(copied, [is_null(substitute(value, columns)) for value in values])


def _blank_out(value: Expression, other_is_null: Expression) -> Expression:
    """Return the value, or a constant if it is NULL on either side."""
    return Case((Branch(disjunction([is_null(value), other_is_null]), make_filler(value.type)),), value, value.type)
