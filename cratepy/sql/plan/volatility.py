"""Determines which expressions may be moved, repeated, skipped or evaluated in advance.

*Volatile* functions return a different value on every call, so they are never moved or duplicated. *Stable* functions
are constant within a statement but may differ in the next one; they move freely, but are never folded into a plan that
may be cached. A function's declaration says whether it is deterministic, and this module says which of the others are
volatile.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions import registry
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.plan.expressions import Aggregate, Call, Expression, Window
from cratepy.model.plan.relations import Limit, Relation
from cratepy.sql.plan.walk import expressions_of, nodes, operators
from cratepy.types.data_types import TypeKind

VOLATILE_FUNCTIONS: Final = frozenset({"random", "gen_random_text_uuid", "gen_random_uuid", "pg_sleep", "set_config"})
_RANKS: Final = frozenset({"rank", "dense_rank", "percent_rank", "cume_dist"})
_ORDER_INSENSITIVE_AGGREGATES: Final = frozenset({"count", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or"})


def is_volatile(expression: Expression) -> bool:
    """Return True if two evaluations of the expression may differ within one statement.

    User-defined functions count as such.
    """
    return any(
        isinstance(node, Call) and (node.function in VOLATILE_FUNCTIONS or node.function.startswith(USER_FUNCTION))
        for node in nodes(expression)
    )


def calls_any(expression: Expression, functions: frozenset[str]) -> bool:
    """Return True if the expression contains a call of one of these functions."""
    return any(isinstance(node, Call) and node.function in functions for node in nodes(expression))


def is_foldable_function(function: str) -> bool:
    """Return True if a call of the function with constant arguments may be replaced by its value during planning."""
    if not registry.is_scalar(function):
        return False
    declaration = registry.declaration_of(function)
    return declaration.is_deterministic and not declaration.is_costly


def depends_on_row_order(relation: Relation) -> bool:
    """Return True if the result may change with the order in which rows arrive, which differs from run to run."""
    return any(
        isinstance(operator, Limit)
        or any(_is_order_sensitive(node) for expression in expressions_of(operator) for node in nodes(expression))
        for operator in operators(relation)
    )


def _is_order_sensitive(node: Expression) -> bool:
    """Return True if the node is an aggregate or window function whose value may depend on the row order."""
    if not isinstance(node, Aggregate | Window) or node.function in _RANKS:
        return False
    if isinstance(node, Window) and node.frame is not None and node.frame.unit == "rows":
        return True  # The frame separates rows that are equal in the window's order.
    if node.function in ("sum", "avg"):
        return any(argument.type.kind in (TypeKind.REAL, TypeKind.DOUBLE) for argument in node.arguments)
    return node.function not in _ORDER_INSENSITIVE_AGGREGATES


def is_repeatable_relation(relation: Relation) -> bool:
    """Return True if evaluating the tree twice in one statement is certain to give the same rows.

    Any limit makes this False: it picks rows in order of arrival unless its input is totally ordered, which is not
    known here.
    """
    return not any(
        isinstance(operator, Limit) or any(is_volatile(expression) for expression in expressions_of(operator))
        for operator in operators(relation)
    )
