"""Builds the values and arrays that a write stores, from constants and parameters.

The conversions themselves are in :mod:`cratepy.types.input_casts`. `value_converter` is their single-row form. It
computes the value that a column would store without using Arrow, which needs 20 µs or more for a one-element array.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from types import NoneType
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import ConversionError, CrateError, ValueConversionError
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.value_lengths import make_character_padder, make_text_checker
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.model.plan.parameter_columns import ParameterColumn, values_of_column
from cratepy.model.plan.plans import StatementContext
from cratepy.types.arrow import stored_type, to_arrow
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER_KINDS,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    TypeKind,
)
from cratepy.types.fixed_width import from_numpy
from cratepy.types.input_casts import ARROW_ERRORS, convert_column, convert_parameter, convert_raw, convert_values
from cratepy.types.registry import DEFINITIONS, ORDERED_AS_TEXT
from cratepy.types.values import INTEGER_RANGES

#: Converts a non-null SQL value to the value that a column stores. It raises a Python, Arrow or CrateError exception if
#: the value needs the columnar path.
type ValueConverter = Callable[[Any], Any]

#: The element kinds of arrays that the single-row path supports.
_ELEMENTS: Final = INTEGER_KINDS | FLOAT_KINDS | TIMESTAMP_KINDS | {
    TypeKind.BOOLEAN, TypeKind.TEXT, TypeKind.IP, TypeKind.UUID
}  # fmt: skip
#: The SQL types of the NumPy columns of parameters, by the kind of their values.
_NUMPY_TYPES: Final = {"i": (np.int64, BIGINT), "f": (np.float64, DOUBLE)}


def evaluate_constants(expressions: Sequence[Expression], context: StatementContext) -> list[Any]:
    """Evaluate constant expressions to SQL values, converting parameters to their declared types."""
    try:
        values = compute_constants(expressions, context)
    except ValueConversionError as error:
        # Report the error of a constant, whatever types the client's parameters have.
        raise ConversionError(error.message) from error
    for index, expression in enumerate(expressions):
        if isinstance(expression, Parameter):
            values[index] = convert_parameter(values[index], expression.type)
    return values


def all_exact(values: Sequence[Any], kind: TypeKind) -> bool:
    """Return True if all the values are NULL or have Python types that are valid for the kind without conversion."""
    exact = DEFINITIONS[kind].value_types
    return bool(exact) and set(map(type, values)) - {NoneType} <= exact


def value_converter(data_type: DataType) -> ValueConverter | None:
    """Return a function that converts one SQL value to the value that a column of this type would store.

    Return None if there is no such function for the type, so that its values must be converted as a whole Arrow column.
    """
    kind, element = data_type.kind, data_type.element
    if data_type.is_integer or data_type.is_timestamp:
        return partial(_check_integer, *INTEGER_RANGES[kind])
    if kind in (TypeKind.TEXT, TypeKind.IP, TypeKind.JSONB) or kind in ORDERED_AS_TEXT or data_type.named is not None:
        return make_text_checker(data_type.length)
    if kind == TypeKind.NUMERIC and data_type.scale is not None:
        return partial(convert_raw, data_type=data_type)
    if kind == TypeKind.ARRAY and element is not None and element.kind in _ELEMENTS:
        each = value_converter(element)
        return None if each is None else partial(convert_list, each)
    if kind in (TypeKind.DOUBLE, TypeKind.BOOLEAN):
        usual = float if kind == TypeKind.DOUBLE else bool
        return lambda value: value if type(value) is usual else convert_raw(value, data_type)
    if kind in (TypeKind.REAL, TypeKind.DATE, TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR):
        cast = DEFINITIONS[kind].cast  # A cast to the value's own type rounds it and checks it.
        return None if cast is None else lambda value: cast(value, data_type, data_type)
    return make_character_padder(data_type.length) if kind == TypeKind.CHARACTER else None


def _check_integer(low: int, high: int, value: Any) -> int:
    """Return the value if it is an int from ``low`` to ``high``, and raise ValueError otherwise."""
    if type(value) is not int or not low <= value <= high:
        raise ValueError
    return value


def convert_list(each: ValueConverter, value: Any) -> list[Any]:
    """Convert each non-NULL element with ``each``. Raise ValueError if the value is not a list."""
    if type(value) is not list:
        raise ValueError
    return [None if item is None else each(item) for item in value]


def column_of_values(values: list[Any], data_type: DataType) -> pa.Array:
    """Build a stored array from values that already have the type.

    Raises ConversionError if one does not fit after all.
    """
    try:
        return to_arrow(values, data_type, for_storage=True)
    except ARROW_ERRORS as error:
        raise ConversionError(f"Cannot convert a value to type `{data_type.name}`: {error}") from error


def column_of_raw_values(values: ParameterColumn, data_type: DataType, errors: dict[int, CrateError]) -> pa.Array:
    """Convert parameters, which are SQL values or raw values, to an Arrow array in the type's storage form.

    Rows that cannot be converted are NULL, and their errors are added to ``errors`` by row number.
    """
    if isinstance(values, pa.Array) and pa.types.is_string(values.type):
        return convert_column(values, TEXT, data_type, errors)
    if isinstance(values, np.ndarray) and values.dtype.kind == "b":
        return convert_column(pa.array(values), BOOLEAN, data_type, errors)
    if isinstance(values, np.ndarray) and values.dtype.kind in _NUMPY_TYPES:
        dtype, source = _NUMPY_TYPES[values.dtype.kind]
        source = data_type if source == BIGINT and data_type.is_timestamp else source
        array = from_numpy(np.require(values, dtype, ["C", "A"]), stored_type(source))
        return convert_column(array, source, data_type, errors)
    values = values if isinstance(values, list) else list(values_of_column(values))
    return convert_values(values, data_type, errors, are_raw=False)


def to_storage_array(array: pa.Array, data_type: DataType) -> pa.Array:
    """Cast an array from the execution representation of a type to its storage representation."""
    wanted = stored_type(data_type)
    return array if array.type == wanted else array.cast(wanted)
