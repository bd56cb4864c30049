"""Rewrites subqueries (Apply operators) into precomputed values or joins where possible.
- An uncorrelated subquery becomes a :class:`SubqueryValue`, and is added to the ordered list of queries to run first.
- ``IN``, ``NOT IN``, ``EXISTS`` and ``NOT EXISTS`` as conjuncts of WHERE become semi and anti joins.
- An aggregate that is correlated by equalities becomes a left join with a grouped aggregation.
- Any other Apply is left for the engine to evaluate on the handler node. So is a correlated one whose join would show,
  by an error or a volatile call, that it was not evaluated once for each outer row
  (``plan_analysis.subquery_effects``).

``x NOT IN (S)`` is true if S is empty, or if x is not NULL and S has neither a NULL nor a value equal to x. An anti
join on ``x = s`` checks the last condition; the others use one small summary of S that is computed first.

Sources: Neumann and Kemper, "Unnesting Arbitrary Queries"; CrateDB's ``SubqueryPlanner`` (MultiPhase, CorrelatedJoin).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import Final

import msgspec

from cratepy.model.plan.expressions import (
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Column,
    Expression,
    Literal,
    SubqueryValue,
    conjuncts,
)
from cratepy.model.plan.plans import GUARD
from cratepy.model.plan.relations import (
    NEAREST,
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    SeriesEvaluation,
    Values,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    has_outer_recursion,
    item_reference,
    map_expressions,
    map_relations,
    operators,
    outer_column_ids,
    outer_references,
    output_ids,
    pass_through,
    reference,
    referenced_column_ids,
    substitute,
    with_items,
    with_output,
)
from cratepy.plan_analysis.repeatability import is_repeatable_relation, is_volatile_relation
from cratepy.plan_analysis.subquery_effects import find_failing_operators, has_one_row_at_most, varies_by_outer_row
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.decorrelation import (
    is_joinable,
    localize_outer_columns,
    pull_up_predicates,
    simplify_for_existence,
    split_correlated_equality,
)
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.recursive_steps import read_outer_rows_once
from cratepy.sql.plan.row_subqueries import compare_row, expand_row_subquery, is_row_operand
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TypeKind, array_of

#: The comparisons that ANY and ALL support over an array.
_ARRAY_OPERATORS: Final = frozenset({"op_=", "op_<>", "op_<", "op_<=", "op_>", "op_>="})
#: The aggregates that can be decorrelated with a left join, each with its value for no rows.
_EMPTY_VALUES: Final[dict[str, int | None]] = {"count": 0, "sum": None, "avg": None, "min": None, "max": None}


@dataclass(frozen=True, slots=True)
class Subquery:
    """A query that runs first and stores its value in ``slot``. The fields are as in SubPlan."""

    slot: int
    kind: str
    relation: Relation
    first_slot: int = 0
    origin: int = 0


@dataclass(slots=True)
class Subqueries:
    """The uncorrelated subqueries found so far. Each comes after those that it uses."""

    new_id: Callable[[], int]
    found: list[Subquery] = field(default_factory=list)
    #: The slots before this one have the values of another query's subqueries.
    first_slot: int = 0

    @property
    def next_slot(self) -> int:
        return self.first_slot + len(self.found)

    def add(self, kind: str, relation: Relation, origin: int = 0) -> int:
        """Register a subquery to run first, and return the slot of its value."""
        slot = self.next_slot
        self.found.append(Subquery(slot, kind, relation, origin=origin))
        return slot

    def precompute(self, value: Expression) -> Expression:
        """Register an expression without columns to be computed first, and return the reference to its value."""
        row = Project(Values(rows=((),), columns=()), (Item(self.new_id(), "value", value),))
        return SubqueryValue(self.add("scalar", row), value.type)


def rewrite_subqueries(relation: Relation, subqueries: Subqueries) -> Relation:
    """Replace each Apply that can be precomputed or turned into a join.

    Precomputed ones are added to ``subqueries``.
    """
    if isinstance(relation, Filter):
        relation = _rewrite_filter(relation, subqueries)
    if isinstance(relation, Apply) and is_row_operand(relation.operand):
        return rewrite_subqueries(expand_row_subquery(relation, subqueries.new_id), subqueries)
    if isinstance(relation, Apply) and _has_volatile_operand(relation):
        compared = _with_operand_columns(relation, subqueries.new_id)
        return with_output(rewrite_subqueries(compared, subqueries), output_columns(relation))
    if isinstance(relation, Apply):
        left = rewrite_subqueries(relation.left, subqueries)
        first_slot = subqueries.next_slot
        right = rewrite_subqueries(relation.right, subqueries)
        return _rewrite_value(msgspec.structs.replace(relation, left=left, right=right), first_slot, subqueries)
    relation = with_children(relation, [rewrite_subqueries(child, subqueries) for child in children(relation)])
    return _precompute_metric_lists(relation, subqueries) if isinstance(relation, SeriesEvaluation) else relation


def _precompute_metric_lists(evaluation: SeriesEvaluation, subqueries: Subqueries) -> SeriesEvaluation:
    """Turn the children that list metrics into subqueries, whose values every node gets."""
    count = len(evaluation.inputs)
    values: dict[int, Expression] = {}
    for child in evaluation.children[count:]:
        (column,) = output_columns(child)
        values[column.id] = SubqueryValue(subqueries.add("array", child), array_of(column.type))
    lists = tuple(substitute(metric_list, values) for metric_list in evaluation.metric_lists)
    return msgspec.structs.replace(evaluation, children=evaluation.children[:count], metric_lists=lists)


def _has_volatile_operand(apply: Apply) -> bool:
    return apply.operand is not None and is_volatile(apply.operand)


def _with_operand_columns(apply: Apply, new_id: Callable[[], int]) -> Apply:
    """Rewrite IN, ANY or ALL to compute its operand once per outer row, and not once per value that it is compared
    with. The result has additional columns.
    """
    assert apply.operand is not None
    values = apply.operand.arguments if is_row_operand(apply.operand) else (apply.operand,)
    items = [Item(new_id(), "operand", value) for value in values]
    columns = tuple(map(item_reference, items))
    operand = msgspec.structs.replace(apply.operand, arguments=columns) if is_row_operand(apply.operand) else columns[0]
    return msgspec.structs.replace(apply, left=with_items(apply.left, items), operand=operand)


def is_self_contained(relation: Relation) -> bool:
    """Return True if the tree can run on its own: it refers to no outer column and to no enclosing recursive query."""
    return not outer_references(relation) and not has_outer_recursion(relation)


# --- conditions of WHERE ---------------------------------------------------------------------------------------------


def _rewrite_filter(relation: Filter, subqueries: Subqueries) -> Relation:
    """Turn the subqueries directly below a filter into semi or anti joins, where the filter requires them to be true or
    false.
    """
    conditions = conjuncts(relation.predicate)
    applies: list[Apply] = []
    base: Relation = relation.child
    while isinstance(base, Apply):
        applies.append(base)
        base = base.left
    answered: list[Expression] = []
    for apply in reversed(applies):
        column = Column(apply.id, apply.name, apply.type)
        wants_true = next((p for p in conditions if p == column), None)
        wants_false = next((p for p in conditions if p == Call("op_not", (column,), BOOLEAN)), None)
        predicate: Expression | None = wants_true or wants_false
        joined = None
        if predicate is not None:
            test = msgspec.structs.replace(apply, left=base)
            test = _with_operand_columns(test, subqueries.new_id) if _has_volatile_operand(test) else test
            joined = _as_join(test, test.left, is_wanted=wants_true is not None, subqueries=subqueries)
        if predicate is None or joined is None:
            base = msgspec.structs.replace(apply, left=base)
            continue
        joined = _filter_before_knn_match(joined, subqueries)
        # All remaining rows have this value. It is most likely never read.
        value = Item(apply.id, apply.name, TRUE if wants_true is not None else FALSE)
        base = Project(joined, (*(pass_through(c) for c in output_columns(base)), value))
        answered.append(predicate)
    predicate = merge_predicates([p for p in conditions if p not in answered])
    return base if predicate is None else Filter(base, predicate)


def _filter_before_knn_match(joined: Relation, subqueries: Subqueries) -> Relation:
    """Turn a semi or anti join above a ``knn_match`` into a filter that applies before the scan picks k rows.

    As a join it would drop some of the k rows afterwards. This needs a single equality with a subquery that can run
    first, which is then added to ``subqueries``. Otherwise the relation is returned unchanged.
    """
    match joined:
        case Filter(child=Join() as join):
            return with_children(joined, [_filter_before_knn_match(join, subqueries)])
        case Join(condition=Call("op_=", (first, second))) if _has_knn_match(joined.left):
            operand, value = (first, second) if column_ids(first) <= output_ids(joined.left) else (second, first)
            values = Project(joined.right, (Item(subqueries.new_id(), "value", value),))
            is_separable = column_ids(operand) <= output_ids(joined.left) and column_ids(value) <= output_ids(
                joined.right
            )
            if not is_separable or value.type.kind == TypeKind.ARRAY or not is_self_contained(values):
                return joined
            listed = SubqueryValue(subqueries.add("array", values), array_of(value.type))
            is_found = Call("op_any_=", (operand, listed), BOOLEAN)
            is_missing = Call("op_not", (Call("coalesce", (is_found, FALSE), BOOLEAN),), BOOLEAN)
            return Filter(joined.left, is_found if joined.kind == "semi" else is_missing)
        case _:
            return joined


def _has_knn_match(relation: Relation) -> bool:
    """Return True if a scan in the tree has a ``knn_match``."""
    scans = (node for node in operators(relation) if isinstance(node, Scan))
    return any(match.kind == NEAREST for scan in scans for match in scan.matches)


def _as_join(apply: Apply, left: Relation, *, is_wanted: bool, subqueries: Subqueries) -> Relation | None:
    """Return a join that keeps the rows of ``left`` for which the subquery test equals ``is_wanted``.

    Return None unless the test is a correlated EXISTS, an IN (``= ANY``), or a ``<> ALL`` that is wanted to be true.
    Also return None if the subquery cannot be decorrelated.
    """
    rows = simplify_for_existence(apply.right) if apply.kind == "exists" else apply.right
    if not is_joinable(rows, output_ids(left)) and not has_outer_recursion(left):
        return None
    if apply.kind == "exists":
        if is_self_contained(apply.right):
            return None  # It has one value for all rows.
        pulled = pull_up_predicates(rows, output_ids(left))
        if pulled is None:
            return None
        right = rewrite_subqueries(pulled.relation, subqueries)
        return Join("semi" if is_wanted else "anti", left, right, merge_predicates(pulled.predicates) or TRUE)
    if is_row_operand(apply.operand) and not is_wanted:
        return None
    if apply.kind == "any" and apply.operator == "op_=":
        return _in_join(apply, left, subqueries) if is_wanted else _not_in_join(apply, left, subqueries)
    if apply.kind == "all" and apply.operator == "op_<>" and is_wanted:
        return _not_in_join(apply, left, subqueries)
    return None


def _in_join(apply: Apply, left: Relation, subqueries: Subqueries) -> Relation | None:
    """Rewrite ``x IN (subquery)`` as a semi join. Return None if the subquery cannot be decorrelated."""
    pulled = pull_up_predicates(apply.right, output_ids(left))
    if pulled is None:
        return None
    right = rewrite_subqueries(pulled.relation, subqueries)
    equalities = (
        compare_row(apply.operand.arguments, apply.right) if is_row_operand(apply.operand) else [_equality(apply)]
    )
    return Join("semi", left, right, merge_predicates([*equalities, *pulled.predicates]))


def _not_in_join(apply: Apply, left: Relation, subqueries: Subqueries) -> Relation | None:
    """Rewrite ``x NOT IN (subquery)`` as a NULL-aware anti join. Return None if it cannot be decorrelated.

    For an uncorrelated, repeatable subquery, a query that tells whether it is empty or has NULLs is added to
    ``subqueries``, and a filter above the join uses its result.
    """
    pulled = pull_up_predicates(apply.right, output_ids(left))
    if pulled is None:
        return None
    right = rewrite_subqueries(pulled.relation, subqueries)
    equality = _equality(apply)
    operand, value = equality.arguments
    if pulled.predicates or not is_self_contained(right) or not is_repeatable_relation(right):
        # The row is dropped if the comparison is true or unknown.
        unknown = Call("op_or", (_is_null(operand), _is_null(value)), BOOLEAN)
        either = Call("op_or", (equality, unknown), BOOLEAN)
        return Join("anti", left, right, merge_predicates([*pulled.predicates, either]))
    slot = subqueries.add("scalar", _summarize_for_not_in(right, value, subqueries.new_id))
    state = SubqueryValue(slot, INTEGER)
    is_empty = Call("op_=", (state, Literal(0, INTEGER)), BOOLEAN)
    has_no_null = Call("op_=", (state, Literal(1, INTEGER)), BOOLEAN)
    is_decidable = Call("op_and", (has_no_null, Call("op_not", (_is_null(operand),), BOOLEAN)), BOOLEAN)
    return Filter(Join("anti", left, right, equality), Call("op_or", (is_empty, is_decidable), BOOLEAN))


def _equality(apply: Apply) -> Call:
    """Return the predicate that equates the operand of IN with the subquery's column."""
    assert apply.operand is not None
    return Call("op_=", (apply.operand, reference(output_columns(apply.right)[0])), BOOLEAN)


