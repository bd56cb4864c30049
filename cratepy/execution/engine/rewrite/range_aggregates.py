"""Aggregates the pairs of a join on a range without forming them, as a rank or a running total needs.

``SELECT a.id, sum(b.x) FROM a JOIN b ON b.t <= a.t GROUP BY a.id`` is computed in two steps, like an aggregation on
several nodes. The search returns the sum for each row of ``a``, and the engine merges these sums.

:mod:`.range_joins` calls ``aggregate_by_search``. The *left* side, here ``a``, is streamed, and the *right* side is
sorted and searched (:mod:`.searched_joins`).

``searched.terms`` divides the join's condition into ``keys`` (equalities, with the left operand first), the filters of
each side, and ``pair_tests``. The latter give the ``bounds`` (inequalities that a binary search answers), a test of
points or shapes (``places``), and a ``residual`` that is tested for each pair. ``ids`` yields unused column ids.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from cratepy.execution.engine.rewrite.searched_joins import SearchedJoin
from cratepy.execution.engine.search.run_aggregates import can_aggregate_runs
from cratepy.functions.aggregate.partial import IGNORE_DUPLICATES, split_aggregate
from cratepy.functions.scalar.comparison_keys import has_several_forms
from cratepy.model.plan.expressions import (
    TRUE,
    Aggregate,
    Column,
    Expression,
    SortKey,
    case_when,
)
from cratepy.model.plan.relations import Aggregation, Filter, Item, Project, Relation, output_columns
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    expressions_of,
    identity_items,
    item_reference,
    map_items,
    output_ids,
    substitute,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.implied_comparisons import to_sort_value
from cratepy.plan_analysis.join_bounds import is_searchable
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BIGINT


def aggregate_by_search(aggregation: Aggregation, searched: SearchedJoin, ids: Iterator[int]) -> Relation | None:
    """Rewrite an aggregation of a join's right columns by its left ones. Return None for any other."""
    left = output_ids(searched.join.left)
    keys = column_ids(*(key.expression for key in aggregation.keys))
    if not keys <= left or any(map(is_volatile, expressions_of(aggregation))):
        return None
    # An aggregate such as max(a.x) is the same whether a left row comes once or once for each of its matches.
    of_left = [item for item in aggregation.aggregates if _needs_each_row_once(item.expression, left)]
    of_pairs = [item for item in aggregation.aggregates if item not in of_left]
    match [item.expression for item in of_pairs]:
        case []:
            # It only matters whether a left row has a match.
            return replace(aggregation, child=searched.build_pairs(limit=1))
        case [Aggregate("min" | "max" as function, (value,), filter=None)] if is_searched_order(value, searched):
            # The extreme is the first match in the order of the value.
            nearest = searched.build_pairs((SortKey(value, is_descending=function == "max"),), 1)
            return replace(aggregation, child=nearest)
        case [Aggregate("count", (Column() as value,), is_distinct=True, filter=None)] if not of_left:
            return _count_distinct(aggregation, value, searched, ids)
    # Each other aggregate has three steps: a partial one in the search, their merge, and a final expression.
    partials: list[Item] = []
    merged = of_left
    # The columns of the result. That of avg(b.x), for example, becomes the merged sum divided by the merged count.
    shown = {item.id: item for item in identity_items(output_columns(aggregation))}
    for item in of_pairs:
        assert isinstance(item.expression, Aggregate)
        # The search can aggregate only the values of the right side.
        if column_ids(item.expression) & left:
            return None
        split = split_aggregate(item.expression, ids.__next__)
        if split is None:
            return None
        for step in split.partial:
            if (partial := _prepare_partial(step.expression)) is None:
                return None
            partials.append(replace(step, expression=partial))
        merged += split.merge
        shown[item.id] = replace(item, expression=split.final)
    groups = replace(aggregation, child=searched.build_aggregates(partials), aggregates=tuple(merged))
    return Project(groups, tuple(shown.values()))


