"""Rewrites expressions for short-circuit evaluation, so that one that can raise is evaluated only for the rows that
need it.

The engine evaluates both sides of AND and OR for all rows of a batch, evaluates an aggregate's arguments before its
FILTER, and turns a boolean CASE into ANDs and ORs. Only a CASE of another type is evaluated branch by branch. Each
subexpression that can raise is therefore wrapped in such a CASE, guarded by the condition under which it is needed::

  a <> 0 AND 10 / a > 3    becomes    a <> 0 AND (CASE WHEN a <> 0 THEN 10 / a END) > 3

Expressions that cannot raise are left unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from cratepy.model.plan.expressions import (
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Column,
    Expression,
    Literal,
    case_when,
)
from cratepy.model.plan.walk import column_ids, conjunction, is_join_key, subexpressions, transform
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BOOLEAN, DataType

MayFail = Callable[[Expression], bool]
_COMPARISONS: Final = frozenset({"op_=", "op_<>", "op_<", "op_<=", "op_>", "op_>="})
_DIVISIONS: Final = frozenset({"op_/", "op_%", "_postgres_divide"})


def guard_conditions(conditions: Sequence[Expression], may_fail: MayFail) -> list[Expression]:
    """Rewrite a filter's conditions so that one that can raise is evaluated only for the rows that pass all earlier
    ones.
    """
    count = _safe_count(conditions, may_fail)
    if count == len(conditions) or len(conditions) == 1:
        return list(conditions)
    if any(map(is_volatile, conditions[:count])):
        return [_short_circuit_and(conditions, may_fail)]  # A volatile guard would be evaluated twice.
    safe, rest = list(conditions[:count]), _short_circuit_and(conditions[count:], may_fail)
    return [*safe, _guard(_chain("op_and", safe), rest, may_fail)] if safe else [rest]


def _safe_count(conditions: Sequence[Expression], may_fail: MayFail) -> int:
    """Return the number of conditions before the first one that can raise."""
    return next((i for i, condition in enumerate(conditions) if may_fail(condition)), len(conditions))


def _short_circuit_and(conditions: Sequence[Expression], may_fail: MayFail) -> Expression:
    """Return the conjunction of the conditions with left-to-right short-circuit evaluation, as a balanced tree to limit
    its depth.
    """
    if len(conditions) == 1:
        return conditions[0]
    middle = len(conditions) // 2
    first, second = _short_circuit_and(conditions[:middle], may_fail), _short_circuit_and(conditions[middle:], may_fail)
    if not may_fail(second):
        return Call("op_and", (first, second), BOOLEAN)
    return Case((Branch(first, second),), FALSE, BOOLEAN)


def split_chain(function: str, chained: Sequence[Expression]) -> tuple[Expression, Expression]:
    """Split a chain of AND or OR in the middle."""
    middle = len(chained) // 2
    return _chain(function, chained[:middle]), _chain(function, chained[middle:])


def guard_operand(function: str, first: Expression, second: Expression, may_fail: MayFail) -> Expression:
    """Return the second operand of AND or OR, guarded so that it is evaluated only for the rows that the first leaves
    undecided.
    """
    return _guard(Call("op_not", (_decides(function, first),), BOOLEAN), second, may_fail)


def chain_as_case(function: str, chained: Sequence[Expression]) -> Case:
    """Return a chain of AND or OR as a CASE, which mentions each operand twice however long the chain is."""
    decided, undecided = (FALSE, TRUE) if function == "op_and" else (TRUE, FALSE)
    deciding = [Branch(_decides(function, operand), decided) for operand in chained]
    unknown = [Branch(Call("op_isnull", (operand,), BOOLEAN), _null(BOOLEAN)) for operand in chained]
    return Case((*deciding, *unknown), undecided, BOOLEAN)


def _decides(function: str, operand: Expression) -> Expression:
    """Return an expression that is true where the operand alone decides the AND (it is false) or the
    OR (it is true).
    """
    return Call("op_is_false" if function == "op_and" else "op_is_true", (operand,), BOOLEAN)


def _chain(function: str, operands: Sequence[Expression]) -> Expression:
    """Combine the operands with AND or OR as a balanced tree."""
    return operands[0] if len(operands) == 1 else Call(function, split_chain(function, operands), BOOLEAN)


def _guard(condition: Expression, value: Expression, may_fail: MayFail) -> Expression:
    """Guard ``value`` so that it is evaluated only where ``condition`` holds. Elsewhere the result is NULL.

    In a comparison, only the operands that can raise are guarded.
    """
    if isinstance(value, Call) and value.function in _COMPARISONS:
        if not any(argument.type == BOOLEAN for argument in value.arguments):
            arguments = tuple(case_when(condition, a) if may_fail(a) else a for a in value.arguments)
            return msgspec.structs.replace(value, arguments=arguments)
    return case_when(condition, value)


def _null(data_type: DataType) -> Literal:
    return Literal(None, data_type)


def guard_join_conditions(
    conditions: Sequence[Expression], left: frozenset[int], may_fail: MayFail
) -> list[Expression]:
    """Guard the conditions of a join that can raise. ``left`` has the ids of the left side's columns.

    An equality between the two sides stays an equality, because the join uses it as a key. Each of its operands is
    guarded by the conditions that refer only to that operand's side.
    """
    if not any(may_fail(condition) for condition in conditions):
        return list(conditions)
    safe = [condition for condition in conditions if not may_fail(condition)]
    keys = [c for c in conditions if may_fail(c) and is_join_key(c, left)]
    others = [c for c in conditions if may_fail(c) and not is_join_key(c, left)]
    found = [*safe, *(_guard_join_key(key, safe, left, may_fail) for key in keys)]
    if others:
        rest = _short_circuit_and(others, may_fail)
        if not any(is_join_key(condition, left) for condition in conditions):
            rest = _divide_in_pairs(rest, conjunction(conditions), left)
        guards = [condition for condition in found if not is_volatile(condition)]
        found.append(_guard(conjunction(guards), rest, may_fail) if guards else rest)
    return found


def _divide_in_pairs(test: Expression, condition: Expression, left: frozenset[int]) -> Expression:
    """Let the divisors in a part of a join's condition name a column of the other side.

    In a join without keys, the engine computes ``100 / b.n`` for all rows of ``b`` first, even from within a CASE.
    """
    columns = {_side(node, left): node for node in subexpressions(condition) if isinstance(node, Column)}

    def tie(node: Expression) -> Expression:
        if not isinstance(node, Call) or node.function not in _DIVISIONS or (side := _side(node, left)) == "both":
            return node
        dividend, divisor, *others = node.arguments
        if not column_ids(divisor) or (other := columns.get("left" if side == "right" else "right")) is None:
            return node
        tied = Case((Branch(Call("op_isnull", (other,), BOOLEAN), divisor),), divisor, divisor.type)
        return msgspec.structs.replace(node, arguments=(dividend, tied, *others))

    return transform(test, tie)


def _side(expression: Expression, left: frozenset[int]) -> str:
    """Return "left" or "right" if the expression refers to only that side of the join, and "both" otherwise.

    ``left`` has the ids of the left side's columns. An expression without columns also gives "both".
    """
    ids = column_ids(expression)
    if ids and ids <= left:
        return "left"
    return "both" if not ids or ids & left else "right"


def _guard_join_key(key: Expression, safe: Sequence[Expression], left: frozenset[int], may_fail: MayFail) -> Expression:
    """Guard each operand of a join equality that can raise with the safe conditions on its own side."""
    assert isinstance(key, Call)
    arguments = []
    for argument in key.arguments:
        conditions = [condition for condition in safe if _side(condition, left) == _side(argument, left)]
        is_guarded = bool(conditions) and may_fail(argument)
        arguments.append(case_when(conjunction(conditions), argument) if is_guarded else argument)
    return msgspec.structs.replace(key, arguments=tuple(arguments))


def guard_arguments(function: Aggregate, may_fail: MayFail) -> Aggregate:
    """Guard the aggregate's arguments that can raise, so that they are evaluated only for the rows that pass its
    FILTER.
    """
    condition = function.filter
    if condition is None or not any(may_fail(argument) for argument in function.arguments):
        return function
    arguments = tuple(case_when(condition, a) if may_fail(a) else a for a in function.arguments)
    return msgspec.structs.replace(function, arguments=arguments)
