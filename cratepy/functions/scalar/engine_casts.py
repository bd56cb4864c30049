"""Renders casts as engine SQL, where the engine's own cast has the same meaning as ours.

Only casts that are exact, fast and cannot fail are rendered here. The others need a kernel.
:mod:`cratepy.types.casts` defines what each cast means.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa

from cratepy.types.arrow import TEXT_KINDS, arrow_type, decimal_name
from cratepy.types.cast_rules import common_type, keeps_ticks
from cratepy.types.data_types import (
    BPCHAR,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    FLOAT_KINDS,
    DataType,
    TypeKind,
    decimal_digits,
)
from cratepy.types.temporal import MICROS, MILLIS

_NAMES: Final[dict[Any, str]] = {
    pa.null(): "Null",
    pa.bool_(): "Boolean",
    pa.int8(): "Int8",
    pa.int16(): "Int16",
    pa.int32(): "Int32",
    pa.int64(): "Int64",
    pa.float32(): "Float32",
    pa.float64(): "Float64",
    pa.string_view(): "Utf8View",
    pa.date32(): "Date32",
    **{unit.arrow: unit.engine_name for unit in (MILLIS, MICROS)},
    pa.month_day_nano_interval(): "Interval(MonthDayNano)",
}


def arrow_name(data_type: DataType) -> str:
    """Return the name of a SQL type's Arrow type, as the engine's ``arrow_cast`` spells it."""
    return _arrow_name(arrow_type(data_type))


def _arrow_name(target: Any) -> str:
    """Return the name of an Arrow type as the engine's ``arrow_cast`` expects it."""
    if pa.types.is_decimal(target):
        return decimal_name(target.precision, target.scale)
    if pa.types.is_list(target):
        return f"List({_arrow_name(target.value_type)})"
    return _NAMES[target]


def arrow_cast(sql: str, data_type: DataType) -> str:
    """Wrap engine SQL in an ``arrow_cast`` to the Arrow type of ``data_type``."""
    return f"arrow_cast({sql}, '{arrow_name(data_type)}')"


def native_cast(sql: str, source: DataType, target: DataType) -> str | None:
    """Return engine SQL that casts the expression ``sql``, or None if the engine's own casts cannot do it.

    The SQL is returned unchanged if the values need no conversion.
    """
    if source == target or (source.kind == target.kind == TypeKind.OBJECT and not target.fields):
        return sql
    if _is_arrow_cast_exact(source, target):
        return arrow_cast(sql, target)
    if source.is_integer and target.kind == TypeKind.BOOLEAN:
        return f"({sql} > 0)"
    if source.is_integer and target.is_timestamp and not target.has_micros:
        return arrow_cast(f"CAST({sql} AS BIGINT)", target)
    if source.kind in DATETIME_KINDS:
        return _from_time(sql, source, target)
    if source.kind == TypeKind.BOOLEAN and target.kind == TypeKind.TEXT and target.length is None:
        return arrow_cast(f"CASE WHEN {sql} THEN 't' WHEN NOT {sql} THEN 'f' END", target)
    if source.kind == target.kind and target.kind in (TypeKind.BIT, TypeKind.IP) and target.length is None:
        return sql
    if source.kind in CHARACTER_KINDS and target == BPCHAR:
        return sql
    if source.kind in TEXT_KINDS and target.kind in (TypeKind.TEXT, TypeKind.JSON) and target.length is None:
        if source.kind == TypeKind.CHARACTER:
            return f"rtrim({sql}, ' ')"
        is_same_text = source.kind not in (TypeKind.RECORD, TypeKind.TIMETZ)
        return sql if is_same_text else None
    return None


def _is_arrow_cast_exact(source: DataType, target: DataType) -> bool:
    """Return True if the source is NULL's type or a number, and a plain ``arrow_cast`` converts it as our cast does."""
    kind = target.kind
    if kind == TypeKind.NUMERIC and (source.is_integer or source.kind == kind):
        return decimal_digits(target) is not None and common_type(target, source) == target
    if source.is_integer and target.is_integer:
        return common_type(source, target).kind != source.kind
    if source.is_integer:
        return kind in FLOAT_KINDS or (kind == TypeKind.TEXT and target.length is None)
    is_bounded = source.kind == TypeKind.REAL or decimal_digits(source) is not None
    return source.kind == TypeKind.UNDEFINED or (is_bounded and kind == TypeKind.DOUBLE)


def _from_time(sql: str, source: DataType, target: DataType) -> str | None:
    """Return engine SQL that casts a timestamp or date expression, or None if the cast needs a kernel."""
    if keeps_ticks(source, target):
        return sql
    if source.has_micros or target.has_micros:
        return None  # The engine's casts round toward 1970, and do not report an overflow as ours do.
    if source.kind == TypeKind.DATE and target.is_timestamp:
        return arrow_cast(sql, target)
    milliseconds = f"arrow_cast(arrow_cast({sql}, '{MILLIS.engine_name}'), 'Int64')"
    if target.kind in (TypeKind.BIGINT, TypeKind.DOUBLE):
        return arrow_cast(milliseconds, target)
    return None
