"""Removes the ORDER BY of ``array_agg``, ``string_agg`` and ``row_number`` if one partition has the rows in that order.

The planner gives these functions sort keys to keep the order of a table function (``sql.plan.order_readers``).
Collecting the keys can take several times the memory of the values, and a sort keeps rows from being streamed. ::

  array_agg(x * 2 ORDER BY x) FROM generate_series(1, 1000000) x   ⇒   array_agg(x * 2) FROM generate_series(…) x
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Aggregate, Call, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Project,
    ProjectSet,
    Relation,
    SetOperation,
    TableFunction,
    WindowCalculation,
    children,
)
from cratepy.model.plan.walk import item_reference, map_keys, map_relations, operators, reference, substitute
from cratepy.plan_analysis.row_order import ORDERED_AGGREGATES, find_series_key
from cratepy.plan_analysis.subquery_effects import has_one_row_at_most


def rely_on_arrival_order(fragment: Relation, *, may_spill: bool) -> Relation | None:
    """Return the fragment without such keys, which must then run in one partition, or None if it has none.

    A fragment with a join keeps its keys, because it needs all threads. So do groups that may spill, because the engine
    merges the parts of a group in any order.
    """
    nodes = list(operators(fragment))
    if not any(isinstance(node, TableFunction | ProjectSet) for node in nodes):
        return None
    if any(len(children(node)) > 1 and not _is_union_all(node) for node in nodes):
        return None

    def change(operator: Relation) -> Relation:
        match operator:
            case Aggregation() if not (may_spill and operator.keys):
                items = tuple(_drop_keys(item, operator.child) for item in operator.aggregates)
                # The engine may sort all rows for an aggregate that still has keys.
                if not any(isinstance(item.expression, Aggregate) and item.expression.order_by for item in items):
                    return replace(operator, aggregates=items)
            case WindowCalculation(rows, (Item(expression=Window("row_number", partition_by=()) as call) as item,)):
                if call.order_by and _arrives_sorted(rows, call.order_by):
                    return WindowCalculation(rows, (Item(item.id, item.name, replace(call, order_by=())),))
        return operator

    changed = map_relations(fragment, change)
    return None if changed == fragment else changed


def _is_union_all(relation: Relation) -> bool:
    return isinstance(relation, SetOperation) and relation.kind == "union_all"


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
