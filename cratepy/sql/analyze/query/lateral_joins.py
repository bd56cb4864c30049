"""Turns a join with a LATERAL subquery, which refers to the tables on its left, into ordinary joins.

The subquery is never run once per row. The first of these rewrites that applies is used:

- A SELECT without FROM becomes a projection.
- If only its filters refer to the left side, they become the join condition (``sql.plan.decorrelation``).
- The same holds if its select list can raise an error, which is then computed above the join.
- Otherwise it is computed for all distinct values of the left side at once, and joined on those values
  (``plan_analysis.dependent_join``). ``WHERE key = left.key ORDER BY … LIMIT n`` thus becomes a window function by key.

For example, ``a, LATERAL (SELECT * FROM b WHERE b.x = a.x) s`` becomes ``a JOIN b ON b.x = a.x``. Start at
``build_lateral_join``.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence, Set
from dataclasses import replace

from cratepy import limits
from cratepy.errors import SQLParseError, StatementTooComplex, UnsupportedFeature
from cratepy.model.plan.expressions import (
    TRUE,
    Call,
    Column,
    Expression,
    OuterColumn,
    SortKey,
    Window,
    case_when,
    conjuncts,
)
from cratepy.model.plan.relations import (
    ASOF,
    Filter,
    Item,
    Join,
    Project,
    Relation,
    Sort,
    Values,
    WindowCalculation,
    output_columns,
    with_children,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    has_outer_recursion,
    identity_items,
    item_reference,
    map_items,
    map_keys,
    operators,
    outer_column_ids,
    outer_references,
    output_ids,
    reference,
    substitute,
    transform,
    with_items,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.dependent_join import DependentJoinPushdown, sign_items
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.plan_analysis.row_order import OrderColumns, OrderedRows
from cratepy.plan_analysis.subquery_effects import fails_by_outer_row, varies_by_outer_row
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import PendingApply
from cratepy.sql.analyze.query.applies import filter_with_applies
from cratepy.sql.analyze.query.materialization import evaluate_once
from cratepy.sql.parse import tree
from cratepy.sql.plan.decorrelation import is_joinable, localize_outer_columns, pull_up_predicates
from cratepy.sql.plan.order_readers import order_inputs
from cratepy.sql.plan.rules.filters import rejects_nulls
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BIGINT, BOOLEAN


def find_lateral_columns(table: tree.TableNode, left: Relation, right: Relation) -> frozenset[int]:
    """Return the ids of the columns of ``left`` that ``right``, the relation of the FROM item ``table``, refers to."""
    return outer_references(right) & output_ids(left) if _may_be_lateral(table) else frozenset()


def _may_be_lateral(table: tree.TableNode) -> bool:
    """Return True if a FROM item is or contains a LATERAL subquery or a function."""
    if isinstance(table, tree.JoinTable):
        return _may_be_lateral(table.left) or _may_be_lateral(table.right)
    return isinstance(table, tree.FunctionTable) or (isinstance(table, tree.DerivedTable) and table.is_lateral)


def build_lateral_join(context: Context, join: Join, outer: frozenset[int]) -> Relation:
    """Rewrite a join whose right side refers to the columns ``outer`` of its left side.

    The result has all columns of the join, and may have more.
    """
    if join.kind not in ("cross", "inner", "left"):
        raise SQLParseError("The combining JOIN type must be INNER or LEFT for a LATERAL reference")
    match join.right:
        case Project(child=Values(rows=((),))) if join.kind != "left" or not conjuncts(join.condition):
            items = map_items(join.right.items, lambda value: localize_outer_columns(value, outer))
            columns = identity_items(output_columns(join.left))
            return Filter(Project(join.left, (*columns, *items)), join.condition or TRUE)
    orders = OrderColumns(iter(context.next_id, 0), context.target.has_set_positions)
    right = OrderedRows(order_inputs(join.right, orders))
    if has_outer_recursion(join.left):  # Further operators could keep the subquery from becoming a plain join.
        return _remove_references(context, Join(join.kind, join.left, right.relation, join.condition), outer)
    right = orders.expose(right.relation)
    result = _remove_references(context, Join(join.kind, join.left, right.relation, join.condition), outer, right.keys)
    if not right.keys and not orders.expose(join.left).keys:
        return result
    return _note_order_of_matches(result, right.keys)


def _note_order_of_matches(result: Relation, keys: tuple[SortKey, ...]) -> Relation:
    """Sort the right side of the rewritten join, which tells ``sql.plan.order_readers`` to keep the rows in order."""
    match result:
        case Join():
            return with_children(result, [result.left, Sort(result.right, keys)])
        case Project(child=child, items=items):
            values = {item.id: item.expression for item in items}
            keys = map_keys(keys, lambda key: substitute(key, values))
            return with_children(result, [_note_order_of_matches(child, keys)])
        case _:
            assert isinstance(result, Filter)
            return with_children(result, [_note_order_of_matches(result.child, keys)])


def _remove_references(
    context: Context, join: Join, outer: frozenset[int], order: tuple[SortKey, ...] = ()
) -> Relation:
    """Rewrite the join as one whose right side does not refer to the columns ``outer``.

    The keys of ``order``, which are columns of the right side, are still computed below the join.
    """
    left, right, written = join.left, join.right, conjuncts(join.condition)
    kind = "left" if join.kind == "left" else "inner"
    # A subquery that can raise or is volatile must be computed for exactly the left rows that need it.
    is_exact = (fails_by_outer_row(right) or varies_by_outer_row(right)) and _may_read_twice(left)
    if is_exact:
        left = keep_asked_rows(left, context.where_condition)
    if (not is_exact or is_joinable(right, outer)) and (pulled := pull_up_predicates(right, outer)) is not None:
        return Join(kind, left, pulled.relation, conjunction([*pulled.predicates, *written]))
    if is_exact and isinstance(right, Project) and (kind == "inner" or not written):
        computed = {item.id for item in right.items if not isinstance(item.expression, Column)}
        keeps_order = computed.isdisjoint(column_ids(*(key.expression for key in order)))
        if keeps_order and (projected := _project_after_join(context, kind, left, right, outer)) is not None:
            return Filter(projected, join.condition or TRUE)
    if is_exact and varies_by_outer_row(right):
        # Equal left rows each need their own result of "random()", so a row number makes their outer values distinct.
        equal_rows = tuple(reference(column) for column in output_columns(left) if column.id in outer)
        number = Item(context.next_id(), "number", Window("row_number", (), BIGINT, equal_rows))
        left, outer = WindowCalculation(left, (number,)), outer | {number.id}
    left, right, equalities = _push_outer_values(context, left, right, outer, is_exact=is_exact)
    return Join(kind, left, right, conjunction([*equalities, *written]))


def filter_lateral_rows(join: Join, applies: Sequence[PendingApply]) -> Relation:
    """Return the right side of a LATERAL join, filtered by the join's condition, which has these subqueries."""
    assert join.condition is not None
    left_ids = output_ids(join.left)

    def as_outer(node: Expression) -> Expression:
        return OuterColumn(node.id, node.name, node.type) if isinstance(node, Column) and node.id in left_ids else node

    moved = [replace(apply, operand=apply.operand and transform(apply.operand, as_outer)) for apply in applies]
    return filter_with_applies(join.right, moved, transform(join.condition, as_outer))


