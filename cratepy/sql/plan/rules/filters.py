"""Applies predicate pushdown, turns outer joins into inner joins where filters allow it, and removes constant filters.

A predicate moves below an operator if that cannot change the result; each case below says why. Volatile predicates
never move. Neither do predicates on an outer query's columns: decorrelation needs them, and a scan could not evaluate
them. A predicate that can raise stays beside those.

Follows CrateDB's ``MoveFilterBeneath*``, ``MergeFilters`` and ``RewriteFilterOnOuterJoin*``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from cratepy import limits
from cratepy.model.plan.expressions import TRUE, Call, Cast, Column, Expression, InList, Literal, Window, conjuncts
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    Barrier,
    Filter,
    Item,
    Join,
    Project,
    ProjectSet,
    Relation,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    count_nodes,
    depth_of,
    outer_column_ids,
    output_ids,
    reference,
    subexpressions,
    substitute,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.leaks import find_leaking_columns, list_preconditions
from cratepy.plan_analysis.restrictions import INEQUALITIES, Term, analyze_condition
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.decorrelation import needs_outer_match
from cratepy.sql.plan.predicates import is_false, merge_predicates
from cratepy.sql.plan.rules.barriers import add_barrier, filters_only_in_scans, with_preconditions, without_barriers
from cratepy.types.cast_rules import are_interchangeable

Predicates = Sequence[Expression]


def push_filters_down(relation: Relation) -> Relation:
    """Push every predicate as far down the tree as is valid, into the scan's filter where possible."""
    return _push_predicates(relation, [])


def _push_predicates(relation: Relation, predicates: Predicates) -> Relation:
    """Return the relation filtered by the predicates, with each pushed down as far as possible.

    The predicates must all be movable, and refer only to the relation's output columns.
    """
    match relation:
        case Filter():
            conditions = conjuncts(relation.predicate)
            stuck = [p for p in conditions if not _is_movable(p)]
            # The lower filter's predicates come first, because they were written to be evaluated first.
            moved = [*_without(conditions, stuck), *predicates]
            if any(map(outer_column_ids, stuck)):
                stuck += [p for p in moved if needs_outer_match(p, relation.child)]
            return _add_filter(_push_predicates(relation.child, _without(moved, stuck)), stuck)
        case Scan() | SystemScan():
            if not predicates:
                return relation
            return msgspec.structs.replace(
                relation, filter=merge_predicates([*conjuncts(relation.filter), *predicates])
            )
        case Project():
            values = {item.id: item.expression for item in relation.items}
            return _push_below(relation, predicates, lambda p: _rewrite_over(p, values))
        case ProjectSet() | Apply():
            # These only repeat or extend rows, so a predicate on the child's columns has the same result below them.
            below_ids = output_ids(children(relation)[0])
            return _push_into_first_child(relation, predicates, [p for p in predicates if column_ids(p) <= below_ids])
        case Aggregation():
            # All rows of a group have the same keys. Without keys there is one row for any input, so nothing may move.
            keys = {item.id: item.expression for item in relation.keys}
            return _push_below(
                relation,
                predicates,
                lambda p: _rewrite_over(p, keys) if keys and column_ids(p) <= keys.keys() else None,
            )
        case WindowCalculation():
            return _push_window(relation, predicates)
        case Sort():
            return msgspec.structs.replace(relation, child=_push_predicates(relation.child, predicates))
        case Join():
            return _push_join(relation, predicates)
        case SetOperation():
            return _push_set_operation(relation, predicates)
        case Barrier():
            return _push_barrier(relation, predicates)
        case _:
            return _add_filter(
                with_children(relation, [_push_predicates(child, []) for child in children(relation)]), predicates
            )


def _is_movable(predicate: Expression) -> bool:
    """Return True if a predicate may be pushed down: it is neither correlated nor volatile."""
    return not outer_column_ids(predicate) and not is_volatile(predicate)


def _add_filter(relation: Relation, predicates: Predicates) -> Relation:
    """Put a Filter with the predicates on top of the relation, unless there are none."""
    predicate = merge_predicates(predicates)
    return relation if predicate is None else Filter(relation, predicate)


def _push_into_first_child(relation: Relation, predicates: Predicates, movable: Predicates) -> Relation:
    """Push the ``movable`` predicates into the operator's first child, and keep the others in a filter above it."""
    first, *others = children(relation)
    below = [_push_predicates(first, movable), *(_push_predicates(other, []) for other in others)]
    return _add_filter(with_children(relation, below), _without(predicates, movable))


def _without(predicates: Predicates, removed: Predicates) -> list[Expression]:
    """Return the predicates that are not among ``removed``. Identity is compared, so that the cost is linear."""
    identities = set(map(id, removed))
    return [predicate for predicate in predicates if id(predicate) not in identities]


