"""Formats timestamps, dates, intervals and times with a time zone.

Timestamps and dates have two formats. Clients get CrateDB's, with every digit of the fraction and `` BC`` for early
years. A cast to text gives the ``iso_`` format, without trailing zeros and with a sign for years outside 1 to 9999.
A fraction that counts microseconds never has trailing zeros, as in PostgreSQL.

Intervals are in PostgreSQL's format, except that the time is always printed, as in CrateDB. Where CrateDB prints
intervals that PostgreSQL clients cannot parse (``-1 days 00:00:-01``), PostgreSQL's signs are used.
"""

from __future__ import annotations

from datetime import date
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import from_numpy, to_numpy
from cratepy.types.temporal import (
    MICROS,
    MILLIS,
    TICKS_PER_DAY,
    YEAR_1,
    YEAR_10000,
    TimeUnit,
    civil_from_days,
    split_clock,
    unit_of_arrow,
)
from cratepy.types.time_zones import UTC, TimeZone, offset_text

_EPOCH_ORDINAL: Final = date(1970, 1, 1).toordinal()
_CLIENT_TIMESTAMP: Final = "%s %02d:%02d:%02d.%03d%s"


def timestamp_text(timestamp: int, unit: TimeUnit = MILLIS) -> str:
    """Format a timestamp for clients, as ``2026-11-20 13:00:00.000``."""
    day, era = _date_and_era(timestamp // unit.per_millisecond)
    if unit is MILLIS:
        return _CLIENT_TIMESTAMP % (day, *split_clock(timestamp % TICKS_PER_DAY), era)
    return f"{day} {_clock_text(timestamp % unit.per_day, unit)}{era}"


def _clock_text(ticks: int, unit: TimeUnit) -> str:
    """Format a non-negative number of ticks as ``13:00:00.25``, without trailing zeros in the fraction."""
    hours, minutes, seconds, fraction = split_clock(ticks, unit)
    part = f".{fraction:0{unit.digits}d}".rstrip("0") if fraction else ""
    return f"{hours:02d}:{minutes:02d}:{seconds:02d}{part}"


def timestamptz_text(timestamp: int, unit: TimeUnit = MILLIS, zone: TimeZone | None = None) -> str:
    """Format a timestamp like :func:`timestamp_text`, in a time zone and with its offset. None stands for UTC."""
    offset_s = 0 if zone is None else zone.offset_s(timestamp, unit)
    text, offset = (
        timestamp_text(timestamp + offset_s * unit.per_second, unit),
        offset_text(offset_s) if offset_s else "+00",
    )
    return f"{text[:-3]}{offset} BC" if text.endswith(" BC") else text + offset


def append_offsets(texts: Any, offsets_s: Any) -> Any:
    """Append offsets such as ``+02`` to an Arrow array of strings, given as a NumPy array or as one number for all."""
    if np.ndim(offsets_s):
        distinct, places = np.unique(offsets_s, return_inverse=True)
        ends = pa.array(map(offset_text, distinct.tolist()), texts.type).take(from_numpy(places, pa.int64()))
    else:
        ends = pa.scalar(offset_text(int(offsets_s)), texts.type)
    return pc.binary_join_element_wise(texts, ends, pa.scalar("", texts.type))


def date_text(midnight: int) -> str:
    """Format a date for clients, as ``2026-11-20``."""
    return "".join(_date_and_era(midnight))


def _date_and_era(timestamp: int) -> tuple[str, str]:
    """Return the ``YYYY-MM-DD`` text of a timestamp's day and its era suffix, which is `` BC`` or empty."""
    if YEAR_1 <= timestamp < YEAR_10000:
        return date.fromordinal(_EPOCH_ORDINAL + timestamp // TICKS_PER_DAY).isoformat(), ""
    year, month, day = civil_from_days(timestamp // TICKS_PER_DAY)
    return f"{year if year > 0 else 1 - year:04d}-{month:02d}-{day:02d}", "" if year > 0 else " BC"


def iso_date_text(midnight: int) -> str:
    """Format a date for a cast to text, as ``2026-11-20``."""
    year, month, day = civil_from_days(midnight // TICKS_PER_DAY)
    shown = f"{year:04d}" if 1 <= year <= 9999 else f"{year:+05d}"
    return f"{shown}-{month:02d}-{day:02d}"


def iso_timestamp_text(timestamp: int, unit: TimeUnit = MILLIS) -> str:
    """Format a timestamp for a cast to text, as ``2026-11-20 13:00:00`` or ``2026-11-20 13:00:00.25``."""
    return f"{iso_date_text(timestamp // unit.per_millisecond)} {_clock_text(timestamp % unit.per_day, unit)}"


def iso_8601_text(value: int, data_type: DataType, zone: TimeZone = UTC) -> str:
    """Format a date or timestamp as ``2026-11-20T13:00:00.25``.

    If its type has a time zone, it is the local time in ``zone``, followed by ``Z`` or an offset such as ``+01:00``.
    """
    if data_type.kind == TypeKind.DATE:
        return iso_date_text(value)
    unit, offset = data_type.unit, "Z" if data_type.kind == TypeKind.TIMESTAMPTZ else ""
    if offset and zone is not UTC:
        offset_s = int(zone.offset_s(value, unit) / 60) * 60  # ISO 8601 has no seconds in an offset.
        value, offset = value + offset_s * unit.per_second, f"{offset_text(offset_s)}:00"[:6]
    return iso_timestamp_text(value, unit).replace(" ", "T") + offset


def iso_timestamp_texts(array: Any, *, is_trimmed: bool = True) -> Any:
    """Cast an Arrow array of timestamps or dates to text. Return None if a year would need a sign.

    Without ``is_trimmed``, fractions keep their trailing zeros.
    """
    unit = unit_of_arrow(array.type)
    ticks, is_valid = to_numpy(array.cast(unit.arrow) if pa.types.is_date(array.type) else array)
    ticks = ticks if is_valid is None else ticks[is_valid]
    if len(ticks) and not unit.year_1 <= ticks.min() <= ticks.max() < unit.year_10000:
        return None
    texts = array.cast(pa.string())
    if pa.types.is_date(array.type) or not is_trimmed:
        return texts
    return pc.ascii_rtrim(pc.ascii_rtrim(texts, "0"), ".")


def timestamp_texts(array: Any, data_type: DataType, zone: TimeZone | None = None, *, is_trimmed: bool = False) -> Any:
    """Format an Arrow array of timestamps for clients, or return None if one lies outside the years 1 to 9999.

    With ``is_trimmed``, milliseconds lose their trailing zeros, as microseconds always do.
    """
    offsets_s, has_zone = 0, data_type.kind == TypeKind.TIMESTAMPTZ
    if has_zone and zone is not None and len(array):
        moments, is_valid = to_numpy(array)
        moments = moments if is_valid is None else np.where(is_valid, moments, 0)
        offsets_s = zone.offset_s(moments, data_type.unit)
        array = from_numpy(moments + np.int64(data_type.unit.per_second) * offsets_s, array.type, is_valid)
    texts = iso_timestamp_texts(array, is_trimmed=is_trimmed or data_type.has_micros)
    return append_offsets(texts, offsets_s) if has_zone and texts is not None else texts


def interval_text(value: list[int]) -> str:
    """Format an interval such as ``1 year 2 mons 3 days 04:05:06.700``.

    The time is always included. As in PostgreSQL, a positive field that follows a negative one gets a ``+``.
    """
    months, days, micros = intervals.unpack(value)
    years = int(months / 12)
    parts: list[str] = []
    is_before_negative = False
    for amount, unit in ((years, "year"), (months - 12 * years, "mon"), (days, "day")):
        if amount:
            plus = "+" if is_before_negative and amount > 0 else ""
            parts.append(f"{plus}{amount} {unit}{'' if amount == 1 else 's'}")
            is_before_negative = amount < 0
    sign = "-" if micros < 0 else "+" if is_before_negative and micros > 0 else ""
    clock, point, fraction = _clock_text(abs(micros), MICROS).partition(".")
    parts.append(f"{sign}{clock}{point}{fraction and fraction.ljust(MILLIS.digits, '0')}")
    return " ".join(parts)


def postgres_interval_text(value: list[int]) -> str:
    """Format an interval like :func:`interval_text`, but without a time of zero and trailing zeros in the fraction."""
    text = interval_text(value).removesuffix(" 00:00:00")
    return text.rstrip("0") if "." in text else text


def timetz_text(value: list[int]) -> str:
    """Format [microseconds of the day, seconds east of UTC] such as ``10:11:12.5+02:00``. UTC is printed as ``+00``."""
    micros, offset = value
    text = _clock_text(micros, MICROS)
    if offset == 0:
        return text + "+00"
    east = abs(offset)
    text += f"{'-' if offset < 0 else '+'}{east // 3600:02d}:{east // 60 % 60:02d}"
    return f"{text}:{east % 60:02d}" if east % 60 else text


def epoch_millis_text(micros: int) -> str:
    """Format microseconds since 1970 as a decimal number of milliseconds, with a fraction only if there is one."""
    whole, fraction = divmod(abs(micros), 1000)
    return f"{'-' if micros < 0 else ''}{whole}.{fraction:03d}".rstrip("0").removesuffix(".")
