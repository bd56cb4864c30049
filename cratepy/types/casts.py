"""Casts single SQL values from one type to another.

:mod:`cratepy.types.cast_rules` decides whether a cast is allowed. The engine casts natively where its cast has the same
meaning (see :mod:`cratepy.functions.scalar.engine_casts`). Constants, single rows and all other cases are cast here.

The behaviour follows CrateDB's, except where CrateDB silently returns a wrong value (saturating out-of-range values,
turning NaN into 0, wrapping wide numerics). Those cases raise "Cannot cast value … to type …" here.
"""

from __future__ import annotations

import decimal
import functools
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError, Fault, RelationUnknown, ValueConversionError
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types import intervals, parsing, shapes
from cratepy.types.canonical_strings import json_text, jsonb_text, parse_jsonb
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    BPCHAR,
    CATALOG_ID_KINDS,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    INTEGER_KINDS,
    JSON,
    JSON_TEXT_KINDS,
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
)
from cratepy.types.float_format import float_text
from cratepy.types.memory_checks import check_result, nested_too_deeply
from cratepy.types.numeric_keys import restore_from_text
from cratepy.types.parsing import Unparsable
from cratepy.types.pg_names import format_type, type_oid_of_name
from cratepy.types.pg_types import is_procedure, procedure_oid
from cratepy.types.registry import DEFINITIONS, definition_of
from cratepy.types.scalar_casts import to_integer, to_numeric
from cratepy.types.system_relations import system_relation_name, system_relation_oid
from cratepy.types.temporal import FLOAT_SECONDS_MAX
from cratepy.types.time_formatting import epoch_millis_text
from cratepy.types.value_sizes import cast_bytes
from cratepy.types.written_times import explain_ambiguity

#: The types for which casts remember whether their values have another form inside an object.
KEY_TYPES_CACHED_MAX: Final = 1024

#: The rough time for a character that a cast parses, and for an element or a key that it converts.
_PARSED_CHAR_NS: Final = 32
_ITEM_NS: Final = 500

_OBJECTS: Final = frozenset({TypeKind.OBJECT, TypeKind.GEO_SHAPE})
#: A cast to one of these kinds can make a large value of a small one.
_MAY_PAD: Final = frozenset({TypeKind.CHARACTER, TypeKind.BIT, TypeKind.ARRAY})
#: The SQL types of decoded JSON scalars.
JSON_SCALAR_TYPES: Final[dict[type | None, DataType]] = {bool: BOOLEAN, int: BIGINT, float: DOUBLE, str: TEXT}
_JSON_ARRAY: Final = array_of(JSON)
_JSON_OBJECT: Final = DataType(TypeKind.OBJECT)
_IGNORED_OBJECT: Final = DataType(TypeKind.OBJECT, policy="ignored")


def convert(value: Any, source: DataType, target: DataType, *, is_implicit: bool = False) -> Any:
    """Cast a value from ``source`` to ``target``. NULL stays NULL.

    Raises ValueConversionError, or CircuitBreaking if the result is too large. An implicit cast rejects a string that
    is too long, while an explicit cast truncates it.
    """
    if value is None or source == target:
        return value
    end_if_abandoned()  # An array may have millions of elements.
    try:
        if type(value) is list or type(value) is dict:
            spend_work(_ITEM_NS * len(value))
        if target.kind in _MAY_PAD or (type(value) is str and len(value) >= limits.LARGE_VALUE_BYTES):
            _check_size(value, source, target)
        return _convert(value, source, target, is_implicit)
    except RecursionError:
        raise nested_too_deeply(f"a cast to {target.kind}") from None
    except (
        ValueError,
        decimal.InvalidOperation,
        decimal.Overflow,
        OverflowError,
    ) as error:  # Unparsable, or too many digits for a number
        raise conversion_error(value, source, target) from error