def _push_below(
    operator: Project | Aggregation, predicates: Predicates, rewrite: Callable[[Expression], Expression | None]
) -> Relation:
    """Push the predicates that ``rewrite`` can express over the operator's child below it, and keep the rest above."""
    pairs = [(predicate, rewrite(predicate)) for predicate in predicates]
    child = _push_predicates(operator.child, [moved for _, moved in pairs if moved is not None])
    return _add_filter(with_children(operator, [child]), [predicate for predicate, moved in pairs if moved is None])


def _rewrite_over(predicate: Expression, values: Mapping[int, Expression]) -> Expression | None:
    """Return the predicate with its columns replaced by their defining expressions in ``values``.

    Return None if it must stay above them: if it would become volatile or correlated, or would grow too large or deep.
    Through a chain of projections like ``x + x`` it would double at each one.
    """
    used = [values[node.id] for node in subexpressions(predicate) if isinstance(node, Column) and node.id in values]
    computed = [value for value in used if not isinstance(value, Column | Literal)]
    nodes_left = limits.COPIED_NODES_MAX // max(1, len(computed) // 2)
    for value in computed:
        nodes_left -= count_nodes(value, up_to=nodes_left + 2) - 1
        if nodes_left < 0:
            return None
    moved = substitute(predicate, values)
    if computed and depth_of(moved) > limits.MERGED_EXPRESSION_DEPTH_MAX:
        return None
    return moved if _is_movable(moved) else None


def _push_barrier(barrier: Barrier, predicates: Predicates) -> Relation:
    """Push the predicates into a view that cannot reveal the rows that it hides, and keep the rest above it."""
    # With "WHERE tenant = current_user", even "note::int > 0" may follow that condition in the filter of the scan.
    view = without_barriers(barrier.child)
    merged = _push_predicates(view, predicates)
    if filters_only_in_scans(merged, view=_push_predicates(view, []) if predicates else merged):
        return add_barrier(merged, barrier.count)
    leaking_ids = find_leaking_columns(barrier.child)
    harmless: list[Expression] = []
    constants: list[Expression] = []
    # In "$1 <> 0 AND n > 1 / $1", the division must not be tried in advance, so both conditions stay above.
    follows_guard = False
    for predicate in predicates:
        if not column_ids(predicate) and not is_false(predicate):
            follows_guard = True
            continue
        preconditions = list_preconditions(predicate, leaking_ids)
        if preconditions is not None and not (preconditions and follows_guard):
            harmless.append(predicate)
            constants += preconditions
    rows = add_barrier(_push_predicates(barrier.child, harmless), with_preconditions(barrier, constants).count)
    return _add_filter(rows, _without(predicates, harmless))


def _push_window(window: WindowCalculation, predicates: Predicates) -> Relation:
    """Push predicates on the common PARTITION BY columns below the window functions, and keep the rest above."""
    # A predicate on the partition keys removes whole partitions, so the remaining ones are unaffected.
    shared: frozenset[int] | None = None
    for item in window.items:
        assert isinstance(item.expression, Window)
        keys = frozenset(key.id for key in item.expression.partition_by if isinstance(key, Column))
        shared = keys if shared is None else shared & keys
    shared = shared or frozenset()
    return _push_into_first_child(
        window, predicates, [p for p in predicates if column_ids(p) and column_ids(p) <= shared]
    )


def _push_set_operation(operation: SetOperation, predicates: Predicates) -> Relation:
    """Push the predicates into every branch of a set operation."""
    # A predicate treats equal rows alike, so filtering the inputs of any set operation filters its output.
    new = []
    for child in operation.children:
        pairs = zip(operation.columns, output_columns(child), strict=True)
        values = {column.id: reference(source) for column, source in pairs}
        new.append(_push_predicates(child, [substitute(predicate, values) for predicate in predicates]))
    return with_children(operation, new)


# --- joins -----------------------------------------------------------------------------------------------------------


