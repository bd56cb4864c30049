"""Recognizes the objects that fit their column as it is: they bring no new key, widen no type and cause no error.

Nearly all objects of a running system are of this kind. They need neither the plan's cast nor
:mod:`~cratepy.execution.writes.rows.objects`, which together take 60 µs for ten keys. This module produces no error
messages. An object that it does not recognize takes the general path, and one that it recognizes gets the value that
the general path would store.

If a dynamic object has only the bigint key ``n``, ``{"n": 1}`` is recognized, but ``{"n": 1.5}`` and ``{"m": 1}`` are
not. ``KnownObjects`` has this check in three forms: ``convert`` for one Python value, ``convert_parameters`` for many,
and ``convert_texts`` for JSON that has not been parsed yet.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final, TypedDict

import msgspec
import numpy as np

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.column_values import ValueConverter, convert_list
from cratepy.functions.exact_values import EXACT_INTEGER_MAX
from cratepy.model.catalog.inferred_types import declared_type, types_by_keys
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.model.plan.expressions import Cast, Expression, Parameter
from cratepy.support.decoders import make_converter, make_json_decoder
from cratepy.types.casts import to_json_value
from cratepy.types.data_types import JSON, JSONB, TEXT, VARCHAR, DataType, TypeKind, innermost
from cratepy.types.input_casts import convert_raw
from cratepy.types.parsing import parse_iso_timestamp
from cratepy.types.values import INTEGER_RANGES, float32

#: msgspec's cost per object grows with the number of possible keys, so wider objects are checked in Python.
_VALIDATED_KEYS_MAX: Final = 128
_FLOAT_MAX: Final = sys.float_info.max
#: A finite float. The empty range keeps msgspec from taking an integer for a float.
_FINITE_FLOAT: Final[Any] = (
    Annotated[float, msgspec.Meta(ge=-_FLOAT_MAX, le=_FLOAT_MAX)] | Annotated[int, msgspec.Meta(ge=1, le=0)]
)
#: A float, or an integer that a float holds exactly.
_EXACT_FLOAT: Final[Any] = Annotated[float, msgspec.Meta(gt=-EXACT_INTEGER_MAX, lt=EXACT_INTEGER_MAX)]
_JSON_TEXT_TYPES: Final = (TEXT, VARCHAR, JSON, JSONB)
#: It takes only lists here, because msgspec 0.22 never releases the iterator of any other argument.
_encode_lines: Final[Callable[[list[Any]], bytes]] = msgspec.json.Encoder().encode_lines
#: Smaller floats cannot overflow a real.
_REAL_MAX: Final = 1e38
#: For each declared kind, the JSON values for which casting twice gives the same as casting once.
_CAST_VALUES: Final[Mapping[TypeKind, tuple[type, ...]]] = {
    TypeKind.TIMESTAMP: (str,),
    TypeKind.TIMESTAMPTZ: (str,),
    TypeKind.DATE: (str, int),
    TypeKind.IP: (str,),
    TypeKind.UUID: (str,),
    TypeKind.REAL: (int, float),
    TypeKind.GEO_POINT: (str,),
}


def holds_objects(data_type: DataType) -> bool:
    """Return True if the type is an object or a (nested) array of objects."""
    return innermost(data_type).kind == TypeKind.OBJECT


def distinct_objects(values: Sequence[Any]) -> dict[int, Any]:
    """Return a dict from ``id(value)`` to value, with one entry for each distinct Python object.

    Rows share one object if its literal or parameter text is the same.
    """
    return dict(zip(map(id, values), values, strict=True))


class FittedObjects(list[Any]):
    """A list of objects that all fit ``column``, so that they need not be checked again."""

    column: ColumnDefinition


class KnownObjects:
    """The check of objects for one version of a column that holds objects or arrays of them."""

    def __init__(self, column: ColumnDefinition) -> None:
        self.column = column
        self._inferred = frozenset(column.inferred_keys)
        self._declared = declared_type(column, column.type)
        #: Returns the value to store for one non-null value. Raises ValueError if that needs the general path.
        self.convert = self._make_converter(column.type, ())

    def parameter_of(self, expression: Expression) -> Parameter | None:
        """Return the parameter if the expression is one, or is a cast of it that converts only declared keys.

        Otherwise return None.
        """
        if type(expression) is Cast and not expression.is_try:
            if self._converts_declared_keys(expression.type) and self._converts_declared_keys(expression.argument.type):
                expression = expression.argument
        return expression if type(expression) is Parameter else None

    def text_parameter_of(self, expression: Expression) -> tuple[Parameter, bool] | None:
        """Return the parameter if the expression only parses its JSON text, as ``$1::text::object`` does.

        The second value is True if the text is cast to jsonb on the way, which reorders its keys.
        """
        while type(expression) is Cast and not expression.is_try and self._converts_declared_keys(expression.type):
            expression = expression.argument
        becomes_jsonb = False
        while type(expression) is Cast and not expression.is_try and expression.type in _JSON_TEXT_TYPES:
            becomes_jsonb, expression = becomes_jsonb or expression.type == JSONB, expression.argument
        is_text = expression.type in _JSON_TEXT_TYPES
        return (expression, becomes_jsonb) if is_text and type(expression) is Parameter else None

    def _converts_declared_keys(self, target: DataType) -> bool:
        """Return True if a cast of an object to this type converts no keys, or those that the column declares."""
        return target == self._declared or (holds_objects(target) and not innermost(target).fields)

    def convert_all(self, values: Sequence[Any]) -> tuple[list[Any], list[int]]:
        """Convert the values that fit. Return all values, and the indexes of those that need the general path."""
        convert, converted, others = self.convert, list(values), []
        for row, value in enumerate(values):
            if value is not None:
                try:
                    converted[row] = convert(value)
                except ValueError:
                    others.append(row)
        return converted, others

    def convert_parameters(self, values: Sequence[Any]) -> tuple[list[Any], list[int]]:
        """Do the same as `convert_all` for decoded JSON, in one call of msgspec if no value has to change.

        That is three times as fast. It is not suitable for values from files: msgspec takes a Decimal for a float.
        """
        others: list[int] = []
        try:
            self._validate(list(distinct_objects(values).values()))
        except msgspec.ValidationError, UnicodeError:
            values, others = self.convert_all(values)
        if others:
            return list(values), others
        fitted = FittedObjects(values)
        fitted.column = self.column
        return fitted, others

    def convert_texts(self, texts: Sequence[bytes]) -> list[bytes] | None:
        """Return the text to store for each JSON text, or None if some of them have to be decoded and converted.

        One typed decoder parses and checks them, in half the time of `convert_parameters` and its parser. Long
        fractions are rounded to doubles.
        """
        # Most batches that do not fit show it in their first object.
        return self._rewrite_texts(texts[:1]) and self._rewrite_texts(texts)

    def _integer_range(self, data_type: DataType, keys: Keys) -> tuple[int, int] | None:
        """Return the smallest and largest integer that a key stores unchanged, or None if it stores no integers."""
        if not (data_type.is_integer or data_type.is_timestamp):
            return None
        if data_type.kind == TypeKind.BIGINT and keys in self._inferred and keys not in self.column.large_integers:
            return -EXACT_INTEGER_MAX, EXACT_INTEGER_MAX - 1  # The master must first be told of a larger one.
        low, high = INTEGER_RANGES[data_type.kind]
        return -(-low // data_type.unit.per_millisecond), high // data_type.unit.per_millisecond

    # --- one object, in Python ---

    def _make_converter(self, data_type: DataType, keys: Keys) -> ValueConverter:
        """Return the converter for the non-null values at a path."""
        kind = data_type.kind
        if kind == TypeKind.OBJECT:
            return self._make_object_converter(data_type, keys)
        if kind == TypeKind.ARRAY:
            assert data_type.element is not None
            return functools.partial(convert_list, self._make_converter(data_type.element, keys))
        otherwise = _refuse if keys in self._inferred else _make_cast(data_type)
        if (bounds := self._integer_range(data_type, keys)) is not None:
            low, high = bounds
            return lambda value: value if type(value) is int and low <= value <= high else otherwise(value)
        if kind == TypeKind.DOUBLE:
            # ``value - value`` is 0.0 unless the value is NaN or infinite.
            return lambda value: value if type(value) is float and value - value == 0.0 else _integer_to_double(value)
        if kind == TypeKind.TEXT:
            length = sys.maxsize if data_type.length is None else data_type.length
            return lambda value: value if type(value) is str and len(value) <= length else otherwise(value)
        if kind == TypeKind.BOOLEAN:
            return lambda value: value if type(value) is bool else otherwise(value)
        return otherwise

    def _make_object_converter(self, data_type: DataType, keys: Keys) -> ValueConverter:
        """Return a converter for objects of this type, which copies an object only if one of its values changes.

        It raises ValueError for an object that needs the general path, such as one with a new key or a value that no
        simple conversion fits.
        """
        converters = {field.name: self._make_converter(field.type, (*keys, field.name)) for field in data_type.fields}
        texts = {field.name for field in data_type.fields if field.type == DataType(TypeKind.TEXT)}
        is_ignored = data_type.policy == "ignored"
        unknown = functools.partial(_check_untyped, len(keys) + 1) if is_ignored else _refuse

        def convert(value: Any) -> Any:
            if type(value) is not dict:
                raise ValueError
            result = value
            for key, part in value.items():
                if (type(part) is str and key in texts) or (part is None and key in converters):
                    continue
                converted = converters.get(key, unknown)(part)
                if converted is not part:
                    # The caller's object stays as it is, because a retry may need it.
                    result = dict(value) if result is value else result
                    result[key] = converted
            return result

        return convert

    # --- many objects, in msgspec ---

    @functools.cached_property
    def _validate(self) -> Callable[[list[Any]], Any]:
        """A function that raises ``msgspec.ValidationError`` unless `convert` would return all values unchanged.

        It accepts only NULLs if the column has too many keys, or a key that msgspec refuses.
        """
        if self._has_few_keys:
            with contextlib.suppress(ValueError):  # msgspec refuses keys that need escaping.
                schema = self._make_schema(self.column.type, ())
                return make_converter(Sequence[schema])  # type: ignore[valid-type]
        return make_converter(Sequence[None])

    @property
    def _has_few_keys(self) -> bool:
        return sum(1 for _ in types_by_keys(self.column.type)) <= _VALIDATED_KEYS_MAX

    def _make_schema(self, data_type: DataType, keys: Keys) -> Any:
        """Return the msgspec type of NULL and the values that are stored unchanged at a path."""
        kind = data_type.kind
        if kind == TypeKind.OBJECT:
            names = {f"f{index}": field.name for index, field in enumerate(data_type.fields)}
            types = [self._make_schema(field.type, (*keys, field.name)) for field in data_type.fields]
            fields = [(name, schema, None) for name, schema in zip(names, types, strict=True)]
            return msgspec.defstruct("Object", fields, rename=names, forbid_unknown_fields=True, gc=False) | None
        if kind == TypeKind.ARRAY:
            assert data_type.element is not None
            return list[self._make_schema(data_type.element, keys)] | None  # type: ignore[misc]
        if (bounds := self._integer_range(data_type, keys)) is not None:
            return Annotated[int, msgspec.Meta(ge=bounds[0], le=bounds[1])] | None
        if kind == TypeKind.TEXT:
            return Annotated[str, msgspec.Meta(max_length=data_type.length)] | None
        if kind == TypeKind.DOUBLE:
            return _FINITE_FLOAT | None
        return bool | None if kind == TypeKind.BOOLEAN else None

    # --- JSON texts ---

    @functools.cached_property
    def _text_reader(self) -> tuple[Callable[[bytes], Any], ValueConverter | None]:
        """The decoder of the column's JSON texts, and the converter of the values that it does not check, if any.

        The decoder keeps the order of the keys, but drops unknown ones.
        """
        schema, finish = self._plan_reading(self.column.type, ()) if self._has_few_keys else (Any, self.convert)
        return make_json_decoder(schema).decode, finish

    def _rewrite_texts(self, texts: Sequence[bytes]) -> list[bytes] | None:
        """Decode and encode JSON texts. Return None if a value does not fit, or a key is unknown or repeated."""
        decode, finish = self._text_reader
        try:
            values = list(map(decode, texts))
            lines, given = _encode_lines(values), b"".join(texts)
            # The decoder silently drops unknown and repeated keys, which shows as fewer quotes in the output. A quote
            # written as a Unicode escape comes out as a real one, and could hide that loss.
            if _count_quotes(lines) != _count_quotes(given) or (b"\\" in given and rb"\u0022" in given):
                return None
            if finish is not None:
                lines = _encode_lines([None if value is None else finish(value) for value in values])
        except msgspec.DecodeError, ValueError, RecursionError:
            return None
        return lines.split(b"\n")[:-1]

    def _plan_reading(self, data_type: DataType, keys: Keys) -> tuple[Any, ValueConverter | None]:
        """Return the msgspec type that decodes the values at a path, and the converter that they need then, if any."""
        kind = data_type.kind
        if kind == TypeKind.OBJECT and data_type.policy != "ignored":
            plans = {field.name: self._plan_reading(field.type, (*keys, field.name)) for field in data_type.fields}
            schema = TypedDict("Object", {key: part for key, (part, _) in plans.items()}, total=False)  # type: ignore[misc]
            converters = [(key, convert) for key, (_, convert) in plans.items() if convert is not None]
            return schema | None, functools.partial(_convert_keys, converters) if converters else None
        if kind == TypeKind.ARRAY:
            assert data_type.element is not None
            element, convert = self._plan_reading(data_type.element, keys)
            return list[element] | None, convert and functools.partial(convert_list, convert)  # type: ignore[valid-type]
        if kind == TypeKind.DOUBLE:
            return _EXACT_FLOAT | None, None
        if data_type.is_integer or kind in (TypeKind.TEXT, TypeKind.BOOLEAN):
            return self._make_schema(data_type, keys), None
        return Any, self._make_converter(data_type, keys)


def _convert_keys(converters: Sequence[tuple[str, ValueConverter]], value: dict[str, Any]) -> dict[str, Any]:
    """Convert the values of some keys of an object in place, and return the object."""
    for key, convert in converters:
        if (part := value.get(key)) is not None:
            value[key] = convert(part)
    return value


def _count_quotes(text: bytes) -> int:
    """Count the bytes that are double quotes. ``bytes.count`` takes ten times as long when there are many."""
    return int(np.count_nonzero(np.frombuffer(text, np.uint8) == ord('"')))


def _refuse(_value: Any) -> Any:
    """Raise ValueError, as the converter for a value that does not fit."""
    raise ValueError


def _integer_to_double(value: Any) -> float:
    """Convert an integer that a double holds exactly. JavaScript writes 12.0 as 12."""
    if type(value) is not int or abs(value) >= EXACT_INTEGER_MAX:
        raise ValueError
    return float(value)


def _make_cast(data_type: DataType) -> ValueConverter:
    """Return the cast to a declared type, which takes a shortcut for the usual spelling of some types."""
    kind, cast = data_type.kind, functools.partial(_cast_scalar, data_type)
    if kind == TypeKind.REAL:
        return lambda value: float32(value) if type(value) is float and abs(value) < _REAL_MAX else cast(value)
    if kind == TypeKind.GEO_POINT:
        return lambda value: _convert_point(value) if type(value) is list else cast(value)
    if data_type.is_timestamp and data_type.precision is None and not data_type.has_micros:
        parse = functools.partial(parse_iso_timestamp, keeps_zone=kind == TypeKind.TIMESTAMPTZ)
        return lambda value: (type(value) is str and parse(value)) or cast(value)
    return cast if kind in _CAST_VALUES else _refuse


def _convert_point(value: list[Any]) -> list[float]:
    """Return a longitude and a latitude as floats, or raise ValueError if they are not valid."""
    longitude, latitude = (part if type(part) is float else _integer_to_double(part) for part in value)
    if not (abs(longitude) <= 180 and abs(latitude) <= 90):
        raise ValueError
    return [longitude, latitude]


def _cast_scalar(data_type: DataType, value: Any) -> Any:
    """Cast one of the ``_CAST_VALUES`` of a declared type."""
    if type(value) not in _CAST_VALUES[data_type.kind]:
        raise ValueError
    try:
        return _check_untyped(0, to_json_value(convert_raw(value, data_type), data_type))
    except CrateError:
        raise ValueError from None


def _check_untyped(depth: int, value: Any) -> Any:
    """Return a value of an IGNORED object if JSON can hold it as it is, and raise ValueError otherwise."""
    kind = type(value)
    if kind is dict or kind is list:
        if depth >= limits.OBJECT_DEPTH_MAX:
            raise ValueError
        for part in value.values() if kind is dict else value:
            _check_untyped(depth + 1, part)
    elif not (kind is str or kind is int or kind is bool or value is None or (kind is float and value - value == 0.0)):
        raise ValueError
    return value
