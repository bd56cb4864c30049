"""Rewrites a plan for nodes of an earlier version, which do not know bound operands
(``model.plan.expressions.BIND``).
"""

from __future__ import annotations

from typing import Any, Final, TypeVar

import msgspec

from cratepy.errors import StatementTooComplex
from cratepy.model.plan.expressions import BIND, BOUND_OPERAND, Call, Expression, Literal
from cratepy.model.plan.walk import count_nodes, replace_subexpressions
from cratepy.types.data_types import DataType

#: The nodes of an expression whose operands are copied for a node of an earlier version.
UNBOUND_NODES_MAX: Final = 10_000

_T = TypeVar("_T")


def inline_bound_operands(plan: _T) -> _T:
    """Return the plan or plan node with each ``_bind`` call replaced by its body, with the operands inlined.

    ``_bind`` computes operands once for repeated use, and nodes of an earlier version do not support it. Raise
    StatementTooComplex if inlining makes an expression too large.
    """
    rewritten: Any = plan
    if isinstance(plan, tuple):
        rewritten = tuple(map(inline_bound_operands, plan))
    elif isinstance(plan, msgspec.Struct) and not isinstance(plan, Literal | DataType):
        fields = {name: inline_bound_operands(getattr(plan, name)) for name in plan.__struct_fields__}
        rewritten = msgspec.structs.replace(plan, **fields)
        if isinstance(rewritten, Call) and rewritten.function == BIND:
            rewritten = _expand(rewritten)
    result: _T = rewritten
    return result


def _expand(bind: Call) -> Expression:
    """Return the body of a BIND call with its operands substituted for the references to them."""

    def operand_for(part: Expression) -> Expression | None:
        match part:
            case Call(function, (Literal(int() as index),)) if function == BOUND_OPERAND:
                return bind.arguments[index]
        return None

    body = replace_subexpressions(bind.arguments[-1], operand_for)
    if count_nodes(body, up_to=UNBOUND_NODES_MAX + 1) > UNBOUND_NODES_MAX:
        raise StatementTooComplex("Statement is too complex for the nodes that run an earlier version")
    return body