def _is_null(expression: Expression) -> Call:
    """Build the expression ``expression IS NULL``."""
    return Call("op_isnull", (expression,), BOOLEAN)


def _summarize_for_not_in(right: Relation, value: Expression, new_id: Callable[[], int]) -> Relation:
    """Return a one-row query that summarizes a subquery: 0 if it is empty, 1 if ``value`` is never NULL, and 2
    otherwise.
    """
    rows, known = (
        Item(new_id(), name, Aggregate("count", args, BIGINT)) for name, args in (("rows", ()), ("known", (value,)))
    )
    aggregation = Aggregation(right, (), (rows, known))
    row_count, known_count = (Column(item.id, item.name, BIGINT) for item in (rows, known))
    state = Case(
        (
            Branch(Call("op_=", (row_count, Literal(0, BIGINT)), BOOLEAN), Literal(0, INTEGER)),
            Branch(Call("op_=", (row_count, known_count), BOOLEAN), Literal(1, INTEGER)),
        ),
        Literal(2, INTEGER),
        INTEGER,
    )
    return Project(aggregation, (Item(new_id(), "state", state),))


# --- values ----------------------------------------------------------------------------------------------------------


def _rewrite_value(apply: Apply, first_slot: int, subqueries: Subqueries) -> Relation:
    """Replace an uncorrelated Apply with a precomputed value, or a correlated aggregate with a left join.

    Return the Apply unchanged if neither rewrite is possible. The slots from ``first_slot`` on belong to the subqueries
    inside this one.
    """
    if not is_self_contained(apply.right):
        may_join = apply.kind == "scalar" and (_may_group_all_keys(apply) or has_outer_recursion(apply.left))
        joined = _decorrelate_aggregate(apply, subqueries.new_id) if may_join else None
        if joined is None and has_outer_recursion(apply.left):
            joined = read_outer_rows_once(apply, subqueries.new_id)
        return joined or apply
    # "asking" has the outer rows that need the value. If the precomputed subquery fails, a GUARD subplan looks for such
    # a row, and the error counts only if there is one.
    asking: Relation | None = None if apply.guard is None else Filter(apply.left, apply.guard)
    if asking is not None and apply.kind == "scalar" and not is_self_contained(asking):
        return apply
    if asking is None and apply.kind == "scalar" and not has_one_row_at_most(apply.right):
        asking = _find_outer_rows(apply)  # Several rows are no error if the outer query has none.
    value = _precompute_value(apply, subqueries)
    if value is None:
        return apply
    if asking is not None and is_self_contained(asking) and not is_volatile_relation(asking):
        row = Project(Limit(asking, Literal(1, BIGINT)), (Item(subqueries.new_id(), "exists", TRUE),))
        subqueries.found.append(Subquery(subqueries.next_slot, GUARD, row, first_slot))
    return _with_value(apply, _substitute_below(apply.left, apply.id, value), value)


