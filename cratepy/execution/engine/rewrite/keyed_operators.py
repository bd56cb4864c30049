"""Rewrites a fragment so that its sorts, groups, set operations and windows use comparison keys.

The engine compares bits, but SQL takes -0.0 for equal to 0.0, and ``24 hours`` for equal to ``1 day``. A *comparison
key* has the same bits for equal values (``functions.scalar.comparison_keys``). ``GROUP BY x`` thus becomes a grouping
by the key of ``x``, with an aggregate that recovers one of the group's original values.

Rows keep their own values. Comparisons and aggregates get their keys when they are rendered.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import msgspec

from cratepy.functions.scalar.comparison_keys import (
    SORTED_BY,
    canonicalize_nan,
    comparison_key,
    has_several_forms,
    has_visible_forms,
    may_hold_floats,
    needs_comparison_key,
    reciprocal,
)
from cratepy.model.plan.expressions import (
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    Literal,
    SortKey,
    Window,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Join,
    OutputColumn,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import conjunction, has_columns, identity_items, reference, transform, unused_ids
from cratepy.types.arrow import is_text
from cratepy.types.data_types import BOOLEAN, DOUBLE, FLOAT_KINDS, INTEGER, INTERVAL, REAL, TypeKind


def apply_comparison_keys(relation: Relation) -> Relation:
    """Return the rewritten relation, which has the same output columns. The tree must not contain subqueries."""

    return _Rewriter(unused_ids(relation)).rewrite(relation)


def key_order(keys: Sequence[SortKey]) -> tuple[SortKey, ...]:
    """Return the sort keys with their floats normalized, so that the engine orders NaNs and zeros as SQL does."""
    return tuple(
        msgspec.structs.replace(key, expression=comparison_key(key.expression))
        if may_hold_floats(key.expression.type)
        else key
        for key in keys
    )


def split_off_nan(condition: Expression) -> list[Expression]:
    """Rewrite a join condition into equivalent conditions in which no float equality ever sees a NaN.

    The engine's sort-merge semi and anti joins panic if a NaN key is at the end of a batch (apache/datafusion issue
    25133).
    """
    match condition:
        case Call(function="op_not", arguments=(Call(function="op_is_distinct_from") as negated,)):
            condition = msgspec.structs.replace(negated, function="op_is_not_distinct_from")
    if not isinstance(condition, Call) or condition.function not in ("op_=", "op_is_not_distinct_from"):
        return [condition]
    kind = condition.arguments[0].type
    if kind.kind not in FLOAT_KINDS or not all(map(has_columns, condition.arguments)):
        return [condition]
    zero, values = Literal(0.0, kind), condition.arguments
    pairs: list[Sequence[Expression]] = []
    if condition.function != "op_=":
        pairs.append([Call("op_isnull", (value,), BOOLEAN) for value in values])
        values = tuple(Call("coalesce", (value, zero), kind) for value in values)
    are_nan = [Call("op_=", (value, Literal(math.nan, kind)), BOOLEAN) for value in values]
    numbers = [Case((Branch(is_nan, zero),), value, kind) for is_nan, value in zip(are_nan, values, strict=True)]
    pairs += (numbers, are_nan)
    return [Call("op_=", tuple(pair), BOOLEAN) for pair in pairs]


class _Rewriter:
    """A rewriter that makes the operators of a relation compare values by their comparison keys."""

    def __init__(self, ids: Iterator[int]) -> None:
        self._ids = ids

    def rewrite(self, relation: Relation) -> Relation:
        """Return the relation with its sorts, groups, set operations and windows using comparison keys."""
        relation = with_children(relation, [self.rewrite(child) for child in children(relation)])
        match relation:
            case Sort():
                return Sort(relation.child, key_order(relation.keys))
            case WindowCalculation():
                return WindowCalculation(relation.child, tuple(map(_rewrite_window, relation.items)))
            case Aggregation() if any(needs_comparison_key(key.expression) for key in relation.keys):
                return self._group_by_keys(relation)
            case SetOperation() if relation.kind != "union_all" and _need_keys(relation.columns):
                return self._set_operation_as_groups(relation)
            case RecursiveQuery() if relation.is_distinct and _need_keys(relation.columns):
                return self._deduplicate_recursion(relation)
            case Join() if relation.condition is not None:
                return msgspec.structs.replace(relation, condition=transform(relation.condition, _compare_lengths))
            case _:
                return relation

    def _add(self, items: list[Item], expression: Expression) -> Column:
        """Append the expression to the items under a new id, and return its column."""
        items.append(Item(next(self._ids), "", expression))
        return Column(items[-1].id, "", expression.type)

    def _group_by_keys(self, grouping: Aggregation) -> Relation:
        """Group by comparison keys, and give each group a value that one of its rows has."""
        computed: list[Item] = []
        keys: list[Item] = []
        aggregates = list(grouping.aggregates)
        shown: list[Item] = []
        for key in grouping.keys:
            value = key.expression
            if not needs_comparison_key(value):
                shown.append(Item(key.id, key.name, self._add(keys, value)))
                continue
            value = value if isinstance(value, Column) else self._add(computed, value)
            grouped = self._add(keys, comparison_key(value))
            shown.append(Item(key.id, key.name, self._original_value(value, grouped, aggregates)))
        child = grouping.child
        if computed:
            child = Project(child, (*identity_items(output_columns(child)), *computed))
        groups = msgspec.structs.replace(grouping, child=child, keys=tuple(keys), aggregates=tuple(aggregates))
        return Project(groups, (*shown, *identity_items(output_columns(grouping)[len(shown) :])))

    def _original_value(self, value: Column, key: Column, aggregates: list[Item]) -> Expression:
        """Return an expression that recovers one of a group's original values from its normalized grouping key.

        Append the aggregate that it needs to ``aggregates``.
        """
        kind = value.type
        if kind.kind not in FLOAT_KINDS:
            function = "min" if is_text(kind) and not has_visible_forms(kind) else "any_value"
            return self._add(aggregates, Aggregate(function, (value,), kind))
        # The key lacks only the sign of a zero. Reciprocals show that sign, and a sum is the cheapest aggregate.
        reciprocals = self._add(aggregates, Aggregate("sum", (reciprocal(value),), kind))
        is_negative = Call("op_<", (reciprocals, Literal(0.0, kind)), BOOLEAN)
        return Case((Branch(is_negative, Call("op_negate", (Call("abs", (key,), kind),), kind)),), key, kind)

    def _set_operation_as_groups(self, operation: SetOperation) -> Relation:
        """Rewrite UNION, INTERSECT or EXCEPT as a grouping of all branches' rows, filtered by the branches that each
        group occurs in.
        """
        values = tuple(OutputColumn(next(self._ids), column.name, column.type) for column in operation.columns)
        origin = OutputColumn(next(self._ids), "", INTEGER)
        branches = tuple(
            Project(
                child, (*identity_items(output_columns(child)), Item(next(self._ids), "", Literal(number, INTEGER)))
            )
            for number, child in enumerate(operation.children)
        )
        rows = SetOperation(kind="union_all", children=branches, columns=(*values, origin))
        keys = tuple(Item(new.id, new.name, reference(old)) for old, new in zip(values, operation.columns, strict=True))
        aggregates: list[Item] = []
        conditions: list[Expression] = []
        if operation.kind != "union":
            # INTERSECT needs a row from each branch. EXCEPT needs all rows to come from the first.
            function, count = ("bool_or", len(branches)) if operation.kind == "intersect" else ("bool_and", 1)
            for number in range(count):
                is_of_branch = Call("op_=", (reference(origin), Literal(number, INTEGER)), BOOLEAN)
                conditions.append(self._add(aggregates, Aggregate(function, (is_of_branch,), BOOLEAN)))
        groups = self._group_by_keys(Aggregation(rows, keys, tuple(aggregates)))
        return (
            Project(Filter(groups, conjunction(conditions)), identity_items(operation.columns))
            if conditions
            else groups
        )

    def _deduplicate_recursion(self, recursion: RecursiveQuery) -> Relation:
        """Return a recursive UNION that has no two equal rows.

        The engine compares the bits of whole rows, and a step must not see ``1 mon`` in place of ``30 days``. Rows that
        differ only in such forms therefore all take part in the recursion, and are grouped afterwards.
        """
        rows = with_children(recursion, [self._canonicalize_rows(child) for child in children(recursion)])
        if not any(has_visible_forms(column.type) for column in recursion.columns):
            return rows
        return self._group_by_keys(Aggregation(rows, identity_items(recursion.columns), ()))

    def _canonicalize_rows(self, branch: Relation) -> Relation:
        """Canonicalize the floats in a branch of a recursive UNION, in which the engine compares whole rows.

        The engine treats the two zeros as equal there, except inside arrays and objects, where this turns -0.0 into
        0.0.
        """
        items: list[Item] = []
        for column in map(reference, output_columns(branch)):
            is_kept = column.type.kind in FLOAT_KINDS or has_visible_forms(column.type)
            self._add(items, canonicalize_nan(column) if is_kept else comparison_key(column))
        return Project(branch, tuple(items))


def _need_keys(columns: tuple[OutputColumn, ...]) -> bool:
    return any(has_several_forms(column.type) for column in columns)


def _compare_lengths(node: Expression) -> Expression:
    """Turn an equality of intervals into one of their lengths, which the engine can hash. Keep any other node."""
    match node:
        case Call("op_=" | "op_is_distinct_from" | "op_is_not_distinct_from", (left, right)) if (
            left.type == right.type == INTERVAL
        ):
            function, length = SORTED_BY[TypeKind.INTERVAL]
            return Call(node.function, (Call(function, (left,), length), Call(function, (right,), length)), BOOLEAN)
        case _:
            return node


def _rewrite_window(item: Item) -> Item:
    """Return the window function item with comparison keys in its PARTITION BY and ORDER BY."""
    window = item.expression
    assert isinstance(window, Window)
    # PostgreSQL adds the offset of a RANGE frame to a real in double precision.
    order = tuple(
        msgspec.structs.replace(key, expression=Cast(key.expression, DOUBLE)) if key.expression.type == REAL else key
        for key in window.order_by
    )
    partition = tuple(map(comparison_key, window.partition_by))
    return Item(item.id, item.name, msgspec.structs.replace(window, partition_by=partition, order_by=key_order(order)))
