"""Reads the column that the option ``time_field`` names: numbers of any unit, and the notations of logs.

Each notation is rewritten as ISO 8601 for a whole array at once, and `convert_strings` then casts the result as it does
any other string. Digits beyond microseconds are cut off with a warning.

For example, ``rewrite_times`` turns both ``1700000000`` and ``1700000000000`` into ``2023-11-14 22:13:20.000000Z``.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.dates import make_date_normalizer
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.time_notations import MONTHS, choose_year, list_notations
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.epoch_units import NANOS_PER_UNIT, UNIT_THRESHOLDS
from cratepy.types.temporal import MICROS

_ISO: Final = (
    r"^\d{4}-\d\d-\d\d(?:[T ](?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d(?:\.\d{1,6})?)?"
    r"(?:Z|[+-](?:0\d|1[0-4])(?::?[0-5]\d)?)?)?$"
)
_CLOCK: Final = r"(?P<hour>\d\d?)[:.](?P<minute>\d\d?)[:.](?P<second>\d\d?)(?:[.,:](?P<fraction>\d{1,6})\d*)?"
_ZONE: Final = r"(?: ?(?P<zone>Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)(?: [A-Z]{3,5})?)?"
_NOTATIONS: Final = tuple(f"^{notation}$" for notation in list_notations(_CLOCK + _ZONE))
#: Spark and HDFS. These notations need ``date_order = 'ymd'``.
_SHORT_YEAR_NOTATIONS: Final = (
    rf"^(?P<short_year>[0-6]\d)[-/.](?P<month>\d\d)[-/.](?P<day>\d\d) {_CLOCK}{_ZONE}$",
    r"^(?P<short_year>[0-6]\d)(?P<month>\d\d)(?P<day>\d\d) (?P<hour>\d\d)(?P<minute>\d\d)(?P<second>\d\d)$",
)
_NUMBER: Final = r"^\s*(?P<sign>-?)(?P<whole>[0-8]?\d{1,18})(?:\.(?P<fraction>\d{0,6})\d*)?\s*$"
#: A fraction of a second, or a count of nanoseconds, that is no whole number of microseconds.
_NANOSECONDS: Final = r"[.,:]\d{6}0*[1-9]|^\d{15,16}(?:[1-9]\d\d|0[1-9]\d|00[1-9])$"
_DIGIT_DATE: Final = r"^(?:19|20)\d\d[01]\d[0-3]\d(?:[0-2]\d[0-5]\d[0-5]\d)?$"
#: The microseconds of the years 1 to 9999.
_FIRST_MICROS: Final = -62_135_596_800 * MICROS.per_second
_END_MICROS: Final = 253_402_300_800 * MICROS.per_second


def check_time_options(options: CopyOptions, types: Mapping[str, DataType], time_field: str | None) -> None:
    """Raise SQLParseError unless the options for times have a timestamp to apply to among columns of these types."""
    if time_field is not None and not types[time_field].is_timestamp:
        raise SQLParseError(f"time_field names the column {time_field}, which has the type {types[time_field].name}")
    if options.time_unit is not None and not any(kind.is_timestamp for kind in types.values()):
        raise SQLParseError("time_unit needs time_field, which names the column that holds the time")


def list_time_fields(names: Sequence[str], layout: TableLayout, options: CopyOptions) -> list[str]:
    """Return the columns that the options for times apply to. ``time_unit`` alone means every timestamp column."""
    if options.reads_log_records:
        return []  # Their reader has applied the options.
    if options.time_field is not None:
        return [name for name in names if name == options.time_field]
    found = (layout.find(name) for name in names if options.time_unit is not None)
    return [column.name for column in found if column is not None and column.type.is_timestamp]


def spell_time_numbers(batch: pa.RecordBatch, layout: TableLayout, options: CopyOptions) -> pa.RecordBatch:
    """Return a batch of Parquet with strings for the numbers of its time fields, which the parser would cast."""
    for name in list_time_fields(batch.schema.names, layout, options):
        array = batch.column(name)
        if pa.types.is_floating(array.type) or pa.types.is_decimal(array.type):
            array = pa.array(map(_spell, array.to_pylist()), pa.string())
        elif pa.types.is_integer(array.type):
            array = array.cast(pa.string())
        batch = batch.set_column(batch.schema.get_field_index(name), name, array)
    return batch


def read_time_fields(parsed: ParsedBlock, layout: TableLayout, options: CopyOptions) -> None:
    """Rewrite the values of a block's time fields as ISO 8601, in place. Other values are left for the cast."""
    for name in list_time_fields(parsed.targets, layout, options):
        index, column = parsed.targets.index(name), layout.find(name)
        values = parsed.columns[index]
        has_zone = column is None or column.type.kind != TypeKind.TIMESTAMP
        if isinstance(values, list):
            texts = pa.array(map(_spell, values), pa.string())
            times = rewrite_times(texts, options, parsed.warnings, has_zone=has_zone).to_pylist()
            parsed.columns[index] = [value if time is None else time for value, time in zip(values, times, strict=True)]
        elif pa.types.is_string(values.type) or pa.types.is_integer(values.type):
            parsed.columns[index] = rewrite_times(values.cast(pa.string()), options, parsed.warnings, has_zone=has_zone)


