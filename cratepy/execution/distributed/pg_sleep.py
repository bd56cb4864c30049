"""Computes how long a statement must wait for its ``pg_sleep`` calls.

The statement waits in trio before its query runs. No thread sleeps, and neither does the engine, so a KILL, a timeout
or a client disconnect ends the wait immediately. Each call counts once per statement, not once per row, and a call
whose argument refers to a column does not wait.
"""

from __future__ import annotations

from types import NoneType
from typing import Any, Final

import msgspec

from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.plans import QueryPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.plan.walk import has_columns
from cratepy.types.data_types import DataType

_SLEEP: Final = "pg_sleep"
#: The types that make up most of a plan and cannot contain a call.
_WITHOUT_CALLS: Final = frozenset({str, int, bool, NoneType, DataType, OutputColumn, Column, Literal})


async def count_sleep_seconds(plan: QueryPlan, context: StatementContext) -> float:
    """Return the total seconds that the plan's ``pg_sleep`` calls with constant arguments ask for, or 0.

    Each call counts once, whatever the number of rows. NULL and negative arguments count as 0.
    """
    arguments = derive(plan, _find_sleeps)
    if not arguments:
        return 0.0
    values = await compute_inline_or_in_thread(context, compute_constants, arguments, context)
    return sum(max(value, 0.0) for value in values if value is not None)


def _find_sleeps(plan: QueryPlan) -> list[Expression]:
    # Encoding a plan takes a twentieth of the time of walking it.
    may_sleep = _SLEEP.encode() in msgspec.msgpack.encode(plan.phases)
    return _sleep_arguments(plan.phases) if may_sleep else []


def _sleep_arguments(node: Any) -> list[Expression]:
    """Return the constant arguments of all ``pg_sleep`` calls in a plan node."""
    if isinstance(node, tuple | list):
        return [found for part in node for found in _sleep_arguments(part)]
    if type(node) in _WITHOUT_CALLS or not isinstance(node, msgspec.Struct):
        return []
    if isinstance(node, Call) and node.function == _SLEEP and not has_columns(node.arguments[0]):
        return [node.arguments[0]]
    return [found for name in node.__struct_fields__ for found in _sleep_arguments(getattr(node, name))]
