"""Rewrites aggregations, chiefly by splitting a DISTINCT aggregate into a deduplication followed by an ordinary
aggregate.

::

    Aggregation [k] [count(DISTINCT x)]     Aggregation [k] [count(x')]
    └ …                                 →   └ Aggregation [k, x' = x] []
                                              └ …

Both steps can be computed partially on several nodes, which a DISTINCT aggregate cannot. The rewrite applies if all
aggregates have the same argument, and those without DISTINCT are insensitive to duplicates (min, max).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from cratepy.functions.aggregate.distinct_count import rewrite_as_count_distinct
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Column, Expression, Literal
from cratepy.model.plan.relations import Aggregation, Item, Project, Relation, SetOperation, output_columns
from cratepy.model.plan.walk import map_relations, pass_through, unused_ids
from cratepy.types.data_types import BIGINT, TypeKind

#: Aggregates whose result is not affected by duplicate values.
DUPLICATE_INSENSITIVE: Final = frozenset({"min", "max", "bool_and", "bool_or", "bit_and", "bit_or", "any_value"})


def split_distinct_aggregates(relation: Relation) -> Relation:
    """Rewrite DISTINCT aggregates that share one argument as ordinary aggregates over deduplicated rows.

    An aggregation is left as it is if it also has an aggregate to which duplicates matter, or one with another
    argument, FILTER or ORDER BY. In every aggregation, approximate distinct counts are first made exact by
    ``rewrite_as_count_distinct``.
    """
    ids = unused_ids(relation)

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation):
            return operator
        operator = _with_exact_counts(operator)
        argument = _common_argument(operator)
        return operator if argument is None else _split_aggregation(operator, argument, lambda: next(ids))

    return map_relations(relation, change)


def share_sums(relation: Relation) -> Relation:
    """Compute ``sum(x + 1), sum(x + 2), …`` from one ``sum(x)`` and one ``count(x)``, if the type of x rules out
    overflow.
    """
    ids = unused_ids(relation)

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation):
            return operator
        shifted = {item.id: found for item in operator.aggregates if (found := _match_shifted_sum(item.expression))}
        if len(shifted) < 2:
            return operator
        shared: dict[tuple[str, int], Item] = {}

        def of(function: str, column: Column) -> Column:
            made = Item(next(ids), function, Aggregate(function, (column,), BIGINT))
            return Column(shared.setdefault((function, column.id), made).id, function, BIGINT)

        def total(column: Column, added: int) -> Call:
            return Call(
                "op_+", (of("sum", column), Call("op_*", (of("count", column), Literal(added, BIGINT)), BIGINT)), BIGINT
            )

        items = tuple(
            Item(c.id, c.name, total(*shifted[c.id])) if c.id in shifted else pass_through(c)
            for c in output_columns(operator)
        )
        kept = (item for item in operator.aggregates if item.id not in shifted)
        return Project(Aggregation(operator.child, operator.keys, (*kept, *shared.values())), items)

    return map_relations(relation, change)


def _match_shifted_sum(aggregate: Expression) -> tuple[Column, int] | None:
    """Return (column, constant) if the aggregate is ``sum(column + constant)`` of a small integer type, else None."""
    match aggregate:
        case Aggregate(
            "sum",
            (Call("op_+", (Cast(Column() as column, wide), Literal(int() as added))),),
            is_distinct=False,
            filter=None,
        ):
            if (
                column.type.kind in (TypeKind.BYTE, TypeKind.SMALLINT)
                and wide.kind in (TypeKind.INTEGER, TypeKind.BIGINT)
                and abs(added) < 2**30
            ):
                return column, added
    return None


def group_distinct_unions(relation: Relation) -> Relation:
    """Rewrite UNION as a GROUP BY over UNION ALL, which can be aggregated partially on the nodes of the branches."""

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, SetOperation) or operator.kind != "union" or not operator.columns:
            return operator
        rows = SetOperation(kind="union_all", children=operator.children, columns=operator.columns)
        return Aggregation(rows, tuple(pass_through(column) for column in operator.columns), ())

    return map_relations(relation, change)


def _with_exact_counts(aggregation: Aggregation) -> Aggregation:
    """Apply ``rewrite_as_count_distinct`` to each aggregate, which turns an approximate distinct count into an exact
    one.
    """
    items = []
    for item in aggregation.aggregates:
        assert isinstance(item.expression, Aggregate)
        items.append(Item(item.id, item.name, rewrite_as_count_distinct(item.expression)))
    return Aggregation(aggregation.child, aggregation.keys, tuple(items))


def _common_argument(aggregation: Aggregation) -> Expression | None:
    """Return the single argument that all aggregates share if the DISTINCT rewrite applies, otherwise None."""
    found: Expression | None = None
    has_distinct = False
    for item in aggregation.aggregates:
        aggregate = item.expression
        assert isinstance(aggregate, Aggregate)
        if len(aggregate.arguments) != 1 or aggregate.filter is not None or aggregate.order_by:
            return None
        if not aggregate.is_distinct and aggregate.function not in DUPLICATE_INSENSITIVE:
            return None
        has_distinct = has_distinct or aggregate.is_distinct
        if found is not None and found != aggregate.arguments[0]:
            return None
        found = aggregate.arguments[0]
    return found if has_distinct else None


def _split_aggregation(aggregation: Aggregation, argument: Expression, new_id: Callable[[], int]) -> Relation:
    """Rewrite an aggregation to group by its keys and ``argument`` first, and then aggregate without DISTINCT."""
    value = Item(new_id(), "value", argument)
    distinct = Aggregation(aggregation.child, (*aggregation.keys, value), ())
    column = Column(value.id, value.name, argument.type)
    keys = tuple(Item(k.id, k.name, Column(k.id, k.name, k.expression.type)) for k in aggregation.keys)
    plain = tuple(
        Item(i.id, i.name, msgspec.structs.replace(i.expression, arguments=(column,), is_distinct=False))
        for i in aggregation.aggregates
    )
    return Aggregation(distinct, keys, plain)
