"""Formats dates, timestamps and intervals according to DateStyle and IntervalStyle (PostgreSQL's manual, 8.5.2 and
8.5.5).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from cratepy.model.settings.client_encodings import Encoding
from cratepy.types import intervals
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.float_format import postgres_float_text
from cratepy.types.pg_names import format_type
from cratepy.types.postgres_output import has_own_output, output_text
from cratepy.types.registry import postgres_type_oid, type_oid
from cratepy.types.temporal import MICROS
from cratepy.types.time_formatting import postgres_interval_text, timestamp_text, timestamptz_text
from cratepy.types.time_zones import UTC, TimeZone

#: The weekdays starting from 1970-01-01.
_WEEKDAYS: Final = ("Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed")
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_WRITTEN_BY_PARTS: Final = (TypeKind.COMPOSITE, TypeKind.RANGE, TypeKind.TIMETZ)


class Styles(NamedTuple):
    """A session's DateStyle (output format and field order) and IntervalStyle, and its time zone unless UTC."""

    date: str = "ISO"
    order: str = "MDY"
    interval: str = "postgres"
    zone: TimeZone | None = None
    #: True if values are written, and strings are described, as by PostgreSQL and not as by CrateDB.
    is_postgres: bool = False
    #: True if the client is pg_dump, which gets an escape sequence for each U+0000 (``model.catalog.dump_escapes``).
    is_dump: bool = False
    #: The client's encoding, unless that is UTF-8.
    encoding: Encoding | None = None

    def writer(self, data_type: DataType) -> Callable[[Any], str] | None:
        """Return the formatter for values of the type in these styles, or None if the default format applies."""
        if data_type.kind == TypeKind.INTERVAL:
            return INTERVAL_STYLES[self.interval] or (postgres_interval_text if self.is_postgres else None)
        if self.is_postgres and data_type.kind in FLOAT_KINDS:
            return partial(postgres_float_text, is_single=data_type.kind == TypeKind.REAL)
        if self.is_postgres and data_type.kind in _WRITTEN_BY_PARTS and has_own_output(data_type):
            return partial(output_text, data_type=data_type, zone=self.zone)
        if self.is_postgres and data_type.kind == TypeKind.REGTYPE:
            return _format_regtype
        is_styled = self.date != "ISO" and (data_type.is_timestamp or data_type.kind == TypeKind.DATE)
        if is_styled:
            return partial(_format_datetime, self, data_type)
        if self.is_postgres and data_type.is_timestamp:
            # A fraction that counts microseconds has no trailing zeros.
            write = (
                partial(timestamptz_text, zone=self.zone) if data_type.kind == TypeKind.TIMESTAMPTZ else timestamp_text
            )
            return lambda ticks: write(ticks * data_type.unit.micros, MICROS)
        is_zoned = self.zone is not None and data_type.kind == TypeKind.TIMESTAMPTZ
        return partial(timestamptz_text, unit=data_type.unit, zone=self.zone) if is_zoned else None


def described_oid(data_type: DataType, styles: Styles | None) -> int:
    """Return the OID with which a result column or a parameter of the type is described to a session."""
    return postgres_type_oid(data_type) if styles is not None and styles.is_postgres else type_oid(data_type)


def _format_regtype(value: int | str) -> str:
    """Return a type's name in SQL, such as ``bigint`` for ``int8``. A user-defined type keeps its oid."""
    name = value if isinstance(value, str) else format_type(value, None)
    return str(value if name == "???" else name)


def _format_datetime(styles: Styles, data_type: DataType, value: int) -> str:
    """Format a date or timestamp in the SQL, Postgres or German DateStyle."""
    setting = (styles.zone or UTC).setting_at(value, data_type.unit) if data_type.kind == TypeKind.TIMESTAMPTZ else None
    value += setting.offset_s * data_type.unit.per_second if setting else 0
    date, time, *era = timestamp_text(value, data_type.unit).split()
    year, month, day = date.split("-")
    time = time.rstrip("0").rstrip(".") if "." in time else time
    is_spelled = styles.date == "Postgres" and data_type.is_timestamp
    month = _MONTHS[int(month) - 1] if is_spelled else month
    pair = (day, month) if styles.order == "DMY" or styles.date == "German" else (month, day)
    if is_spelled:
        words = [_WEEKDAYS[value // data_type.unit.per_day % 7], *pair, time, year]
    else:
        words = [{"SQL": "/", "Postgres": "-", "German": "."}[styles.date].join((*pair, year))]
        words += [time] if data_type.is_timestamp else []
    return " ".join((*words, *([setting.abbreviation] if setting else []), *era))


def _split_interval(interval: list[int]) -> tuple[float, ...]:
    """Split an interval into signed years, months, days, hours, minutes and seconds."""
    months, days, micros = intervals.unpack(interval)
    years, minutes = int(months / 12), int(micros / MICROS.per_minute)
    hours = int(minutes / 60)
    return (
        years,
        months - 12 * years,
        days,
        hours,
        minutes - 60 * hours,
        (micros - MICROS.per_minute * minutes) / MICROS.per_second,
    )


def _format_amount(amount: float) -> str:
    """Format a field of an interval without an exponent or trailing zeros."""
    return f"{amount:.6f}".rstrip("0").rstrip(".")


def _format_iso_8601(interval: list[int]) -> str:
    parts = [
        f"{_format_amount(amount)}{unit}" if amount else ""
        for amount, unit in zip(_split_interval(interval), "YMDHMS", strict=True)
    ]
    return f"P{''.join(parts[:3])}T{''.join(parts[3:])}".rstrip("T") if any(interval) else "PT0S"


def _format_verbose(interval: list[int]) -> str:
    """Format an interval in the ``postgres_verbose`` style, such as ``@ 1 day 2 hours ago``."""
    sign = -1 if next(filter(None, interval), 0) < 0 else 1
    pairs = zip(_split_interval(interval), ("year", "mon", "day", "hour", "min", "sec"), strict=True)
    parts = [
        f"{_format_amount(sign * amount)} {unit}{'' if sign * amount == 1 else 's'}" for amount, unit in pairs if amount
    ]
    return f"@ {' '.join(parts) or 0}{' ago' if sign < 0 else ''}"


def _format_sql_standard(interval: list[int]) -> str:
    years, months, days, hours, minutes, seconds = map(abs, _split_interval(interval))
    parts = (
        f"{years}-{months}",
        str(days),
        f"{hours}:{minutes:02}:{seconds:09.6f}".rstrip("0").rstrip("."),
    )
    if min(interval) < 0 < max(interval) or (interval[0] and any(interval[1:])):
        return " ".join(
            ("-" if amount < 0 else "+") + part for amount, part in zip(intervals.unpack(interval), parts, strict=True)
        )
    text = parts[0] if interval[0] else " ".join(parts[1 if days else 2 :])
    return ("-" if min(interval) < 0 else "") + text if any(interval) else "0"


INTERVAL_STYLES: Final[dict[str, Callable[[list[int]], str] | None]] = {
    "postgres": None,
    "postgres_verbose": _format_verbose,
    "sql_standard": _format_sql_standard,
    "iso_8601": _format_iso_8601,
}