def merge_distinct_count(aggregation: Aggregation) -> Aggregation:
    """Return ``count(DISTINCT x)`` in one step if the planner has made two of it, and otherwise the aggregation."""
    match aggregation:
        case Aggregation(
            Aggregation(rows, distinct, ()), keys, (Item(expression=Aggregate("count", (Column() as value,)) as count),)
        ) if count.filter is None and all(isinstance(key.expression, Column) for key in keys):
            # This is SELECT k, count(x) FROM (SELECT DISTINCT k, x FROM rows) GROUP BY k.
            values = {item.id: item.expression for item in distinct}
            if values.keys() == column_ids(value, *(key.expression for key in keys)):
                counted = replace(count, arguments=(values[value.id],), is_distinct=True)
                keys = map_items(keys, lambda key: substitute(key, values))
                return Aggregation(rows, keys, (replace(aggregation.aggregates[0], expression=counted),))
    return aggregation


def _count_distinct(
    aggregation: Aggregation, value: Column, searched: SearchedJoin, ids: Iterator[int]
) -> Relation | None:
    """Rewrite a dense rank, ``count(DISTINCT b.x) … WHERE b.x > a.x``, as a count of the distinct right rows."""
    join, terms = searched.join, searched.terms
    grouped = {key.expression.id for key in aggregation.keys if isinstance(key.expression, Column)}
    of_left = column_ids(*terms.left_filters, *(key.arguments[0] for key in terms.keys))
    # All left rows of a group must have the same matches, so the condition may read only the left columns that are
    # grouped. Of the right side, its tests of pairs may read only the counted value.
    if not grouped or not of_left | column_ids(*terms.pair_tests) <= grouped | {value.id}:
        return None
    # Equal values such as -0.0 and 0.0 are merged below. That is safe only if the condition merely compares them.
    if has_several_forms(value.type) and (
        terms.residual or terms.places or any(bound.right != (value,) for bound in terms.bounds)
    ):
        return None
    # Reduce the right side to its distinct keys and values, and join with that instead.
    keys = [Item(next(ids), "", key.arguments[1]) for key in terms.keys]
    equalities = [
        replace(key, arguments=(key.arguments[0], item_reference(item)))
        for key, item in zip(terms.keys, keys, strict=True)
    ]
    rows = Filter(join.right, conjunction(terms.right_filters)) if terms.right_filters else join.right
    distinct = Aggregation(rows, (*keys, Item(value.id, value.name, value)), ())
    condition = conjunction([*equalities, *terms.left_filters, *terms.pair_tests])
    count = Item(next(ids), "", Aggregate("count", (value,), BIGINT))
    counted = SearchedJoin(replace(join, right=distinct, condition=condition), ids).build_aggregates([count])
    # All rows of a group have the same count, so max only picks it.
    result = replace(aggregation.aggregates[0], expression=Aggregate("max", (item_reference(count),), BIGINT))
    return replace(aggregation, child=counted, aggregates=(result,))


def is_searched_order(value: Expression, searched: SearchedJoin) -> bool:
    """Return True if the right side can be sorted by the value, and the first match is then found quickly.

    That is so if the value is bounded itself, or if there is only one bound.
    """
    bounds, order = searched.terms.bounds, to_sort_value(value)
    return is_sortable(value, searched) and (len(bounds) == 1 or any(bound.right[0] == order for bound in bounds))


def is_sortable(value: Expression, searched: SearchedJoin) -> bool:
    """Return True if the value can be computed for all right rows and then sorted."""
    is_of_right = column_ids(value) <= output_ids(searched.join.right)
    return is_of_right and is_searchable(to_sort_value(value).type) and not may_fail(value)


def _needs_each_row_once(aggregate: Expression, left: frozenset[int]) -> bool:
    """Return True for an aggregate of the left side that does not depend on how many partners a row has."""
    assert isinstance(aggregate, Aggregate)
    return column_ids(aggregate) <= left and (aggregate.is_distinct or aggregate.function in IGNORE_DUPLICATES)


def _prepare_partial(partial: Expression) -> Aggregate | None:
    """Return an aggregate with its FILTER in its argument, or None if the search cannot compute it."""
    assert isinstance(partial, Aggregate)
    if not can_aggregate_runs(partial):
        return None
    arguments = partial.arguments
    if partial.filter is not None:
        arguments = (case_when(partial.filter, arguments[0] if arguments else TRUE),)
    return Aggregate(partial.function, arguments, partial.type)
