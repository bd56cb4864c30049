"""Converts a column of Python objects to Arrow without changing a value.

pyarrow alone takes the type from the first value and forces the others into it: a datetime after a date loses its time,
True beside a float becomes 1.0, and dicts get each other's keys. Here the classes of all values choose the type.
"""

from __future__ import annotations

import bisect
import contextlib
import datetime
import ipaddress
import itertools
import operator
import uuid
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.library.arrow_columns import NANOSECONDS_CUT
from cratepy.library.exceptions import DataError
from cratepy.library.parameters import MISSING_VALUE_CLASSES, convert_to_json

#: What pyarrow, orjson and the functions here raise for values that they cannot convert.
CONVERSION_ERRORS: Final = (pa.ArrowException, TypeError, ValueError, ArithmeticError, RecursionError)
#: The kind of the values of each class. A subclass comes before its base.
_KINDS: Final[tuple[tuple[Any, str], ...]] = (
    (bool | np.bool_, "bool"),
    (np.datetime64 | np.timedelta64 | pa.MonthDayNano, "other"),
    (int | np.integer, "int"),
    (float | np.floating, "float"),
    (Decimal, "Decimal"),
    (str, "str"),
    (bytes | bytearray | memoryview, "bytes"),
    (datetime.datetime, "datetime"),
    (datetime.date, "date"),
    (datetime.time, "time"),
    (datetime.timedelta, "timedelta"),
    (uuid.UUID, "UUID"),
    (ipaddress.IPv4Address | ipaddress.IPv6Address, "address"),
    (Mapping, "dict"),
    (list | tuple | set | frozenset | np.ndarray, "list"),
)


def convert_objects(name: str, values: list[Any], *, is_nan_null: bool, warnings: list[str]) -> pa.Array:
    """Convert the values of a column. Raises DataError for the first row that fails, or does not fit those before."""

    def find_error(count: int) -> Exception | None:
        try:
            _Converter(is_nan_null=is_nan_null).convert_column(values[:count])
        except CONVERSION_ERRORS as error:
            return error
        return None

    converter = _Converter(is_nan_null=is_nan_null)
    try:
        array = converter.convert_column(values)
    except CONVERSION_ERRORS as error:
        # An error names no row, and may come from a mix of values. Search for the shortest prefix that fails.
        row = bisect.bisect_left(range(len(values)), True, key=lambda count: find_error(count) is not None)
        raise DataError(str(find_error(row) or error), name, row) from None
    if converter.has_cut_nanoseconds:
        warnings.append(NANOSECONDS_CUT.format(name))
    return array


class _Converter:
    """Converts one column. Its methods raise one of CONVERSION_ERRORS if there is no type that holds all values."""

    def __init__(self, *, is_nan_null: bool) -> None:
        self._is_nan_null = is_nan_null
        self.has_cut_nanoseconds = False
        self._has_wide_integers = False

    def convert_column(self, values: list[Any]) -> pa.Array:
        """Convert a column. Dicts become JSON if that is lossless, else a struct, else JSON with values as strings."""
        values, kinds = self._classify(values)
        if not _holds_dicts(values, kinds):
            return self._convert(values, kinds, 0)
        if len(kinds) > 1:
            raise _mixed(kinds)
        with contextlib.suppress(TypeError):
            texts = list(map(orjson.dumps, values))
            if all(map(operator.eq, map(orjson.loads, texts), values)):
                return _wrap_json(texts)
        with contextlib.suppress(*CONVERSION_ERRORS):
            structs = self._convert(values, kinds, 0)
            if not self._has_wide_integers:  # As decimals, they would be stored as strings in JSON.
                return structs
        self.has_cut_nanoseconds = False
        return _wrap_json([orjson.dumps(convert_to_json(value, is_nan_null=self._is_nan_null)) for value in values])

    def _classify(self, values: list[Any]) -> tuple[list[Any], set[str]]:
        """Return the values with None for each missing one, and the kinds of the others."""
        classes = set(map(type, values))
        if missing := {value_class for value_class in classes if value_class.__name__ in MISSING_VALUE_CLASSES}:
            values = [None if type(value) in missing else value for value in values]
        numbers = {value_class for value_class in classes if issubclass(value_class, float | np.floating | Decimal)}
        if numbers and self._is_nan_null:
            values = [None if type(value) in numbers and value != value else value for value in values]
        if missing or (numbers and self._is_nan_null):
            classes = set(map(type, values))
        return values, set(map(_find_kind, classes - {type(None)}))

    def _convert(self, values: list[Any], kinds: set[str], depth: int) -> pa.Array:
        _check_depth(depth)
        match sorted(kinds):
            case ["dict"]:
                return self._convert_dicts(values, depth)
            case ["list"]:
                return self._convert_lists(values, depth)
            case ["int"]:
                with contextlib.suppress(*CONVERSION_ERRORS):
                    return pa.array(values, None if len(set(map(type, values)) - {type(None)}) == 1 else pa.int64())
                self._has_wide_integers = True
                return _convert_decimals(values)
            case ["float"] if len(set(map(type, values)) - {type(None)}) == 1:
                return pa.array(values)
            case ["float"] | ["float", "int"]:
                return pa.array([None if value is None else _to_exact_float(value) for value in values], pa.float64())
            case ["Decimal"] | ["Decimal", "int"]:
                return _convert_decimals(values)
            case ["datetime"] | ["date", "datetime"]:
                return self._convert_datetimes(values)
            case ["time"] if any(value is not None and value.tzinfo is not None for value in values):
                raise ValueError("no column stores a time of day with a zone")
            case ["timedelta"]:
                self.has_cut_nanoseconds |= any(getattr(value, "nanoseconds", 0) for value in values)
                return pa.array(values, pa.duration("us"))
            case ["address"]:
                return pa.array([None if value is None else str(value) for value in values])
            case [] | [_]:
                return pa.array(values)
            case _:
                raise _mixed(kinds)

    def _convert_dicts(self, values: list[Any], depth: int) -> pa.Array:
        """Convert dicts that all have the same keys to a struct."""
        keys = next(value for value in values if value is not None).keys()
        if not keys or any(value is not None and value.keys() != keys for value in values):
            raise ValueError("the dicts have different keys")
        columns = ([None if value is None else value[key] for value in values] for key in keys)
        fields = [self._convert(*self._classify(column), depth + 1) for column in columns]
        return pa.StructArray.from_arrays(fields, list(keys), mask=pa.array([value is None for value in values]))

    def _convert_lists(self, values: list[Any], depth: int) -> pa.Array:
        if _are_vectors(values):
            return pa.array(values, from_pandas=self._is_nan_null)
        lengths = [0 if value is None else len(value) for value in values]
        elements = list(itertools.chain.from_iterable(value for value in values if value is not None))
        return pa.LargeListArray.from_arrays(
            np.cumsum([0, *lengths]),
            _combine(self._convert(*self._classify(elements), depth + 1)),
            mask=pa.array([value is None for value in values]),
        )

    def _convert_datetimes(self, values: list[Any]) -> pa.Array:
        """Convert datetimes, among which a date stands for its midnight."""
        classes = set(map(type, values)) - {type(None), datetime.datetime}
        if days := {value_class for value_class in classes if not issubclass(value_class, datetime.datetime)}:
            midnight = datetime.time()
            values = [datetime.datetime.combine(value, midnight) if type(value) in days else value for value in values]
        are_naive = {value.tzinfo is None for value in values if value is not None}
        if len(are_naive) > 1:
            raise ValueError("the column has times with a zone and times without one")
        self.has_cut_nanoseconds |= classes != days and any(getattr(value, "nanosecond", 0) for value in values)
        if True in are_naive:
            return pa.array(values, pa.timestamp("us"))
        offset = next(filter(None, (value.utcoffset() for value in values if value is not None)), None)
        return pa.array(values, pa.timestamp("us", name_offset(offset)))