def _check_size(value: Any, source: DataType, target: DataType) -> None:
    """Raise CircuitBreaking if the result of a cast would need too much memory, and announce its parsing."""
    if type(value) is str and target.kind not in CHARACTER_KINDS:
        spend_work(_PARSED_CHAR_NS * len(value))
    size, work = cast_bytes(value, target)
    if size + work >= limits.LARGE_VALUE_BYTES:
        given = len(value) if isinstance(value, str) else 0
        check_result(f"a cast from {source.kind} to {target.name}", size, largest_argument=given, work_bytes=work)


def try_convert(value: Any, source: DataType, target: DataType) -> Any:
    """Cast a value, returning None if the cast fails.

    In a cast from array to array, only the elements that fail become None. CircuitBreaking is still raised if the
    result is too large.
    """
    if isinstance(value, list) and source.kind == TypeKind.ARRAY and target.kind == TypeKind.ARRAY:
        assert source.element is not None
        assert target.element is not None
        inner, element = source.element, target.element
        _check_size(value, source, target)
        return [try_convert(item, inner, element) for item in value]
    try:
        return convert(value, source, target)
    except CircuitBreaking:
        raise  # The value is valid, so NULL would be a wrong answer.
    except CrateError:
        return None


def conversion_error(value: Any, source: DataType, target: DataType) -> ValueConversionError:
    """Build the "Cannot cast value" error for a value."""
    shown = (
        epoch_millis_text(value * source.unit.micros) if source.kind in DATETIME_KINDS else cast_to_text(value, source)
    )
    hint = explain_ambiguity(value) if target.kind in DATETIME_KINDS else ""
    return ValueConversionError(f"Cannot cast value `{shown}` to type `{target.name}`{hint}", fault=Fault.INVALID_VALUE)


def _convert(value: Any, source: DataType, target: DataType, is_implicit: bool) -> Any:
    """Cast a non-NULL value. A scalar target has its function in the registry; the others are handled here."""
    kind = target.kind
    if (cast := DEFINITIONS[kind].cast) is not None:
        return _from_jsonb(value, target) if source.kind == TypeKind.JSONB else cast(value, source, target)
    if kind == TypeKind.ARRAY:
        return _to_array(value, source, target, is_implicit)
    if kind in CHARACTER_KINDS:
        text = cast_to_text(value, source)
        # The padding of a character(n) is not part of its text.
        text = text.rstrip(" ") if source.kind == TypeKind.CHARACTER and target != BPCHAR else text
        return fit_text(text, target, is_implicit=is_implicit)
    if target.named is not None:
        from cratepy.types.user_type_values import cast_to_user_type  # a circular import: it casts its components here

        return cast_to_user_type(value, source, target, is_implicit=is_implicit)
    if kind in JSON_TEXT_KINDS:
        return _to_json(value, source, target)
    if kind in CATALOG_ID_KINDS:
        return _to_catalog_id(value, source, target)
    assert kind in _OBJECTS
    return _to_document(value, source, target, is_implicit=is_implicit)


def fit_text(text: str, target: DataType, *, is_implicit: bool) -> str:
    """Fit a string to ``varchar(n)`` or ``char(n)`` by truncating it and, for ``char(n)``, padding it.

    An implicit cast raises ValueConversionError instead of cutting off anything other than spaces.
    """
    length = target.length
    if length is None:
        return text
    if len(text) > length:
        if is_implicit and text[length:].strip(" "):
            raise ValueConversionError(
                f"'{text}' is too long for the {target.kind} type of length: {length}", fault=Fault.WRONG_LENGTH
            )
        return text[:length]
    return text.ljust(length) if target.kind == TypeKind.CHARACTER else text


# --- to text ---------------------------------------------------------------------------------------------------------


def cast_to_text(value: Any, source: DataType) -> str:
    """Return the value as a cast to text formats it: ``true`` is ``t``, and a timestamp is its date and time in UTC."""
    kind = source.kind
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "t" if value else "f"
    if isinstance(value, float):
        return float_text(value, is_single=kind == TypeKind.REAL)
    if (to_text := definition_of(source).to_text) is not None:
        return to_text(value)
    if kind == TypeKind.REGTYPE:
        return str(format_type(value, None))
    if kind == TypeKind.REGCLASS:
        return system_relation_name(value) or str(value)
    if isinstance(value, dict | list):
        return json_text(value)
    return str(value)


