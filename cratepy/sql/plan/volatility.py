"""Which expressions may be computed elsewhere, more or less often, or in advance.

*Volatile* functions give another value at every call: they are never moved, doubled or dropped into another place.
*Stable* ones give one value for a statement but another for the next: they move freely and are never folded into a plan
that may be cached. Which functions are deterministic is in their declarations; which of the others are volatile is here.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions import registry
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.expressions import Aggregate, Call, Expression, Window
from cratepy.model.relations import Limit, Relation
from cratepy.sql.plan.walk import expressions_of, nodes, operators

VOLATILE_FUNCTIONS: Final = frozenset({"random", "gen_random_text_uuid", "gen_random_uuid", "pg_sleep", "set_config"})
_RANKS: Final = frozenset({"rank", "dense_rank", "percent_rank", "cume_dist"})
_ORDER_INSENSITIVE_AGGREGATES: Final = frozenset({"count", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or"})


def is_volatile(expression: Expression) -> bool:
    """Whether two evaluations may differ within one statement."""
    return any(
        isinstance(node, Call) and (node.function in VOLATILE_FUNCTIONS or node.function.startswith(USER_FUNCTION))
        for node in nodes(expression)
    )


def calls_any(expression: Expression, functions: frozenset[str]) -> bool:
    return any(isinstance(node, Call) and node.function in functions for node in nodes(expression))


def is_foldable_function(function: str) -> bool:
    """Whether a call of constants may be replaced by its value when the plan is made."""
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
    if not isinstance(node, Aggregate | Window) or node.function in _RANKS:
        return False
    if isinstance(node, Window) and node.frame is not None and node.frame.unit == "rows":
        return True  # The frame separates rows that are equal in the window's order.
    if node.function in ("sum", "avg"):
        return any(argument.type.kind in ("real", "double precision") for argument in node.arguments)
    return node.function not in _ORDER_INSENSITIVE_AGGREGATES


def gives_same_rows_again(relation: Relation) -> bool:
    """Whether evaluating the tree twice in a statement gives the same rows.

    A limit picks its rows by arrival unless a total order stands below it, which nobody can know here.
    """
    return not any(
        isinstance(operator, Limit) or any(is_volatile(expression) for expression in expressions_of(operator))
        for operator in operators(relation)
    )
