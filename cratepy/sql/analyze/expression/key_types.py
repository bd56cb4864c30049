"""Builds the conversions for the places where the keys of an object lose their types.

That happens when an object becomes text or JSON, when it is merged with another, and when it is written to a column
that does not declare those keys. :mod:`cratepy.types.object_numbers` explains why its numbers change their form then.

A *key* is a field of an object here. In ``{price = 1.50::numeric}``, the key ``price`` is a *typed number*: only the
object's type says that it is a numeric. Before that type is lost, the value has to become a plain JSON number.

A *dynamic* object column adds each new key to its type, and *infers* the key's type from the first value. An object
with ``has_untyped_keys`` does not. ``innermost`` is the element type of an array of any depth, and ``with_element``
puts a type back into the same arrays. ``WITHOUT_TYPES`` is the internal function that converts the numbers.

The last functions handle the keys that are copied into a new column, ``json_build_object``, and ``||`` of objects.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.functions.scalar.objects import OBJECT_JSON, WITHOUT_TYPES
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.sql.analyze.context import Context, Stored
from cratepy.types.cast_rules import common_type
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    DOUBLE,
    JSON,
    LONG_INTEGER,
    OBJECT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    decimal_digits,
    innermost,
    is_undetermined,
    object_of,
    with_element,
)
from cratepy.types.object_numbers import TYPED_NUMBER_KINDS, has_typed_numbers, make_type_remover

#: A bigint holds every integer of this many digits.
_BIGINT_DIGITS: Final = 18


def converts_keys(context: Context) -> bool:
    """Return True unless an older node, or the stored results of an earlier definition, need the earlier forms.

    The conversions came with revision 3 of the meaning of SQL. All nodes have to know it, and a generated column or a
    materialized view from before it keeps its former results.
    """
    return context.target.revision >= 3 and context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION, revision=3)


def write_objects_as_json(context: Context, value: Expression) -> Expression:
    """Convert an object with typed numbers, or an array of them, to ``json``. Return other expressions unchanged."""
    if not has_typed_numbers(value.type) or not converts_keys(context):
        return value
    return Call(OBJECT_JSON, (value,), with_element(value.type, JSON))


def remove_key_types(
    context: Context, value: Expression, target: DataType, declared: DataType = UNDEFINED, *, is_stored: bool = False
) -> Expression:
    """Convert an object's NUMERIC and REAL keys to plain JSON numbers, unless ``target`` gives them the same type.

    An integer or a double in ``target`` counts as no type unless it is in ``declared`` too, since nothing casts to it.
    ``is_stored`` tells that the place is a column, whose dynamic objects infer the types of new keys.
    """
    if not has_typed_numbers(value.type) or innermost(target).kind not in (TypeKind.OBJECT, TypeKind.UNDEFINED):
        return value
    infers = is_stored and not isinstance(value, Literal)
    kept = _find_kept_types(context, value.type, target, declared, infers=infers)
    if kept == value.type:
        return value
    # A constant is converted here and now, which needs nothing of the other nodes.
    if isinstance(value, Literal) and is_stored:
        return replace(value, value=make_type_remover(value.type, kept)(value.value), type=kept)
    return Call(WITHOUT_TYPES, (value,), kept) if converts_keys(context) else value


def _find_kept_types(
    context: Context, source: DataType, target: DataType, declared: DataType, *, infers: bool
) -> DataType:
    """Return ``source`` without the keys whose numbers have to be converted.

    For example, ``{price numeric, name text}`` becomes ``{name text}`` if ``target`` has no type for ``price``, and
    stays whole if ``target`` has ``price numeric``. ``infers`` says that a new key would take its type from ``source``.
    """
    given, wanted = innermost(source), innermost(target)
    fields = []
    for field in given.fields:
        kind = innermost(field.type)
        if kind.kind not in TYPED_NUMBER_KINDS and not has_typed_numbers(kind):
            fields.append(field)
            continue
        # These are the types of this key in the target and in the declaration, or UNDEFINED where it has none.
        target_type = innermost(wanted.field(field.name) or UNDEFINED)
        declared_type = innermost(innermost(declared).field(field.name) or UNDEFINED)
        has_type = declared_type != UNDEFINED or target_type not in (UNDEFINED, BIGINT, DOUBLE)
        is_inferred = infers and (target_type != UNDEFINED or not wanted.has_untyped_keys)
        if kind.fields:
            fields.append(
                Field(field.name, _find_kept_types(context, field.type, target_type, declared_type, infers=is_inferred))
            )
        # The number keeps its type if it will be cast, or if it makes a new key that is stored as text.
        elif has_type or (is_inferred and target_type == UNDEFINED and needs_text_key(context, field.name, kind)):
            fields.append(field)
    return with_element(source, replace(given, fields=tuple(fields)))


def needs_text_key(context: Context, name: str, kind: DataType) -> bool:
    """Return True, with a warning, if a new dynamic key gets numerics that may have more digits than a double.

    If the first row made it a key of doubles, the rows with more digits would be refused.
    """
    if kind.kind != TypeKind.NUMERIC or kind == LONG_INTEGER:
        return False
    digits = decimal_digits(kind)
    # These are the precision and the scale. A double keeps 15 digits, and a key without a fraction becomes a bigint.
    if digits is not None and digits[0] <= (sys.float_info.dig if digits[1] else _BIGINT_DIGITS):
        return False
    warning = f"The new key '{name}' is stored as text to keep its digits. Declare it, or cast its value"
    context.notices.append(WarningText(warning))
    return True


def omit_copied_keys(context: Context, kind: DataType) -> DataType:
    """Return the type of a new column without the keys that copy untyped values, which get their types from those.

    In ``{a = o['x']}``, where ``o['x']`` has no type, ``a`` is ANY_JSON. It is left out, so that its stored values
    decide its type. ``context.copied_keys`` is empty unless the statement has such copies.
    """
    element = innermost(kind)
    if not context.copied_keys or element.kind != TypeKind.OBJECT:
        return kind
    typed = (key for key in element.fields if innermost(key.type) != ANY_JSON)
    fields = tuple(Field(key.name, omit_copied_keys(context, key.type)) for key in typed)
    return with_element(kind, replace(element, fields=fields))


def build_untyped_object(context: Context, arguments: tuple[Expression, ...]) -> Call:
    """Build the call of ``json_build_object``, whose result does not tell the types of its keys."""
    names = [name.value for name in arguments[::2] if isinstance(name, Literal) and name.value is not None]
    # The arguments are names and values in turn. The keys have types only if all names are constants.
    if 2 * len(names) == len(arguments):
        fields = {name: Field(name, value.type) for name, value in zip(names, arguments[1::2], strict=True)}
        typed = object_of(tuple(fields.values()))
        if has_typed_numbers(typed) and converts_keys(context):
            return Call(WITHOUT_TYPES, (Call("_map", arguments, typed),), OBJECT)
    return Call("_map", arguments, OBJECT)


def merge_objects(context: Context, call: Call, given: Sequence[Expression]) -> Call:
    """Complete a call of ``||`` for objects. ``given`` has its arguments as they were before their casts."""
    left, right = (argument.type for argument in given)
    # If both objects have typed keys, they are merged uncast, and the result has the keys of both.
    if left.fields and right.fields:
        call = Call(call.function, tuple(given), common_type(_type_empty_arrays(left, right), right))
    converted = (remove_key_types(context, argument, call.type) for argument in given)
    # An argument that needs no conversion keeps the cast that the call has given it.
    choices = zip(converted, given, call.arguments, strict=True)
    return replace(call, arguments=tuple(cast if new is old else new for new, old, cast in choices))


def _type_empty_arrays(left: DataType, right: DataType) -> DataType:
    """Return ``left`` with the types of ``right`` for the keys that are only known to be arrays, as in ``{a = []}``."""
    if left.element is not None and right.element is not None and is_undetermined(left):
        return right
    if not left.fields:
        return left
    types = {field.name: field.type for field in right.fields}
    fields = (Field(key.name, _type_empty_arrays(key.type, types.get(key.name, UNDEFINED))) for key in left.fields)
    return replace(left, fields=tuple(fields))
