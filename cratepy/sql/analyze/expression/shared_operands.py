"""Builds expressions that need an operand several times although it is written once, such as BETWEEN and simple CASE.

A small operand is copied, so that indexes and pruning see ordinary comparisons. An operand that is volatile, or large
enough for nested copies to grow exponentially, is bound instead (``model.plan.expressions.bind_operands``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cratepy import limits
from cratepy.model.plan.expressions import Expression, bind_operands
from cratepy.model.plan.walk import count_nodes
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.expression.coercion import default_to_any_json


def share_operands(
    operands: Sequence[Expression], build: Callable[[Sequence[Expression]], Expression], *, uses: int
) -> Expression:
    """Call ``build`` to make an expression that uses each operand up to ``uses`` times, and return it.

    Volatile or large operands are bound so that they are evaluated once, and ``build`` gets references to them.
    """
    indexes = [index for index, operand in enumerate(operands) if not _may_copy(operand, uses)]
    if not indexes:
        return build(operands)

    def build_body(references: Sequence[Expression]) -> Expression:
        bound = dict(zip(indexes, references, strict=True))
        return build([bound.get(index, operand) for index, operand in enumerate(operands)])

    return bind_operands([default_to_any_json(operands[index]) for index in indexes], build_body)


def _may_copy(operand: Expression, uses: int) -> bool:
    """Return True if the operand is small and not volatile, or is used at most once."""
    if uses <= 1:
        return True
    nodes_max = max(limits.SMALL_OPERAND_NODES_MAX, limits.COPIED_NODES_MAX // uses)
    return count_nodes(operand, up_to=nodes_max + 1) <= nodes_max and not is_volatile(operand)
