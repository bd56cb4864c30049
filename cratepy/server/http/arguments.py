"""Converts the JSON arguments of an HTTP request to SQL parameter values and types.

JSON does not specify SQL types. If a value suggests a type, the compiler is given that type and implicit casts do the
rest. If the values of a bulk column disagree or are null, the type is inferred from the statement and the values are
converted here, once for all rows.

For example, ``1`` *suggests* INTEGER, and ``null`` suggests nothing. Start at ``bind_arguments`` for ``args``, and at
``BulkArguments`` for ``bulk_args``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final

import msgspec
import numpy as np

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.plan.parameter_columns import ObjectTexts, ParameterColumn, ParameterColumns, values_of_column
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.http.statements import column_type, decode_texts, value_type
from cratepy.statements.session.session import check_parameter_count
from cratepy.statements.session.session_settings import SessionSettings
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    JSON_TEXT_KINDS,
    OBJECT,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
)
from cratepy.types.digit_times import holds_times, spell_digit_times
from cratepy.types.input_casts import read_argument
from cratepy.types.input_losses import SEARCHED_BYTES_MAX, SEARCHED_ROWS_MAX, describe_loss, may_have_long_fraction
from cratepy.types.numeric_keys import decode_exactly
from cratepy.types.time_zones import TimeZone
from cratepy.types.zoned_casts import holds_moments, resolve_local_times

#: Shorter bulk columns stay tuples, because making an array takes microseconds.
_ARRAY_ROWS_MIN: Final = 4
_DOUBLE_MARKER: Final = b"\xcb"
_PACKED_DOUBLE_BYTES: Final = 9
_OBJECT_START, _NULL_START = b"{n"
#: The ``id()`` of each suggested type whose JSON values need no conversion.
_UNCONVERTED: Final = frozenset(map(id, (BIGINT, BOOLEAN, DOUBLE, INTEGER, TEXT)))


def argument_types(arguments: Sequence[Any]) -> tuple[DataType | None, ...]:
    """Return the SQL type that each JSON argument suggests, or None where the compiler has to infer it."""
    return tuple(map(value_type, arguments))


def bind_arguments(
    compiled: CompiledStatement,
    arguments: Sequence[Any],
    suggested: Sequence[DataType | None],
    settings: SessionSettings,
) -> tuple[Any, ...]:
    """Return the parameters of a statement for JSON arguments in a session with these settings. Raises CrateError."""
    if suggested == compiled.parameter_types and _UNCONVERTED.issuperset(map(id, suggested)):
        return tuple(arguments)
    if is_postgres_sql(compiled.text, default=settings.is_postgres):
        pairs = zip(arguments, compiled.parameter_types, strict=False)
        arguments = [spell_digit_times(value, kind) if holds_times(kind) else value for value, kind in pairs]
    local = attach_offsets(arguments, compiled.parameter_types, settings.zone)
    return convert_arguments(local, suggested, get_target_types(compiled, suggested))


def get_target_types(compiled: CompiledStatement, suggested: Sequence[DataType | None]) -> tuple[DataType, ...]:
    """Return the types to convert the arguments to: normally the statement's parameter types.

    A parameter that is written to a column whose type was inferred from earlier values gets UNDEFINED, so that its
    argument stays unconverted, unless ``suggested`` gives it a numeric (decimal) type.
    """
    if not compiled.raw_parameters:
        return compiled.parameter_types
    # Numerics are converted anyway, because messages between nodes cannot carry integers beyond 64 bits.
    raw = {i for i, kind in enumerate(suggested) if kind is None or innermost(kind).kind != TypeKind.NUMERIC}
    raw &= compiled.raw_parameters
    return tuple(UNDEFINED if i in raw else kind for i, kind in enumerate(compiled.parameter_types))


def attach_offsets(arguments: Sequence[Any], types: Sequence[DataType], zone: TimeZone | None) -> Sequence[Any]:
    """Add the offset of the session's time zone to the timestamps that have none, for parameters of these types."""
    if zone is None:
        return arguments
    pairs = zip(arguments, types, strict=False)
    return [
        resolve_local_times(value, UNDEFINED, kind, zone) if holds_moments(kind) else value for value, kind in pairs
    ]


