"""Makes a bulk ``INSERT … ON CONFLICT DO UPDATE`` do what its single executions would, while it stays one write.

All rows are first offered to their shards, and those whose key exists are then updated together. Two things need care:

- A parameter of DO UPDATE, as in ``SET amount = amount + $3``, has another value for each row. It becomes a column.
- If the batch stops at its first error, no row after a failing update may have been inserted. Updates that can fail
  are therefore rehearsed in memory first. As in :mod:`cratepy.execution.writes.in_order`, a concurrent writer can still
  make an item fail after later ones were written.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.bulk_rows import bulk_values
from cratepy.execution.writes.rows.assignments import is_constant, is_raw_target
from cratepy.execution.writes.rows.known_objects import holds_objects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import Changes, WriteProgram, insert_program
from cratepy.model.catalog.schema import NEW_COLUMN_IDS
from cratepy.model.plan.expressions import Column, Expression, Parameter, strip_casts
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import replace_subexpressions, subexpressions
from cratepy.types.data_types import is_undetermined

#: The id of the first column that stands for a parameter. No table column or system column has such an id.
_FIRST_PARAMETER_ID: Final = 3 * NEW_COLUMN_IDS


def has_update_parameters(plan: InsertPlan) -> bool:
    """Return True if the assignments or the condition of DO UPDATE have a parameter."""
    if plan.conflict is None:
        return False
    items = filter(None, (*plan.conflict.assignments, plan.conflict.condition))
    return any(type(part) is Parameter for item in items for part in subexpressions(item.expression))


def bind_update_parameters(
    plan: InsertPlan,
    layout: TableLayout,
    parameter_rows: Sequence[Sequence[Any]],
    engine: Engine,
    context: StatementContext,
) -> WriteProgram | None:
    """Return the plan's program with columns in place of the parameters of DO UPDATE.

    Return None if the items have to run one by one: an item has several rows, a value is invalid, or a value may decide
    the type of a column or key, for which it must stay as the client sent it.
    """
    program = insert_program(plan)
    changes = program.conflict
    assert changes is not None
    if plan.rows is None or len(plan.rows) != 1:
        return None
    if any(is_constant(item.expression) and is_raw_target(item.name, layout) for item in changes.assignments):
        return None
    parameters: list[Expression] = []

    def use_column(part: Expression) -> Expression | None:
        if type(strip_casts(part)) is not Parameter:
            return None
        parameters.append(part)
        return Column(_FIRST_PARAMETER_ID + len(parameters) - 1, "parameter", part.type)

    def bind(item: Item) -> Item:
        return msgspec.structs.replace(item, expression=replace_subexpressions(item.expression, use_column))

    condition = None if changes.condition is None else bind(changes.condition)
    changes = replace(changes, assignments=tuple(map(bind, changes.assignments)), condition=condition)
    if any(is_undetermined(parameter.type) or holds_objects(parameter.type) for parameter in parameters):
        return None
    columns, errors = bulk_values(parameters, [False] * len(parameters), parameter_rows, engine, context)
    if errors:
        return None
    return replace(program, conflict=replace(changes, parameters=tuple(enumerate(columns, _FIRST_PARAMETER_ID))))


def can_update_fail(changes: Changes, layout: TableLayout) -> bool:
    """Return False if DO UPDATE only takes over values of ``excluded``, which were checked with the proposed row."""
    if not changes.assignments:
        return False
    if changes.checks or changes.generated or changes.condition is not None:
        return True
    for item in changes.assignments:
        column = layout.find(item.name)
        if column is None or type(item.expression) is not Column or item.expression.id != -column.oid:
            return True
    return False
