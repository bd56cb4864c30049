"""Decides which expressions may be computed for rows that their author is not allowed to see.

An expression *leaks* if computing it can be noticed even though its result is thrown away: ``note::int`` shows the note
in its error, and a user's function can do anything with its arguments. PostgreSQL calls the others "leakproof".
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from msgspec.structs import replace

from cratepy.functions.analysis.search_terms import HAS_TERM
from cratepy.model.plan.expressions import Aggregate, Call, Case, Column, Expression, Literal, OuterColumn
from cratepy.model.plan.relations import Aggregation, Project, ProjectSet, Relation, SetOperation, output_columns
from cratepy.model.plan.walk import child_expressions, has_columns, operators, subexpressions
from cratepy.plan_analysis.can_raise import node_can_raise
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import TEXT

#: These fail only for a malformed pattern, whatever the text is.
_PATTERN_TESTS: Final = frozenset({"op_like", "op_ilike"})
#: These compute some of their arguments only if the earlier ones have not decided the result.
_CONDITIONAL_FUNCTIONS: Final = frozenset({"op_and", "op_or", "coalesce", "if"})
_TOTAL_AGGREGATES: Final = frozenset({"count", "min", "max"})


def may_leak(expression: Expression, leaking_ids: Set[int]) -> bool:
    """Return True if the expression can fail or have an effect, or reads a column whose computation can."""
    return list_preconditions(expression, leaking_ids) != []


def list_preconditions(expression: Expression, leaking_ids: Set[int]) -> list[Expression] | None:
    """Return the constants that must be computable for the expression not to leak, or None if it leaks anyway.

    ``n > 5`` has none, ``n > 10 / $1`` has ``10 / $1``, and ``10 / n > 5`` gives None. The error of a constant shows
    no value, but it would tell that some row has passed the earlier conditions.
    """
    return None if is_volatile(expression) else _collect_preconditions(expression, leaking_ids)


def _collect_preconditions(expression: Expression, leaking_ids: Set[int]) -> list[Expression] | None:
    if isinstance(expression, Column | OuterColumn):
        return None if expression.id in leaking_ids else []
    if not has_columns(expression):
        return [expression] if any(map(_can_raise, subexpressions(expression))) else []
    found: list[Expression] = []
    if _can_raise(expression):
        if not isinstance(expression, Call) or expression.function not in _PATTERN_TESTS:
            return None
        # "name LIKE $1" fails if and only if "'' LIKE $1" does.
        probe = replace(expression, arguments=(Literal("", TEXT), *expression.arguments[1:]))
        if has_columns(probe):
            return None
        found.append(probe)
    for part in child_expressions(expression):
        of_part = _collect_preconditions(part, leaking_ids)
        if of_part is None:
            return None
        found += of_part
    # The author of "$1 = '' OR id = $1::int" relies on the cast being skipped, so it cannot be tried in advance.
    return None if found and _is_conditional(expression) else found


def _can_raise(node: Expression) -> bool:
    """Return True if this node itself can raise, not counting errors in its arguments."""
    if isinstance(node, Aggregate):
        return node.function not in _TOTAL_AGGREGATES
    if isinstance(node, Call) and node.function == HAS_TERM:
        return not all(isinstance(argument, Literal) for argument in node.arguments[1:])
    # Parameters, now() and current_user have no arguments.
    return bool(child_expressions(node)) and node_can_raise(node)


def _is_conditional(node: Expression) -> bool:
    return isinstance(node, Case) or (isinstance(node, Call) and node.function in _CONDITIONAL_FUNCTIONS)


def find_leaking_columns(relation: Relation) -> set[int]:
    """Return the ids of the columns in a tree whose computation may leak.

    Filter pushdown turns ``n > 0`` above ``SELECT note::int AS n`` into ``note::int > 0``, so a condition on such a
    column leaks too.
    """
    found: set[int] = set()
    for operator in reversed(list(operators(relation))):  # Inputs come before the operators that read them.
        match operator:
            case Project(items=items) | ProjectSet(items=items) | Aggregation(keys=items):
                found.update([item.id for item in items if may_leak(item.expression, found)])
            case SetOperation():
                for branch in operator.children:
                    pairs = zip(operator.columns, output_columns(branch), strict=True)
                    found.update([column.id for column, source in pairs if source.id in found])
    return found
