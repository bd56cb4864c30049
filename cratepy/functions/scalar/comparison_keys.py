"""Maps values to keys whose bits are equal whenever SQL treats the values as equal.

``types.ordering`` defines equality. Most types have one form for each value, and are their own keys. Floats, intervals,
``jsonb`` and whatever contains them have several: ``24 hours`` equals ``1 day``, and the document ``1.0`` equals ``1``.

As in PostgreSQL, -0.0 equals 0.0, and every NaN equals every other NaN and is greater than all numbers. The engine
sorts and hashes floats by their bits, so a NaN with the sign bit (which ``inf - inf`` and ``-x`` produce) would be the
least value, and -0.0 would come before 0.0. The engine therefore compares, sorts, groups and joins keys instead of
values.

A key has the type of its value, with 0.0 in place of -0.0 and one positive NaN in place of all others. The key of an
object also has its fields in sorted order, because their order does not affect equality. The key of an
interval has as many months, and then days, as its length allows. Keys are never stored or sent to another node.

Normalizing floats where they are made would slow every operator and reader, and stored segments already hold NaNs of
both signs.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import MAX_EMAX, MIN_EMIN, Context, Decimal
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, to_mask
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.functions.scalar.time.datetime_kernels import interval_fields
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import with_elements
from cratepy.types.canonical_strings import json_document, jsonb_text
from cratepy.types.data_types import CONSTRUCTED_KINDS, FLOAT_KINDS, LONG_INTEGER, TEXT, DataType, TypeKind, innermost
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS_PER_DAY
from cratepy.types.user_type_values import format_composite, parse_composite
from cratepy.types.values import INTEGER_RANGES

_KINDS_WITH_FLOATS: Final = FLOAT_KINDS | {
    TypeKind.GEO_POINT,
    TypeKind.FLOAT_VECTOR,
    TypeKind.GEO_SHAPE,
    TypeKind.OBJECT,
    TypeKind.RECORD,
}
#: Matches text that may differ from its key: it has a number that ends in ".0", or an object with several keys.
_MAY_DIFFER_FROM_KEY: Final = r'\.0(\D|$)|,\s*"'
#: Matches ``jsonb`` with a fraction that ends in a zero, a negative zero, an exponent or a very long number.
JSONB_MAY_DIFFER_FROM_KEY: Final = r"\.\d*0(\D|$)|-0(\D|$)|\d[eE]|\d{20}"
_JSON_DECODER: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(_key_of_json_number(text)))


def may_hold_floats(data_type: DataType) -> bool:
    """Return whether values of the type are floats or may contain some."""
    if data_type.element is not None:
        return may_hold_floats(data_type.element)
    if data_type.kind == TypeKind.COMPOSITE:
        return any(may_hold_floats(field.type) for field in data_type.attributes)
    return data_type.kind in _KINDS_WITH_FLOATS


def has_visible_forms(data_type: DataType) -> bool:
    """Return True if the type has intervals or ``jsonb``, whose keys must never be returned in place of the values."""
    inner = innermost(data_type)
    if inner.kind == TypeKind.COMPOSITE:
        return any(has_visible_forms(field.type) for field in inner.attributes)
    return inner.kind in (TypeKind.INTERVAL, TypeKind.JSONB)


def has_several_forms(data_type: DataType) -> bool:
    """Return True if equal values of the type may differ in their bits."""
    return may_hold_floats(data_type) or has_visible_forms(data_type)


def needs_comparison_key(expression: Expression) -> bool:
    """Return whether equal values of the expression may differ in their bits."""
    is_from_integer = isinstance(expression, Cast) and expression.argument.type.is_integer
    return has_several_forms(expression.type) and not is_from_integer


def comparison_key(expression: Expression) -> Expression:
    """Wrap an expression so that equal values get identical bits, for the engine to compare in its place.

    An expression that needs no key is returned unchanged.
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


def exact_text(value: Expression) -> Expression:
    """Return an expression for a text that differs between the forms of a value, such as ``24 hours`` and ``1 day``."""
    return Cast(value, TEXT) if value.type.element is None else Call("_array_text", (value,), TEXT)