def format_for_message(value: Any) -> str:
    """Format a value as CrateDB does in messages: ``null``, ``true``, ``[1, 2]``, ``{a=x}``, and strings unquoted."""
    match value:
        case None:
            return "null"
        case bool():
            return "true" if value else "false"
        case dict():
            return "{" + ", ".join(f"{key}={format_for_message(part)}" for key, part in value.items()) + "}"
        case list() | tuple():
            return "[" + ", ".join(format_for_message(part) for part in value) + "]"
        case _:
            return str(value)


# --- to catalog ids --------------------------------------------------------------------------------------------------


def _to_catalog_id(value: Any, source: DataType, target: DataType) -> int:
    """Cast a value to regclass, regproc or regtype. A number is taken as the oid, and a name is looked up."""
    if source.kind not in CHARACTER_KINDS or value.lstrip("-").isdigit():
        return to_integer(value, source, INTEGER)
    if target.kind == TypeKind.REGCLASS:
        oid = system_relation_oid(value)
        if oid is None:
            raise RelationUnknown(f"Relation '{value}' unknown")
        return oid
    if target.kind == TypeKind.REGTYPE:
        oid = type_oid_of_name(value)
        if oid is None:
            raise Unparsable(value)
        return oid
    return _lookup_procedure_oid(value)


def _lookup_procedure_oid(text: str) -> int:
    """Return the oid of the function with this name, or 0 for ``-``. Raise Unparsable if there is no such function.

    A ``regprocedure`` also lists the parameters, as in ``lower(text)``. All overloads have one oid here.
    """
    if text == "-":
        return 0
    name = text.partition("(")[0] if text.rstrip().endswith(")") else text
    oid = procedure_oid(name.strip().lower().removeprefix("pg_catalog.").strip('"'))
    if not is_procedure(oid):
        raise Unparsable(text)
    return oid


# --- to arrays, objects, json ----------------------------------------------------------------------------------------


def _to_array(value: Any, source: DataType, target: DataType, is_implicit: bool) -> list[Any]:
    """Cast an array, an oidvector, or a string in JSON or PostgreSQL array syntax to an array type."""
    assert target.element is not None
    element = target.element
    if source.kind in (TypeKind.ARRAY, TypeKind.OIDVECTOR):
        return [convert(item, source.element or INTEGER, element, is_implicit=is_implicit) for item in value]
    if not isinstance(value, str):
        raise Unparsable(str(value))
    is_json = parsing.strip_array_bounds(value).startswith("[")
    cast = cast_json_value if is_json else _cast_array_item
    items = parsing.split_array(value)
    if is_json and innermost(element).fields:
        items = restore_from_text(items, parsing.strip_array_bounds(value), target)
    return [cast(item, element, is_implicit=is_implicit) for item in items]


def _cast_array_item(item: Any, element: DataType, *, is_implicit: bool) -> Any:
    """Cast one element of a parsed array literal, which may be a nested list, to the element type."""
    if not isinstance(item, list):
        return convert(item, TEXT, element, is_implicit=is_implicit)
    if element.element is None:
        raise Unparsable(str(item))
    return [_cast_array_item(inner, element.element, is_implicit=is_implicit) for inner in item]


def _decode_json(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeEncodeError, RecursionError) as error:
        raise Unparsable(text) from error


def _to_json(value: Any, source: DataType, target: DataType) -> str:
    """Cast a value to ``json`` or ``jsonb``.

    As in CrateDB, a cast to ``json`` accepts any string. It is validated when it is stored.
    """
    text = value if isinstance(value, str) and source.kind != TypeKind.OBJECT else json_text(value)
    return parse_jsonb(text) if target.kind == TypeKind.JSONB else text


def _from_jsonb(text: str, target: DataType) -> Any:
    """Cast a jsonb number or boolean to a scalar type."""
    if text in ("true", "false") and target.kind == TypeKind.BOOLEAN:
        return text == "true"
    if target.kind == TypeKind.BOOLEAN:
        raise Unparsable(text)
    return _convert(to_numeric(text, TEXT, NUMERIC), NUMERIC, target, False)


