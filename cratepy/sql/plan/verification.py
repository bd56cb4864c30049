"""Verifies that a column has one type throughout a plan: in the operator that produces it, and in every reference.

Executors choose their code by either of the two, so a ``varchar(12)`` that a join calls ``text`` makes them disagree.
The walk would slow down every compilation, so it runs only if the environment has ``CRATEPY_VERIFY_PLANS=1``. The tests
set that for themselves and for their nodes.
"""

from __future__ import annotations

import contextvars
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from cratepy.model.plan.expressions import Column, Expression, OuterColumn
from cratepy.model.plan.plans import QueryPlan, list_all_forms
from cratepy.model.plan.relations import (
    Apply,
    ExchangeInput,
    OutputColumn,
    Relation,
    SetOperation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import expressions_of, operators, subexpressions
from cratepy.types.data_types import DataType

VERIFY_PLANS: Final = "CRATEPY_VERIFY_PLANS"


def verify_types(logical: Iterable[Relation], physical: QueryPlan) -> None:
    """Assert that the columns of a query keep their types, before and after planning, if the environment asks."""
    if os.environ.get(VERIFY_PLANS) == "1":
        # An empty context has no work budget, so the statement takes the same route as it does without this check.
        contextvars.Context().run(_verify_query, logical, physical)


def _verify_query(logical: Iterable[Relation], physical: QueryPlan) -> None:
    for relation in logical:
        _verify_tree(relation, {})
    _verify_plan(physical)


def _verify_plan(plan: QueryPlan) -> None:
    # A plan can have several variants, each with alternative lists of phases. In each list, what a phase sends must
    # have the types that the ExchangeInput of the receiving phase declares.
    for form in list_all_forms(plan):
        for subplan in form.subplans:
            _verify_plan(subplan.plan)
        for phases in (form.phases, form.uncut_phases, form.fallback_phases):
            sent = {phase.id: _list_types(output_columns(phase.relation)) for phase in phases}
            for phase in phases:
                _verify_tree(phase.relation, {})
                for step in operators(phase.relation):
                    if isinstance(step, ExchangeInput):
                        for column in step.columns:
                            _verify_column(column, sent.get(step.phase, {}), step)


def _verify_tree(relation: Relation, outer: Mapping[int, DataType]) -> None:
    """Verify the references of a tree. ``outer`` has the columns of the enclosing queries."""
    unvisited = [(relation, outer)]
    while unvisited:
        step, outer = unvisited.pop()
        inputs = children(step)
        columns = [output_columns(source) for source in inputs or (step,)]  # The filter of a scan reads its output.
        _verify_references(expressions_of(step), _list_types(*columns), outer, step)
        if isinstance(step, Apply):
            unvisited += [(step.left, outer), (step.right, {**outer, **_list_types(columns[0])})]
        else:
            unvisited += [(source, outer) for source in inputs]
        if isinstance(step, SetOperation):
            for branch in columns:
                for given, column in zip(branch, step.columns, strict=True):
                    _verify_column(column, {column.id: given.type}, step)


def _verify_references(
    expressions: Sequence[Expression], inner: Mapping[int, DataType], outer: Mapping[int, DataType], step: Relation
) -> None:
    for expression in expressions:
        for node in subexpressions(expression):
            if isinstance(node, Column | OuterColumn):
                _verify_column(node, inner if isinstance(node, Column) else outer, step)


def _verify_column(column: Column | OuterColumn | OutputColumn, types: Mapping[int, DataType], step: Relation) -> None:
    produced = types.get(column.id, column.type)
    assert produced == column.type, (
        f"{type(step).__name__} reads the column {column.name} as {column.type!r}, but its input has {produced!r}"
    )


def _list_types(*outputs: Sequence[OutputColumn]) -> dict[int, DataType]:
    return {column.id: column.type for columns in outputs for column in columns}
