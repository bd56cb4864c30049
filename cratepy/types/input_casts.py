"""Converts what clients and files send to the type of a column or a parameter, by value or by column.

Every protocol and import ends here, in the casts that the registry has for the target type. A caller may first rewrite
spellings of its own, but converts nothing itself. See docs/architecture/engine.md#types.

A *raw value* is a decoded JSON value or a Decimal. A column of them becomes an array of ``stored_type``, with NULL and
an error for each bad row. The length of a string or a vector is left to the writer, unless it is an array's element.

For an integer column, ``convert_values`` turns ``[1, "2", "x"]`` into [1, 2, NULL] and an error for the last row.

Arrow's CSV and JSON readers are an exception, and parse numbers themselves, because reading strings first would slow
every load. Files also accept further spellings, which the casts must not learn: an import could then turn ``01-02-24``
into the year 1.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Sequence
from itertools import chain
from types import NoneType
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, ValueConversionError
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types import lazy_compute as pc
from cratepy.types import parsing
from cratepy.types.array_casts import Kernel
from cratepy.types.arrow import from_arrow, stored_type, to_arrow
from cratepy.types.canonical_strings import document_text, spell_non_finite
from cratepy.types.casts import JSON_SCALAR_TYPES, convert, format_for_message, has_time_form, read_json_value
from cratepy.types.data_types import CHARACTER_KINDS, JSON_TEXT_KINDS, REAL, TEXT, DataType, TypeKind, array_of
from cratepy.types.registry import definition_of

#: A parameter with more elements is converted on a thread.
INLINE_PARAMETER_ELEMENTS_MAX: Final = 4_096
#: The types whose function for reading the text of a parameter is kept.
PARAMETER_READERS_CACHED_MAX: Final = 256
#: The non-array kinds whose parameters may be JSON arrays or JSON objects.
_NESTED_KINDS: Final[dict[type, frozenset[TypeKind]]] = {
    list: frozenset({TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR}),
    dict: frozenset({TypeKind.OBJECT, TypeKind.GEO_SHAPE}),
}
#: The rough time for reading one element of an array.
_ELEMENT_NS: Final = 500
#: What Arrow raises for a Python value that does not fit an array.
ARROW_ERRORS: Final = (pa.ArrowException, OverflowError, ValueError)


# --- one value -------------------------------------------------------------------------------------------------------


def convert_raw(value: Any, data_type: DataType) -> Any:
    """Convert a raw value to a SQL value of the type. Raises ConversionError."""
    return _convert_item(value, _without_length(data_type))


def convert_parameter(value: Any, data_type: DataType) -> Any:
    """Convert a value like :func:`convert_raw`, unless it may be a SQL value already. A range is not checked then."""
    if type(value) in definition_of(data_type).value_types:
        return value
    if type(value) is list and len(value) > INLINE_PARAMETER_ELEMENTS_MAX:
        leave_event_loop()
    if type(value) is list and data_type.element is not None and has_time_form(data_type):
        return [convert_parameter(item, data_type.element) for item in value]
    return convert_raw(value, data_type)


def read_argument(value: Any, data_type: DataType) -> Any:
    """Convert a parameter of either protocol, given as text or as a JSON value. Raises ConversionError.

    A string may have the spellings that only parameters have. An object is not looked into.
    """
    end_if_abandoned()  # This may be one of millions of elements.
    kind = data_type.kind
    if value is None or kind == TypeKind.UNDEFINED:
        return value
    if kind in JSON_TEXT_KINDS and type(value) is not str:
        value = document_text(value)
    if type(value) is bool and kind in CHARACTER_KINDS:
        return format_for_message(value)
    if type(value) is str:
        try:
            return make_text_reader(data_type)(value)
        except (ValueError, OverflowError, RecursionError) as error:
            raise refusal(value[:200], data_type) from error
    if type(value) is list and (element := data_type.element) is not None:
        kinds = set(map(type, value))
        if len(kinds) == 1 and JSON_SCALAR_TYPES.get(*kinds) == element and int not in kinds:
            return value
        if kinds == {int} and element.is_integer:
            _convert_item([min(value), max(value)], data_type)  # This checks the range of all.
            return value
        spend_work(_ELEMENT_NS * len(value))
        return [read_argument(item, element) for item in value]
    if kind == TypeKind.GEO_POINT and type(value) is list and None in value:
        return convert_raw(value, data_type)
    if kind in _NESTED_KINDS.get(type(value), ()):
        return value
    if type(value) in _NESTED_KINDS:
        raise refusal(value, data_type)
    return convert_raw(value, data_type)


@functools.lru_cache(PARAMETER_READERS_CACHED_MAX)
def make_text_reader(data_type: DataType) -> Callable[[str], Any]:
    """Return the function that reads the text of a parameter. It raises ValueError or ConversionError."""
    if data_type.element is not None:
        return lambda text: read_argument(
            _spell_scalars(parsing.split_array(text, is_lenient=True), data_type), data_type
        )
    if data_type.kind in CHARACTER_KINDS or data_type.kind == TypeKind.RECORD:
        return str
    codec = definition_of(data_type).codec
    return (codec and codec.parse) or functools.partial(_cast, source=TEXT, target=_without_length(data_type))


def refusal(value: Any, data_type: DataType) -> ConversionError:
    """Build the error for a raw value that does not fit a type."""
    return ConversionError(f"Cannot cast value `{format_for_message(value)}` to type `{data_type.name}`")


def _spell_scalars(value: Any, data_type: DataType) -> Any:
    """Replace the numbers and booleans in a parsed array by their text, as PostgreSQL's syntax has them."""
    if type(value) is list and data_type.element is not None:
        return [_spell_scalars(item, data_type.element) for item in value]
    return document_text(value) if isinstance(value, int | float) else value