def _find_outer_rows(apply: Apply) -> Relation | None:
    """Return a relation with as many rows as ask for a subquery, or None if its value is needed in any case.

    That is so without FROM, and if a LIMIT or a MATCH below the Apply uses the value.
    """
    rows = apply.left
    while isinstance(rows, Project):
        rows = rows.child
    return None if isinstance(rows, Values) or apply.id in referenced_column_ids(rows) else rows


def _may_group_all_keys(apply: Apply) -> bool:
    """Return True if no error or volatile call shows that an aggregate was also computed for unasked keys."""
    # The select list above the aggregation is computed after the join, but for the rows that a guard excludes too.
    after_join = apply.right if isinstance(apply.right, Project) and apply.guard is None else None
    is_safe = all(operator is after_join for operator in find_failing_operators(apply.right))
    return is_safe and not varies_by_outer_row(apply.right)


def _substitute_below(left: Relation, apply_id: int, value: Expression) -> Relation:
    """Substitute a subquery's precomputed value where it is used below its Apply: in a MATCH, a LIMIT or an OFFSET."""

    def change(operator: Relation) -> Relation:
        if isinstance(operator, Project):
            return operator  # The projections of the earlier subqueries repeat all columns, and none uses this value.
        return map_expressions(operator, lambda expression: substitute(expression, {apply_id: value}))

    return map_relations(left, change)


