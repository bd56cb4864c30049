"""Gives explicit sort keys to the operators whose result depends on the order of their input.

Those are limits, ARRAY subqueries, ``array_agg`` and ``string_agg``, window functions that count rows, and the query's
result. This runs before subqueries become joins and before rows are distributed, because both lose any order that is
not in a column (``plan_analysis.row_order``). ::

  (SELECT h FROM unnest(hops) h LIMIT 1)   ⇒   (SELECT h FROM unnest(hops) WITH ORDINALITY u (h, n) ORDER BY n LIMIT 1)

A Sort directly on the right side of a join says in which order the matches of each left row come. A LATERAL join
leaves one there, which has no keys if only the left side has an order.
"""

from __future__ import annotations

from collections.abc import Set
from functools import reduce
from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import Aggregate, Expression, FrameBound, SortKey, Window, WindowFrame
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Barrier,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    ProjectSet,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    map_relations,
    outer_references,
    output_ids,
    reference,
    substitute,
    unused_ids,
    with_output,
)
from cratepy.plan_analysis.row_order import ARRIVAL, ORDERED_AGGREGATES, OrderColumns, is_sorted
from cratepy.plan_analysis.subquery_effects import has_one_row_at_most
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.plan.rules.limits import max_input_rows

#: The window functions that depend on the positions of rows, whatever their frame.
_POSITIONAL: Final = frozenset({"row_number", "lag", "lead", "ntile"})
#: The window functions that depend on the order within their frame.
_ORDERED_IN_FRAME: Final = ORDERED_AGGREGATES | {"first_value", "last_value", "nth_value"}
_RANKS: Final = frozenset({"rank", "dense_rank", "percent_rank", "cume_dist"})
_WHOLE_PARTITION: Final = WindowFrame("rows", FrameBound("unbounded_preceding"), FrameBound("unbounded_following"))


def make_orders_explicit(relation: Relation, *, has_positions: bool) -> Relation:
    """Return a whole query in which nothing relies on an order that it does not state."""
    orders = OrderColumns(unused_ids(relation), has_positions)
    relation = order_inputs(relation, orders)
    if _loses_order(relation):
        relation = orders.sort(relation)
    return map_relations(relation, _drop_sort_of_matches)


def order_inputs(relation: Relation, orders: OrderColumns, *, is_limited: bool = False) -> Relation:
    """Give sort keys to each operator that depends on the order of its input. ``is_limited`` marks a top-k's sort."""
    if not (inputs := children(relation)):
        return relation
    spend_steps(2)
    is_top_k = isinstance(relation, Limit) and isinstance(relation.child, Sort)
    relation = with_children(relation, [order_inputs(child, orders, is_limited=is_top_k) for child in inputs])
    match relation:
        case Aggregation():
            return _order_aggregates(relation, orders)
        case Sort(keys=(_, *_)):
            return _order_ties(relation, orders, is_limited=is_limited)
        case Limit():
            return _order_limit(relation, orders)
        case WindowCalculation():
            return _order_windows(relation, orders)
        case Apply(kind="array") if outer_references(relation.right) or not is_sorted(relation.right):
            return replace(relation, right=orders.sort(relation.right))
        case _:
            return relation


def _loses_order(relation: Relation) -> bool:
    """Return True if ordered rows pass a subquery that may become a join, or sorted rows a set-returning call.

    Other orders survive as they are, and sorting by them would keep a query from streaming its rows.
    """
    is_joined = is_expanded = False
    while True:
        match relation:
            case Apply():
                is_joined = is_joined or relation.operand is not None or bool(outer_references(relation.right))
            case Join(right=Sort()):
                is_joined = True
            case ProjectSet(child=Values(rows=(_,))) | TableFunction() | RecursiveQuery() | Values():
                return is_joined
            case ProjectSet():
                is_expanded = True
            case Sort():
                return is_joined or is_expanded
            case Project() | Filter() | Limit():
                pass
            case _:
                return False
        relation = children(relation)[0]


def _drop_sort_of_matches(operator: Relation) -> Relation:
    match operator:
        case Join(right=Sort(child=child)):
            return replace(operator, right=child)
        case _:
            return operator


def _order_limit(limit: Limit, orders: OrderColumns) -> Relation:
    if isinstance(limit, Barrier) or isinstance(limit.child, Sort):
        return limit
    if not (outer_references(limit) or _loses_order(limit.child)):
        if (rows_of_union := _shorten_branches(limit.child, max_input_rows(limit), (), orders)) is None:
            return limit
        limit = replace(limit, child=rows_of_union)
    rows = orders.expose(limit.child)
    if not rows.keys:
        return limit
    return with_output(replace(limit, child=Sort(rows.relation, rows.keys)), output_columns(limit))


