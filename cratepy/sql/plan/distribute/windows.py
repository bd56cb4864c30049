"""Decides where window functions run.

Each partition of a window has to be on one node. Functions that have a PARTITION BY expression in common form a stage,
which runs in place if the rows are partitioned suitably, and otherwise after a hash exchange by those expressions.
Functions without one run last, on the handler node.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from cratepy.model.plan.expressions import Column, Expression, Window
from cratepy.model.plan.relations import Item, WindowCalculation, output_columns
from cratepy.model.plan.walk import with_output
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, extend_fragment
from cratepy.sql.plan.distribute.locality import group_apart_from_nulls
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
        if not keys:
            fragment = _compute_in_place(step, builder.move_to_one_node(fragment))
        elif fragment.has_whole_groups(ids):
            builder.note_colocation(fragment)
            fragment = _compute_in_place(step, fragment)
        else:
            exchange = partial(_exchange_then_compute, builder=builder)
            fragment = group_apart_from_nulls(step, fragment, ids, builder, exchange) or exchange(step, fragment)
    return extend_fragment(fragment, with_output(fragment.relation, output_columns(window)))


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