def convert_arguments(
    arguments: Sequence[Any], suggested: Sequence[DataType | None], inferred: Sequence[DataType]
) -> tuple[Any, ...]:
    """Return one value per parameter, converted to its ``inferred`` type where that is needed.

    Only lists, arguments whose ``suggested`` type is None or numeric (decimal), and arguments for JSON parameters are
    converted. Others are returned unchanged, and surplus ones are dropped. Raises SQLParseError or ConversionError.
    """
    check_parameter_count(len(arguments), len(inferred))
    return tuple(
        read_argument(value, data_type)
        if _needs_conversion(value, suggestion) or data_type.kind in JSON_TEXT_KINDS
        else value
        for value, suggestion, data_type in zip(arguments, suggested, inferred, strict=False)
    )


def find_cut_keys(compiled: CompiledStatement, columns: Sequence[ParameterColumn]) -> tuple[str, ...]:
    """Return a warning for each key column that stores milliseconds, but is given times with finer digits."""
    warnings = []
    for index, warning in compiled.key_parameters.items():
        column = columns[index]
        is_whole = isinstance(column, np.ndarray) and (column.dtype.kind != "f" or not (column % 1).any())
        if not is_whole and has_finer_digits(values_of_column(column)):
            warnings.append(warning)
    return tuple(dict.fromkeys(warnings))


def may_lose_input(compiled: CompiledStatement, body: bytes) -> bool:
    """Return True if the beginning of a request seems to have the bounds of an array or a long fraction."""
    # Only objects lose digits. Searching the numbers of an embedding would take as long as finding its neighbours.
    has_objects = any(innermost(kind).kind == TypeKind.OBJECT for kind in compiled.lossy_parameters.values())
    return body.find(b"]={", 0, SEARCHED_BYTES_MAX) >= 0 or (has_objects and may_have_long_fraction(body))


def find_input_losses(compiled: CompiledStatement, body: bytes) -> tuple[str, ...]:
    """Return the warnings for the array bounds and long fractions in the first rows of a request's arguments."""
    exact = decode_exactly(body) or {}
    rows = (exact.get("bulk_args") or [exact.get("args") or ()])[:SEARCHED_ROWS_MAX]
    lossy = compiled.lossy_parameters.items()
    losses = (describe_loss(row[at], kind) for row in rows for at, kind in lossy if at < len(row))
    return tuple(dict.fromkeys(filter(None, losses)))


def _needs_conversion(value: Any, suggestion: DataType | None) -> bool:
    """Return True if a JSON argument is a list, or the type that it suggests is unknown or numeric (decimal)."""
    return suggestion is None or suggestion.kind == TypeKind.NUMERIC or isinstance(value, list)


class BulkArguments:
    """The rows of ``bulk_args``, stored as columns with their suggested types.

    ``body`` is the request that they come from. Raises SQLParseError if the rows differ in length.
    """

    def __init__(self, rows: Sequence[Sequence[Any]], body: bytes = b"") -> None:
        if len(set(map(len, rows))) > 1:
            raise SQLParseError("mixed number of arguments inside bulk arguments")
        self._count, self._body_bytes = len(rows), len(body)
        build = _build_column if len(rows) >= _ARRAY_ROWS_MIN else _build_generic_column
        read = [
            _build_object_column(values, body) if type(values[0]) is msgspec.Raw else build(values)
            for values in zip(*rows, strict=True)
        ]
        self.columns = [values for values, _ in read]
        self.types: tuple[DataType | None, ...] = tuple([data_type for _, data_type in read])

    @property
    def value_count(self) -> int:
        return self._count * len(self.columns)

    def spell_digit_times(self, types: Sequence[DataType]) -> None:
        """Read strings for times as PostgreSQL does: ``"20240305"`` is a date, not epoch milliseconds."""
        for index, (column, kind) in enumerate(zip(self.columns, types, strict=False)):
            if holds_times(kind) and not isinstance(column, np.ndarray):
                self.columns[index] = [spell_digit_times(value, kind) for value in values_of_column(column)]

    def attach_offsets(self, types: Sequence[DataType], zone: TimeZone) -> None:
        """Apply :func:`attach_offsets` to all rows."""
        for index, (column, kind) in enumerate(zip(self.columns, types, strict=False)):
            if holds_moments(kind):
                self.columns[index] = [
                    resolve_local_times(value, UNDEFINED, kind, zone) for value in values_of_column(column)
                ]

    def matches_types(self, inferred: Sequence[DataType]) -> bool:
        """Return True if the values already have the inferred types, so that :meth:`convert` has nothing to do."""
        return all(map(_matches_type, self.types, inferred))

    def convert(self, inferred: Sequence[DataType]) -> ParameterColumns:
        """Return the columns with every value converted to the type of its parameter."""
        check_parameter_count(len(self.types), len(inferred))
        columns = self.columns[: len(inferred)]
        if self.types != inferred:
            for index, data_type in enumerate(inferred):
                if not _matches_type(self.types[index], data_type):
                    columns[index] = [read_argument(value, data_type) for value in values_of_column(columns[index])]
        return ParameterColumns(columns, self._count, source_bytes=self._body_bytes)