def _with_value(apply: Apply, left: Relation, value: Expression) -> Relation:
    """Return a projection of ``left`` with the Apply's output columns, using ``value`` for the subquery's column."""
    return Project(left, (*(pass_through(c) for c in output_columns(apply.left)), Item(apply.id, apply.name, value)))


def _precompute_value(apply: Apply, subqueries: Subqueries) -> Expression | None:
    """Register an uncorrelated subquery to run first, and return the expression for its value.

    Return None, registering nothing, for an ANY or ALL whose operator cannot be applied to an array.
    """
    if apply.kind == "exists":
        row = Project(Limit(apply.right, Literal(1, BIGINT)), (Item(subqueries.new_id(), "exists", TRUE),))
        return SubqueryValue(subqueries.add("exists", row, apply.origin), apply.type)
    if apply.kind == "scalar":
        # Two rows are enough to know that there are too many.
        return SubqueryValue(subqueries.add("scalar", Limit(apply.right, Literal(2, BIGINT)), apply.origin), apply.type)
    if apply.kind == TypeKind.ARRAY:
        return SubqueryValue(subqueries.add("array", apply.right, apply.origin), apply.type)
    if apply.operator not in _ARRAY_OPERATORS or apply.operand is None:
        return None
    element = output_columns(apply.right)[0].type
    values = SubqueryValue(subqueries.add("array", apply.right, apply.origin), array_of(element))
    return Call(apply.operator.replace("op_", f"op_{apply.kind}_"), (apply.operand, values), BOOLEAN)


