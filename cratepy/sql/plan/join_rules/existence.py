"""Rewrites the operators that only ask whether a row has a partner, so that they do not visit all its partners.

Those are semi and anti joins, EXISTS, ANY and ALL as values, and ``LEFT JOIN … WHERE b.id IS NULL``. A *mark* is the
answer to that question as a value of each left row.

For example, ``WHERE EXISTS (SELECT FROM b WHERE b.k = a.k AND b.t > a.t)`` is answered from one row of ``b`` for each
``k``, which has the greatest ``t`` (``extremes``). ``mark_matches`` tries that and the other methods in turn.

The subquery is not always grouped. If the outer rows are few or unique, the join is linear anyway, and the groups would
need memory for every key of a large table.

An ``Apply`` evaluates the subquery ``right`` for each row of ``left``. Its ``operand`` is the ``x`` of ``x < ANY (…)``,
and None for EXISTS. Its ``guard`` is true for the rows whose result is read, as within CASE, and the subquery must not
fail for the others. With ``fears_skew``, a join counts as costly as soon as its key repeats on both sides.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import FALSE, TRUE, Branch, Call, Case, Expression, Literal, conjuncts
from cratepy.model.plan.relations import (
    ALL_ROWS,
    Apply,
    Barrier,
    Filter,
    Item,
    Join,
    Project,
    Relation,
    Scan,
    output_columns,
)
from cratepy.model.plan.walk import conjunction, disjunction, output_ids, reference, substitute, with_items
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.decorrelation import (
    is_joinable,
    localize_outer_columns,
    pull_up_predicates,
    simplify_for_existence,
)
from cratepy.sql.plan.join_rules.conditions import Sides, is_null, keep_rows, list_alternatives, negate
from cratepy.sql.plan.join_rules.context import Marked, RuleContext, may_copy
from cratepy.sql.plan.join_rules.equi_joins import mark_by_expansion
from cratepy.sql.plan.join_rules.extremes import reduce_right_side
from cratepy.sql.plan.join_rules.null_patterns import mark_by_null_patterns
from cratepy.sql.plan.rules.filters import rejects_nulls
from cratepy.types.data_types import BOOLEAN

#: An OR with up to this many branches gets a join for each of them.
MARKED_BRANCHES_MAX: Final = 4
#: ``x < ALL (…)`` is ``NOT x >= ANY (…)``.
_OPPOSITES: Final = {
    "op_=": "op_<>",
    "op_<>": "op_=",
    "op_<": "op_>=",
    "op_<=": "op_>",
    "op_>": "op_<=",
    "op_>=": "op_<",
}


def reduce_semi_join(join: Relation, context: RuleContext) -> Relation | None:
    """Rewrite a semi or anti join so that each left row meets few right rows."""
    if not isinstance(join, Join) or join.kind not in ("semi", "anti"):
        return None
    if not context.has_many_pairs(join, fears_skew=True):
        return None
    if (reduced := reduce_right_side(join, context)) is not None:
        return None if reduced is join else reduced
    if (marked := mark_matches(join, context)) is None:
        return None
    return Filter(marked.rows, marked.is_matched if join.kind == "semi" else negate(marked.is_matched))


def mark_subquery(apply: Relation, context: RuleContext) -> Relation | None:
    """Compute a correlated EXISTS, ANY or ALL from marks. ALL is true unless the opposite holds for ANY."""
    if not isinstance(apply, Apply) or (apply.kind != "exists" and apply.operator not in _OPPOSITES):
        return None
    # ``operands`` becomes the two values that ANY or ALL compares: the outer one, and that of the subquery.
    rows, outer = apply.right, output_ids(apply.left)
    if apply.operand is None:
        rows, operands = simplify_for_existence(rows), []
    elif isinstance(rows, Project) and not is_volatile(computed := rows.items[0].expression):
        rows, operands = rows.child, [apply.operand, localize_outer_columns(computed, outer)]
    else:
        operands = [apply.operand, reference(output_columns(rows)[0])]
    # The subquery's conditions on outer columns are pulled out of it, and become the condition of a join.
    if not is_joinable(rows, outer) or (pulled := pull_up_predicates(rows, outer)) is None:
        return None
    terms = list(pulled.predicates)
    if apply.guard is not None:
        keys = Sides(Join("semi", apply.left, pulled.relation, None)).classify(conjunction(terms)).keys
        # A join computes its keys for all rows, so the guard could not keep them from failing.
        if any(map(may_fail, [apply.guard, *operands, *(key.as_term() for key in keys)])):
            return None
        terms.insert(0, apply.guard)
    join = Join("semi", apply.left, pulled.relation, conjunction(terms))
    if not context.has_many_pairs(join, fears_skew=True):
        return None
    if apply.operand is None:
        marked = mark_matches(join, context)
    else:
        operator = str(apply.operator) if apply.kind == "any" else _OPPOSITES[str(apply.operator)]
        if operator == "op_=" and any(map(may_fail, operands)):
            return None  # They would become keys, which are computed for all rows.
        # If no comparison is true, ANY is NULL if one of them has a NULL operand, and otherwise false.
        is_unknown = disjunction([is_null(part) for value in operands for part in _list_null_causes(value)])
        marked = mark_any(join, [Call(operator, tuple(operands), BOOLEAN)], [is_unknown], context)
    if marked is None:
        return None
    value = negate(marked.is_matched) if apply.kind == "all" else marked.is_matched
    return with_items(marked.rows, [Item(apply.id, apply.name, value)])


def _list_null_causes(value: Expression) -> list[Expression]:
    """Return values of which one is NULL exactly if this one is. Those of ``a * b`` cannot fail, as it can."""
    if isinstance(value, Call) and value.function in ("op_+", "op_-", "op_*"):
        return [cause for argument in value.arguments for cause in _list_null_causes(argument)]
    return [value]


def find_unmatched_rows(relation: Relation, context: RuleContext) -> Relation | None:
    """Rewrite an outer join whose filter asks for a NULL on the padded side, without forming the other pairs."""
    if not isinstance(relation, Filter) or not isinstance(join := relation.child, Join):
        return None
    if join.kind not in ("left", "right") or join.condition is None or is_volatile(join.condition):
        return None
    kept, padded = (join.left, join.right) if join.kind == "left" else (join.right, join.left)
    terms, anti = conjuncts(relation.predicate), Join("anti", kept, padded, join.condition)
    tested = next((column for column in map(reference, output_columns(padded)) if is_null(column) in terms), None)
    if tested is None or not context.has_many_pairs(anti, fears_skew=True):
        return None
    others = [term for term in terms if term != is_null(tested)]
    is_primary_key = isinstance(padded, Scan) and context.is_unique(padded, [tested])
    if is_primary_key or rejects_nulls(join.condition, frozenset({tested.id})):
        nulls = [Item(column.id, column.name, Literal(None, column.type)) for column in output_columns(padded)]
        # Only padded rows have that NULL. The barrier keeps a term that can fail away from the rows with a partner.
        unmatched = Barrier(anti, ALL_ROWS) if any(map(may_fail, others)) else anti
        return keep_rows(with_items(unmatched, nulls), others)
    # The filter also keeps the pairs in which the column is NULL by itself.
    if not may_copy(padded) or (marked := mark_matches(_read_right_again(anti, context), context)) is None:
        return None
    # Join only the partners that have the NULL. Keep those pairs, and the rows that have no partner at all.
    pairs = context.join_with_marker(Join("left", marked.rows, Filter(padded, is_null(tested)), join.condition))
    return keep_rows(pairs.rows, [disjunction([pairs.is_matched, negate(marked.is_matched)]), *others])


def mark_any(
    join: Join, if_true: list[Expression], if_unknown: list[Expression], context: RuleContext
) -> Marked | None:
    """Mark a row as true if a partner passes the first terms, else as NULL if one passes the second, else as false."""
    if not may_copy(join.right):
        return None
    common = conjuncts(join.condition)
    if (found := mark_matches(replace(join, condition=conjunction(common + if_true)), context)) is None:
        return None
    second = Join("semi", found.rows, join.right, conjunction(common + if_unknown))
    if (unknown := mark_matches(_read_right_again(second, context), context)) is None:
        return None
    cases = Branch(found.is_matched, TRUE), Branch(unknown.is_matched, Literal(None, BOOLEAN))
    return Marked(unknown.rows, Case(cases, FALSE, BOOLEAN))


def mark_matches(join: Join, context: RuleContext) -> Marked | None:
    """Mark the left rows of a semi or anti join that have a partner. Return None if that needs all pairs."""
    if (reduced := reduce_right_side(join, context)) is not None:
        return context.join_with_marker(reduced)
    return mark_by_null_patterns(join, context) or _mark_branches(join, context) or mark_by_expansion(join, context)


def _mark_branches(join: Join, context: RuleContext) -> Marked | None:
    """Mark each branch of an OR by a join of its own, as for ``b.t > a.t OR (b.t = a.t AND b.id > a.id)``."""
    mixed = Sides(join).classify(join.condition).mixed
    term = next((term for term in mixed if 1 < len(list_alternatives(term)) <= MARKED_BRANCHES_MAX), None)
    if term is None or may_fail(term) or not may_copy(join.right) or not context.has_many_pairs(join):
        return None
    rows, marks = join.left, []
    for branch in list_alternatives(term):
        condition = conjunction([branch if other is term else other for other in conjuncts(join.condition)])
        reduced = reduce_right_side(_read_right_again(Join("semi", rows, join.right, condition), context), context)
        if reduced is None:
            return None
        rows, mark = context.join_with_marker(reduced)
        marks.append(mark)
    return Marked(rows, disjunction(marks))


def _read_right_again(join: Join, context: RuleContext) -> Join:
    """Return the join with a copy of its right side, so that one plan can have both."""
    right, columns = context.copy(join.right)
    return Join(join.kind, join.left, right, substitute(join.condition or TRUE, columns))