def _build_column(values: Sequence[Any]) -> tuple[ParameterColumn, DataType | None]:
    """Return one bulk column and the SQL type that its values suggest.

    Uniform numbers and booleans become a NumPy array. Raises SQLParseError.
    """
    if type(values[0]) is float and (doubles := _pack_doubles(values)) is not None:
        return doubles, DOUBLE
    kinds = set(map(type, values))
    if len(kinds) == 1:
        (kind,) = kinds
        if kind is bool:
            return np.fromiter(values, np.bool_, len(values)), BOOLEAN
        if kind is int:
            try:
                numbers = np.fromiter(values, np.int64, len(values))
            except OverflowError:
                return _build_generic_column(values)
            is_short = numbers.min() >= -(2**31) and numbers.max() < 2**31
            return numbers, INTEGER if is_short else BIGINT
    return _build_generic_column(values)


def _pack_doubles(values: Sequence[Any]) -> np.ndarray | None:
    """Return the values as an array if all of them are floats, or else None.

    MessagePack writes a float as a marker and eight bytes, so one call of its encoder both checks and copies them.
    That is three times as fast as doing each in a call of its own.
    """
    count = len(values)
    try:
        packed = msgspec.msgpack.encode(values)
    except OverflowError, UnicodeError, RecursionError:
        return None
    start = 1 if count < 2**4 else 3 if count < 2**16 else 5  # The length of the array's header.
    if packed[start::_PACKED_DOUBLE_BYTES] != _DOUBLE_MARKER * count:
        return None
    return np.ndarray(count, ">f8", packed, start + 1, (_PACKED_DOUBLE_BYTES,)).astype(np.float64)


def _build_object_column(raw: Sequence[msgspec.Raw], body: bytes) -> tuple[ParameterColumn, DataType | None]:
    """Return a bulk column of undecoded values, and its SQL type.

    It stays undecoded if it has only objects and NULLs, and too many rows to be written on the event loop.
    """
    column = ObjectTexts(list(map(bytes, raw)), partial(decode_texts, body=body), rounds_fractions=True)
    if len(raw) > limits.WRITE_INLINE_ROWS and set(map(itemgetter(0), column.texts)) - {_NULL_START} == {_OBJECT_START}:
        return column, OBJECT
    return _build_column(column.values)


def _build_generic_column(values: Sequence[Any]) -> tuple[ParameterColumn, DataType | None]:
    """Return a bulk column as Python values, and the SQL type that they suggest or None if there is none.

    The values are converted only if that type is numeric (decimal).
    """
    suggested = value_type(values[0]) if len(values) == 1 else column_type(values)
    if suggested is not None and suggested.kind == TypeKind.NUMERIC:
        return [read_argument(value, suggested) for value in values], suggested
    return values, suggested


def _matches_type(suggested: DataType | None, data_type: DataType) -> bool:
    """Return True if values of the suggested type can be used as ``data_type`` without conversion."""
    if data_type is UNDEFINED:
        return True
    return suggested is not None and (suggested == data_type or suggested.kind == data_type.kind == TypeKind.OBJECT)
