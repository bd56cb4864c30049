"""Lets all nodes share the totals and running totals of a window without PARTITION BY.

For ``sum(x) OVER (ORDER BY ts)``, each node receives one range of the times, and the nodes tell each other the sums of
their ranges. Each then puts a *carry row* with the total of the earlier ranges before its own rows::

    node 1   x = NULL | 3, 1, 2   →   3, 4, 6
    node 2   x =    6 | 5, 1      →   11, 12

Counts and row numbers are running sums of ones. For ``sum(x) OVER ()``, the rows stay where they are, and each is
joined to the total of all nodes.

The ranges come from samples of the rows, because statistics would give one node most rows if the keys are skewed or
filtered. Reading the table again for the totals would need no buffer, but could see other rows after a refresh.

A *grand total* covers all rows, as in ``OVER ()``. A *fragment* is a part of the plan with the nodes that run it. The
column ``is_own`` is false only in the carry row, which therefore sorts first, and is removed after the window.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from cratepy.functions.aggregate.partial import split_aggregate
from cratepy.model.plan.expressions import (
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    FrameBound,
    Literal,
    SortKey,
    Window,
    WindowFrame,
    case_when,
)
from cratepy.model.plan.relations import (
    ALL_ROWS,
    Aggregation,
    Barrier,
    ExchangeInput,
    Filter,
    Item,
    Join,
    OutputColumn,
    PeerTotals,
    Project,
    Relation,
    SetOperation,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import identity_items, item_reference, map_keys, reference
from cratepy.sql.plan.distribute.aggregations import split_aggregates
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, add_computed_columns
from cratepy.types.data_types import BIGINT, BOOLEAN, DATETIME_KINDS, FLOAT_KINDS, INTEGER_KINDS, DataType, TypeKind

#: The kinds by whose ranges rows can be sent.
_RANGE_KINDS: Final = INTEGER_KINDS | FLOAT_KINDS | DATETIME_KINDS
#: A total of ``real`` would be rounded once more in the carry row.
_SUMMED_KINDS: Final = INTEGER_KINDS | {TypeKind.DOUBLE, TypeKind.NUMERIC}
_ROWS_SO_FAR: Final = WindowFrame("rows", FrameBound("unbounded_preceding"), FrameBound("current_row"))
_ZERO: Final = Literal(0, BIGINT)
_ONE: Final = Literal(1, BIGINT)


class _Carried(NamedTuple):
    """One running sum, minimum or maximum."""

    #: What each row adds to it.
    value: Expression
    #: What the carry row adds: an aggregate of the rows of the earlier nodes.
    total: Aggregate
    frame: WindowFrame | None
    #: The id of the running result.
    id: int


def can_share_windows(items: Sequence[Item]) -> bool:
    """Return True if each function is a total of all rows or a running one, and the latter have the same order."""
    calls = [call for _, call in _list_calls(items)]
    if any(call.partition_by or call.exclusion or not _is_supported(call) for call in calls):
        return False
    running = [call for call in calls if not _is_grand_total(call)]
    return all(_is_running(call) and call.order_by == running[0].order_by for call in running)


def share_windows(items: Sequence[Item], fragment: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return a fragment with the columns of the given one and those of the functions, computed on all its nodes."""
    inputs = _Inputs(builder.new_id)
    calls = [(item, inputs.replace_in(call)) for item, call in _list_calls(items)]
    running = [(item, call) for item, call in calls if not _is_grand_total(call)]
    grand = [Item(item.id, item.name, _as_aggregate(call)) for item, call in calls if _is_grand_total(call)]
    fragment = add_computed_columns(fragment, inputs.items)
    if running:
        fragment = builder.repartition_by_range(fragment, running[0][1].order_by[0])
    else:
        fragment = builder.compute_first(fragment, fragment.nodes)
    received = fragment.relation
    assert isinstance(received, ExchangeInput)
    rows = _compute_running(running, received, builder.new_id) if running else received
    if grand:
        rows = Join("cross", _merge_totals(grand, received, builder.new_id, of_earlier_nodes=False), rows, None)
    return replace(fragment, relation=rows)


def _list_calls(items: Sequence[Item]) -> Iterator[tuple[Item, Window]]:
    for item in items:
        assert isinstance(item.expression, Window)
        yield item, item.expression


def _is_supported(call: Window) -> bool:
    match call.function:
        case "sum" | "avg":
            return call.arguments[0].type.kind in _SUMMED_KINDS
        case "min" | "max":
            return call.type.kind in _RANGE_KINDS
        case "count":
            return all(
                argument.type.kind not in (TypeKind.UNDEFINED, TypeKind.COMPOSITE) for argument in call.arguments
            )
    return call.function in ("row_number", "rank") and bool(call.order_by) and call.frame is None


def _is_grand_total(call: Window) -> bool:
    return not call.order_by and call.frame is None


def _is_running(call: Window) -> bool:
    ends = call.frame or _ROWS_SO_FAR
    has_ranges = bool(call.order_by) and call.order_by[0].expression.type.kind in _RANGE_KINDS
    return has_ranges and (ends.start, ends.end) == (_ROWS_SO_FAR.start, _ROWS_SO_FAR.end)


def _as_aggregate(call: Window) -> Aggregate:
    return Aggregate(call.function, call.arguments, call.type)