def keep_asked_rows(left: Relation, where: Expression | None, *, may_refer_to_outer: bool = False) -> Relation:
    """Filter the left side by the parts of WHERE about it alone, so that the subquery cannot fail for other rows.

    A later outer join may pad its other side with NULLs instead of these rows, so the parts have to reject NULLs.
    """
    ids = output_ids(left)
    known = (
        conjunct
        for conjunct in conjuncts(where)
        if column_ids(conjunct) <= ids and (may_refer_to_outer or not outer_column_ids(conjunct))
    )
    kept = [
        condition
        for condition in known
        if rejects_nulls(condition, ids) and not is_volatile(condition) and not may_fail(condition)
    ]
    return Filter(left, conjunction(kept)) if kept else left


def _may_read_twice(left: Relation) -> bool:
    """Return True if the left side gives the same rows again, or can be materialized."""
    return is_self_contained(left) or not (has_outer_recursion(left) or is_volatile_relation(left))


def _project_after_join(
    context: Context, kind: str, left: Relation, right: Project, outer: frozenset[int]
) -> Relation | None:
    """Join the input of the subquery's select list and then compute that list, or return None if that is no join."""
    pulled = pull_up_predicates(right.child, outer) if is_joinable(right.child, outer) else None
    if pulled is None:
        return None
    is_match = Item(context.next_id(), "is_match", TRUE)
    joined = Join(kind, left, with_items(pulled.relation, [is_match]), conjunction(pulled.predicates))

    def of_match(value: Expression) -> Expression:
        is_needless = kind == "inner" or isinstance(value, Column)
        value = localize_outer_columns(value, outer)
        return value if is_needless else case_when(item_reference(is_match), value)

    return Project(joined, (*identity_items(output_columns(left)), *map_items(right.items, of_match)))


def _push_outer_values(
    context: Context, left: Relation, right: Relation, outer: Set[int], *, is_exact: bool
) -> tuple[Relation, Relation, list[Expression]]:
    """Compute the right side for all values of the columns ``outer``. Return both sides and the equalities between."""
    wanted = tuple(column for column in output_columns(left) if column.id in outer)
    ids = iter(context.next_id, 0)
    signs = sign_items(wanted, ids)
    values = Project(left, (*identity_items(wanted), *signs))
    keys = output_columns(values)
    is_read_twice = False

    def copy_values() -> Relation:
        nonlocal left, is_read_twice
        if not is_read_twice:
            left, is_read_twice = evaluate_once(context, left, "LATERAL"), True
        source = _find_source(left, outer)
        if has_outer_recursion(source):  # The engine reads the rows of the previous iteration only once.
            raise UnsupportedFeature("This LATERAL subquery over the rows of a recursive query is not supported")
        if next(itertools.islice(operators(source), limits.DECORRELATED_OPERATORS_BASE, None), None) is not None:
            raise StatementTooComplex("Statement is too complex: too many LATERAL subqueries depend on each other")
        return renumber_columns(Project(source, values.items), context.next_id)

    has_positions = context.target.has_set_positions
    pushed = DependentJoinPushdown(copy_values, keys, ids, is_exact=is_exact, has_positions=has_positions).push(right)
    # Without the list of values, the right side has taken them from its own equalities, and so has no NULL in them.
    equal = "op_is_not_distinct_from" if is_read_twice else "op_="
    equalities: list[Expression] = [Call(equal, (reference(key), pushed.outer_values[key.id]), BOOLEAN) for key in keys]
    if signs:
        left = Project(left, (*identity_items(output_columns(left)), *signs))
    return left, pushed.relation, equalities


def _find_source(relation: Relation, ids: Set[int]) -> Relation:
    """Return the leftmost input of the joins that has these columns, and all values that they have after the joins.

    A copy of the whole left side would double the plan with each LATERAL subquery.
    """
    while isinstance(relation, Join) and relation.kind in ("cross", "inner", "left", ASOF):
        if not ids <= output_ids(relation.left):
            break
        relation = relation.left
    return relation
