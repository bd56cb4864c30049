"""Implements the functions that build objects (``_map``), read their fields (``subscript``) and list their keys.

An object is a ``dict``. ``subscript(object, name)`` is declared with an undefined result: the analyzer sets the call's
type to the field's declared type, and the value is converted to it. A field of an array of objects is the array of that
field's values. A third argument marks a key of a table that may hold conflicting values, and a value of another type is
then NULL.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest
from cratepy.functions.kernel_utils import leave_nulls
from cratepy.functions.scalar.array_kernels import elements_at
from cratepy.functions.scalar.arrays.elements import element_at
from cratepy.functions.scalar.object_kernels import field_kernel, is_null_or_empty, list_keys, map_kernel
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import for_all_types, in_slices
from cratepy.functions.stored_keys import find_stored_value, read_stored_value
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types.casts import cast_json_value, to_json_value
from cratepy.types.data_types import JSON_TEXT_KINDS, TEXT, DataType, TypeKind, innermost
from cratepy.types.json_columns import AS_OBJECT, rewrite
from cratepy.types.object_numbers import make_json_writer, make_type_remover, write_json_column

#: Converts a value to the type of the call, in which some of its numerics and reals are plain JSON numbers.
WITHOUT_TYPES: Final = "_without_types"
#: Writes an object, or each object of an array, as the JSON that a client would get for it.
OBJECT_JSON: Final = "_object_json"
#: The operator ``||`` for two keys without a type.
CONCAT_KEYS: Final = "_concat_keys"
#: Gives the string for a number and the number for its string, also for each element of an array.
OTHER_SPELLING: Final = "_other_spelling"
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,37})(\.[0-9]+)?")


def _map_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that builds an object from alternating names and values."""
    types = arguments[1::2]

    def build(*parts: Any) -> dict[str, Any]:
        names, values = parts[::2], parts[1::2]
        if None in names:
            raise BadRequest("A key of an object must not be NULL")
        return {name: to_json_value(value, kind) for name, value, kind in zip(names, values, types, strict=True)}

    return build


def _get_field(value: Any, name: str) -> Any:
    """Return a field of an object, or of each object in a possibly nested array.

    A missing field, or a value that is not an object, gives None.
    """
    if isinstance(value, list):
        return [None if item is None else _get_field(item, name) for item in value]
    return value.get(name) if isinstance(value, dict) else None


def _subscript_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function that reads an array element, a record field or an object key."""
    if len(arguments) == 3:
        depth = array_depth(arguments[0])
        return lambda value, name, _: read_stored_value(
            find_stored_value(value, (name,), 0 if depth else None, depth), result
        )
    if arguments[0].kind == TypeKind.ARRAY and arguments[1].kind != TypeKind.TEXT:
        return element_at
    if arguments[0].kind == TypeKind.RECORD:
        places = {field.name: place for place, field in enumerate(arguments[0].fields)}
        is_as_given = result.kind in JSON_TEXT_KINDS or innermost(result).has_micros
        return lambda row, name: row[places[name]] if is_as_given else cast_json_value(row[places[name]], result)
    return lambda value, name: cast_json_value(_get_field(value, name), result)


def _subscript_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel that reads an element by its index or a field by its name, if there is one."""
    if arguments[0].element is None and len(arguments) == 2:
        return field_kernel(arguments[0], result)
    is_element = arguments[0].element == result and arguments[1].is_integer
    return (
        elements_at
        if is_element
        and result.kind not in (TypeKind.ARRAY, TypeKind.UNDEFINED, TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR)
        else None
    )


def _subscript_can_raise(call: Call) -> bool:
    """Return True if the call converts the value of an undeclared key, as ``extra['n']::int`` does."""
    base, key, *is_lenient = call.arguments
    wanted = innermost(call.type)
    if is_lenient or key.type.kind != TypeKind.TEXT or wanted.kind in (TypeKind.UNDEFINED, *JSON_TEXT_KINDS):
        return False
    declared = innermost(base.type).field(str(key.value)) if isinstance(key, Literal) else None
    return declared is None or innermost(declared).kind != wanted.kind


def _null_or_empty(value: Any) -> bool:
    return value in (None, [], {})


def _without_types_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any]:
    convert = make_type_remover(arguments[0], result)
    return lambda value: convert(to_json_value(value, arguments[0]))


def _object_json_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any]:
    if arguments[0].element is None:
        return make_json_writer(arguments[0])
    write = _object_json_row((arguments[0].element,), result)
    return lambda values: [None if value is None else write(value) for value in values]


def _object_json_arrow(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
    if arguments[0].element is not None:
        return None
    return in_slices(lambda texts: leave_nulls(write_json_column(rewrite(texts, AS_OBJECT), arguments[0]), texts))


def _concat_keys(left: Any, right: Any) -> Any:
    """Concatenate two arrays or merge two objects, of which one may be NULL. Join any other values as strings."""
    kinds = {type(value) for value in (left, right) if value is not None}
    if kinds == {list}:
        return [*(left or ()), *(right or ())]
    if kinds == {dict}:
        return (left or {}) | (right or {})
    return None if left is None or right is None else cast_json_value(left, TEXT) + cast_json_value(right, TEXT)


def _respell(value: Any) -> Any:
    if type(value) is str and (number := _NUMBER.fullmatch(value)):
        return float(value) if number[1] else int(value)
    return str(value) if type(value) in (int, float) else value


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_map",
        aliases=("json_build_object", "jsonb_build_object"),
        signatures=signatures("text...,V... -> object", "-> object"),
        row_of=_map_row,
        arrow=map_kernel,
        takes_null=True,
    ),
    Declaration(
        name="subscript",
        aliases=("subscript_obj",),
        signatures=signatures(
            "E[],integer -> E",
            "object[],text -> undefined[]",
            "object,text -> undefined",
            "undefined,text -> undefined",
        ),
        row_of=_subscript_row,
        arrow=_subscript_arrow,
        can_raise=_subscript_can_raise,
    ),
    Declaration(name=WITHOUT_TYPES, signatures=(), row_of=_without_types_row),
    Declaration(name=OBJECT_JSON, signatures=(), row_of=_object_json_row, arrow=_object_json_arrow),
    Declaration(
        name=OTHER_SPELLING,
        signatures=(),
        row=lambda value: list(map(_respell, value)) if type(value) is list else _respell(value),
    ),
    Declaration(name=CONCAT_KEYS, signatures=(), row=_concat_keys, takes_null=True),
    Declaration(
        name="object_keys", signatures=signatures("object -> text[]"), row=list, arrow=for_all_types(list_keys)
    ),
    Declaration(
        name="null_or_empty",
        signatures=signatures("object -> boolean", "E[] -> boolean"),
        row=_null_or_empty,
        arrow=for_all_types(is_null_or_empty),
        takes_null=True,
    ),
)