def _push_join(join: Join, predicates: Predicates) -> Relation:
    """Push predicates and conjuncts of the join condition into the inputs, as far as the join kind allows."""
    left_ids, right_ids = output_ids(join.left), output_ids(join.right)
    on = conjuncts(join.condition)
    above: list[Expression] = []
    if join.kind in ("inner", "cross"):
        on, predicates = [*on, *predicates], []
    elif join.kind in ("left", "semi", "anti", ASOF):
        # Left rows are preserved, so a predicate on left columns can move below. Semi and anti return only left rows.
        above = [p for p in predicates if not column_ids(p) <= left_ids]
    elif join.kind == "right":
        above = [p for p in predicates if not column_ids(p) <= right_ids]
    else:
        above = list(predicates)
    moved = _without(predicates, above)
    to_left, to_right = ([], moved) if join.kind == "right" else (moved, [])
    if join.kind == "semi":
        # A semi join returns only matched rows, so a join condition is equivalent to a filter above it.
        on, to_left = [*on, *(p for p in to_left if may_fail(p))], [p for p in to_left if not may_fail(p)]
    # A predicate that can raise must not be evaluated on rows that have no match.
    has_match = any(not column_ids(p) <= left_ids and not column_ids(p) <= right_ids for p in on)
    keep: list[Expression] = []
    for predicate in on:
        is_movable = _is_movable(predicate) and not (has_match and may_fail(predicate))
        # The condition may filter a side only if that side's unmatched rows are not in the result.
        if is_movable and join.kind in _LEFT_FILTERABLE and column_ids(predicate) <= left_ids:
            to_left.append(predicate)
        elif is_movable and join.kind in _RIGHT_FILTERABLE and column_ids(predicate) <= right_ids:
            to_right.append(predicate)
        else:
            keep.append(predicate)
    # A restriction on one side of an equality also applies to the other, if only that side's matching rows count.
    known_left = list(to_left)
    if join.kind in ("inner", "cross", "right"):
        to_left += _derive_transitive_predicates(to_right, keep, left_ids)
    if join.kind in {*_RIGHT_FILTERABLE, ASOF}:
        to_right += _derive_transitive_predicates(known_left, keep, right_ids)
    condition = merge_predicates(keep)
    kind = join.kind
    if kind in ("inner", "cross"):
        kind = "cross" if condition is None else "inner"
    elif condition is None:
        condition = TRUE
    left, right = _push_predicates(join.left, to_left), _push_predicates(join.right, to_right)
    if (kind, left, right, condition) == (join.kind, join.left, join.right, join.condition):
        return _add_filter(join, above)
    return _add_filter(Join(kind, left, right, condition), above)


def _derive_transitive_predicates(predicates: Predicates, on: Predicates, ids: frozenset[int]) -> list[Expression]:
    """Derive predicates for the other side of a join, by copying comparisons with constants across the equalities in
    ``on``.

    ``ids`` are the columns of the side that receives the new predicates.
    """
    equal: dict[int, list[Column]] = {}
    for predicate in on:
        match predicate:
            case Call(function="op_=", arguments=(Column() as first, Column() as second)) if are_interchangeable(
                first.type, second.type
            ):
                for named, meant in ((first, second), (second, first)):
                    if meant.id in ids:
                        equal.setdefault(named.id, []).append(meant)
    found: list[Expression] = []
    for predicate in predicates if equal else ():
        term = analyze_condition(predicate)
        if isinstance(term, Term) and (term.is_equality or term.operator in INEQUALITIES) and term.plain_column:
            key = term.plain_column.id
            found.extend(substitute(predicate, {key: meant}) for meant in equal.get(key, ()))
    return found


#: The join kinds whose condition may be pushed into that side.
_LEFT_FILTERABLE: Final = frozenset({"inner", "cross", "right", "semi"})
_RIGHT_FILTERABLE: Final = frozenset({"inner", "cross", "left", "semi", "anti"})


def narrow_outer_joins(relation: Relation) -> Relation:
    """Turn an outer join into an inner or one-sided join where a predicate above it rejects the NULL-extended rows."""
    return _simplify_outer_joins(relation, [])


def _simplify_outer_joins(relation: Relation, predicates: Predicates) -> Relation:
    """Simplify the outer joins in a tree, given the predicates that its rows must satisfy further up."""
    match relation:
        case Filter():
            child = _simplify_outer_joins(relation.child, [*predicates, *conjuncts(relation.predicate)])
            return with_children(relation, [child])
        case Sort():
            return with_children(relation, [_simplify_outer_joins(relation.child, predicates)])
        case Join():
            return _simplify_outer_join(relation, predicates)
        case _:
            return with_children(relation, [_simplify_outer_joins(child, []) for child in children(relation)])


def _simplify_outer_join(join: Join, predicates: Predicates) -> Relation:
    """Simplify one join's kind using the null-rejecting predicates above it, and recurse into its inputs."""
    left_ids, right_ids = output_ids(join.left), output_ids(join.right)
    kind = join.kind
    if kind in ("right", "full") and any(rejects_nulls(p, left_ids) for p in predicates):
        kind = "inner" if kind == "right" else "left"
    if kind in ("left", "full") and any(rejects_nulls(p, right_ids) for p in predicates):
        kind = "inner" if kind == "left" else "right"
    if kind != join.kind:
        join = msgspec.structs.replace(join, kind=kind)
    on = conjuncts(join.condition)
    to_left = [*(on if kind in _LEFT_FILTERABLE else []), *(predicates if kind not in ("right", "full") else [])]
    to_right = [
        *(on if kind in _RIGHT_FILTERABLE else []),
        *(predicates if kind in ("inner", "cross", "right") else []),
    ]
    return with_children(join, [_simplify_outer_joins(join.left, to_left), _simplify_outer_joins(join.right, to_right)])


