"""Makes objects comparable whose keys differ in type, so that ``{a = 1} = {a = '1'}`` is true, as in CrateDB.

Where one object has a string, a number or a boolean and the other has another of the three, the right one is cast to
the type of the left. An object that cannot be cast is unequal. The common type of such objects cannot do this, because
arrays and unions use it too and must leave each value as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from cratepy.errors import CrateError
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.types.data_types import TEXT, UNDEFINED, DataType, Field, TypeKind, array_of, innermost, object_of

#: The functions that only compare their second argument with the first or its elements.
COMPARING_FUNCTIONS: Final = frozenset(
    {"array_difference", "array_overlap", "array_position", "array_remove", "nullif"}
)


def align_object_keys(context: Context, left: Expression, *others: Expression) -> tuple[Expression, ...]:
    """Return all operands of a comparison of ``left`` with the ``others``. Each may be an object or an array of them.

    Operands of other types are returned as they are.
    """
    if not innermost(left.type).fields or innermost(left.type).kind != TypeKind.OBJECT:
        return (left, *others)
    known, aligned = innermost(left.type), []
    for other in others:
        wanted = _replace_keys(other.type, known, lambda kind: TEXT if kind.kind == TypeKind.TEXT else kind)
        if wanted != other.type and isinstance(other, Literal):
            other = _try_cast_literal(context, other, wanted)
        elif wanted != other.type:
            # Each row may keep its own value, so both sides are compared as JSON.
            left = cast_to(context, left, _replace_keys(left.type, innermost(other.type), lambda _kind: UNDEFINED))
            untyped = _replace_keys(other.type, known, lambda _kind: UNDEFINED)
            other = share_operands([other], partial(_cast_if_possible, wanted, untyped), uses=2)
        aligned.append(other)
    return (left, *aligned)


def _try_cast_literal(context: Context, literal: Literal, target: DataType) -> Expression:
    try:
        return cast_to(context, literal, target)
    except CrateError:
        return literal


def _cast_if_possible(wanted: DataType, untyped: DataType, operands: Sequence[Expression]) -> Expression:
    """Return an expression of the type ``untyped`` for the operand's value as ``wanted``, or as it is if that fails."""
    choices = (Cast(operands[0], wanted, is_try=True, is_implicit=True), operands[0])
    return Call("coalesce", tuple(Cast(choice, untyped, is_implicit=True) for choice in choices), untyped)


def _replace_keys(own: DataType, other: DataType, choose: Callable[[DataType], DataType]) -> DataType:
    """Return the type ``own`` with ``choose(other type)`` for each key that ``other`` has as another sort of scalar."""
    if own.element is not None:
        return array_of(_replace_keys(own.element, other.element or other, choose))
    if own.kind == other.kind == TypeKind.OBJECT:
        fields = (
            Field(key.name, _replace_keys(key.type, other.field(key.name) or UNDEFINED, choose)) for key in own.fields
        )
        return object_of(changed, own.policy) if (changed := tuple(fields)) != own.fields else own
    sorts = {"number" if kind.is_numeric else kind.kind for kind in (own, other)}
    return choose(other) if len(sorts) == 2 and sorts <= {"number", TypeKind.TEXT, TypeKind.BOOLEAN} else own
