"""Converts the strings of a parsed chunk to the types of their columns, accepting every unambiguous notation.

A column that a cast accepts as it is gets converted in one step. Otherwise each distinct string is normalized first
(see ``numbers.py`` and ``dates.py``). A row with an unreadable value gets an error that names the value and the option
that would read it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.decoders import make_json_decoder
from cratepy.errors import ConversionError, CrateError
from cratepy.execution.column_values import cast_string_array, convert_raw
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.dates import (
    WEEK,
    date_order_hint,
    first_is_integer,
    january_1970_example,
    make_date_normalizer,
    may_have_digit_dates,
)
from cratepy.execution.external.files.values.guessed_columns import cast_losslessly, convert_cell_losslessly
from cratepy.execution.external.files.values.numbers import make_number_normalizer, number_hint
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.functions.exact_values import ValueChanged, changed_value_error
from cratepy.model.catalog.cut_keys import cut_key_warning, cuts_digits, has_finer_digits
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, stored_type
from cratepy.types.casts import cast_to_text, read_epoch_millis
from cratepy.types.data_types import (
    CONSTRUCTED_KINDS,
    DATETIME_KINDS,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
)
from cratepy.types.parsing import Unparsable, parse_array
from cratepy.types.temporal import MILLIS
from cratepy.types.time_zones import TimeZone
from cratepy.types.zoned_casts import attach_offsets, holds_moments, resolve_local_times

#: The type kinds for which files use more notations than a cast accepts.
_NORMALIZED_KINDS: Final = (
    CONSTRUCTED_KINDS
    | NUMERIC_KINDS
    | DATETIME_KINDS
    | {TypeKind.BOOLEAN, TypeKind.IP, TypeKind.UUID, TypeKind.TIME, TypeKind.JSON, TypeKind.JSONB}
)
#: Maps the full-width digits and signs used in Chinese and Japanese text to ASCII.
_FULL_WIDTH_TO_ASCII: Final = {wide: wide - 0xFEE0 for wide in range(0xFF01, 0xFF5F)} | {0x3000: 0x20}
#: PostgreSQL's additional spellings of booleans.
_BOOLEANS: Final = dict.fromkeys(("yes", "y", "on", "1"), "true") | dict.fromkeys(("no", "n", "off", "0"), "false")
_decode_floats: Final = make_json_decoder(list[float]).decode
_decode_list: Final = make_json_decoder(list[Any]).decode


def convert_strings(
    parsed: ParsedBlock, layout: TableLayout, options: CopyOptions, *, is_csv: bool = True, may_widen: bool = False
) -> None:
    """Convert the strings in a parsed block's non-text columns to the column types, in place. Unreadable values fail
    their rows.

    A column whose type was inferred accepts only strings whose value the conversion preserves, and outside CSV only
    timestamps and dates: ``"5"`` in JSON is not a number. With ``may_widen``, fractions in an inferred integer column
    are left for the writer, which widens the column.
    """
    for index, name in enumerate(parsed.targets):
        column, values = layout.find(name), parsed.columns[index]
        if column is None or column.type.kind == TypeKind.TEXT:
            continue
        if options.zone is not None and holds_moments(column.type):
            parsed.columns[index] = values = _attach_offsets(values, column, options, options.zone)
        if column.is_guessed and not is_csv and column.type.kind not in DATETIME_KINDS:
            if isinstance(values, pa.Array) and pa.types.is_string(values.type):
                parsed.columns[index] = values.to_pylist()
            continue
        if column.type.is_timestamp and (numbers := _as_int64_array(values)) is not None:
            _warn_if_january_1970(parsed, name, numbers)
            if name not in parsed.absent and (stored := _cast_epoch_millis(numbers, column.type)) is not None:
                parsed.columns[index] = stored
                continue
            parsed.columns[index] = values = numbers.to_pylist()
        if isinstance(values, list) and innermost(column.type).has_micros and not column.is_guessed:
            parsed.columns[index] = values = read_epoch_millis(values)
        array = _as_string_array(values)
        if array is not None and _is_direct_cast_safe(array, column, options):
            stored = _cast_all(array, column)
            if stored is not None:
                if column.type.is_timestamp and first_is_integer(array):
                    _warn_if_january_1970(parsed, name, array.cast(pa.int64()))
                # Rows that omit the column get its default later, one by one.
                parsed.columns[index] = values if name in parsed.absent else stored
                continue
        if isinstance(values, pa.Array):
            if array is None:
                continue
            parsed.columns[index] = values = values.to_pylist()
        if cuts_digits(layout.definition, name) and has_finer_digits(values):
            parsed.warnings[name] = cut_key_warning(name)
        if column.type.kind in _NORMALIZED_KINDS:
            _convert_column(parsed, index, column, options, may_widen=may_widen)
        elif column.type.kind == TypeKind.FLOAT_VECTOR:
            parsed.columns[index] = [_parse_vector(value) for value in values]
        elif _is_array_of_documents(column.type) and not column.is_guessed:
            parsed.columns[index] = [_parse_array_elements(value) for value in values]


def _attach_offsets(values: Any, column: ColumnDefinition, options: CopyOptions, zone: TimeZone) -> Any:
    """Return a column's values with the zone's offset on each timestamp string that has none."""
    if not column.type.is_timestamp:
        if not isinstance(values, list) and not pa.types.is_string(values.type):
            return values
        items = values if isinstance(values, list) else values.to_pylist()
        return [resolve_local_times(item, UNDEFINED, column.type, zone) for item in items]
    normalize = partial(_make_normalizer, column=column, options=options)
    if (texts := _as_string_array(values)) is not None:
        texts = attach_offsets(texts, zone, normalize)
        return texts.to_pylist() if isinstance(values, list) else texts
    if not isinstance(values, list):
        return values
    texts = attach_offsets(
        pa.array([one if type(one) is str else None for one in values], pa.string()), zone, normalize
    )
    return [one if text is None else text for one, text in zip(values, texts.to_pylist(), strict=True)]


def _cast_all(texts: pa.Array, column: ColumnDefinition) -> pa.Array | None:
    """Cast a string array to the column's type in one step.

    Return None if the values have to be converted individually.
    """
    if not column.is_guessed:
        return cast_string_array(texts, column.type)
    stored = cast_losslessly(texts, column.type)
    if stored is None and column.type.is_numeric:
        # Arrow's CSV reader allows spaces around numbers, but its cast does not.
        return cast_losslessly(pc.ascii_trim_whitespace(texts), column.type)
    return stored


def _is_direct_cast_safe(texts: pa.Array, column: ColumnDefinition, options: CopyOptions) -> bool:
    """Return True if a successful direct cast of the strings would give the values that the file means.

    It would not for digit-only dates, or for numbers that contain a point when the decimal separator is a comma.
    """
    if column.type.kind in DATETIME_KINDS:
        return not may_have_digit_dates(texts)
    if column.type.is_numeric and options.separator_of(column.name) == ",":
        return pc.any(pc.match_substring(texts, ".")).as_py() is not True
    return True


def _cast_epoch_millis(numbers: pa.Array, data_type: DataType) -> pa.Array | None:
    """Cast epoch milliseconds to a timestamp type, or return None if one is out of its range."""
    try:
        return numbers.cast(MILLIS.arrow).cast(stored_type(data_type))
    except pa.ArrowInvalid:
        return None


def _as_int64_array(values: list[Any] | pa.Array) -> pa.Array | None:
    """Return the values as an int64 array if all non-null values are integers, and None otherwise."""
    if isinstance(values, pa.Array):
        return values.cast(pa.int64()) if pa.types.is_int64(values.type) else None
    types = set(map(type, values))
    if int not in types or not types <= {int, type(None)}:
        return None
    try:
        return pa.array(values, type=pa.int64())
    except (pa.ArrowInvalid, OverflowError):
        return None


def _warn_if_january_1970(parsed: ParsedBlock, name: str, numbers: pa.Array) -> None:
    """Add a warning to the block if a timestamp column's numbers all fall in January 1970.

    Casts read numbers as milliseconds, but such small numbers are probably years, seconds or spreadsheet day numbers.
    """
    number = january_1970_example(numbers)
    if number is not None:
        parsed.warnings[name] = (
            f"the times of column {name} are numbers like {number}, read as milliseconds since 1970: "
            "all in January 1970"
        )


def _as_string_array(values: list[Any] | pa.Array) -> pa.Array | None:
    """Return the values as a string array if all non-null values are strings, and None otherwise."""
    if isinstance(values, pa.Array):
        return values if pa.types.is_string(values.type) else None
    types = set(map(type, values))
    return pa.array(values, type=pa.string()) if str in types and types <= {str, type(None)} else None


def _convert_column(
    parsed: ParsedBlock, index: int, column: ColumnDefinition, options: CopyOptions, *, may_widen: bool
) -> None:
    """Convert the strings among one column's parsed values in place, and record an error for each that fails.

    A string that fails becomes None. Values other than strings are left as they are.
    """
    values = parsed.columns[index]
    assert isinstance(values, list)
    texts = {value for value in values if type(value) is str}
    if not texts:
        return
    read, errors = _convert_distinct(texts, column, options, may_widen=may_widen)
    if column.is_guessed and column.type.has_micros:
        # The writer would take an integer for milliseconds.
        read = {text: cast_to_text(value, column.type) for text, value in read.items()}
    parsed.columns[index] = [read.get(value) if type(value) is str else value for value in values]
    if errors:
        _add_errors(parsed, values, errors)
        failed = (row for row, value in enumerate(values) if type(value) is str and value in errors)
        parsed.failed_columns = dict.fromkeys(failed, parsed.targets[index]) | parsed.failed_columns


def _add_errors(parsed: ParsedBlock, values: list[Any], errors: dict[str, str]) -> None:
    """Record a conversion error for each row whose string value is a key of ``errors``."""
    for row, value in enumerate(values):
        message = errors.get(value) if type(value) is str else None
        if message is not None:
            before = parsed.errors.get(row)
            # Report all errors of a row together, because its cells often share one regional format.
            parsed.errors[row] = ConversionError(message if before is None else f"{before.message}; {message}")


def _convert_distinct(
    texts: Collection[str], column: ColumnDefinition, options: CopyOptions, *, may_widen: bool
) -> tuple[dict[str, Any], dict[str, str]]:
    """Convert distinct strings to the column's type.

    Return two maps keyed by string: the values, and the error messages.
    """
    data_type = column.type
    if data_type.kind in JSON_TEXT_KINDS or data_type.kind == TypeKind.COMPOSITE:
        normalized = {text: text for text in texts}  # These contain strings, whose characters must not change.
    else:
        narrow = {text: to_half_width(text) for text in texts}
        normalize = _make_normalizer(narrow.values(), column, options)
        labels = () if data_type.named is None else data_type.named.labels
        normalized = {text: text if text in labels else normalize(narrow[text]) for text in texts}
    array = _cast_all(pa.array(normalized.values(), type=pa.string()), column)
    if array is not None:
        return dict(zip(normalized, from_arrow(array, data_type), strict=True)), {}
    read: dict[str, Any] = {}
    errors: dict[str, str] = {}
    for text, plain in normalized.items():
        try:
            if column.is_guessed:
                read[text] = convert_cell_losslessly(plain, data_type, may_widen=may_widen)
            else:
                read[text] = convert_raw(plain, data_type)
        except ValueChanged as changed:
            errors[text] = changed_value_error(column.name, (), text, data_type, changed.reason).message + _option_hint(
                text, data_type
            )
        except CrateError:
            errors[text] = f"Cannot cast value `{text}` to type `{data_type.name}`{_option_hint(text, data_type)}"
    return read, errors


def to_half_width(text: str) -> str:
    """Replace full-width digits, letters and signs with their ASCII equivalents."""
    return text if text.isascii() else text.translate(_FULL_WIDTH_TO_ASCII)


def _parse_vector(value: Any) -> Any:
    """Parse a string in JSON or PostgreSQL array syntax into a list of floats. Return any other value unchanged.

    Vectors need this because they have no cast from text.
    """
    if not isinstance(value, str):
        return value
    try:
        if value.startswith("{"):
            return list(map(float, parse_array(value)))
        return _decode_floats(value)
    except (msgspec.DecodeError, Unparsable, ValueError, TypeError):
        return value


def _is_array_of_documents(data_type: DataType) -> bool:
    """Return True for an array of objects, and for a nested array of JSON, which is printed as lists of strings."""
    element = data_type.element
    if element is None:
        return False
    return innermost(element).kind == TypeKind.OBJECT or (
        element.kind == TypeKind.ARRAY and innermost(element).kind in JSON_TEXT_KINDS
    )


def _parse_array_elements(value: Any) -> Any:
    """Parse a string in JSON or PostgreSQL array syntax into its raw elements. Return any other value unchanged."""
    if not isinstance(value, str):
        return value
    try:
        return parse_array(value) if value.startswith("{") else _decode_list(value)
    except (msgspec.DecodeError, Unparsable, RecursionError):
        return value


def _make_normalizer(texts: Collection[str], column: ColumnDefinition, options: CopyOptions) -> Callable[[str], str]:
    """Return a function that rewrites a column's strings into a notation that a cast accepts."""
    data_type, name = column.type, column.name
    if data_type.is_numeric:
        return make_number_normalizer(texts, options.separator_of(name), is_integer=data_type.is_integer)
    if data_type.kind in DATETIME_KINDS:
        order = options.inferred_orders.get(name, options.date_order)
        # Digit-only strings such as 20240131, and ISO weeks, count as dates only if the column's type was declared.
        normalize = make_date_normalizer(
            () if column.is_guessed else texts, order, is_inferred=name in options.inferred_orders
        )
        return (lambda text: text if re.search(WEEK, text) else normalize(text)) if column.is_guessed else normalize
    if data_type.kind == TypeKind.BOOLEAN and not column.is_guessed:
        return lambda text: _BOOLEANS.get(text.strip().lower(), text.strip().lower())
    return str.strip


def _option_hint(text: str, data_type: DataType) -> str:
    """Return a suffix for an error message that names the option that would read the string, or "" if there is none."""
    if not text.strip():
        return ": it is empty; say empty_string_as_null = true"
    if data_type.is_numeric:
        return number_hint(text)
    return date_order_hint(text) if data_type.kind in DATETIME_KINDS else ""
