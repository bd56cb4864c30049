"""Puts the subqueries of a clause below the operator that uses them, each with the condition under which it is needed.

An Apply computes its column before the expression that reads it, so CASE, ``coalesce``, AND and OR cannot skip it. The
conditions on the way from the expression's root to the column therefore become the Apply's ``guard``::

  CASE WHEN a THEN 0 WHEN b THEN (SELECT …) END      guard: a IS NOT TRUE AND b IS TRUE

Only a subquery that can raise an error gets a guard. A condition is left out if it is volatile or needs a column that
is computed later. The subquery is then evaluated for more rows, never for fewer.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from cratepy.model.plan.expressions import (
    BOUND_OPERAND,
    Aggregate,
    Call,
    Case,
    Column,
    Expression,
    Window,
    case_when,
    conjuncts,
    operands,
)
from cratepy.model.plan.relations import Apply, Filter, Item, Relation, Values
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    conjunction,
    disjunction,
    outer_columns,
    outer_references,
    output_ids,
    subexpressions,
    with_items,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.subquery_effects import subquery_may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.expression.expressions import OUTER_VALUE, PendingApply
from cratepy.types.data_types import BOOLEAN

#: The conditions that all hold where a part of an expression is evaluated, in the order in which they are tested.
_Path = tuple[Expression, ...]


def empty_row() -> Relation:
    """Return a relation with one row and no columns, which is the input of a SELECT without FROM."""
    return Values(rows=((),), columns=())


def with_applies(relation: Relation, applies: Sequence[PendingApply], users: Iterable[Expression]) -> Relation:
    """Add a column for the value of each subquery to the relation. ``users`` are all expressions that read them."""
    if not applies:
        return relation
    return _add_applies(relation, applies, _find_paths(applies, [(user, ()) for user in users]), ())


def filter_with_applies(relation: Relation, applies: Sequence[PendingApply], condition: Expression) -> Filter:
    """Return the rows for which a condition with these subqueries holds."""
    if not applies:
        return Filter(relation, condition)
    terms = conjuncts(condition)
    return Filter(
        _add_applies(relation, applies, _find_paths(applies, [(term, ()) for term in terms]), terms), condition
    )


def read_ids(apply: PendingApply) -> frozenset[int]:
    """Return the ids of the columns that a subquery and its operand refer to."""
    referenced = frozenset(outer_columns(apply.right))
    return referenced if apply.operand is None else referenced | column_ids(apply.operand)


def _add_applies(
    relation: Relation, applies: Sequence[PendingApply], paths: dict[int, list[_Path]], terms: Sequence[Expression]
) -> Relation:
    """Add the Apply operators. ``terms`` are the conjuncts of the filter above them, if there is one."""
    given = output_ids(relation)
    known = set(given)
    for apply in applies:
        guard = None
        if paths[apply.id] and (terms or all(paths[apply.id])) and _may_fail(apply):
            guard = _build_guard(apply, paths[apply.id], terms, given=given, known=known)
        known.add(apply.id)
        if apply.kind == OUTER_VALUE:
            assert apply.operand is not None
            value = apply.operand if guard is None else case_when(guard, apply.operand)
            relation = with_items(relation, [Item(apply.id, apply.name, value)])
            continue
        relation = Apply(
            kind=apply.kind,
            left=relation,
            right=apply.right,
            id=apply.id,
            name=apply.name,
            type=apply.type,
            operand=apply.operand,
            operator=apply.operator,
            guard=guard,
            origin=apply.origin,
        )
    return relation


def _may_fail(apply: PendingApply) -> bool:
    if apply.kind == OUTER_VALUE:
        return apply.operand is not None and may_fail(apply.operand)
    return subquery_may_fail(apply.kind, apply.right)


def _build_guard(
    apply: PendingApply, paths: list[_Path], terms: Sequence[Expression], *, given: Set[int], known: Set[int]
) -> Expression | None:
    """Return the condition that one of the paths is taken, over the ``known`` columns, or None for any row.

    Filter pushdown moves the filter's other ``terms`` below the Apply, so they are no reason for a guard. The exception
    is an uncorrelated subquery that follows another subquery, because it runs before any filter.
    """
    usable = [_keep_usable(path, known) for path in paths]
    before = _keep_usable([_test("op_is_true", term) for term in terms if column_ids(term) <= known], known)
    if all(usable):
        return conjunction([*before, disjunction([conjunction(path) for path in usable])])
    is_early = apply.kind != OUTER_VALUE and not outer_references(apply.right)
    return conjunction(before) if is_early and not column_ids(*before) <= given else None


def _keep_usable(path: Sequence[Expression], known: Set[int]) -> list[Expression]:
    """Drop the conditions that cannot be tested in advance, and the later ones that can raise without them."""
    kept: list[Expression] = []
    is_complete = True
    for condition in path:
        is_usable = (
            column_ids(condition) <= known
            and not is_volatile(condition)
            and not any(map(_is_computed_later, subexpressions(condition)))
            and (is_complete or not may_fail(condition))
        )
        is_complete &= is_usable
        kept += [condition] if is_usable else []
    return kept


def _is_computed_later(node: Expression) -> bool:
    return isinstance(node, Aggregate | Window) or (isinstance(node, Call) and node.function == BOUND_OPERAND)


def _find_paths(applies: Sequence[PendingApply], users: list[tuple[Expression, _Path]]) -> dict[int, list[_Path]]:
    """Return the paths to each use of each subquery, by the id of its column."""
    paths: dict[int, list[_Path]] = {apply.id: [] for apply in applies}

    def visit(pending: list[tuple[Expression, _Path]]) -> None:
        while pending:
            node, path = pending.pop()
            if isinstance(node, Column) and node.id in paths:
                paths[node.id].append(path)
            elif not column_ids(node).isdisjoint(paths):
                pending += _list_operands(node, path)

    visit(users)
    for apply in reversed(applies):  # A subquery can read the ones before it.
        apply_paths = paths[apply.id] or [()]
        for column_id in outer_columns(apply.right).keys() & paths.keys():
            paths[column_id] += apply_paths
        if apply.operand is not None:
            # ANY and ALL compute their operand for every row.
            visit([(apply.operand, path) for path in (apply_paths if apply.kind == OUTER_VALUE else [()])])
    return paths


def _list_operands(node: Expression, path: _Path) -> list[tuple[Expression, _Path]]:
    """Return the operands of an expression, each with the conditions under which it is evaluated."""
    found: list[tuple[Expression, _Path]] = []
    match node:
        case Case():
            for branch in node.branches:
                is_taken = _test("op_is_true", branch.condition)
                found += [(branch.condition, path), (branch.value, (*path, is_taken))]
                path = (*path, _test("op_not", is_taken))
            return [*found, (node.default, path)]
        case Call("if", (condition, value, *otherwise)):
            is_taken = _test("op_is_true", condition)
            found = [(condition, path), (value, (*path, is_taken))]
            return found + [(alternative, (*path, _test("op_not", is_taken))) for alternative in otherwise]
        case Call("coalesce" | "op_and" | "op_or" as function):
            for operand in operands(node, function):
                found.append((operand, path))
                decides = _test("op_is_false" if function == "op_and" else "op_is_true", operand)
                path = (*path, _test("op_isnull", operand) if function == "coalesce" else _test("op_not", decides))
            return found
        case Aggregate(filter=condition) if condition is not None:
            passed = (*path, _test("op_is_true", condition))
            return [(part, path if part is condition else passed) for part in child_expressions(node)]
        case _:
            return [(part, path) for part in child_expressions(node)]


def _test(function: str, operand: Expression) -> Call:
    return Call(function, (operand,), BOOLEAN)