def _to_document(value: Any, source: DataType, target: DataType, *, is_implicit: bool) -> Any:
    """Cast a value to ``object`` or ``geo_shape``, both of which are represented as dicts."""
    if source.kind == TypeKind.JSONB and not value.startswith("{"):
        raise Unparsable(value)
    if isinstance(value, str) and target.kind == TypeKind.GEO_SHAPE and not value.lstrip().startswith("{"):
        return shapes.parse_wkt(value)
    document = _decode_json(value if value.strip() else "{}") if isinstance(value, str) else value
    if not isinstance(document, dict):
        raise Unparsable(str(value))
    if target.kind == TypeKind.GEO_SHAPE:
        return shapes.validate_shape(document)
    if isinstance(value, str) and target.fields:
        document = restore_from_text(document, value, target)
    known = {field.name: field.type for field in target.fields}
    old = {field.name: field.type for field in source.fields}
    converted = dict(document)
    for name, part in document.items():
        wanted = known.get(name)
        if wanted is not None and (name in old or JSON_SCALAR_TYPES.get(type(part)) != wanted):
            if source.policy == "ignored" and old.get(name, UNDEFINED) == UNDEFINED:
                converted[name] = _cast_if_it_fits(part, wanted, is_implicit=is_implicit)
            else:
                converted[name] = _cast_object_field(part, old.get(name), wanted, is_implicit=is_implicit)
    return converted


def _cast_object_field(part: Any, source: DataType | None, target: DataType, *, is_implicit: bool) -> Any:
    """Cast the value of one object key to its target type, in the form in which an object holds it."""
    if source == target == ANY_JSON or (source == target and not _has_other_form(source)):
        return part
    if source is None or innermost(source).kind == TypeKind.UNDEFINED or innermost(source) == ANY_JSON:
        return to_json_value(cast_json_value(part, target, is_implicit=is_implicit), target)
    if _is_conflict(part, source):
        return _cast_conflict(part, source, target, is_implicit=is_implicit)
    if has_time_form(source):
        part = cast_json_value(part, source)
    return to_json_value(convert(part, source, target, is_implicit=is_implicit), target)


def _cast_conflict(part: Any, source: DataType, target: DataType, *, is_implicit: bool) -> Any:
    """Cast a value that a table has kept although it does not have the type of its key.

    Comparing or combining objects widens their keys implicitly. That must neither fail for such a value nor change it:
    ``{n = 'a'}`` and ``{n = '5'}`` stay as they are when ``n`` goes from bigint to numeric.
    """
    old, new = innermost(source), innermost(target)
    if source == target or (is_implicit and (old.kind == new.kind or (old.is_numeric and new.is_numeric))):
        return part
    return _cast_if_it_fits(part, target, is_implicit=is_implicit)


def _cast_if_it_fits(part: Any, target: DataType, *, is_implicit: bool) -> Any:
    """Cast the value of a key that may hold anything. An implicit cast leaves it as it is if it does not fit."""
    if isinstance(part, dict) and target.kind == TypeKind.OBJECT:
        return _to_document(part, _IGNORED_OBJECT, target, is_implicit=is_implicit)
    if isinstance(part, list) and target.element is not None and innermost(target).kind == TypeKind.OBJECT:
        return [_cast_if_it_fits(item, target.element, is_implicit=is_implicit) for item in part]
    try:
        return to_json_value(cast_json_value(part, target, is_implicit=is_implicit), target)
    except ValueConversionError:
        if is_implicit:
            return part
        raise


def _is_conflict(part: Any, declared: DataType) -> bool:
    """Return True if an object key's value does not have the key's declared type.

    This can happen in a table that keeps conflicting values.
    """
    if part is None:
        return False
    if declared.element is not None:
        return not isinstance(part, list) or any(_is_conflict(item, declared.element) for item in part)
    if declared.kind in CHARACTER_KINDS:
        return not isinstance(part, str)
    if declared.kind == TypeKind.BOOLEAN:
        return not isinstance(part, bool)
    if declared.kind in INTEGER_KINDS or (declared.kind in DATETIME_KINDS and not has_time_form(declared)):
        return type(part) is not int
    if declared.kind == TypeKind.OBJECT:
        return not isinstance(part, dict)
    if declared.kind in FLOAT_KINDS:
        return type(part) not in (int, float) and part not in ("NaN", "Infinity", "-Infinity")
    try:
        cast_json_value(part, declared)
    except ValueConversionError:
        return True
    return False


