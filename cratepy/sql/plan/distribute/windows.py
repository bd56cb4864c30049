"""Decides where window functions run.

Each partition of a window has to be on one node. Functions that have a PARTITION BY expression in common form a stage,
which runs in place if the rows are partitioned suitably, and otherwise after a hash exchange by those expressions.
Functions without one run last: totals of many rows on all nodes (``running_totals``), and others on the handler node.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from cratepy.model.plan.expressions import Column, Expression, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    Relation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import item_reference, substitute, with_output
from cratepy.plan_analysis.join_readers import FirstRows, find_first_rows, reads_range_join
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.distribute.aggregations import split_aggregates
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, extend_fragment
from cratepy.sql.plan.distribute.locality import group_apart_from_nulls
from cratepy.sql.plan.distribute.running_totals import can_share_windows, share_windows
from cratepy.sql.plan.join_keys import is_partitionable

#: The PARTITION BY expressions that some window functions have in common, and those functions.
_Stage = tuple[list[Expression], list[Item]]


def distribute_window(window: WindowCalculation, fragment: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return the fragment that computes the window functions over the rows of ``fragment``."""
    stages = _split_into_stages(window)
    if fragment.is_single_node or (len(stages) > 1 and builder.estimates.is_small(window.child)):
        stages = [([], list(window.items))]
    for keys, items in stages:
        step = WindowCalculation(fragment.relation, tuple(items))
        ids = {key.id for key in keys if isinstance(key, Column)}
        if not keys and not fragment.is_single_node and _should_share(items, window, builder):
            fragment = share_windows(items, fragment, builder)
        elif not keys:
            fragment = _compute_in_place(step, builder.move_to_one_node(fragment))
        elif builder.placement.keeps_changed_rows(fragment.relation, ids):
            fragment = _compute_in_place(step, fragment)
        elif fragment.has_whole_groups(ids):
            builder.note_colocation(fragment)
            fragment = _compute_in_place(step, fragment)
        else:
            exchange = partial(_exchange_then_compute, builder=builder)
            fragment = group_apart_from_nulls(step, fragment, ids, builder, exchange) or exchange(step, fragment)
    return extend_fragment(fragment, with_output(fragment.relation, output_columns(window)))


def find_reduced_windows(relation: Relation, *, needs_order: bool = True, is_reduced: bool = False) -> Iterator[int]:
    """Yield the ids of the window functions whose rows are reduced on their way, and whose order nobody sees.

    Users expect a running total without an outer ORDER BY in the window's order. And if all its rows go to the client,
    the handler node has to sort them anyway.
    """
    match relation:
        case WindowCalculation(items=items):
            if is_reduced and not needs_order:
                yield from (item.id for item in items)
            needs_order, is_reduced = True, False
        case Aggregation(aggregates=aggregates):
            # An aggregate that can be merged from parts does not depend on the order.
            needs_order, is_reduced = split_aggregates(aggregates, itertools.count().__next__) is None, True
        case Limit():
            needs_order, is_reduced = True, True
        case Sort():
            needs_order = False
        case Filter():
            is_reduced = True
        case Project() | Join(kind="inner" | "left" | "semi" | "anti"):
            pass
        case _:
            needs_order = True
    for child in children(relation):
        yield from find_reduced_windows(child, needs_order=needs_order, is_reduced=is_reduced)


def _should_share(items: Sequence[Item], window: WindowCalculation, builder: FragmentBuilder) -> bool:
    is_reduced = all(item.id in builder.reduced_windows for item in items)
    return is_reduced and can_share_windows(items) and builder.should_share_order(window.child)


def find_nearest_rows(relation: Filter) -> FirstRows | None:
    """Recognize a filter for the first pairs of a join on a range, and return it without a sort that it repeats."""
    first = find_first_rows(relation)
    if first is None or is_volatile(relation.predicate):
        return None
    pairs, order = first.numbered.child, first.window.order_by
    if not reads_range_join(pairs, order):
        return None
    if isinstance(pairs, Sort) and pairs.keys == order:
        pairs = pairs.child
    return first._replace(numbered=WindowCalculation(pairs, first.numbered.items))


def distribute_nearest_rows(first: FirstRows, pairs: Fragment, builder: FragmentBuilder) -> Fragment:
    """Number the pairs of a join on a range, of which a filter keeps the first of each partition.

    Each node sends only its own first pairs, which it finds without forming the others.
    """
    if not pairs.has_whole_groups({key.id for key in first.window.partition_by if isinstance(key, Column)}):
        number = Item(builder.new_id(), "number", first.window)
        is_first = substitute(first.term, {first.numbered.items[0].id: item_reference(number)})
        kept = Filter(WindowCalculation(pairs.relation, (number,)), is_first)
        pairs = replace(extend_fragment(pairs, with_output(kept, output_columns(pairs.relation))), is_row_local=False)
    return distribute_window(first.numbered, pairs, builder)


def _split_into_stages(window: WindowCalculation) -> list[_Stage]:
    """Group the window functions by their common hashable PARTITION BY expressions. Those without any come last."""
    stages: list[_Stage] = []
    unpartitioned: list[Item] = []
    for item in window.items:
        assert isinstance(item.expression, Window)
        keys = [key for key in item.expression.partition_by if is_partitionable(key.type) and not is_volatile(key)]
        for common, items in stages:
            if shared := [key for key in common if key in keys]:
                common[:] = shared
                items.append(item)
                break
        else:
            if keys:
                stages.append((keys, [item]))
            else:
                unpartitioned.append(item)
    return [*stages, ([], unpartitioned)] if unpartitioned else stages


def _exchange_then_compute(stage: WindowCalculation, fragment: Fragment, builder: FragmentBuilder) -> Fragment:
    """Hash-partition the rows by the expressions that all functions of the stage share, and compute the functions."""
    ((keys, _),) = _split_into_stages(stage)
    computed = _compute_in_place(stage, builder.repartition_by(fragment, keys, fragment.nodes))
    return extend_fragment(computed, with_output(computed.relation, output_columns(stage)))


def _compute_in_place(stage: WindowCalculation, fragment: Fragment) -> Fragment:
    """Compute window functions on the nodes where the fragment's rows are."""
    return replace(extend_fragment(fragment, WindowCalculation(fragment.relation, stage.items)), is_row_local=False)