def _key_of_value(value: Any, data_type: DataType) -> Any:
    """Normalize a SQL value for comparison: -0.0 becomes 0.0, all NaNs become one, and object keys are sorted.

    Arrays, objects and composite values are normalized recursively.
    """
    if value is not None and data_type.kind == TypeKind.INTERVAL:
        return _key_of_interval(value)
    if value is not None and data_type.kind == TypeKind.JSONB:
        return jsonb_text(_trim_numbers(json_document(value)))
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


def _key_of_interval(interval: intervals.Interval) -> intervals.Interval:
    """Return the interval of the same length with the most months, and then the most days, that fit in 32 bits."""
    low, high = INTEGER_RANGES[TypeKind.INTEGER]
    days, micros = divmod(intervals.length_micros(interval), MICROS_PER_DAY)
    months = min(max(days // DAYS_PER_MONTH, low), high)
    days -= months * DAYS_PER_MONTH
    kept = min(max(days, low), high)
    return intervals.pack(months, kept, micros + (days - kept) * MICROS_PER_DAY)


def _keys_of_intervals(array: pa.Array) -> pa.Array:
    """Apply :func:`_key_of_interval` to an Arrow array."""
    low, high = INTEGER_RANGES[TypeKind.INTEGER]
    months, days, micros = interval_fields(array)
    carried, micros = np.divmod(micros, MICROS_PER_DAY)
    days += months * DAYS_PER_MONTH + carried
    months = np.clip(days // DAYS_PER_MONTH, low, high)
    days -= months * DAYS_PER_MONTH
    kept = np.clip(days, low, high)
    keys = np.rec.fromarrays((months, kept, (micros + (days - kept) * MICROS_PER_DAY) * 1000), formats="i4,i4,i8")
    validity = array.is_valid().buffers()[1] if array.null_count else None
    return pa.Array.from_buffers(array.type, len(array), [validity, pa.py_buffer(keys.tobytes())])


def _trim_numbers(document: Any) -> Any:
    """Return a decoded ``jsonb`` value whose numbers have no trailing zeros, and whose zeros have no sign."""
    if isinstance(document, dict):
        return {name: _trim_numbers(item) for name, item in document.items()}
    if isinstance(document, list):
        return [_trim_numbers(item) for item in document]
    if type(document) in (int, Decimal):
        number = Decimal(document)
        exact = Context(prec=len(number.as_tuple().digits), Emax=MAX_EMAX, Emin=MIN_EMIN)
        return number.normalize(exact) if number else 0
    return document


def comparison_keys_of_array(array: pa.Array, data_type: DataType) -> pa.Array:
    """Normalize each value of an Arrow array so that equal SQL values have identical bits.

    -0.0 becomes 0.0 and all NaNs become one, also inside arrays. Objects get sorted keys and canonical numbers.
    """
    if data_type.kind == TypeKind.INTERVAL:
        return _keys_of_intervals(array) if len(array) else array
    if pa.types.is_floating(array.type):
        return pc.if_else(pc.is_nan(array), pa.scalar(math.nan, array.type), pc.add(array, pa.scalar(0.0, array.type)))
    if pa.types.is_list(array.type):
        return with_elements(array, comparison_keys_of_array(array.flatten(), data_type.element or data_type))
    # Documents and composite values are strings, in which NaN has only one spelling.
    strings = as_large_string(array)
    if data_type.kind == TypeKind.JSONB:
        is_suspect = pc.match_substring_regex(strings, JSONB_MAY_DIFFER_FROM_KEY)
    elif has_visible_forms(data_type):
        is_suspect = strings.is_valid()
    else:
        is_suspect = pc.match_substring_regex(strings, _MAY_DIFFER_FROM_KEY)
    if not to_mask(is_suspect).any():
        return array
    suspects = pc.dictionary_encode(strings.filter(is_suspect))
    keys = [
        _key_of_value(string, data_type)
        if data_type.kind in (TypeKind.COMPOSITE, TypeKind.JSONB)
        else _key_of_json(string)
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
    **dict.fromkeys((*CONSTRUCTED_KINDS, TypeKind.ARRAY, TypeKind.JSONB, TypeKind.TIMETZ), ("_sort_text", TEXT)),
}