def _without_length(data_type: DataType) -> DataType:
    return data_type if data_type.length is None else DataType(data_type.kind)


def _convert_item(value: Any, data_type: DataType) -> Any:
    """Convert a raw value, including the check of its length."""
    if type(value) is str and data_type.element is not None and data_type.element.element is not None:
        with contextlib.suppress(ValueError, RecursionError):  # Nested arrays of JSON are printed as lists of strings.
            value = parsing.split_array(value)
    if type(value) is list and data_type.element is not None:
        return [_convert_item(item, data_type.element) for item in value]
    if data_type.kind in JSON_TEXT_KINDS and type(value) not in (str, NoneType):
        text = document_text(value)
        value = document_text(spell_non_finite(value)) if "null" in text else text  # NaN is written as null.
    return None if value is None else _cast(*read_json_value(value, data_type), data_type)


def _cast(value: Any, source: DataType, target: DataType) -> Any:
    """Cast a value implicitly, also between types for which the analyzer would refuse that. Raises ConversionError."""
    try:
        return convert(value, source, target, is_implicit=True)
    except ValueConversionError as error:
        raise ConversionError(error.message) from error
    except (KeyError, TypeError, AttributeError) as error:
        raise refusal(value, target) from error


# --- a whole column --------------------------------------------------------------------------------------------------


def convert_column(array: pa.Array, source: DataType, target: DataType, errors: dict[int, CrateError]) -> pa.Array:
    """Cast an array of one SQL type to another. The rows that fail are NULL, and are added to ``errors``."""
    target, wanted = _without_length(target), stored_type(target)
    kernel = _find_kernel(source, target)
    found = pa.nulls(len(array), wanted) if kernel is None else kernel(array)
    found = found if found.type == wanted else found.cast(wanted)
    if found.null_count == array.null_count:
        return found
    # The kernel gives NULL for the values that it is unsure of. Cast those one by one, and put them back in place.
    rows = pc.indices_nonzero(pc.and_not(array.is_valid(), found.is_valid())).to_numpy()
    values = from_arrow(array.take(rows), source)
    rest = _convert_each(values, rows.tolist(), lambda value, _: _cast(value, source, target), target, errors)
    order = np.arange(len(array))
    order[rows] = np.arange(len(array), len(array) + len(rows))
    return pa.concat_arrays([found, rest]).take(order)