#: Functions that return NULL if any argument is NULL. The boolean ones among them are then not true.
STRICT_FUNCTIONS: Final = frozenset(
    {
        f"op_{sign}"
        for sign in ("=", "<>", "<", "<=", ">", ">=", "+", "-", "*", "/", "%", "^", "like", "ilike", "~", "~*", "not")
    }
)


def rejects_nulls(predicate: Expression, ids: frozenset[int]) -> bool:
    """Return True if the predicate is known not to be true when all the columns ``ids`` are NULL.

    False means only that this could not be shown.
    """
    match predicate:
        case Call(function="op_and"):
            return any(rejects_nulls(argument, ids) for argument in predicate.arguments)
        case Call(function="op_or"):
            return all(rejects_nulls(argument, ids) for argument in predicate.arguments)
        case Call(function="op_not", arguments=(Call(function="op_isnull", arguments=(operand,)),)):
            return _is_null_with(operand, ids)
        case Call(function="op_is_true" | "op_is_false", arguments=(operand,)):
            return _is_null_with(operand, ids)
        case _:
            return is_false(predicate) or _is_null_with(predicate, ids)


def _is_null_with(expression: Expression, ids: frozenset[int]) -> bool:
    """Return True if the expression is certain to be NULL when all the columns ``ids`` are NULL."""
    match expression:
        case Column():
            return expression.id in ids
        case Literal():
            return expression.value is None
        case Cast():
            return _is_null_with(expression.argument, ids)
        case Call():
            strict = expression.function in STRICT_FUNCTIONS
            return strict and any(_is_null_with(argument, ids) for argument in expression.arguments)
        case InList():
            return _is_null_with(expression.operand, ids)
        case _:
            return False


# --- constants -------------------------------------------------------------------------------------------------------


def drop_constant_filters(relation: Relation) -> Relation:
    """Remove always-true filters, replace always-false ones with an empty relation, and propagate emptiness upwards."""
    relation = with_children(relation, [drop_constant_filters(child) for child in children(relation)])
    match relation:
        case Filter() if any(is_false(p) for p in conjuncts(relation.predicate)):
            return empty_relation(relation)
        case Filter() if not conjuncts(relation.predicate):
            return relation.child
        case Scan() | SystemScan() if any(is_false(p) for p in conjuncts(relation.filter)):
            return empty_relation(relation)
        case Join(kind="inner") if any(is_false(p) for p in conjuncts(relation.condition)):
            return empty_relation(relation)
        case Join(kind="inner") if not conjuncts(relation.condition):
            return Join("cross", relation.left, relation.right, None)
        case Join() if _is_empty_join(relation):
            return empty_relation(relation)
        case Join(kind="anti") if is_empty_relation(relation.right):
            return relation.left
        case Project() | ProjectSet() | WindowCalculation() | Sort() | Barrier() if is_empty_relation(relation.child):
            return empty_relation(relation)
        case Filter() if is_empty_relation(relation.child):
            return empty_relation(relation)
        case Aggregation() if relation.keys and is_empty_relation(relation.child):
            return empty_relation(relation)
        case SetOperation(kind="union_all"):
            return _without_empty_branches(relation)
        case _:
            return relation


def _is_empty_join(join: Join) -> bool:
    """Return True if the join returns no rows because an input that it needs is an empty relation."""
    left, right = is_empty_relation(join.left), is_empty_relation(join.right)
    if join.kind in ("inner", "cross", "semi"):
        return left or right
    if join.kind in ("left", "anti", ASOF):
        return left
    return right if join.kind == "right" else left and right


def _without_empty_branches(union: SetOperation) -> Relation:
    """Remove the branches of a union that are known to be empty, and the union if fewer than two remain."""
    kept = tuple(child for child in union.children if not is_empty_relation(child))
    if len(kept) == len(union.children):
        return union
    if not kept:
        return empty_relation(union)
    if len(kept) == 1:
        pairs = zip(union.columns, output_columns(kept[0]), strict=True)
        return Project(kept[0], tuple(Item(column.id, column.name, reference(source)) for column, source in pairs))
    return msgspec.structs.replace(union, children=kept)


def empty_relation(relation: Relation) -> Values:
    """Return a Values operator with no rows and the same columns as the relation."""
    return Values(rows=(), columns=output_columns(relation))


def is_empty_relation(relation: Relation) -> bool:
    """Return True if the relation is a Values operator with no rows."""
    return isinstance(relation, Values) and not relation.rows