def to_json_value(value: Any, data_type: DataType) -> Any:
    """Convert a SQL value to the form it has inside an object: an interval becomes text, and JSON text is decoded.

    A numeric stays a decimal string, and a timestamp is epoch milliseconds in either unit.
    """
    if value is None or not _has_other_form(data_type):
        return value
    if data_type.element is not None:
        return [to_json_value(item, data_type.element) for item in value]
    if (to_document := definition_of(data_type).to_document) is not None:
        return to_document(value, data_type)
    try:
        return _decode_json(value)
    except Unparsable as error:
        raise conversion_error(value, TEXT, data_type) from error


def to_document_value(value: Any, data_type: DataType) -> Any:
    """Convert the value of a column to the form that it has in ``_doc`` and ``_raw``."""
    return to_json_value(value, data_type) if has_time_form(data_type) else value


def has_time_form(data_type: DataType) -> bool:
    """Return True for intervals, timestamps with microseconds and arrays of them, whose form in objects differs."""
    return definition_of(innermost(data_type)).to_document is not None


@functools.lru_cache(KEY_TYPES_CACHED_MAX)
def _has_other_form(data_type: DataType) -> bool:
    """Return True if values of this type are represented differently inside an object."""
    return has_time_form(data_type) or innermost(data_type).kind in JSON_TEXT_KINDS


def cast_json_value(value: Any, target: DataType, *, is_implicit: bool = False) -> Any:
    """Cast a decoded JSON value to the SQL type ``target``, or raise ValueConversionError.

    None stays None. The value is returned unchecked if ``target`` is undefined, or is an object type with untyped keys
    and no declared fields. ``is_implicit`` has the same meaning as for :func:`convert`.
    """
    if value is None:
        return None
    if target.kind in JSON_TEXT_KINDS:
        return json_text(value) if target.kind == TypeKind.JSON else jsonb_text(value)
    if target.kind == TypeKind.UNDEFINED or (target.has_untyped_keys and not target.fields):
        # The type is unknown, so the value is kept as it is.
        return value
    value, source = read_json_value(value, target)
    if target.kind == TypeKind.ARRAY:
        assert target.element is not None
        if not isinstance(value, list):
            raise conversion_error(value, source, target)
        return [cast_json_value(item, target.element, is_implicit=is_implicit) for item in value]
    if target.kind == TypeKind.INTERVAL and isinstance(value, list):
        if not intervals.is_interval(value):
            raise conversion_error(value, source, target)
        return value
    if isinstance(value, dict) and target.kind not in _OBJECTS and target.kind not in CHARACTER_KINDS:
        raise conversion_error(value, source, target)
    if isinstance(value, bool) and target.kind not in CHARACTER_KINDS and target.kind != TypeKind.BOOLEAN:
        raise conversion_error(value, source, target)
    return convert(value, source, target, is_implicit=is_implicit)


def read_json_value(value: Any, target: DataType) -> tuple[Any, DataType]:
    """Return a decoded JSON value or a Decimal as a SQL value with its type, to be cast to ``target``."""
    kind = type(value)
    if kind is decimal.Decimal and target.kind in DATETIME_KINDS and abs(value) < FLOAT_SECONDS_MAX:
        return float(value), DOUBLE  # A small fraction counts seconds, however many digits it has.
    if kind is decimal.Decimal or (kind is int and not -(2**63) <= value < 2**63):
        return str(value), TEXT if target.kind == TypeKind.NUMERIC else NUMERIC
    return value, JSON_SCALAR_TYPES.get(kind) or (_JSON_ARRAY if kind is list else _JSON_OBJECT)
