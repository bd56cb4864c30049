"""Converts the strings of a parsed chunk to the types of their columns, accepting every unambiguous notation.

A column that a cast accepts as it is gets converted in one step. Otherwise each distinct string is normalized first
(see ``numbers.py`` and ``dates.py``). A row with an unreadable value gets an error that names the value and the option
that would read it.

For example, with ``decimal_separator = ','``, the cell ``1,5`` is normalized to ``1.5`` and then cast. Start at
``convert_strings``.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Collection
from functools import partial
from types import NoneType
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, CrateError
from cratepy.execution.external.files.formats.implausible_times import (
    describe_implausible_keys,
    describe_implausible_times,
)
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.dates import (
    WEEK,
    date_order_hint,
    make_date_normalizer,
    may_have_digit_dates,
)
from cratepy.execution.external.files.values.inferred_columns import cast_losslessly, convert_cell_losslessly
from cratepy.execution.external.files.values.numbers import from_hexadecimal, make_number_normalizer, number_hint
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.functions.exact_values import ValueChanged, changed_value_error
from cratepy.model.catalog.cut_keys import cut_key_warning, cuts_digits, has_finer_digits
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.parameter_columns import values_of_column
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import cast_to_text, has_time_form
from cratepy.types.data_types import (
    BIGINT,
    CONSTRUCTED_KINDS,
    DATETIME_KINDS,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
)
from cratepy.types.digit_times import holds_times, may_have_digit_times, spell_digit_times
from cratepy.types.input_casts import ARROW_ERRORS, convert_raw, convert_values, try_cast_column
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


def convert_strings(
    parsed: ParsedBlock,
    layout: TableLayout,
    options: CopyOptions,
    *,
    is_csv: bool = True,
    may_widen: bool = False,
    suggests_options: bool = False,
) -> None:
    """Convert the strings in a parsed block's non-text columns to the column types, in place. Unreadable values fail
    their rows.

    A column whose type was inferred accepts only strings whose value the conversion preserves, and outside CSV only
    timestamps and dates: ``"5"`` in JSON is not a number. With ``may_widen``, fractions in an inferred integer column
    are left for the writer, which widens the column. With ``suggests_options``, warnings name the options of files.
    """
    for index, name in enumerate(parsed.targets):
        column, values = layout.find(name), parsed.columns[index]
        if column is None or column.type.kind == TypeKind.TEXT:
            continue
        if options.reads_digits_as_dates and holds_times(column.type) and not options.date_order:
            parsed.columns[index] = values = _spell_digits(values, column.type)
        if warning := _doubt_times(column, values, suggests_options=suggests_options):
            parsed.warnings[name] = warning
        if options.zone is not None and holds_moments(column.type):
            parsed.columns[index] = values = _attach_offsets(values, column, options, options.zone)
        if column.is_inferred and not is_csv and column.type.kind not in DATETIME_KINDS:
            if isinstance(values, pa.Array) and pa.types.is_string(values.type):
                parsed.columns[index] = values.to_pylist()
            continue
        if column.type.is_timestamp and (numbers := _as_array(values, pa.int64())) is not None:
            if name not in parsed.absent and (stored := try_cast_column(numbers, BIGINT, column.type)) is not None:
                parsed.columns[index] = stored
                continue
            parsed.columns[index] = values = numbers.to_pylist()
        if isinstance(values, list) and has_time_form(column.type) and not column.is_inferred:
            parsed.columns[index] = values = _convert_others(parsed, values, column.type)
        if (array := _as_array(values, pa.string())) is None and isinstance(values, pa.Array):
            continue
        if cuts_digits(layout.definition, name) and _has_finer_digits(values):
            parsed.warnings[name] = cut_key_warning(name)
        if array is not None and _is_direct_cast_safe(array, column, options):
            if (stored := _cast_all(array, column)) is not None:
                # Rows that omit the column get its default later, one by one.
                parsed.columns[index] = values if name in parsed.absent else stored
                continue
        parsed.columns[index] = values.to_pylist() if isinstance(values, pa.Array) else values
        if column.type.kind in _NORMALIZED_KINDS:
            _convert_column(parsed, index, column, options, may_widen=may_widen)


def _spell_digits(values: Any, target: DataType) -> Any:
    """Return a column's values with PostgreSQL's meaning for the strings of digits."""
    if isinstance(values, pa.Array):
        if not pa.types.is_string(values.type) or not may_have_digit_times(values, target):
            return values
        return pa.array([spell_digit_times(text, target) for text in values.to_pylist()], values.type)
    return [spell_digit_times(value, target) for value in values] if isinstance(values, list) else values


def _has_finer_digits(values: list[Any] | pa.Array) -> bool:
    """Return True if one of the times is not a whole number of milliseconds."""
    if isinstance(values, list):
        return has_finer_digits(values)
    return bool(pc.match_substring_regex(values, MILLIS.finer_pattern).true_count)


def _doubt_times(column: ColumnDefinition, values: list[Any] | pa.Array, *, suggests_options: bool) -> str | None:
    """Return a warning if numbers become implausible times. The options of files apply only to timestamp columns."""
    if column.type.kind in DATETIME_KINDS:
        has_options = suggests_options and column.type.is_timestamp
        return describe_implausible_times(column.name, values, suggests_options=has_options)
    if column.type.kind == TypeKind.OBJECT and isinstance(values, list):
        return describe_implausible_keys(column.name, column.type, values)
    return None


def _attach_offsets(values: Any, column: ColumnDefinition, options: CopyOptions, zone: TimeZone) -> Any:
    """Return a column's values with the zone's offset on each timestamp string that has none."""
    normalize = partial(_make_normalizer, column=column, options=options)
    if isinstance(values, pa.Array) and not pa.types.is_string(values.type):
        return values
    if not column.type.is_timestamp:
        return [resolve_local_times(item, UNDEFINED, column.type, zone) for item in values_of_column(values)]
    if isinstance(values, pa.Array):
        return attach_offsets(values, zone, normalize)
    texts = pa.array([value if type(value) is str else None for value in values], pa.string())
    return [
        text or value for value, text in zip(values, attach_offsets(texts, zone, normalize).to_pylist(), strict=True)
    ]


def _cast_all(texts: pa.Array, column: ColumnDefinition) -> pa.Array | None:
    """Cast a string array to the column's type in one step.

    Return None if the values have to be converted individually.
    """
    if not column.is_inferred:
        return try_cast_column(texts, TEXT, column.type)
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


def _convert_others(parsed: ParsedBlock, values: list[Any], data_type: DataType) -> list[Any]:
    """Convert the values other than strings, which the writer would take for SQL values."""
    others = [None if type(value) is str else value for value in values]
    converted = from_arrow(convert_values(others, data_type, parsed.errors, are_raw=True), data_type)
    return [value if type(value) is str else other for value, other in zip(values, converted, strict=True)]


def _as_array(values: list[Any] | pa.Array, kind: pa.DataType) -> pa.Array | None:
    """Return the values as an array of strings or of 64-bit integers, or None unless all non-null values are such."""
    if isinstance(values, pa.Array):
        return values if values.type == kind else None
    if set(map(type, values)) - {NoneType} == {str if kind == pa.string() else int}:
        with contextlib.suppress(*ARROW_ERRORS):
            return pa.array(values, kind)
    return None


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
    if column.is_inferred and column.type.has_micros:
        # The writer would take an integer for milliseconds.
        read = {text: cast_to_text(value, column.type) for text, value in read.items()}
    parsed.columns[index] = [read.get(value) if type(value) is str else value for value in values]
    for row, value in enumerate(values if errors else ()):
        if type(value) is str and (message := errors.get(value)) is not None:
            before = parsed.errors.get(row)
            # Report all errors of a row together, because its cells often share one regional format.
            parsed.errors[row] = ConversionError(message if before is None else f"{before.message}; {message}")
            parsed.failed_columns.setdefault(row, parsed.targets[index])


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
            if column.is_inferred:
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


def _make_normalizer(texts: Collection[str], column: ColumnDefinition, options: CopyOptions) -> Callable[[str], str]:
    """Return a function that rewrites a column's strings into a notation that a cast accepts."""
    data_type, name = column.type, column.name
    if data_type.is_numeric:
        normalize = make_number_normalizer(texts, options.separator_of(name), is_integer=data_type.is_integer)
        reads_hexadecimal = data_type.is_integer and not column.is_inferred
        return (lambda text: from_hexadecimal(normalize(text))) if reads_hexadecimal else normalize
    if data_type.kind in DATETIME_KINDS:
        order = options.inferred_orders.get(name, options.date_order)
        # Digit-only strings such as 20240131, and ISO weeks, count as dates only if the column's type was declared.
        normalize = make_date_normalizer(
            () if column.is_inferred else texts, order, is_inferred=name in options.inferred_orders
        )
        return (lambda text: text if re.search(WEEK, text) else normalize(text)) if column.is_inferred else normalize
    return str.strip


def _option_hint(text: str, data_type: DataType) -> str:
    """Return a suffix for an error message that names the option that would read the string, or "" if there is none."""
    if not text.strip():
        return ": it is empty; say empty_string_as_null = true"
    if data_type.is_numeric:
        return number_hint(text)
    return date_order_hint(text) if data_type.kind in DATETIME_KINDS else ""
