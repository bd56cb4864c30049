"""Keeps DataFusion from moving volatile conditions.

DataFusion pushes a condition down as far as the columns that it names allow, and ``random() < 0.5`` names none. It
would sample the rows below a GROUP BY, a window or a join instead of those above. Two things stop it:

- A filter's volatile conditions become a column of a projection. No filter passes the projection that computes it.
- A join's volatile conditions become one call that also names a column of each side.

Its physical plan does pass a projection if a union or another filter below it takes the filter, and then computes the
column twice. ``SELECT r FROM (SELECT random() AS r FROM t WHERE …) s WHERE r < 0.5`` would return values above 0.5. So
the unions of a tree with a volatile column take no filter, and neither does the input of such a column below a filter.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from cratepy.model.plan.expressions import FALSE, TRUE, Branch, Call, Case, Expression, conjuncts
from cratepy.model.plan.relations import (
    ALL_ROWS,
    ASOF,
    ExchangeInput,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    Relation,
    SetOperation,
    output_columns,
)
from cratepy.model.plan.walk import (
    conjunction,
    is_join_key,
    item_reference,
    map_relations,
    operators,
    output_ids,
    unused_ids,
    with_items,
    with_output,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BOOLEAN


def pin_volatile_conditions(relation: Relation) -> Relation:
    """Return an equivalent tree whose volatile conditions the engine evaluates at the operators that have them."""
    ids = unused_ids(relation)

    def change(operator: Relation) -> Relation:
        match operator:
            case Filter() if not isinstance(operator.child, ExchangeInput) and is_volatile(operator.predicate):
                return _pin_filter(operator, ids)
            case Join() if operator.kind != ASOF and operator.condition and is_volatile(operator.condition):
                return _pin_join_condition(operator, ids)
            case _:
                return operator

    pinned = map_relations(_protect_filtered_columns(relation), change)
    if not any(isinstance(operator, SetOperation) for operator in operators(pinned)):
        return pinned
    items = (item for operator in operators(pinned) if isinstance(operator, Project) for item in operator.items)
    if not any(is_volatile(item.expression) for item in items):
        return pinned
    return map_relations(
        pinned, lambda operator: block_pushdown(operator) if isinstance(operator, SetOperation) else operator
    )


def block_pushdown(relation: Relation) -> Relation:
    """Return the same rows below a limit, which the engine lets no filter pass."""
    return Limit(relation, ALL_ROWS)


def _protect_filtered_columns(relation: Relation) -> Relation:
    """Block the pushdown below each volatile column that lies between two filters. A join can count as either."""

    def has_volatile_column(operator: Relation) -> bool:
        return isinstance(operator, Project) and any(
            is_volatile(item.expression, counts_user_functions=False) for item in operator.items
        )

    def protect(operator: Relation) -> Relation:
        if not isinstance(operator, Project) or not has_volatile_column(operator):
            return operator
        if isinstance(operator.child, Limit) and operator.child.count == ALL_ROWS:
            return operator  # Other limits do not count, because one such as OFFSET 0 is left out of the engine's SQL.
        if not any(isinstance(below, Filter | Join) for below in operators(operator.child)):
            return operator
        return msgspec.structs.replace(operator, child=block_pushdown(operator.child))

    if not any(map(has_volatile_column, operators(relation))):
        return relation
    return map_relations(
        relation, lambda operator: map_relations(operator, protect) if isinstance(operator, Filter | Join) else operator
    )


def _pin_filter(operator: Filter, ids: Iterator[int]) -> Relation:
    free, pinned = _split_conditions(conjuncts(operator.predicate))
    rows = Filter(operator.child, conjunction(free)) if free else operator.child
    passes = Item(next(ids), "passes", pinned)
    return with_output(Filter(with_items(rows, [passes]), item_reference(passes)), output_columns(operator))


def _pin_join_condition(join: Join, ids: Iterator[int]) -> Relation:
    # As in the planner, a user's function in a key is called for each row and not for each pair.
    written, left_ids = conjuncts(join.condition), output_ids(join.left)
    keys = [
        condition
        for condition in written
        if is_join_key(condition, left_ids) and not is_volatile(condition, counts_user_functions=False)
    ]
    others = [condition for condition in written if condition not in keys]
    if not any(map(is_volatile, others)):
        return join
    free, pinned = _split_conditions(others)
    left, right = Item(next(ids), "left", TRUE), Item(next(ids), "right", TRUE)
    # A CASE would be simplified into ANDs, which the engine takes apart.
    of_pair = Call("least", (Call("op_is_true", (pinned,), BOOLEAN), *map(item_reference, (left, right))), BOOLEAN)
    changed = msgspec.structs.replace(
        join,
        left=with_items(join.left, [left]),
        right=with_items(join.right, [right]),
        condition=conjunction([*keys, *free, of_pair]),
    )
    return with_output(changed, output_columns(join))


def _split_conditions(conditions: Sequence[Expression]) -> tuple[list[Expression], Expression]:
    """Return the conditions that may move, and one for the volatile conditions and those that they guard."""
    free: list[Expression] = []
    pinned: list[Expression] = []
    for condition in conditions:
        is_key = isinstance(condition, Call) and condition.function == "op_="
        (pinned if is_volatile(condition) or (pinned and not is_key and may_fail(condition)) else free).append(
            condition
        )
    failing = [
        Branch(Call("op_not", (Call("op_is_true", (earlier,), BOOLEAN),), BOOLEAN), FALSE) for earlier in pinned[:-1]
    ]
    return free, Case(tuple(failing), pinned[-1], BOOLEAN) if failing else pinned[0]
