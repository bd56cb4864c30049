"""Removes the ORDER BY of ``array_agg`` and ``string_agg`` if their rows arrive in that order in a single partition.

The planner gives these aggregates sort keys to keep the order of a table function (``sql.plan.order_readers``).
Collecting the keys can take several times the memory of the values. ::

  array_agg(x * 2 ORDER BY x) FROM generate_series(1, 1000000) x   ⇒   array_agg(x * 2) FROM generate_series(…) x
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.functions.row_order import ORDERED_AGGREGATES, find_series_key
from cratepy.functions.subquery_effects import has_one_row_at_most
from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Aggregate, Call, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Project,
    ProjectSet,
    Relation,
    TableFunction,
    WindowCalculation,
    children,
    with_children,
)
from cratepy.model.plan.walk import item_reference, map_keys, operators, reference, substitute


def rely_on_arrival_order(fragment: Relation, *, may_spill: bool) -> Relation | None:
    """Return the fragment without such keys, which must then run in one partition, or None if it has none.

    A fragment with several inputs keeps its keys, because its joins need all threads. So do groups that may spill,
    because the engine merges the parts of a group in any order.
    """
    inputs = children(fragment)
    if len(inputs) != 1:
        return None
    if isinstance(fragment, Aggregation) and not (may_spill and fragment.keys):
        items = tuple(_drop_keys(item, fragment.child) for item in fragment.aggregates)
        # The engine may sort all rows for an aggregate that still has keys.
        sorts_rows = any(isinstance(item.expression, Aggregate) and item.expression.order_by for item in items)
        is_chain = all(len(children(node)) <= 1 for node in operators(fragment))
        if items != fragment.aggregates and is_chain and not sorts_rows:
            return replace(fragment, aggregates=items)
    child = rely_on_arrival_order(inputs[0], may_spill=may_spill)
    return None if child is None else with_children(fragment, [child])


def _drop_keys(item: Item, rows: Relation) -> Item:
    call = item.expression
    assert isinstance(call, Aggregate)
    is_ordered = call.function in ORDERED_AGGREGATES and call.order_by and not call.is_distinct
    if is_ordered and _arrives_sorted(rows, call.order_by):
        return Item(item.id, item.name, replace(call, order_by=()))
    return item


def _arrives_sorted(relation: Relation, keys: tuple[SortKey, ...]) -> bool:
    """Return True if one partition produces the rows in the order of these keys, and no two have equal keys."""
    if not keys:
        return has_one_row_at_most(relation)
    match relation:
        case Filter():
            return _arrives_sorted(relation.child, keys)
        case Project():
            values = {item.id: item.expression for item in relation.items}
            return _arrives_sorted(relation.child, map_keys(keys, lambda key: substitute(key, values)))
        case ProjectSet():
            return keys[-1] in _list_set_keys(relation) and _arrives_sorted(relation.child, keys[:-1])
        case WindowCalculation(items=(Item(expression=Window("row_number", partition_by=(), order_by=())) as number,)):
            return keys == (SortKey(item_reference(number)),)
        case TableFunction(with_ordinality=True):
            return keys == (SortKey(reference(relation.columns[-1])),)
        case TableFunction(columns=(column,)):
            call = Call(relation.function, relation.arguments, column.type)
            return keys == (find_series_key(call, reference(column)),)
        case _:
            return False


def _list_set_keys(sets: ProjectSet) -> list[SortKey | None]:
    """Return the keys that each give the order among the rows which set-returning calls make of one row."""
    if len(sets.items) == 1:
        return [find_series_key(sets.items[0].expression, item_reference(sets.items[0]))]
    return [SortKey(item_reference(item)) for item in sets.items if item.expression == POSITION]
