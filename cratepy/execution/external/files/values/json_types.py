"""Infers the types of JSON values, and merges the types inferred from different chunks or files.

``infer_type`` examines one chunk, ``merge_types`` combines the results, and ``finalize_type`` gives the column's type.
The values 1 and 2 give bigint. Another chunk with 2.5 makes that double precision, and one with ``"x"`` makes it text.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from cratepy.execution.external.files.formats.long_numbers import UNBOUNDED, Digits
from cratepy.execution.external.files.formats.parquet_rows import is_valid_key_name
from cratepy.functions.exact_values import EXACT_INTEGER_MAX
from cratepy.model.catalog.schema import Keys
from cratepy.types.cast_rules import stored_common_type
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    LONG_INTEGER,
    NUMERIC,
    TEXT,
    TIMESTAMPTZ,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    object_of,
    with_micros,
)

#: An object with more levels or keys than these gets no declared sub-columns.
FILE_DEPTH_MAX: Final = 16
FILE_OBJECT_KEYS_MAX: Final = 200

_ANY_OBJECT: Final = object_of((), "ignored")
#: A bigint with values that double precision cannot hold. This type, and NUMERIC without a precision (for numbers whose
#: digits must be counted), are provisional: `finalize_type` replaces them.
_LARGE_BIGINT: Final = DataType(TypeKind.BIGINT, policy="large")


def group_by_key(objects: Sequence[dict[str, Any]]) -> dict[str, list[Any]]:
    """Return a map from each key of the objects to its non-null values."""
    if len(set(map(len, objects))) == 1:
        # Most files have the same keys in every object.
        with contextlib.suppress(KeyError):
            return {key: [value for document in objects if (value := document[key]) is not None] for key in objects[0]}
    found: dict[str, list[Any]] = defaultdict(list)
    for document in objects:
        for key, value in document.items():
            values = found[key]
            if value is not None:
                values.append(value)
    return found


def infer_type(values: Sequence[Any], path: Keys, digits: dict[Keys, Digits] | None, depth: int = 0) -> DataType:
    """Return the type that holds all of these JSON values, which are at ``path`` in their rows.

    If ``digits`` is given, the digits of all numbers are counted into it. That is slow.
    """
    kinds = set(map(type, values))
    if kinds == {dict}:
        parts = group_by_key(values)
        if depth >= FILE_DEPTH_MAX or len(parts) > FILE_OBJECT_KEYS_MAX or not all(map(is_valid_key_name, parts)):
            return _ANY_OBJECT
        return object_of(
            tuple(Field(key, infer_type(part, (*path, key), digits, depth + 1)) for key, part in parts.items())
        )
    if kinds == {list} and depth < FILE_DEPTH_MAX:
        items = [item for value in values for item in value if item is not None]
        return array_of(infer_type(items, path, digits, depth + 1))
    if not kinds or not kinds <= {int, float, Decimal}:
        return UNDEFINED if not kinds else BOOLEAN if kinds == {bool} else TEXT
    if digits is not None:
        for value in set(values):
            digits[path] = digits.get(path, Digits()).merge(_count_digits(value))
    if Decimal in kinds:
        return NUMERIC
    if kinds == {float}:
        return DOUBLE
    integers = values if kinds == {int} else [value for value in values if type(value) is int]
    whole = merge_types(_integer_type(min(integers)), _integer_type(max(integers)))
    return whole if kinds == {int} else merge_types(whole, DOUBLE)


def _integer_type(value: int) -> DataType:
    """Infer the type of a JSON integer, marking a BIGINT that a double cannot hold exactly."""
    if -(2**63) <= value < 2**63:
        return _LARGE_BIGINT if abs(value) > EXACT_INTEGER_MAX else BIGINT
    return LONG_INTEGER if abs(value) < 10**38 else NUMERIC


def _count_digits(value: int | float | Decimal) -> Digits:
    """Return the numbers of digits before and after the decimal point, or UNBOUNDED if not finite."""
    number = Decimal(repr(value)) if isinstance(value, float) else Decimal(value)
    exponent = number.as_tuple().exponent
    return Digits(max(number.adjusted() + 1, 1), max(-exponent, 0)) if isinstance(exponent, int) else UNBOUNDED


def merge_types(left: DataType, right: DataType) -> DataType:
    """Return a type that holds the values of both types, falling back to text."""
    both = {left, right}
    if left == right or UNDEFINED in both:
        return right if left == UNDEFINED else left
    if left.is_numeric and right.is_numeric:
        if NUMERIC in both or (DOUBLE in both and both & {_LARGE_BIGINT, LONG_INTEGER}):
            return NUMERIC
        if both == {BIGINT, _LARGE_BIGINT}:
            return _LARGE_BIGINT
        return stored_common_type(*(BIGINT if data_type == _LARGE_BIGINT else data_type for data_type in (left, right)))
    if left.element is not None and right.element is not None:
        return array_of(merge_types(left.element, right.element))
    if left.kind == right.kind == TypeKind.OBJECT:
        keys = dict.fromkeys(field.name for field in left.fields + right.fields)
        if _ANY_OBJECT in both or len(keys) > FILE_OBJECT_KEYS_MAX:
            return _ANY_OBJECT
        return object_of(
            tuple(Field(key, merge_types(left.field(key) or UNDEFINED, right.field(key) or UNDEFINED)) for key in keys)
        )
    times = [data_type for data_type in (left, right) if data_type.is_timestamp]
    if len(times) < 2:
        return times[0] if times and DATE in both else TEXT
    merged = left if left.kind == right.kind else TIMESTAMPTZ
    return with_micros(merged) if left.has_micros or right.has_micros else merged


def needs_digits(kind: DataType) -> bool:
    """Return True if the type contains, at any depth, a NUMERIC whose digits must be counted before `finalize_type`."""
    inner = innermost(kind)
    return inner == NUMERIC or any(needs_digits(field.type) for field in inner.fields)


def finalize_type(kind: DataType, path: Keys, digits: dict[Keys, Digits]) -> DataType:
    """Replace the provisional parts of an inferred type once all values have been seen.

    A column of only NULLs becomes text. A NUMERIC is sized from the ``digits`` at its path (text if too long), or
    becomes a double if none were counted. GeoJSON with mixed nesting becomes an untyped object.
    """
    if kind.element is not None:
        return array_of(finalize_type(kind.element, path, digits))
    coordinates = kind.field("coordinates") if kind.field("type") == TEXT else None
    if coordinates is not None and coordinates.element is not None and innermost(coordinates) == TEXT:
        # The geometries of GeoJSON nest their numbers to different depths. Only an untyped object keeps them numbers.
        return _ANY_OBJECT
    if kind.fields:
        return object_of(tuple(Field(f.name, finalize_type(f.type, (*path, f.name), digits)) for f in kind.fields))
    if kind == NUMERIC:
        return digits[path].choose_type() if path in digits else DOUBLE
    return TEXT if kind == UNDEFINED else BIGINT if kind == _LARGE_BIGINT else kind


def widen_for(stored: DataType, inferred: DataType) -> DataType:
    """Return the type in which to read a file's values for a column whose type ``stored`` was inferred earlier.

    Integers become double precision if the file has fractions, and objects gain the file's new keys.
    """
    if stored.element is not None and inferred.element is not None:
        return array_of(widen_for(stored.element, inferred.element))
    if stored.fields and inferred.fields:
        known = tuple(Field(f.name, widen_for(f.type, inferred.field(f.name) or f.type)) for f in stored.fields)
        return object_of(known + tuple(f for f in inferred.fields if stored.field(f.name) is None))
    if stored.kind == TypeKind.NUMERIC and stored != LONG_INTEGER and inferred.is_numeric:
        return inferred  # The writer gives the column the digits that the values need.
    has_fractions = inferred.kind in (TypeKind.REAL, TypeKind.DOUBLE) or bool(inferred.scale)
    return inferred if stored == UNDEFINED else DOUBLE if stored.is_integer and has_fractions else stored
