"""Computes the volatile operands of operators as columns of a projection below them, so that each has one value a row.

An expression is *volatile* if each evaluation may give another value. ``ORDER BY random()`` becomes a projection that
adds ``random()`` as a column, and a sort by that column.

Later stages copy operands freely: an average becomes a sum and a count, a top-k sorts on every node and again on the
handler, and a join key is hashed for the exchange and then compared. None of them copies or inlines a volatile item of
a projection. This step runs once, before the rules.

Filters and join conditions stay where they are, and are evaluated for each row or pair. The exception is a user's
function in an equality between the inputs of a join. It is called once for each row of its input, because the join
would otherwise have to compare all pairs.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy.functions.registry import is_scalar
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.plan.expressions import Aggregate, Call, Expression, Window, case_when, conjuncts
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    ProjectSet,
    Relation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    expression_key,
    expressions_of,
    item_reference,
    map_child_expressions,
    map_expressions,
    map_relations,
    outer_column_ids,
    output_ids,
    replace_subexpressions,
    with_items,
    with_output,
)
from cratepy.plan_analysis.volatility import is_volatile

#: Registers an expression without columns to be computed before the query, and returns the reference to its value.
Precompute = Callable[[Expression], Expression]


def isolate_volatile_operands(relation: Relation, new_id: Callable[[], int], precompute: Precompute) -> Relation:
    """Return the tree without volatile expressions in aggregations, windows, sorts, sets, limits and join keys."""

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation | WindowCalculation | Sort | ProjectSet | Limit | Filter | Join):
            return operator
        if not any(map(is_volatile, expressions_of(operator))):
            return operator
        match operator:
            case Limit():
                return map_expressions(operator, lambda count: precompute(count) if is_volatile(count) else count)
            case Filter() | Join():
                return _isolate_join_keys(operator, new_id)
            case _:
                return _isolate_operands(operator, new_id)

    return map_relations(relation, change)


def _isolate_operands(
    operator: Aggregation | WindowCalculation | Sort | ProjectSet, new_id: Callable[[], int]
) -> Relation:
    """Move the volatile operands of an operator into a projection of its input."""
    filters: list[Item] = []
    operands: list[Item] = []
    # The numbers of WITH ORDINALITY are computed from copies of the function's arguments.
    set_arguments: dict[bytes, Expression] = {}

    def compute(value: Expression, items: list[Item]) -> Expression:
        items.append(Item(new_id(), "volatile", value))
        return item_reference(items[-1])

    def isolate_set_call(value: Expression) -> Expression:
        if isinstance(value, Call) and not is_scalar(value.function) and not value.function.startswith(USER_FUNCTION):
            return map_child_expressions(value, isolate_set_call)
        key = expression_key(value)
        value = replace_subexpressions(value, lambda node: set_arguments.get(expression_key(node)))
        return set_arguments.setdefault(key, compute(value, operands)) if is_volatile(value) else value

    def isolate_call(call: Aggregate | Window) -> Expression:
        if call.filter is not None and is_volatile(call.filter):
            call = msgspec.structs.replace(call, filter=compute(call.filter, filters))
        condition = call.filter
        # The ORDER BY of a DISTINCT aggregate has to stay equal to its argument.
        is_shared = isinstance(call, Aggregate) and call.is_distinct
        known: dict[bytes, Expression] = {}
        frame = call.frame if isinstance(call, Window) else None

        def isolate_part(part: Expression) -> Expression:
            if not is_volatile(part) or (frame and (part is frame.start.offset or part is frame.end.offset)):
                return part
            key = expression_key(part)
            if not is_shared or key not in known:
                is_filtered = isinstance(call, Aggregate) or any(part is argument for argument in call.arguments)
                known[key] = compute(case_when(condition, part) if condition and is_filtered else part, operands)
            return known[key]

        return map_child_expressions(call, isolate_part)

    def isolate(value: Expression) -> Expression:
        if isinstance(value, Aggregate | Window):
            return isolate_call(value)
        if isinstance(operator, ProjectSet):
            return map_child_expressions(value, isolate_set_call)
        return compute(value, operands) if is_volatile(value) else value

    changed = map_expressions(operator, isolate)
    child = with_items(with_items(operator.child, filters), operands)
    return with_output(with_children(changed, [child]), output_columns(operator))


def _isolate_join_keys(operator: Filter | Join, new_id: Callable[[], int]) -> Relation:
    """Compute the join keys that call users' functions in the join's inputs. A filter's equality can be such a key."""
    if isinstance(operator, Join) and operator.kind == ASOF:
        return operator
    changed: Relation = operator

    def isolate(condition: Expression) -> Expression:
        nonlocal changed
        if not isinstance(condition, Call) or condition.function != "op_=" or outer_column_ids(condition):
            return condition
        if is_volatile(condition, counts_user_functions=False):
            return condition
        sides = list(condition.arguments)
        for index, key in enumerate(sides):
            if is_volatile(key) and all(map(column_ids, sides)):
                item = Item(new_id(), "key", key)
                if (extended := _add_key(changed, item, column_ids(sides[1 - index]))) is not None:
                    changed, sides[index] = extended, item_reference(item)
        return msgspec.structs.replace(condition, arguments=tuple(sides))

    (written,) = expressions_of(operator)
    condition = conjunction([isolate(conjunct) for conjunct in conjuncts(written)])
    return with_output(map_expressions(changed, lambda _: condition), output_columns(operator))


def _add_key(operator: Relation, key: Item, other_ids: frozenset[int]) -> Relation | None:
    """Add the key to the input of a join that has its columns and none of ``other_ids``, or return None if none has."""
    inputs = list(children(operator))
    for index, child in enumerate(inputs[:1] if isinstance(operator, Apply) else inputs):
        ids = output_ids(child)
        if not column_ids(key.expression) <= ids:
            continue
        extended = None
        if isinstance(operator, Join) and ids.isdisjoint(other_ids):
            extended = with_items(child, [key])
        elif isinstance(child, Apply) or (isinstance(child, Join) and child.kind in ("inner", "cross")):
            extended = _add_key(child, key, other_ids)
        if extended is not None:
            return with_children(operator, [*inputs[:index], extended, *inputs[index + 1 :]])
    return None