def _decorrelate_aggregate(apply: Apply, new_id: Callable[[], int]) -> Relation | None:
    """Rewrite a correlated aggregate subquery as a left join with a grouped aggregation.

    ``(SELECT max(y) FROM r WHERE r.k = l.k)`` is joined as ``SELECT k, max(y) FROM r GROUP BY k``. Return None if the
    subquery is not an aggregation without GROUP BY, if a correlated predicate is not an equality that can be pulled up,
    or if an aggregate's value for no rows is unknown.
    """
    right = apply.right
    items: tuple[Item, ...] | None = None
    if isinstance(right, Project):
        items, right = right.items, right.child
    if not isinstance(right, Aggregation) or right.keys or (items is not None and len(items) != 1):
        return None
    if items is None and len(right.aggregates) != 1:
        return None
    outer = output_ids(apply.left)
    pulled = pull_up_predicates(right.child, outer)
    if (
        pulled is None
        or any(outer_column_ids(i.expression) for i in right.aggregates)
        or outer_references(right) - outer
    ):
        return None
    pairs = [split_correlated_equality(predicate, outer) for predicate in pulled.predicates]
    results: dict[int, Expression] = {}
    for item in right.aggregates:
        assert isinstance(item.expression, Aggregate)
        if item.expression.function not in _EMPTY_VALUES:
            return None
        column = Column(item.id, item.name, item.expression.type)
        empty_value = _EMPTY_VALUES[item.expression.function]
        with_default = Call("coalesce", (column, Literal(empty_value, column.type)), column.type)
        results[item.id] = column if empty_value is None else with_default
    keys: list[Item] = []
    conditions: list[Expression] = []
    for pair in pairs:
        if pair is None:
            return None
        outside, inside = pair
        keys.append(Item(new_id(), "key", inside))
        conditions.append(Call("op_=", (outside, Column(keys[-1].id, "key", inside.type)), BOOLEAN))
    grouped = Aggregation(pulled.relation, tuple(keys), right.aggregates)
    value = items[0].expression if items is not None else reference(output_columns(right)[0])
    joined = Join("left", apply.left, grouped, merge_predicates(conditions))
    return _with_value(apply, joined, substitute(localize_outer_columns(value, outer), results))