def _spell(value: Any) -> str | None:
    """Return a string as it is and a number without an exponent. Return None for anything else."""
    if type(value) is str:
        return value if value.isascii() else None
    if type(value) is int or (type(value) in (float, Decimal) and abs(float(value)) < 1e19):
        text = str(value)
        return format(Decimal(text), ".6f") if "e" in text.lower() else text
    return None


def rewrite_times(
    texts: pa.Array, options: CopyOptions, warnings: dict[str, str], *, first_month: int = 1, has_zone: bool = True
) -> pa.Array:
    """Return the strings with each time in ISO 8601, and the others unchanged.

    ``first_month`` is the first month of the file. A number is a moment in UTC, and gets a Z if ``has_zone``.
    """
    is_pending = pc.invert(pc.match_substring_regex(texts, _ISO)).fill_null(False)
    for notation in (_NUMBER, *_NOTATIONS, *(_SHORT_YEAR_NOTATIONS if options.date_order == "ymd" else ())):
        if not is_pending.true_count:
            break
        is_found = pc.and_(is_pending, pc.match_substring_regex(texts, notation).fill_null(False))
        if notation == _NUMBER and options.time_unit is None:
            is_found = pc.and_not(is_found, pc.match_substring_regex(texts, _DIGIT_DATE).fill_null(False))
        if not is_found.true_count:
            continue
        found = texts.filter(is_found).dictionary_encode()
        groups = pc.extract_regex(found.dictionary, notation)
        parts = {field.name: array for field, array in zip(groups.type, groups.flatten(), strict=True)}
        if pc.match_substring_regex(found.dictionary, _NANOSECONDS).true_count:
            warnings[".nanoseconds"] = "the nanoseconds of the times are cut off"
        if notation == _NUMBER:
            times = _format_numbers(parts, options.time_unit, "Z" if has_zone else "")
        else:
            times = _format_parts(parts, options, warnings, first_month)
        texts = pc.replace_with_mask(texts, is_found, pc.coalesce(times, found.dictionary).take(found.indices))
        is_pending = pc.and_not(is_pending, is_found)
    return texts