def try_cast_column(array: pa.Array, source: DataType, target: DataType) -> pa.Array | None:
    """Cast an array in one step, or return None if some value would have to be cast by itself."""
    kernel = _find_kernel(source, target)
    found = None if kernel is None else kernel(array)
    return found if found is not None and found.null_count == array.null_count else None


def convert_values(values: list[Any], target: DataType, errors: dict[int, CrateError], *, are_raw: bool) -> pa.Array:
    """Convert a column like :func:`convert_raw` or, without ``are_raw``, like :func:`convert_parameter`."""
    leaf, kinds = _element_of(target) or target, set(map(type, values)) - {NoneType}
    if not kinds:
        return pa.nulls(len(values), stored_type(target))
    if is_list := kinds == {list} and leaf is not target:
        kinds = set(map(type, chain.from_iterable(filter(None, values)))) - {NoneType}
    with contextlib.suppress(*ARROW_ERRORS):
        is_exact = kinds <= definition_of(leaf).value_types and not (are_raw and has_time_form(leaf))
        if is_exact and (leaf is target or (is_list and leaf.length is None)):
            return to_arrow(values, target, for_storage=True)
        kinds = {float} if kinds == {int, float} and leaf == REAL else kinds
        is_long = is_list or len(values) >= limits.CAST_COLUMN_VALUES_MIN
        if is_long and len(kinds) == 1 and (source := JSON_SCALAR_TYPES.get(kinds.pop())) is not None:
            source = array_of(source) if is_list else source
            if _find_kernel(source, _without_length(target)) is not None:
                return convert_column(to_arrow(values, source, for_storage=True), source, target, errors)
    convert_one = convert_parameter if has_time_form(target) and not are_raw else convert_raw
    return _convert_each(values, range(len(values)), convert_one, target, errors)


def _element_of(data_type: DataType) -> DataType | None:
    return REAL if data_type.kind == TypeKind.FLOAT_VECTOR else data_type.element


def _find_kernel(source: DataType, target: DataType) -> Kernel | None:
    """Return the array form of a cast, or None if it has none."""
    if source == target:
        return lambda array: array
    if source.element is None or (element := _element_of(target)) is None:
        return definition_of(target).find_array_cast(source, target)
    kernel = _find_kernel(source.element, element)
    return kernel and functools.partial(_cast_lists, kernel, allows_nulls=target.element is not None)


def _cast_lists(kernel: Kernel, lists: pa.Array, *, allows_nulls: bool) -> pa.Array:
    """Apply a kernel to the elements of lists. A list is NULL if the kernel could not convert one of its elements."""
    lengths = pc.list_value_length(lists).fill_null(0).to_numpy()
    found, is_null = kernel(given := lists.flatten()), lists.is_null().to_numpy(zero_copy_only=False)
    if found.null_count:
        is_left = pc.and_(found.is_null(), given.is_valid()) if allows_nulls else found.is_null()
        is_null[np.repeat(np.arange(len(lists)), lengths)[is_left.to_numpy(zero_copy_only=False)]] = True
    return pa.ListArray.from_arrays(np.append(0, np.cumsum(lengths)).astype(np.int32), found, mask=pa.array(is_null))


def _convert_each(
    values: list[Any],
    rows: Sequence[int],
    convert_one: Callable[[Any, DataType], Any],
    target: DataType,
    errors: dict[int, CrateError],
) -> pa.Array:
    """Convert the values of some rows one by one, and each distinct string only once."""
    converted, known = list[Any](), dict[str, Any]()
    for row, value in zip(rows, values, strict=True):
        try:
            if type(value) is str and value not in known:
                known[value] = convert_one(value, target)
            converted.append(known[value] if type(value) is str else convert_one(value, target))
        except CrateError as error:
            errors.setdefault(row, error.without_frames())
            converted.append(None)
    with contextlib.suppress(*ARROW_ERRORS):
        return to_arrow(converted, target, for_storage=True)
    for index, row in enumerate(rows):  # Such as a lone surrogate, or a parameter that is out of range.
        try:
            to_arrow(converted[index : index + 1], target, for_storage=True)
        except ARROW_ERRORS:
            errors.setdefault(row, refusal(values[index], target))
            converted[index] = None
    return to_arrow(converted, target, for_storage=True)