def _shorten_branches(
    relation: Relation, count: Expression | None, conditions: tuple[Expression, ...], orders: OrderColumns
) -> Relation | None:
    """Limit each branch of a UNION ALL to its first ``count`` rows that satisfy the conditions and the filters above.

    Sorting the union then never waits for the end of a long series or recursion. Return None if the relation is no
    such union below select lists and filters, or if a branch has no order: a limit need not wait for a table's rows.
    """

    def rewrite_conditions(values: dict[int, Expression]) -> tuple[Expression, ...]:
        return tuple(substitute(condition, values) for condition in conditions)

    match relation:
        case Project():
            conditions = rewrite_conditions({item.id: item.expression for item in relation.items})
        case Filter():
            conditions = (relation.predicate, *conditions)
        case Apply() if relation.id not in column_ids(*conditions):
            pass
        case SetOperation(kind="union_all") if _has_order(relation) and not any(map(is_volatile, conditions)):
            if count is None:
                return relation
            branches = []
            for branch in relation.children:
                pairs = zip(relation.columns, output_columns(branch), strict=True)
                filters = rewrite_conditions({column.id: reference(source) for column, source in pairs})
                branches.append(_order_limit(Limit(reduce(Filter, filters, branch), count), orders))
            return with_children(relation, branches)
        case _:
            return None
    rows, *subqueries = children(relation)
    shortened = _shorten_branches(rows, count, conditions, orders)
    return None if shortened is None else with_children(relation, [shortened, *subqueries])


def _has_order(relation: Relation) -> bool:
    """Return True if no table or grouping leaves the order of the rows to chance."""
    match relation:
        case Sort() | TableFunction() | RecursiveQuery() | Values():
            return True
        case _ if has_one_row_at_most(relation):
            return True
        case SetOperation(kind="union_all"):
            return all(map(_has_order, relation.children))
        case Project() | Filter() | Limit() | ProjectSet() | Apply() | WindowCalculation() | Join(right=Sort()):
            return _has_order(children(relation)[0])
        case _:
            return False


def _order_aggregates(aggregation: Aggregation, orders: OrderColumns) -> Relation:
    """Make ``array_agg`` and ``string_agg`` without an ORDER BY or DISTINCT follow the order of their input."""

    def reads_order(call: Expression) -> bool:
        assert isinstance(call, Aggregate)
        return call.function in ORDERED_AGGREGATES and not call.order_by and not call.is_distinct

    if not any(reads_order(item.expression) for item in aggregation.aggregates):
        return aggregation
    rows = orders.expose(aggregation.child)
    if not rows.keys:
        return aggregation
    items = tuple(
        Item(item.id, item.name, replace(item.expression, order_by=rows.keys)) if reads_order(item.expression) else item
        for item in aggregation.aggregates
    )
    return replace(aggregation, child=rows.relation, aggregates=items)


def _order_windows(windows: WindowCalculation, orders: OrderColumns) -> Relation:
    """Make the window functions that count rows follow the order of their input where their own leaves a choice."""

    def reads_order(item: Item) -> bool:
        call = item.expression
        assert isinstance(call, Window)
        if call.function in _POSITIONAL:
            return item.name != ARRIVAL
        if call.function in _RANKS:
            return False
        if call.frame is None:
            return call.function in _ORDERED_IN_FRAME and not call.order_by
        return call.frame.unit == "rows" and call.exclusion in (None, "current row")

    def add_keys(call: Expression, keys: tuple[SortKey, ...]) -> Window:
        assert isinstance(call, Window)
        frame = None if call.function in _POSITIONAL else call.frame or _WHOLE_PARTITION
        added = (key for key in keys if all(key.expression != known.expression for known in call.order_by))
        return replace(call, order_by=(*call.order_by, *added), frame=frame)

    readers = {item.id: item.expression for item in windows.items if reads_order(item)}
    if readers and not outer_references(windows):
        # More keys slow a sort down, so the ties of an ORDER BY are broken only where decorrelation would mix them.
        readers = {key: call for key, call in readers.items() if isinstance(call, Window) and not call.order_by}
    if not readers or not (rows := orders.expose(windows.child)).keys:
        return windows
    items = tuple(
        Item(item.id, item.name, add_keys(item.expression, rows.keys)) if item.id in readers else item
        for item in windows.items
    )
    return with_output(WindowCalculation(rows.relation, items), output_columns(windows))


def _order_ties(sort: Sort, orders: OrderColumns, *, is_limited: bool) -> Relation:
    """Keep the elements of ``SELECT id, unnest(tags) … ORDER BY id`` in their order."""
    if not _has_ordered_ties(sort.child, column_ids(*(key.expression for key in sort.keys))):
        return sort
    # A top-k stays on the nodes of its rows. The elements of rows with equal keys may then alternate.
    numbers_rows = not is_limited or bool(outer_references(sort))
    rows = OrderColumns(orders.ids, orders.has_positions, numbers_rows).expose(sort.child)
    if not rows.keys:
        return sort
    return with_output(Sort(rows.relation, (*sort.keys, *rows.keys)), output_columns(sort))


def _has_ordered_ties(relation: Relation, key_ids: Set[int]) -> bool:
    """Return True for the rows that a function makes of an outer row, or of rows that determine these columns."""
    while isinstance(relation, Project | Filter):
        if isinstance(relation, Project):
            key_ids = column_ids(*(item.expression for item in relation.items if item.id in key_ids))
        relation = relation.child
    match relation:
        case TableFunction() | ProjectSet(child=Values()) if outer_references(relation):
            return True
        case ProjectSet(child=rows) | Join(left=rows, right=Sort(keys=(_, *_))):
            return key_ids <= output_ids(rows)
        case _:
            return False
