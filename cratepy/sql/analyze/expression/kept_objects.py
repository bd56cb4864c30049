"""Casts the operands of a comparison of objects, when their table may hold conflicts.

A *conflict* is a value that was stored although it does not fit the type of its key. Comparisons follow the same rule
as writes. If the user declared ``n`` as an integer, values are cast where possible, so ``{n = 5}`` equals
``{n = '5'}``. If the type of ``n`` was inferred from the data, nothing is cast, and the two differ. All operands get
the same casts, so a stored object equals the value that a query returns for it, on either side of the comparison.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.model.catalog.inferred_types import is_inferred_at, types_by_keys
from cratepy.model.catalog.kept_conflicts import may_hold_conflicts
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.model.plan.expressions import Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to, keep_key_digits
from cratepy.sql.analyze.expression.object_comparisons import align_object_keys
from cratepy.types.data_types import (
    BOOLEAN,
    DOUBLE,
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    object_of,
    with_element,
)
from cratepy.types.numeric_keys import has_numeric_keys, quote_long_numbers

#: A cast to this type changes no value, and a cast from it leaves alone the values that do not fit.
_UNTYPED_OBJECT: Final = object_of((), "ignored")


def align_compared_objects(
    context: Context, left: Expression, *others: Expression, is_quantified: bool = False
) -> tuple[Expression, ...]:
    """Return the operands of a comparison as `align_object_keys` does, or by the rule for kept conflicts.

    ``is_quantified`` says that the others are arrays of what ``left`` is compared with, as in ``= ANY (…)``.
    """
    operands = (left, *others)
    objects = [operand for operand in operands if innermost(operand.type).kind == TypeKind.OBJECT]
    if not objects or (shapes := _find_shapes(operands, is_quantified=is_quantified)) is None:
        return align_object_keys(context, *operands)
    types = list(dict.fromkeys(innermost(operand.type) for operand in objects))
    origin = _find_origin(context, objects) if len(types) > 1 or len(objects) < len(operands) else None
    if origin is None or not context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION):
        # A parameter of the column's type would not get its keys cast if it arrives as text.
        typed = (
            cast_to(context, side, shape) if isinstance(side, Parameter) and side.type == UNDEFINED else side
            for side, shape in zip(operands, shapes, strict=True)
        )
        return align_object_keys(context, *typed)
    target = _choose_cast_keys(*origin, types)
    return tuple(_cast_keys(context, operand, shape, target) for operand, shape in zip(operands, shapes, strict=True))


def _find_shapes(operands: Sequence[Expression], *, is_quantified: bool) -> list[DataType] | None:
    """Return each operand's type with untyped objects in it, or None if some operand does not stand for objects."""
    object_index, first_object = next(
        pair for pair in enumerate(operands) if innermost(pair[1].type).kind == TypeKind.OBJECT
    )
    left_shape: DataType | None = with_element(first_object.type, _UNTYPED_OBJECT)
    if left_shape is not None and is_quantified and object_index:
        left_shape = left_shape.element
    if left_shape is None:
        return None
    shapes = [left_shape, *[array_of(left_shape) if is_quantified else left_shape] * (len(operands) - 1)]
    for operand, shape in zip(operands, shapes, strict=True):
        is_untyped = isinstance(operand, Literal | Parameter) and operand.type in (TEXT, UNDEFINED)
        is_object = innermost(operand.type).kind == TypeKind.OBJECT
        if not is_untyped and not (is_object and with_element(operand.type, _UNTYPED_OBJECT) == shape):
            return None
    return shapes


def _find_origin(context: Context, objects: Sequence[Expression]) -> tuple[ColumnDefinition, Keys, DataType] | None:
    """Return the column, the path and the type of an operand that may hold conflicts, or None if there is none.

    An object can reach a comparison through views, subqueries and functions, so it is recognized by its type.
    """
    types = {innermost(operand.type) for operand in objects if not isinstance(operand, Literal | Parameter)}
    types.discard(_UNTYPED_OBJECT)
    for table in filter(may_hold_conflicts, context.tables_with_conflicts.values()):
        for column in table.columns:
            for keys, kind in types_by_keys(column.type):
                if innermost(kind) in types:
                    return column, keys, innermost(kind)
    return None


def _choose_cast_keys(column: ColumnDefinition, keys: Keys, kind: DataType, compared: Sequence[DataType]) -> DataType:
    """Return the type of objects with only those keys of ``kind`` that are cast, without limits that would round them.

    Besides the declared keys, these are the ones whose type in some operand is unknown to JSON, such as a numeric.
    """
    fields = []
    for key in kind.fields:
        path, element = (*keys, key.name), innermost(key.type)
        given = [innermost(other.field(key.name) or UNDEFINED) for other in compared]
        if element.kind == TypeKind.OBJECT:
            element = _choose_cast_keys(column, path, element, given)
            is_converted = bool(element.fields)
        else:
            is_converted = not all(map(_is_json_type, given))
            is_exact = element.is_integer or element.kind == TypeKind.NUMERIC
            element = NUMERIC if is_exact else TEXT if element.kind == TypeKind.TEXT else element
        if is_converted or not is_inferred_at(column, path):
            fields.append(Field(key.name, with_element(key.type, element)))
    return object_of(tuple(fields), _UNTYPED_OBJECT.policy)


def _is_json_type(kind: DataType) -> bool:
    return kind.is_integer or kind in (BOOLEAN, DOUBLE) or kind.kind in (TypeKind.TEXT, TypeKind.OBJECT, UNDEFINED.kind)


def _cast_keys(context: Context, operand: Expression, shape: DataType, keys: DataType) -> Expression:
    """Cast those values of an operand's objects that fit the types of ``keys``, and leave the others as they are."""
    target = with_element(shape, keys)
    if isinstance(operand, Literal) and operand.type == TEXT and operand.value and has_numeric_keys(target):
        operand = Literal(quote_long_numbers(operand.value, target), TEXT)
    return cast_to(context, cast_to(context, keep_key_digits(context, operand, target), shape), target)
