"""Rewrites ASOF joins, which the engine lacks, into one of two forms. Both take O(n log n) time.

- A join of plain columns, which is rendered as a binary search in an index of the right side
  (``execution.engine.rendering.sorted_joins``). The index has to fit in memory, and the left side streams.
- Window functions over the rows of both sides, sorted by key and time. The sorts can spill, and any type will do. Each
  right row starts a run, and the left rows of a run take their values from its first row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from cratepy.execution.engine.rewrite.searched_joins import can_collect, is_known
from cratepy.execution.engine.search.sorted_join import Search, build_sorted_join
from cratepy.functions.scalar.comparison_keys import comparison_key
from cratepy.model.plan.expressions import (
    NEAREST_ROW,
    TRUE,
    Branch,
    Call,
    Case,
    Column,
    Expression,
    FrameBound,
    Literal,
    SortKey,
    Window,
    WindowFrame,
    conjuncts,
)
from cratepy.model.plan.relations import (
    ASOF,
    Filter,
    Item,
    Join,
    OutputColumn,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    identity_items,
    output_ids,
    reference,
    substitute,
    unused_ids,
)
from cratepy.plan_analysis.join_bounds import classify_terms, is_searchable
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER

_ROWS_SO_FAR: Final = WindowFrame("rows", FrameBound("unbounded_preceding"), FrameBound("current_row"))
_EQUALITIES: Final = ("op_=", "op_is_not_distinct_from")


def rewrite_asof_joins(relation: Relation, *, may_index: bool) -> Relation:
    """Rewrite the ASOF joins of a tree that has no subqueries. Without ``may_index``, none remains."""
    ids = unused_ids(relation)

    def rewrite(node: Relation, *, may_index: bool) -> Relation:
        # An index is filled once, but the step of a recursive query runs many times.
        may_index = may_index and not isinstance(node, RecursiveQuery)
        node = with_children(node, [rewrite(child, may_index=may_index) for child in children(node)])
        return _rewrite_join(node, ids, may_index=may_index) if isinstance(node, Join) and node.kind == ASOF else node

    return rewrite(relation, may_index=may_index)


def _rewrite_join(join: Join, ids: Iterator[int], *, may_index: bool) -> Relation:
    """Rewrite one ASOF join: compute its keys and times as columns, find the nearest rows, and test the tolerance."""
    right_ids = output_ids(join.right)
    keys: list[Call] = []
    tolerance: list[Expression] = []
    ordering: Call | None = None
    for term in conjuncts(join.condition):
        match term:
            case Call(function, (Call() as comparison, allowed)) if function == NEAREST_ROW:
                ordering = comparison
                tolerance += conjuncts(allowed)
            case Call(function, (_, other)) if function in _EQUALITIES and column_ids(other) <= right_ids:
                keys.append(term)
            case _:
                tolerance.append(term)
    if ordering is None:
        return msgspec.structs.replace(join, kind="left")  # The comparison was folded to NULL, so no row matches.

    def add(items: list[Item], value: Expression) -> Column:
        items.append(Item(next(ids), "", value))
        return Column(items[-1].id, "", value.type)

    left_items, right_items = list(identity_items(output_columns(join.left))), list[Item]()
    comparisons = [
        Call(
            term.function,
            (add(left_items, comparison_key(term.arguments[0])), add(right_items, comparison_key(term.arguments[1]))),
            BOOLEAN,
        )
        for term in (*keys, ordering)
    ]
    values = {column.id: add(right_items, reference(column)) for column in output_columns(join.right)}
    is_usable = [is_known(term.arguments[1]) for term in comparisons if term.function != "op_is_not_distinct_from"]
    left = Project(join.left, tuple(left_items))
    right = Filter(Project(join.right, tuple(right_items)), conjunction(is_usable))
    joined: Relation
    *equalities, nearest = comparisons
    bounds = classify_terms(nearest, output_ids(left)).bounds
    if (
        may_index
        and is_searchable(nearest.arguments[1].type)
        and bounds
        and all(can_collect(v.type) for v in values.values())
    ):
        order = (SortKey(nearest.arguments[1], is_descending=">" in nearest.function),)
        joined = build_sorted_join(left, right, equalities, Search(bounds=tuple(bounds), order=order, limit=1))
    else:
        joined = _join_by_sorting(left, right, comparisons, ids)
    passed = identity_items(output_columns(join.left))
    results: dict[int, Expression] = dict(values)
    if tolerance:
        # The tolerance is evaluated only for pairs, and not for the NULLs of a row without a partner.
        has_partner = is_known(substitute(ordering.arguments[1], values))
        verdict = Case((Branch(has_partner, substitute(conjunction(tolerance), values)),), TRUE, BOOLEAN)
        items = [*passed, *(Item(column.id, "", column) for column in values.values())]
        is_near = add(items, verdict)
        joined = Project(joined, tuple(items))
        results = {old: Case((Branch(is_near, new),), Literal(None, new.type), new.type) for old, new in values.items()}
    return Project(joined, (*passed, *(Item(c.id, c.name, results[c.id]) for c in output_columns(join.right))))


def _join_by_sorting(left: Relation, right: Relation, comparisons: Sequence[Call], ids: Iterator[int]) -> Relation:
    """Return the left rows with the columns of their nearest right rows, computed by two window functions.

    ``comparisons`` are the equalities of the keys, followed by the comparison of the times.
    """
    left_columns, right_columns = output_columns(left), output_columns(right)

    def new_columns(values: Sequence[Expression]) -> tuple[OutputColumn, ...]:
        return tuple(OutputColumn(next(ids), "", value.type) for value in values)

    def branch(side: Relation, number: int) -> Project:
        values = [term.arguments[number] for term in comparisons]
        for place, columns in enumerate((left_columns, right_columns)):
            values += (reference(column) if place == number else Literal(None, column.type) for column in columns)
        return Project(side, tuple(Item(next(ids), "", value) for value in (*values, Literal(number, INTEGER))))

    compared = new_columns([term.arguments[0] for term in comparisons])
    carried = new_columns([*map(reference, right_columns)])
    origin = OutputColumn(next(ids), "", INTEGER)
    rows = SetOperation(
        kind="union_all",
        children=(branch(left, 0), branch(right, 1)),
        columns=(*compared, *left_columns, *carried, origin),
    )
    *keys, time = map(reference, compared)
    side, operator = reference(origin), comparisons[-1].function
    # A left row without a time comes before all right rows. At equal times, the right row comes first if it matches.
    order = (SortKey(time, is_descending="<" in operator, nulls_first=True), SortKey(side, operator.endswith("=")))
    run = Item(next(ids), "", Window("sum", (side,), BIGINT, tuple(keys), order, _ROWS_SO_FAR))
    runs, right_first = (*keys, Column(run.id, "", BIGINT)), (SortKey(side, is_descending=True),)
    nearest = tuple(
        Item(old.id, "", Window("first_value", (reference(new),), new.type, runs, right_first, _ROWS_SO_FAR))
        for old, new in zip(right_columns, carried, strict=True)
    )
    filled = WindowCalculation(WindowCalculation(rows, (run,)), nearest)
    return Filter(filled, Call("op_=", (side, Literal(0, INTEGER)), BOOLEAN))