def _format_numbers(parts: dict[str, pa.Array], unit: str | None, zone: str) -> pa.Array:
    """Return the times that numbers since 1970 stand for, and NULL for those outside the years 1 to 9999.

    Without a ``unit``, each number has the one that makes it a time between 1973 and 5138, or else is seconds.
    """
    whole = parts["whole"].cast(pa.int64()).to_numpy()
    millionths = pc.ascii_rpad(parts["fraction"], 6, "0").cast(pa.int64()).to_numpy()
    nanos = np.full(len(whole), NANOS_PER_UNIT[unit or "s"])
    for name, least in UNIT_THRESHOLDS.items() if unit is None else ():
        nanos[whole >= least] = NANOS_PER_UNIT[name]
    # A rough test in floating point comes first, so that the exact integers below cannot overflow.
    is_valid = whole * (nanos / 1000) < 2.0 * _END_MICROS
    whole = np.where(is_valid, whole, 0)
    micros = np.where(nanos == 1, whole // 1000, whole * (nanos // 1000)) + millionths * nanos // 10**9
    micros = np.where(pc.equal(parts["sign"], "-").to_numpy(zero_copy_only=False), -micros, micros)
    is_valid &= (micros >= _FIRST_MICROS) & (micros < _END_MICROS)
    return pc.binary_join_element_wise(pa.array(micros, MICROS.arrow, mask=~is_valid).cast(pa.string()), zone, "")


def _format_parts(
    parts: dict[str, pa.Array], options: CopyOptions, warnings: dict[str, str], first_month: int
) -> pa.Array:
    """Join the groups of one of the notations to ISO 8601."""
    join = pc.binary_join_element_wise
    named = pc.add(pc.index_in(parts["month"], pa.array(MONTHS)), 1).cast(pa.string())
    month, day, hour, minute, second = (
        pc.ascii_lpad(part, 2, "0")
        for part in (pc.coalesce(named, parts["month"]), parts["day"], parts["hour"], parts["minute"], parts["second"])
    )
    year = parts["year"] if "year" in parts else join("20", parts["short_year"], "")
    if (is_missing := pc.equal(year, "")).true_count:
        days = join(month, day, "-").dictionary_encode()
        context = ReadContext(now_us=options.now_ms * 1000, year=options.year, first_month=first_month)
        years = [choose_year(int(text[:2]), int(text[3:]), context) for text in days.dictionary.to_pylist()]
        year = pc.if_else(is_missing, pa.array([f"{number:04}" for number in years]).take(days.indices), year)
        if options.year is None:
            warnings[".year"] = (
                "the times have no year, and are read as the latest such days that are not in the future; "
                "the option year names the year of the first line"
            )
    clock = join(hour, minute, second, ":")
    if "fraction" in parts:
        clock = join(clock, pc.ascii_rpad(parts["fraction"], 6, "0"), ".")
        clock = join(clock, pc.if_else(pc.is_in(parts["zone"], pa.array(("UTC", "GMT"))), "Z", parts["zone"]), "")
    return join(join(year, month, day, "-"), clock, " ")


def parse_times(texts: pa.Array, options: CopyOptions, warnings: dict[str, str], *, first_month: int = 1) -> pa.Array:
    """Return the strings as times in ISO 8601, and NULL for each that is no time."""
    times = rewrite_times(texts, options, warnings, first_month=first_month)
    if (is_other := pc.invert(pc.match_substring_regex(times, _ISO)).fill_null(False)).true_count:
        others = times.filter(is_other).dictionary_encode()
        strings = others.dictionary.to_pylist()
        normalized = pa.array(map(make_date_normalizer(strings, options.date_order), strings), pa.string())
        valid = pc.if_else(pc.match_substring_regex(normalized, _ISO), normalized, None)
        times = pc.replace_with_mask(times, is_other, valid.take(others.indices))
    days = pc.utf8_slice_codeunits(times, 0, len("2024-01-31"))
    invalid = [day for day in pc.unique(days).drop_null().to_pylist() if not _is_day(day)]
    return pc.if_else(pc.is_in(days, pa.array(invalid, pa.string())), None, times) if invalid else times


def _is_day(text: str) -> bool:
    try:
        datetime.date.fromisoformat(text)
    except ValueError:
        return False
    return True
