"""Maps floats, and values that contain floats, to keys whose bits are equal whenever SQL treats the values as equal.

As in PostgreSQL, -0.0 equals 0.0, and every NaN equals every other NaN and is greater than all numbers. The engine
sorts and hashes floats by their bits, so a NaN with the sign bit (which ``inf - inf`` and ``-x`` produce) would be the
least value, and -0.0 would come before 0.0. The engine therefore compares, sorts, groups and joins keys instead of
values.

A key has the type of its value, with 0.0 in place of -0.0 and one positive NaN in place of all others. The key of an
object also has its fields in sorted order, because their order does not affect equality.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, to_mask
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.plan.expressions import (
    Call,
    Cast,
    Expression,
    Literal,
)
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import with_elements
from cratepy.types.data_types import (
    CONSTRUCTED_KINDS,
    FLOAT_KINDS,
    LONG_INTEGER,
    TEXT,
    DataType,
    TypeKind,
)
from cratepy.types.user_type_values import format_composite, parse_composite

if TYPE_CHECKING:
    pass

_KINDS_WITH_FLOATS: Final = FLOAT_KINDS | {
    TypeKind.GEO_POINT,
    TypeKind.FLOAT_VECTOR,
    TypeKind.GEO_SHAPE,
    TypeKind.OBJECT,
    TypeKind.RECORD,
}
#: Matches text that may differ from its key: it has a number that ends in ".0", or an object with several keys.
_MAY_DIFFER_FROM_KEY: Final = r'\.0(\D|$)|,\s*"'
_JSON_DECODER: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(_key_of_json_number(text)))


def may_hold_floats(data_type: DataType) -> bool:
    """Return whether values of the type are floats or may contain some."""
    if data_type.element is not None:
        return may_hold_floats(data_type.element)
    if data_type.kind == TypeKind.COMPOSITE:
        return any(may_hold_floats(field.type) for field in data_type.attributes)
    return data_type.kind in _KINDS_WITH_FLOATS


def needs_comparison_key(expression: Expression) -> bool:
    """Return whether equal values of the expression may differ in the bits of a float."""
    is_from_integer = isinstance(expression, Cast) and expression.argument.type.is_integer
    return may_hold_floats(expression.type) and not is_from_integer


def comparison_key(expression: Expression) -> Expression:
    """Wrap an expression so that equal values get identical bits, for the engine to compare in its place.

    The key turns -0.0 into 0.0 and all NaNs into one. An expression that needs no key is returned unchanged.
    """
    return Call("_comparison_key", (expression,), expression.type) if needs_comparison_key(expression) else expression


def canonicalize_nan(expression: Expression) -> Expression:
    """Wrap a float expression so that all NaNs get the same bits, which clients cannot notice.

    Return others unchanged.
    """
    is_float = expression.type.kind in FLOAT_KINDS and needs_comparison_key(expression)
    return Call("_canonical_nan", (expression,), expression.type) if is_float else expression


def reciprocal(number: Expression) -> Expression:
    """Return the expression ``1 / number``, which distinguishes -0.0 from 0.0 by the sign of the infinity."""
    return Call("op_/", (Literal(1.0, number.type), number), number.type)


def _key_of_value(value: Any, data_type: DataType) -> Any:
    """Normalize a SQL value for comparison: -0.0 becomes 0.0, all NaNs become one, and object keys are sorted.

    Arrays, objects and composite values are normalized recursively.
    """
    if isinstance(value, float):
        return math.nan if math.isnan(value) else value + 0.0
    if isinstance(value, list):
        return [_key_of_value(item, data_type.element or data_type) for item in value]
    if isinstance(value, dict):
        return {name: _key_of_value(item, data_type) for name, item in sorted(value.items())}
    if value is not None and data_type.kind == TypeKind.COMPOSITE:
        parts = zip(parse_composite(value, data_type), data_type.attributes, strict=True)
        return format_composite([_key_of_value(part, field.type) for part, field in parts], data_type)
    return value


def comparison_keys_of_array(array: pa.Array, data_type: DataType) -> pa.Array:
    """Normalize each value of an Arrow array so that equal SQL values have identical bits.

    -0.0 becomes 0.0 and all NaNs become one, also inside arrays. Objects get sorted keys and canonical numbers.
    """
    if pa.types.is_floating(array.type):
        return pc.if_else(pc.is_nan(array), pa.scalar(math.nan, array.type), pc.add(array, pa.scalar(0.0, array.type)))
    if pa.types.is_list(array.type):
        return with_elements(array, comparison_keys_of_array(array.flatten(), data_type.element or data_type))
    # Objects and composite values are strings, in which NaN has only one spelling.
    strings = as_large_string(array)
    is_suspect = pc.match_substring_regex(strings, _MAY_DIFFER_FROM_KEY)
    if not to_mask(is_suspect).any():
        return array
    suspects = pc.dictionary_encode(strings.filter(is_suspect))
    keys = [
        _key_of_value(string, data_type) if data_type.kind == TypeKind.COMPOSITE else _key_of_json(string)
        for string in suspects.dictionary.to_pylist()
    ]
    replacements = pa.array(keys, strings.type).take(suspects.indices)
    return pc.replace_with_mask(strings, is_suspect, replacements).cast(array.type)


def _key_of_json(text: str) -> str:
    """Return the comparison key of a JSON text: the same document with sorted keys and canonical numbers."""
    return msgspec.json.encode(_JSON_DECODER.decode(text), order="sorted").decode()


def _key_of_json_number(text: str) -> str:
    """Return the text of a JSON number without a trailing ``.0``, and ``0`` for ``-0.0``.

    An object key whose type was widened holds 1 in older rows and 1.0 in newer ones.
    """
    return "0" if text == "-0.0" else text.removesuffix(".0")


def _key_kernel(_arguments: tuple[DataType, ...], result: DataType) -> Callable[[pa.Array], pa.Array]:
    """Return the Arrow kernel that maps an array to its comparison keys."""
    return lambda array: comparison_keys_of_array(array, result)


def _canonical_nan_sql(_arguments: tuple[DataType, ...], result: DataType) -> str:
    """Return the engine SQL template that replaces every NaN with one canonical NaN."""
    return "nanvl({0}, " + arrow_cast("'NaN'", result) + ")"


def _key_sql(arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template for a float's comparison key, or None for other types."""
    if result.kind not in FLOAT_KINDS:
        return None
    return f"({_canonical_nan_sql(arguments, result)} + {arrow_cast('0', result)})"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_comparison_key",
        signatures=signatures("double -> double", "real -> real", "double[] -> double[]", "object -> object"),
        row_of=lambda _arguments, result: lambda value: _key_of_value(value, result),
        sql=_key_sql,
        arrow=_key_kernel,
    ),
    Declaration(
        name="_canonical_nan",
        signatures=signatures("double -> double", "real -> real"),
        row=lambda value: math.nan if math.isnan(value) else value,
        sql=_canonical_nan_sql,
    ),
)


#: For each kind that the engine cannot order: the function that computes a sort key, and that key's type.
SORTED_BY: Final = {
    TypeKind.INTERVAL: ("_interval_order", LONG_INTEGER),
    TypeKind.IP: ("_address_order", TEXT),
    **dict.fromkeys((*CONSTRUCTED_KINDS, TypeKind.ARRAY, TypeKind.JSONB), ("_sort_text", TEXT)),
}
