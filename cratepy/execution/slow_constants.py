"""Computes the slow constants of a query on a thread, before the event loop needs them to route it.

Keys, partitions and limits are worked out on the event loop, by code that cannot be repeated on a thread. So the
constants that it may meet, such as the call in ``id = similarity($1, 'a')``, are first tried within a work budget. If
they exceed it, a thread computes them, and ``evaluate_expression`` then finds their values in ``KNOWN_CONSTANTS``.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import KNOWN_CONSTANTS, NO_COLUMNS, KnownConstants, evaluate_expression
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import (
    BOUND_OPERAND,
    Call,
    Case,
    Cast,
    Expression,
    InList,
    Literal,
    Parameter,
    SubqueryValue,
)
from cratepy.model.plan.plans import QueryPlan, StatementContext
from cratepy.model.plan.relations import KeyRead, Limit, Scan, SystemScan
from cratepy.model.plan.walk import child_expressions, expressions_of, operators, subexpressions
from cratepy.plan_analysis.volatility import is_volatile_function
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.value_sizes import has_variable_size

_GIVEN: Final = frozenset({Literal, Parameter, SubqueryValue})
_COMPUTED: Final = frozenset({Call, Cast, Case, InList})

#: Each constant, with the number of subquery values that it needs.
type _Constants = list[tuple[Expression, int]]


def has_slow_constants(plan: QueryPlan, context: StatementContext) -> bool:
    """Return True if routing the query could hold the event loop. For most plans, this is one look-up."""
    if not (constants := derive(plan, _list_constants)):
        return False
    try:
        WorkBudget().run(_evaluate, constants, KnownConstants(context))
    except NeedsWorkerThread:
        return True
    return False


async def compute_slow_constants(plan: QueryPlan, context: StatementContext) -> None:
    """Make the query's constants known to the current task if they are slow. The thread ends if this is cancelled."""
    if has_slow_constants(plan, context):
        known = KnownConstants(context)
        await run_in_thread(_evaluate, derive(plan, _list_constants), known, abandon_on_cancel=True)
        KNOWN_CONSTANTS.set(known)


def _evaluate(constants: _Constants, known: KnownConstants) -> None:
    for constant, slot_count in constants:
        if slot_count <= len(known.context.subquery_values):
            try:
                known.outcomes[id(constant)] = constant, evaluate_expression(constant, NO_COLUMNS, known.context)
            except CrateError as error:  # It is raised only if the query comes to need the value.
                known.outcomes[id(constant)] = constant, error.with_traceback(None)


def _list_constants(plan: QueryPlan) -> _Constants:
    """Return the largest constant parts of the expressions that select rows, if they compute with sized values."""
    found: list[Expression] = []
    for phase in plan.phases:
        for operator in operators(phase.relation):
            if isinstance(operator, Scan | KeyRead | SystemScan | Limit):
                found += [expression for expression in expressions_of(operator) if _collect(expression, found)]
    constants = []
    for constant in found:
        if type(constant) in _COMPUTED:
            parts = list(subexpressions(constant))
            if any(has_variable_size(part.type) for part in parts):
                slots = [part.slot for part in parts if type(part) is SubqueryValue]
                constants.append((constant, 1 + max(slots, default=-1)))
    return constants


def _collect(expression: Expression, found: list[Expression]) -> bool:
    """Return True if the expression is constant. Otherwise add its largest constant parts to ``found``."""
    if type(expression) not in _COMPUTED:
        return type(expression) in _GIVEN
    children = child_expressions(expression)
    constant = [child for child in children if _collect(child, found)]
    varies = type(expression) is Call and (
        expression.function == BOUND_OPERAND or is_volatile_function(expression.function)
    )
    if len(constant) == len(children) and not varies:
        return True
    found += constant
    return False
