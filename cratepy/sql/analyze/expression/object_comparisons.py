"""Makes objects comparable whose keys differ in type, so that ``{a = 1} = {a = '1'}`` is true, as in CrateDB.

Where one object has a string, a number or a boolean and the other has another of the three, the right one is cast to
the type of the left. An object that cannot be cast is unequal. The common type of such objects cannot do this, because
arrays and unions use it too and must leave each value as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Final

from cratepy.errors import CrateError
from cratepy.model.catalog.schema import Keys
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
    return _untype_other_shapes(context, (left, *aligned))


def _untype_other_shapes(context: Context, operands: tuple[Expression, ...]) -> tuple[Expression, ...]:
    """Compare a key as JSON if it is an array or an object in one operand, and has another shape in the first.

    Such operands can be equal, because a table may keep ``{n = [1]}`` although ``n`` is a number in its other rows.
    """
    first = innermost(operands[0].type)
    paths = {path for other in operands[1:] for path in _find_other_shapes(first, innermost(other.type))}
    if not paths or first.policy == "strict":
        return operands
    return tuple(cast_to(context, operand, _untype_keys(operand.type, paths)) for operand in operands)


def _find_other_shapes(first: DataType, other: DataType) -> Iterator[Keys]:
    """Yield the paths of the keys that have different shapes in two types of objects."""
    for key in first.fields:
        given = other.field(key.name) or UNDEFINED
        if TypeKind.UNDEFINED in (innermost(key.type).kind, innermost(given).kind):
            continue
        if key.type.kind == given.kind == TypeKind.OBJECT:
            yield from ((key.name, *path) for path in _find_other_shapes(key.type, given))
        elif key.type.kind != given.kind and _has_plain_shape(key.type) and _has_plain_shape(given):
            if {key.type.kind, given.kind} & {TypeKind.OBJECT, TypeKind.ARRAY}:
                yield (key.name,)


def _has_plain_shape(kind: DataType) -> bool:
    """Return True for a type that a table infers from JSON. A point, in contrast, may be written as an array."""
    return kind.is_numeric or kind.kind in (TypeKind.TEXT, TypeKind.BOOLEAN, TypeKind.OBJECT, TypeKind.ARRAY)


def _untype_keys(kind: DataType, paths: Collection[Keys]) -> DataType:
    """Return a type of objects, or of arrays of them, in which the keys at these paths have no type."""
    if () in paths:
        return UNDEFINED
    if kind.element is not None:
        return array_of(_untype_keys(kind.element, paths))
    fields = tuple(
        Field(key.name, _untype_keys(key.type, [path[1:] for path in paths if path[0] == key.name]))
        for key in kind.fields
    )
    return kind if fields == kind.fields else object_of(fields, kind.policy)


def _try_cast_literal(context: Context, literal: Literal, target: DataType) -> Expression:
    try:
        return cast_to(context, literal, target)
    except CrateError:
        return literal


def _cast_if_possible(wanted: DataType, untyped: DataType, operands: Sequence[Expression]) -> Expression:
    """Return an expression of the type ``untyped`` for the operand's value as ``wanted``, or as it is if that fails."""
    choices = (Cast(operands[0], wanted, is_try=True, is_implicit=True), operands[0])
    return Call("coalesce", tuple(Cast(choice, untyped, is_implicit=True) for choice in choices), untyped)


def _replace_keys(data_type: DataType, other: DataType, choose: Callable[[DataType], DataType]) -> DataType:
    """Return the type with ``choose(other type)`` for each key that ``other`` has as another sort of scalar."""
    if data_type.element is not None and other.kind in (TypeKind.ARRAY, TypeKind.OBJECT):
        return array_of(_replace_keys(data_type.element, other.element or other, choose))
    if data_type.kind == other.kind == TypeKind.OBJECT:
        fields = (
            Field(key.name, _replace_keys(key.type, other.field(key.name) or UNDEFINED, choose))
            for key in data_type.fields
        )
        return object_of(changed, data_type.policy) if (changed := tuple(fields)) != data_type.fields else data_type
    sorts = {"number" if kind.is_numeric else kind.kind for kind in (data_type, other)}
    return choose(other) if len(sorts) == 2 and sorts <= {"number", TypeKind.TEXT, TypeKind.BOOLEAN} else data_type