def name_offset(offset: datetime.timedelta | None) -> str:
    """Return the zone in which times are sent, given an offset from UTC that one of them has.

    Arrow has no name for some zones. The node needs only the instants, and whether a column would lose an offset.
    """
    minutes = (offset or datetime.timedelta()) // datetime.timedelta(minutes=1)
    return f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}" if minutes else "UTC"


def _find_kind(cls: type) -> str:
    """Return the kind of a class. One that is left to pyarrow is a kind of its own, and so mixes with no other."""
    kind = next((kind for classes, kind in _KINDS if issubclass(cls, classes)), "other")
    return f"{cls.__module__}.{cls.__name__}" if kind == "other" else kind


def _holds_dicts(values: list[Any], kinds: set[str]) -> bool:
    """Return True if there is a dict among the values or, at any depth, in their lists."""
    for depth in itertools.count():
        _check_depth(depth)
        if "dict" in kinds or "list" not in kinds or _are_vectors(values):
            break
        lists = {value_class for value_class in set(map(type, values)) if _find_kind(value_class) == "list"}
        values = list(itertools.chain.from_iterable(value for value in values if type(value) in lists))
        kinds = set(map(_find_kind, set(map(type, values))))
    return "dict" in kinds


def _are_vectors(values: list[Any]) -> bool:
    """Return True if the values are flat NumPy arrays of one type of number, which pyarrow copies whole."""
    if set(map(type, values)) - {type(None)} != {np.ndarray}:
        return False
    (dtype, dimensions), *others = {(value.dtype, value.ndim) for value in values if value is not None}
    return not others and dimensions == 1 and dtype.kind in "iuf"


def _check_depth(depth: int) -> None:
    if depth > limits.LIBRARY_NESTING_MAX:
        raise ValueError(f"the value has more than {limits.LIBRARY_NESTING_MAX} levels")


def _mixed(kinds: set[str]) -> TypeError:
    return TypeError(f"no type holds values of both {' and '.join(sorted(kinds))}")


def _to_exact_float(value: Any) -> float:
    exact = int(value) if isinstance(value, np.integer) else value  # NumPy would compare two floats.
    if (rounded := float(value)) != exact and rounded == rounded:
        raise ValueError(f"the column has floats, and as a float {value} would be rounded")
    return rounded


def _convert_decimals(values: list[Any]) -> pa.Array:
    decimals = [value if value is None or isinstance(value, Decimal) else Decimal(int(value)) for value in values]
    if not all(value is None or value.is_finite() for value in decimals):
        raise ValueError("a numeric cannot be NaN or infinite")
    return pa.array(decimals)


def _wrap_json(texts: list[bytes]) -> pa.Array:
    strings = pa.array([None if text == b"null" else text for text in texts], pa.large_string())
    return pa.ExtensionArray.from_storage(pa.json_(strings.type), strings)


def _combine(array: Any) -> pa.Array:
    """Return one array. pyarrow returns several chunks for more than 2 GiB of strings."""
    return array.combine_chunks() if isinstance(array, pa.ChunkedArray) else array
