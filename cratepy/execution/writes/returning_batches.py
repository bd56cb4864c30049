"""Decides whether the executions of an INSERT … RETURNING may be written as one batch.

The batch has to do what its items would do in turn. Its rows are completed together, then written, and RETURNING is
computed last, so nothing in these steps may depend on the order of the items or outlast the failure of an earlier one.

An *item* is one execution, with one row of parameters.
"""

from __future__ import annotations

from typing import Final

from cratepy.execution.writes.rows.known_objects import holds_objects
from cratepy.execution.writes.rows.row_expressions import is_deterministic
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Call, Expression
from cratepy.model.plan.plans import InsertPlan
from cratepy.model.plan.walk import subexpressions
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_immutable
from cratepy.types.data_types import TypeKind, is_undetermined

#: These tell what the session's earlier statements have done.
_SESSION_FUNCTIONS: Final = frozenset({"currval", "lastval", "set_config"})
_TIME_KINDS: Final = frozenset({TypeKind.TIMESTAMP, TypeKind.TIMESTAMPTZ, TypeKind.TIMETZ, TypeKind.TIME})


def can_return_together(plan: InsertPlan) -> bool:
    """Return True if the executions of an INSERT … VALUES with RETURNING may share one write."""
    # Each item has to be one row. DO UPDATE could change the row of an earlier item.
    if plan.rows is None or len(plan.rows) != 1 or (plan.conflict is not None and plan.conflict.assignments):
        return False
    # An error in RETURNING would come after the later items were written. The lambda makes `may_fail` assume that any
    # computed constant may fail too.
    if any(not is_immutable(item.expression) or may_fail(item.expression, lambda _: True) for item in plan.returning):
        return False
    # Objects and untyped values may add columns or object keys to the table. An item that is skipped after an earlier
    # failure must not do that.
    if plan.new_columns or any(holds_objects(value.type) or is_undetermined(value.type) for value in plan.rows[0]):
        return False
    values = dict(zip(plan.targets, plan.rows[0], strict=True))
    values |= {item.name: item.expression for item in (*plan.defaults, *plan.generated)}
    # ``numbered`` pairs columns with their sequences. A batch draws all numbers for one column and then for the next,
    # so two columns that share a sequence would get other numbers than in turn.
    if len({sequence.key for _, sequence in plan.numbered}) < len(plan.numbered):
        return False
    if any(call.function in _SESSION_FUNCTIONS for value in values.values() for call in _list_calls(value)):
        return False
    return not _may_take_key_from_clock(plan, values)


def _may_take_key_from_clock(plan: InsertPlan, values: dict[str, Expression]) -> bool:
    """Return True if the items could get the same key, because they share the time of their statement."""
    key = {split_path(name)[0] for name in plan.primary_key}
    # If a key column is generated, the value of any column may go into it.
    is_derived = any(split_path(item.name)[0] in key for item in plan.generated)
    deciding = (value for name, value in values.items() if is_derived or split_path(name)[0] in key)
    calls = (call for value in deciding for call in _list_calls(value))
    return any(call.type.kind in _TIME_KINDS and not is_deterministic(call) for call in calls)


def _list_calls(value: Expression) -> list[Call]:
    return [part for part in subexpressions(value) if isinstance(part, Call)]
