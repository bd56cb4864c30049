"""Rewrites arbitrary subqueries (Apply operators) as joins.

The result is an equivalent tree without Apply and OuterColumn. The planner has already turned the common forms into
better joins; this module handles the rest.

The method is Neumann and Kemper's ("Unnesting Arbitrary Queries", BTW 2015). The distinct outer values **D** that a
subquery depends on become a relation that is pushed down into the subquery, so that it is computed once for all of
them. Its result carries D's columns and is joined back to the left side. ::

  Apply exists (left, right(outer x))      Project [left.*, marker IS NOT NULL]
                                       ⇒    └ Join left: left.x IS NOT DISTINCT FROM d
                                               ├ left
                                               └ right(d), with d = D = SELECT DISTINCT x FROM left

Where a filter says ``column = outer``, the column itself serves as d and D is not needed. That computes the subquery
for values that no row asks for, so it is not done if the subquery can raise an error or is volatile. D is then limited
to the rows that pass the Apply's guard, and numbers equal rows if the subquery is volatile.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Set
from typing import Final

from cratepy import limits
from cratepy.errors import StatementTooComplex
from cratepy.execution.engine.rewrite.volatile_conditions import block_pushdown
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
    SortKey,
    Window,
    case_when,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    OutputColumn,
    Project,
    Relation,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    has_outer_recursion,
    identity_items,
    is_pass_through,
    item_reference,
    not_distinct_from,
    operators,
    outer_columns,
    reference,
    unused_ids,
    with_items,
    with_output,
)
from cratepy.plan_analysis.dependent_join import DependentJoinPushdown, sign_items
from cratepy.plan_analysis.row_order import OrderColumns, OrderedRows, is_sorted
from cratepy.plan_analysis.subquery_effects import fails_by_outer_row, has_one_row_at_most, varies_by_outer_row
from cratepy.types.data_types import BIGINT, BOOLEAN, TypeKind, array_of

_NEGATED: Final = {"op_=": "op_<>", "op_<>": "op_=", "op_<": "op_>=", "op_<=": "op_>", "op_>": "op_<=", "op_>=": "op_<"}
_NEGATED_PATTERNS: Final = {
    "op_like": "op_not_like",
    "op_ilike": "op_not_ilike",
    "op_not_like": "op_like",
    "op_not_ilike": "op_ilike",
}


def decorrelate_subqueries(relation: Relation) -> Relation:
    """Return an equivalent tree with every subquery (Apply) rewritten as a join."""
    if not any(isinstance(node, Apply) for node in operators(relation)):
        return relation
    written = sum(1 for _ in operators(relation))
    operators_max = limits.DECORRELATED_OPERATORS_BASE + limits.DECORRELATED_OPERATORS_FACTOR * written
    return _Decorrelator(unused_ids(relation), operators_max).rewrite(relation)


class _Decorrelator:
    """Decorrelates one tree, allocating fresh column ids as it goes."""

    def __init__(self, ids: Iterator[int], operators_max: int) -> None:
        self._ids = ids
        self._operators_max = operators_max
        #: The decorrelated left side of each Apply rewritten so far, by the id of the Apply's column.
        self._left_sides: dict[int, Relation] = {}

    def rewrite(self, relation: Relation) -> Relation:
        """Return the relation with all its subqueries rewritten as joins."""
        if isinstance(relation, Apply):
            return self._rewrite_apply(relation)
        return with_children(relation, [self.rewrite(child) for child in children(relation)])

    def _new_item(self, name: str, expression: Expression) -> Item:
        return Item(next(self._ids), name, expression)

    # --- an Apply as a join ---

    def _rewrite_apply(self, relation: Apply) -> Relation:
        """Rewrite one Apply as a join that adds the subquery's value as a column of the left side."""
        left = self.rewrite(relation.left)
        self._left_sides[relation.id] = left
        columns = output_columns(left)
        column_ids_here = {column.id for column in columns}
        outer = {
            number: column for number, column in outer_columns(relation.right).items() if number in column_ids_here
        }
        rows = OrderedRows(relation.right)
        if relation.kind == TypeKind.ARRAY and is_sorted(relation.right):
            rows = OrderColumns(self._ids, has_positions=True).expose(relation.right)
        right = rows.relation
        keys: dict[int, Column] = {}
        if outer:
            # The engine can read the previous iteration of a recursive query only once.
            is_exact = (fails_by_outer_row(right) or varies_by_outer_row(right)) and not has_outer_recursion(left)
            left, values = self._find_outer_values(relation, left, outer.keys(), is_exact=is_exact)
            pushed = DependentJoinPushdown(lambda: values, output_columns(values), self._ids, is_exact=is_exact).push(
                right
            )
            right, keys = pushed.relation, pushed.outer_values
        right = self.rewrite(right)
        match relation.kind:
            case "scalar":
                joined, value = self._rewrite_scalar(relation, left, right, keys)
            case "exists":
                joined, value = self._rewrite_exists(left, right, keys)
            case TypeKind.ARRAY:
                joined, value = self._rewrite_array(relation, left, right, keys, rows.keys)
            case "any":
                joined, value = self._rewrite_any(relation, left, right, keys, str(relation.operator))
            case "all":
                negated = {**_NEGATED, **_NEGATED_PATTERNS}[str(relation.operator)]
                joined, value = self._rewrite_any(relation, left, right, keys, negated)
                value = Call("op_not", (value,), BOOLEAN)
            case _:
                raise AssertionError(relation.kind)
        if next(itertools.islice(operators(joined), self._operators_max, None), None) is not None:
            raise StatementTooComplex(
                f"Statement is too complex: its correlated subqueries need more than {self._operators_max} operators"
            )
        return Project(joined, (*identity_items(columns), Item(relation.id, relation.name, value)))

    def _find_outer_values(
        self, relation: Apply, left: Relation, outer: Set[int], *, is_exact: bool
    ) -> tuple[Relation, Relation]:
        """Return the left side with any columns that it needs for joining back, and the values of all such columns."""
        guard = relation.guard if is_exact else None
        wanted = [column for column in output_columns(left) if column.id in outer]
        source = self._outer_value_source(relation, outer if guard is None else outer | column_ids(guard))
        signs = sign_items(wanted, self._ids)
        left, source = with_items(left, signs), with_items(source, signs)
        keys = [*map(reference, wanted), *map(item_reference, signs)]
        if is_exact and varies_by_outer_row(relation.right):
            # Both sides number equal rows in their own order, which gives them the same set of numbers.
            groups = tuple(keys if guard is None else [*keys, guard])
            number = self._new_item("number", Window("row_number", (), BIGINT, groups))
            left, source = WindowCalculation(left, (number,)), WindowCalculation(source, (number,))
            keys.append(item_reference(number))
        items = tuple(Item(key.id, key.name, key) for key in keys)
        if guard is not None:
            # The engine would push a filter down, to rows for which the guard itself may raise.
            is_asked = self._new_item("asked", Aggregate("bool_or", (guard,), BOOLEAN))
            source = Filter(Aggregation(source, items, (is_asked,)), item_reference(is_asked))
        return left, with_output(source, [OutputColumn(key.id, key.name, key.type) for key in keys])

    def _outer_value_source(self, relation: Apply, outer: Set[int]) -> Relation:
        """Return the relation to take the outer values from, which is the one below any earlier subqueries if possible.

        An Apply neither adds nor drops rows. Taking the values from above it would repeat it, and so double the plan
        with each subquery of a select list.
        """
        below = relation.left
        while True:
            if isinstance(below, Apply) and below.id not in outer:
                relation, below = below, below.left
            elif isinstance(below, Project) and _preserves_columns(below, outer):
                below = below.child
            else:
                return self._left_sides[relation.id]

    def _group_by_outer_values(
        self, right: Relation, keys: dict[int, Column], aggregates: tuple[Item, ...]
    ) -> tuple[Relation, dict[int, Column]]:
        """Aggregate the subquery's rows to one row per outer value. Return that relation and its fresh key columns."""
        items = {outer: self._new_item(column.name, column) for outer, column in keys.items()}
        grouped = Aggregation(right, tuple(items.values()), aggregates)
        return grouped, {outer: item_reference(item) for outer, item in items.items()}

    def _join_back(self, left: Relation, right: Relation, keys: dict[int, Column]) -> Relation:
        """Left-join each left row with the right row for its outer values.

        A right side without keys has one row and is cross-joined.
        """
        if not keys:
            return Join("cross", left, right, None)
        columns = {column.id: column for column in output_columns(left)}
        return Join(
            "left",
            left,
            right,
            conjunction([not_distinct_from(reference(columns[outer]), key) for outer, key in keys.items()]),
        )

    def _rewrite_scalar(
        self, relation: Apply, left: Relation, right: Relation, keys: dict[int, Column]
    ) -> tuple[Relation, Expression]:
        """Return the join and the value expression for a scalar subquery."""
        value = reference(_value_column(relation.right))
        only = self._new_item("only", Aggregate("any_value", (value,), relation.type))
        rows = self._new_item("rows", Aggregate("count", (), BIGINT))
        grouped, keys = self._group_by_outer_values(right, keys, (only, rows))
        joined, result = self._join_back(left, grouped, keys), item_reference(only)
        if has_one_row_at_most(relation.right):
            return joined, result
        # The rows are checked after the join, so that only the values that are asked for count.
        count = item_reference(rows) if relation.guard is None else case_when(relation.guard, item_reference(rows))
        return joined, case_when(Call("_is_single_row", (count,), BOOLEAN), result)

    def _rewrite_exists(self, left: Relation, right: Relation, keys: dict[int, Column]) -> tuple[Relation, Expression]:
        """Return the join and the value expression for an EXISTS subquery."""
        # Unlike a count, a maximum lets a search stop at the first match.
        marker = self._new_item("marker", Aggregate("max", (Literal(1, BIGINT),), BIGINT))
        if not keys:
            right = Limit(right, Literal(1, BIGINT))
        grouped, keys = self._group_by_outer_values(right, keys, (marker,))
        found = Call("coalesce", (item_reference(marker), Literal(0, BIGINT)), BIGINT)
        return self._join_back(left, grouped, keys), Call("op_>", (found, Literal(0, BIGINT)), BOOLEAN)

    def _rewrite_array(
        self, relation: Apply, left: Relation, right: Relation, keys: dict[int, Column], order: tuple[SortKey, ...]
    ) -> tuple[Relation, Expression]:
        """Return the join and the value expression for an ARRAY subquery, whose elements are sorted by ``order``."""
        value = reference(_value_column(relation.right))
        kind = array_of(value.type)
        values = self._new_item("values", Aggregate("array_agg", (value,), kind, order_by=order))
        grouped, keys = self._group_by_outer_values(right, keys, (values,))
        column = Column(values.id, values.name, kind)
        return self._join_back(left, grouped, keys), Call("coalesce", (column, Literal([], kind)), kind)

    def _rewrite_any(
        self, relation: Apply, left: Relation, right: Relation, keys: dict[int, Column], operator: str
    ) -> tuple[Relation, Expression]:
        """Return the join and the value expression for ``operand <operator> ANY (subquery)``."""
        assert relation.operand is not None
        if operator == "op_=" and not varies_by_outer_row(relation.right):  # That plan reads the subquery twice.
            return self._rewrite_equals_any(relation, left, right, keys)
        value = reference(_value_column(relation.right))
        kind = array_of(value.type)
        values = self._new_item("values", Aggregate("array_agg", (value,), kind))
        grouped, keys = self._group_by_outer_values(right, keys, (values,))
        array = Call("coalesce", (Column(values.id, values.name, kind), Literal([], kind)), kind)
        quantified = Call("op_any_" + operator.removeprefix("op_"), (relation.operand, array), BOOLEAN)
        return self._join_back(left, grouped, keys), quantified

    def _rewrite_equals_any(
        self, relation: Apply, left: Relation, right: Relation, keys: dict[int, Column]
    ) -> tuple[Relation, Expression]:
        """Return the join and the value expression for ``operand = ANY (subquery)``.

        It joins with the subquery's distinct values, and with row counts that distinguish a NULL result from false.
        """
        operand = relation.operand
        assert operand is not None
        value = reference(_value_column(relation.right))
        rows = self._new_item("rows", Aggregate("count", (), BIGINT))
        present = self._new_item("present", Aggregate("count", (value,), BIGINT))
        counts, count_keys = self._group_by_outer_values(right, keys, (rows, present))
        joined = self._join_back(left, counts, count_keys)

        distinct_value = self._new_item("value", value)
        distinct_keys = {outer: self._new_item(column.name, column) for outer, column in keys.items()}
        distinct: Relation = Aggregation(right, (*distinct_keys.values(), distinct_value), ())
        if fails_by_outer_row(relation.right):
            # The engine would push a comparison with a constant operand down, and compute the value for all rows.
            distinct = block_pushdown(distinct)
        marker = self._new_item("marker", TRUE)
        marked = Project(distinct, (*identity_items(output_columns(distinct)), marker))
        columns = {column.id: column for column in output_columns(left)}
        conditions: list[Expression] = [
            Call("op_=", (operand, Column(distinct_value.id, "value", value.type)), BOOLEAN)
        ]
        for outer, item in distinct_keys.items():
            conditions.append(not_distinct_from(reference(columns[outer]), item_reference(item)))
        joined = Join("left", joined, marked, conjunction(conditions))

        zero = Literal(0, BIGINT)
        row_count = Call("coalesce", (Column(rows.id, "rows", BIGINT), zero), BIGINT)
        null_found = Call("op_>", (row_count, Column(present.id, "present", BIGINT)), BOOLEAN)
        operand_is_null = Call("op_isnull", (operand,), BOOLEAN)
        is_found = Call("op_is_true", (Column(marker.id, "marker", BOOLEAN),), BOOLEAN)
        unknown = Call("op_or", (operand_is_null, null_found), BOOLEAN)
        answer = Case(
            (
                Branch(is_found, TRUE),
                Branch(Call("op_=", (row_count, zero), BOOLEAN), FALSE),
                Branch(unknown, Literal(None, BOOLEAN)),
            ),
            FALSE,
            BOOLEAN,
        )
        return joined, answer


def _preserves_columns(project: Project, ids: Set[int]) -> bool:
    """Return True if the projection outputs all these columns unchanged, under the same ids."""
    return ids <= {item.id for item in project.items if is_pass_through(item)}


def _value_column(right: Relation) -> OutputColumn:
    """Return the first output column of a subquery, which holds its value."""
    return output_columns(right)[0]
