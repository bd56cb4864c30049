"""Converts a computed value for an object's key that has no type, without changing the parts that were only copied.

A query reads ``array_append(o['ids'], 0.5)`` as an array of doubles, because its result needs one type. If the result
goes back into an object, that cast would round the stored ids. The call is then built again over plain JSON values.

This takes two steps. The analyzer passes each call and CASE to ``note_copied_keys``, which remembers the operands as
they were before their casts. If the result is later put into an object, ``keep_copied_keys`` builds it from those.

``ANY_JSON`` is the type of a key without a declared type, and ``WITHOUT_TYPES`` converts a value to it.
``context.copied_keys`` maps the ``id`` of an expression to that expression and its uncast operands. ``converts_keys``
is False where older nodes or stored definitions need the earlier behavior.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.functions.scalar.objects import CONCAT_KEYS, OTHER_SPELLING, WITHOUT_TYPES
from cratepy.functions.scalar.operators import array_depth
from cratepy.model.plan.expressions import Branch, Call, Case, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json
from cratepy.sql.analyze.expression.key_types import converts_keys
from cratepy.types.data_types import (
    ANY_JSON,
    DOUBLE,
    TEXT,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    with_element,
)

#: The functions that look for their second argument, or for its elements, in their first.
_SEARCHING: Final = ("array_difference", "array_remove", "array_replace")
_ALL: Final = slice(None)
#: The functions that only copy values, each with the arguments that it copies from or compares with those.
_COPIED: Final = {
    **dict.fromkeys(("array_append", "array_prepend", "array_cat", "op_||", "concat", "coalesce", "_array"), _ALL),
    **dict.fromkeys(("array_unique", "array_difference", "array_remove", "array_replace"), _ALL),
    **dict.fromkeys(("array_slice", "trim_array"), slice(1)),
    # These are the array and the new values, without the indexes between them.
    "array_set": slice(0, 3, 2),
}


def note_copied_keys(context: Context, operands: Sequence[Expression], result: Expression) -> Expression:
    """Return the result of a call or a CASE, after recording its uncast operands if it copies from untyped keys."""
    if not isinstance(result, Case) and not (isinstance(result, Call) and result.function in _COPIED):
        return result
    are_keys = [_holds_keys(context, operand) for operand in operands]
    if result.type.element is not None and any(are_keys):
        context.copied_keys[id(result)] = result, tuple(operands)
    elif isinstance(result, Call) and result.function == "op_||" and result.type == TEXT and all(are_keys):
        if converts_keys(context):
            # Only their values show whether two such keys are strings, arrays or objects.
            joined = Call(CONCAT_KEYS, tuple(to_key_value(context, operand) for operand in operands), ANY_JSON)
            result = cast_to(context, joined, TEXT)
            context.copied_keys[id(result)] = result, (joined,)
    return result


def _holds_keys(context: Context, value: Expression) -> bool:
    """Return True if a value is an untyped key, an array of them, or an expression that copies from them."""
    return id(value) in context.copied_keys or innermost(default_to_any_json(value).type) == ANY_JSON


def keep_copied_keys(context: Context, value: Expression) -> Expression:
    """Return an expression that copies from untyped keys without its casts. Return any other unchanged."""
    if id(value) not in context.copied_keys or not converts_keys(context):
        return value
    operands, array = context.copied_keys[id(value)][1], array_of(ANY_JSON)
    if value.type == TEXT:
        return operands[0]  # This is the concatenation of two keys, before its cast to text.

    def convert(given: Expression, cast: Expression) -> Expression:
        """Return an operand as plain JSON, given its forms before and after the cast of the original call."""
        is_array = array_depth(cast.type) == array_depth(value.type)
        # A string that stands for an array, and an untyped parameter, get their meaning only from the cast.
        needs_cast = isinstance(given, Parameter) and is_undetermined(given.type)
        needs_cast |= is_array and given.type.element is None and not _holds_keys(context, given)
        untyped = to_key_value(context, cast if needs_cast else given)
        return cast_to(context, untyped, array if is_array else ANY_JSON)

    if isinstance(value, Case):
        # The operands are the values of the branches, and then that of ELSE.
        pairs = zip(operands, value.branches, strict=False)
        branches = tuple(Branch(branch.condition, convert(given, branch.value)) for given, branch in pairs)
        return Case(branches, convert(operands[-1], value.default), array)
    assert isinstance(value, Call)
    arguments, copied = list(value.arguments), _COPIED[value.function]
    arguments[copied] = map(convert, operands[copied], arguments[copied])
    if value.function in _SEARCHING and not _holds_keys(context, operands[1]):
        # A query casts the elements to the type of what it looks for, so '7' finds 7, and 7 finds '7'.
        # Plain JSON values are not cast, so an inner call looks for the other spelling first.
        searched = Call(OTHER_SPELLING, (arguments[1],), arguments[1].type)
        arguments[0] = Call(value.function, (arguments[0], searched, *arguments[2:]), array)
    return Call(value.function, tuple(arguments), array)


def reals_as_doubles(context: Context, value: Expression) -> Expression:
    """Convert reals and vectors to the doubles that an untyped key would hold. Return other expressions unchanged."""
    kind = innermost(value.type).kind
    if kind not in (TypeKind.REAL, TypeKind.FLOAT_VECTOR) or not converts_keys(context):
        return value
    element = DOUBLE if kind == TypeKind.REAL else array_of(DOUBLE)
    return Call(WITHOUT_TYPES, (value,), with_element(value.type, element))


def to_key_value(context: Context, value: Expression) -> Expression:
    """Return a value of any type as the value of an untyped key."""
    value = keep_copied_keys(context, default_to_any_json(value))
    if value.type == ANY_JSON:
        return value
    if isinstance(value, Literal) and is_undetermined(value.type):
        return Literal(value.value, ANY_JSON)
    return Call(WITHOUT_TYPES, (value,), ANY_JSON)
