"""Evaluates expressions in Python, one row at a time. This is the reference implementation for the engine.

A row is a mapping from column id to SQL value. Constant folding and small batches are evaluated here, in microseconds.
The vectorized engine does the rest and must give the same results, which the tests check. This module does not depend
on the engine, so ``sql`` can fold constants with it. Aggregates and window functions are not supported.
"""

from __future__ import annotations

import functools
from collections import ChainMap
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final, assert_never

from cratepy.errors import CircuitBreaking, CrateError
from cratepy.functions.call_costs import announce_call
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.operators import any_of, make_comparator
from cratepy.functions.signatures import Declaration
from cratepy.functions.size_prediction import with_size_check
from cratepy.model.plan.expressions import (
    BIND,
    BOUND_OPERAND,
    Aggregate,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SubqueryValue,
    Window,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Limit
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import DataType

#: The combinations of a function and argument types whose row function is kept.
ROW_FUNCTIONS_CACHED_MAX: Final = 4_096

Row = Mapping[int, Any]
#: The row to pass for an expression that reads no columns.
NO_COLUMNS: Final[Row] = {}
#: The key under which a row holds the values of bound operands. No column has this id.
OPERANDS_KEY: Final = -(2**62)
#: The functions that decide themselves which of their arguments are evaluated.
_LAZY_FUNCTIONS: Final = frozenset({"op_and", "op_or", "coalesce", "if", BIND, BOUND_OPERAND})

PreparedExpression = Callable[[Row, StatementContext], Any]


class KnownConstants:
    """The values or errors of constant expressions that were evaluated in advance, for one statement's context."""

    __slots__ = ("context", "outcomes")

    def __init__(self, context: StatementContext) -> None:
        self.context = context
        #: By the id of the expression, which is kept alive with its outcome.
        self.outcomes: dict[int, tuple[Expression, Any]] = {}

    def has(self, expression: Expression, context: StatementContext) -> bool:
        """Return True if the expression was evaluated for the values that this context has."""
        earlier = self.context
        is_same = earlier.job_id == context.job_id and earlier.parameters is context.parameters
        return is_same and id(expression) in self.outcomes and earlier.subquery_values == context.subquery_values

    def get_value(self, expression: Expression) -> Any:
        """Return the value of an expression, or raise its error."""
        if isinstance(outcome := self.outcomes[id(expression)][1], CrateError):
            raise outcome
        return outcome


#: Set by :mod:`cratepy.execution.slow_constants` for the task of a statement that has slow constants.
KNOWN_CONSTANTS: Final[ContextVar[KnownConstants | None]] = ContextVar("known_constants", default=None)


def prepare_expression(expression: Expression) -> PreparedExpression:
    """Return a function that evaluates an expression, for a plan that needs its value in every execution.

    The implementations of its functions are looked up once, which is most of the time that ``$1 - 60000`` takes.
    """
    match expression:
        case Literal(value=value):
            return lambda _row, _context: value
        case Cast(is_try=False, type=target, is_implicit=is_implicit):
            argument, source = prepare_expression(expression.argument), expression.argument.type
            return lambda row, context: convert(argument(row, context), source, target, is_implicit=is_implicit)
        case Call(function=name) if name not in _LAZY_FUNCTIONS and not declaration_of(name).takes_context:
            return _prepare_call(expression)
        case _:
            return functools.partial(evaluate_expression, expression)


def _prepare_call(call: Call) -> PreparedExpression:
    arguments = list(map(prepare_expression, call.arguments))
    declaration = declaration_of(call.function)
    takes_null = declaration.takes_null
    compute: Callable[..., Any] | None = None

    def evaluate(row: Row, context: StatementContext) -> Any:
        nonlocal compute
        values = [argument(row, context) for argument in arguments]
        if not takes_null and None in values:
            return None
        end_if_abandoned()
        announce_call(declaration, values)
        # This comes after the test for NULL, because a function may have no implementation for an untyped NULL.
        compute = compute or row_function(call.function, tuple(a.type for a in call.arguments), call.type)
        return compute(*values)

    return evaluate


def evaluate_expression(expression: Expression, row: Row, context: StatementContext) -> Any:
    """Evaluate an expression for one row. Raises the CrateError that the engine would raise for that row."""
    match expression:
        case Literal():
            return expression.value
        case Column() | OuterColumn():
            return row[expression.id]
        case Parameter():
            return context.parameters[expression.index]
        case SubqueryValue():
            return context.subquery_values[expression.slot]
        case _ if (known := KNOWN_CONSTANTS.get()) is not None and known.has(expression, context):
            return known.get_value(expression)
        case Cast():
            return _evaluate_cast(expression, row, context)
        case Call():
            if expression.function in _LAZY_FUNCTIONS:
                return _evaluate_lazy_call(expression, row, context)
            return _evaluate_call(expression, row, context)
        case Case():
            for branch in expression.branches:
                if evaluate_expression(branch.condition, row, context) is True:
                    return evaluate_expression(branch.value, row, context)
            return evaluate_expression(expression.default, row, context)
        case InList():
            return _evaluate_in_list(expression, row, context)
        case Aggregate() | Window():
            raise AssertionError(f"{expression.function} is not computed row by row")
        case _:
            assert_never(expression)


def _evaluate_cast(expression: Cast, row: Row, context: StatementContext) -> Any:
    """Evaluate a cast for one row.

    TRY_CAST gives NULL if the conversion fails, and also if evaluating its argument raises a CrateError other than
    CircuitBreaking.
    """
    source = expression.argument.type
    if not expression.is_try:
        value = evaluate_expression(expression.argument, row, context)
        return convert(value, source, expression.type, is_implicit=expression.is_implicit)
    try:
        value = evaluate_expression(expression.argument, row, context)
    except CircuitBreaking:
        raise
    except CrateError:
        return None
    return try_convert(value, source, expression.type)


def _evaluate_lazy_call(expression: Call, row: Row, context: StatementContext) -> Any:
    function = expression.function
    if function == "op_and" or function == "op_or":
        return _evaluate_and_or(expression, row, context, stops_at=function == "op_or")
    if function == "coalesce":
        found = (evaluate_expression(argument, row, context) for argument in expression.arguments)
        return next((value for value in found if value is not None), None)
    if function == "if":
        condition, *values = expression.arguments
        chosen = values[:1] if evaluate_expression(condition, row, context) is True else values[1:]
        return evaluate_expression(chosen[0], row, context) if chosen else None
    if function == BIND:
        # The leading arguments are computed once. The last one reads them by index, through BOUND_OPERAND.
        values = [evaluate_expression(operand, row, context) for operand in expression.arguments[:-1]]
        return evaluate_expression(expression.arguments[-1], ChainMap({OPERANDS_KEY: values}, row), context)  # type: ignore[arg-type]
    assert function == BOUND_OPERAND
    return row[OPERANDS_KEY][evaluate_expression(expression.arguments[0], row, context)]


def _evaluate_call(expression: Call, row: Row, context: StatementContext) -> Any:
    function = expression.function
    declaration = declaration_of(function)
    arguments = [evaluate_expression(argument, row, context) for argument in expression.arguments]
    if not declaration.takes_null and None in arguments:
        return None
    end_if_abandoned()  # A few rows can take minutes if their values are large.
    announce_call(declaration, arguments)
    compute = row_function(function, tuple(a.type for a in expression.arguments), expression.type)
    return compute(context, *arguments) if declaration.takes_context else compute(*arguments)


def _evaluate_and_or(expression: Call, row: Row, context: StatementContext, *, stops_at: bool) -> bool | None:
    """Evaluate AND (``stops_at=False``) or OR (``stops_at=True``) in three-valued logic, with short-circuiting."""
    answer: bool | None = not stops_at
    for argument in expression.arguments:
        value = evaluate_expression(argument, row, context)
        if value is stops_at:
            return stops_at
        if value is None:
            answer = None
    return answer


def _evaluate_in_list(expression: InList, row: Row, context: StatementContext) -> bool | None:
    """Evaluate ``operand IN (…)`` in three-valued logic, where None is NULL."""
    operand = evaluate_expression(expression.operand, row, context)
    items = [evaluate_expression(item, row, context) for item in expression.items]
    announce_call(declaration_of("op_="), (operand, *items))
    return any_of(make_comparator("=", expression.operand.type), operand, items)


@functools.lru_cache(ROW_FUNCTIONS_CACHED_MAX)
def row_function(name: str, arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the Python implementation of a scalar function for these types, which computes one row per call.

    It is wrapped in a check of the result's size where one applies.
    """
    declaration: Declaration = declaration_of(name)
    compute = declaration.row if declaration.row_of is None else declaration.row_of(arguments, result)
    assert compute is not None, name
    return with_size_check(declaration.name, compute, arguments, result)


def limit_end(limit: Limit, context: StatementContext) -> int | None:
    """Return a limit's count plus its offset, capped at the largest bigint, or None if it has no count."""
    count, offset = (
        evaluate_expression(expression, NO_COLUMNS, context) if expression else None
        for expression in (limit.count, limit.offset)
    )
    return None if count is None else min(count + (offset or 0), 2**63 - 1)