class _Inputs:
    """Makes columns of the arguments and sort keys, so that a total and a window see the same value of each row."""

    def __init__(self, new_id: Callable[[], int]) -> None:
        self._new_id = new_id
        self._order: tuple[SortKey, ...] = ()
        self.items: list[Item] = []

    def replace_in(self, call: Window) -> Window:
        """Return the call over such columns. An argument is NULL in the rows that the FILTER rejects."""
        arguments = call.arguments
        if call.filter is not None:
            arguments = (case_when(call.filter, arguments[0] if arguments else TRUE),)
        self._order = self._order or map_keys(call.order_by, self._compute)
        order_by = self._order if call.order_by else ()
        return Window(call.function, tuple(map(self._compute, arguments)), call.type, (), order_by, call.frame)

    def _compute(self, expression: Expression) -> Expression:
        if isinstance(expression, Column):
            return expression
        self.items.append(Item(self._new_id(), "value", expression))
        return item_reference(self.items[-1])


def _compute_running(
    calls: Sequence[tuple[Item, Window]], received: ExchangeInput, new_id: Callable[[], int]
) -> Relation:
    """Return one node's rows with a column for each running function."""
    is_own = OutputColumn(new_id(), "is_own", BOOLEAN)
    order_by = (SortKey(reference(is_own)), *calls[0][1].order_by)
    carried: list[_Carried] = []
    windows, results = [], []
    for item, call in calls:
        parts, result = _split_call(call, new_id)
        carried += parts
        if call.function == "rank":
            # The local rank counts the carry row, in whose place the rows of the earlier nodes belong.
            windows.append(Item(new_id(), "rank", msgspec.structs.replace(call, order_by=order_by)))
            result = Call("op_+", (_cast(item_reference(windows[-1]), BIGINT), result), BIGINT)
            result = Call("op_-", (result, _ONE), BIGINT)
        results.append(Item(item.id, item.name, _cast(result, call.type)))

    values = [OutputColumn(new_id(), "value", part.total.type) for part in carried]
    for part, value in zip(carried, values, strict=True):
        function = "sum" if part.total.function == "count" else part.total.function
        windows.append(
            Item(part.id, function, Window(function, (reference(value),), value.type, (), order_by, part.frame))
        )
    branches = _list_branches(carried, received, new_id)
    rows = SetOperation(kind="union_all", children=branches, columns=(*received.columns, *values, is_own))
    own_rows = Filter(WindowCalculation(rows, tuple(windows)), reference(is_own))
    # The engine would merge a later filter with this one, and ``1 / row_number`` would then fail for the carry row.
    return Project(Barrier(own_rows, ALL_ROWS), (*identity_items(received.columns), *results))


def _split_call(call: Window, new_id: Callable[[], int]) -> tuple[list[_Carried], Expression]:
    """Return the running values that a function needs, and its result in terms of them.

    For ``rank``, that result is only the number of rows on the earlier nodes.
    """
    if call.function == "avg":
        split = split_aggregate(_as_aggregate(call), new_id)
        assert split is not None, "only the mean of intervals cannot be split"
        pairs = zip(split.partial, split.merge, strict=True)
        return [_carry(partial.expression, call.frame, merged.id) for partial, merged in pairs], split.final
    if call.function in ("row_number", "rank"):
        # For rank, the node's own rows add nothing, so the running sum stays at the count in the carry row.
        step = _ONE if call.function == "row_number" else _ZERO
        part = _Carried(step, Aggregate("count", (), BIGINT), _ROWS_SO_FAR, new_id())
    else:
        part = _carry(_as_aggregate(call), call.frame, new_id())
    return [part], Column(part.id, call.function, part.total.type)


def _carry(total: Expression, frame: WindowFrame | None, column_id: int) -> _Carried:
    """Describe a running aggregate. For ``count(x)``, a row adds 0 if ``x`` is NULL, and otherwise 1."""
    assert isinstance(total, Aggregate)
    if total.function != "count":
        value = _cast(total.arguments[0], total.type)
    elif total.arguments:
        value = Case((Branch(Call("op_isnull", total.arguments, BOOLEAN), _ZERO),), _ONE, BIGINT)
    else:
        value = _ONE
    return _Carried(value, total, frame, column_id)


def _cast(value: Expression, kind: DataType) -> Expression:
    return value if value.type == kind else Cast(value, kind, is_implicit=True)


def _list_branches(
    carried: Sequence[_Carried], received: ExchangeInput, new_id: Callable[[], int]
) -> tuple[Relation, Relation]:
    """Return the node's own rows and its carry row. Both have the received columns, the values, and ``is_own``."""

    def select(rows: Relation, values: Sequence[Expression]) -> Relation:
        return Project(rows, tuple(Item(new_id(), "value", value) for value in values))

    totals = [Item(new_id(), part.total.function, part.total) for part in carried]
    earlier = _merge_totals(totals, received, new_id, of_earlier_nodes=True)
    nulls = [Literal(None, column.type) for column in received.columns]
    return (
        select(received, [*map(reference, received.columns), *(part.value for part in carried), TRUE]),
        select(earlier, [*nulls, *map(item_reference, totals), FALSE]),
    )


def _merge_totals(
    totals: Sequence[Item], received: ExchangeInput, new_id: Callable[[], int], *, of_earlier_nodes: bool
) -> Relation:
    """Return one row with aggregates of the rows that all nodes have received, or those before this one."""
    parts = split_aggregates(tuple(totals), new_id)
    assert parts is not None, "all supported functions have a partial form"
    columns = output_columns(Aggregation(received, (), parts.partial))
    # With ``PeerTotals``, each node aggregates what it has received, and this leaf reads those partial results.
    of_nodes = ExchangeInput(received.phase, columns, peer_step=PeerTotals(parts.partial, of_earlier_nodes))
    return Project(Aggregation(of_nodes, (), parts.merged), parts.final)
