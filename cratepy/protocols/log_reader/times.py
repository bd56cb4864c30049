"""Reads the time of a log record, which is a text or a number of some unit since 1970."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import repeat
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.context import FieldNames, ReadContext
from cratepy.protocols.log_reader.fields import Fields, take_field
from cratepy.protocols.log_reader.time_notations import parse_notation
from cratepy.types.epoch_units import NANOS_PER_UNIT, UNIT_THRESHOLDS, guess_unit
from cratepy.types.parsing import parse_timestamp
from cratepy.types.temporal import MICROS

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LOCAL_EPOCH: Final = _EPOCH.replace(tzinfo=None)
_MICROSECOND: Final = timedelta(microseconds=1)
_NUMBER: Final = re.compile(r"[0-9]{1,20}(?:\.[0-9]{1,20})?")
_ISO_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d{1,6}(\d{0,3})\d*)?(?:Z|[+-][\d:]+)?", re.ASCII
)
#: Go writes the name of a zone after its offset.
_ZONE_NAME: Final = re.compile(r"(?<=[+-]\d{4}) [A-Z]{3,5}\Z")
_SHORTEST_CHARS, _TEXT_CHARS_MAX = len("2026-01-01T00:00:00Z"), 64
#: With fewer values, setting up an array costs more than it saves.
_ARRAY_VALUES_MIN: Final = 256
_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789", b"0" * 9)
#: A duration in nanoseconds can be as large as a time in seconds or milliseconds, which so counts only from 2001 on.
_FIRST_NUMBER_NS: Final = 10**18
_LEADING_TIME: Final = re.compile(r'\{"time":"([0-9T:.Z+-]{20,40})"')
_AT_TIME: Final = usual.SENT_TIME_FIELDS.index("time")
_BEFORE_TIME, _AFTER_TIME = usual.SENT_TIME_FIELDS[:_AT_TIME], usual.SENT_TIME_FIELDS[_AT_TIME + 1 :]
_AFTER_TIME_NAMES: Final = frozenset({*_AFTER_TIME, *usual.KEPT_TIME_FIELDS})
_SECONDS, _NANOS = "instant.epochSecond", "instant.nanoOfSecond"
_PHP_DATE, _PHP_ZONE = "datetime.date", "datetime.timezone"
_COMPOSED_NAMES: Final = frozenset({_SECONDS, _PHP_DATE, *usual.ACCOMPANIED_TIME_FIELDS})

Times = list[int | None]


def take_times(
    records: list[Fields], present: set[str], names: FieldNames, context: ReadContext, *, found: Times | None = None
) -> tuple[Times, Times]:
    """Take the time out of each record. Return all times, and those that tell when a record was logged or shipped.

    The fields are tried from the most certain to the least: ``@timestamp`` is always the time, ``time`` may be a
    duration, and ``date`` may be a customer's birthday. With ``found``, only its gaps are filled, in place.
    """
    found = take_field(records, present, names.time, partial(read_times_ns, context, names.time_unit_ns), found=found)
    unit_ns = None if names.time else names.time_unit_ns
    take = partial(take_field, records, present, found=found)
    read = partial(read_times_ns, context, unit_ns)
    read_warily = read if unit_ns else partial(_read_unless_durations, context)

    take(_BEFORE_TIME, read)
    if not present.isdisjoint(_AFTER_TIME_NAMES):
        # Any of these is more certain than whole seconds that are called time.
        take(("time",), read if unit_ns else lambda values: read_warily(list(map(_drop_whole_seconds, values))))
        take(_AFTER_TIME, read)
        take(usual.KEPT_TIME_FIELDS, read, is_kept=True)
    take(("time",), read_warily)
    if None not in found:
        return found, found

    # The doubtful fields give a time, but do not prove when the record was sent, unless Fluent Bit has added them.
    sent_ns = found.copy()
    stamped = [index for index, record in enumerate(records) if _has_date_of_fluent_bit(record, context)]
    for name in usual.DOUBTFUL_TIME_FIELDS:
        take((name,), read_warily if name == "t" else read, is_kept=name == "t")
    for index in stamped:
        if "date" not in records[index]:
            sent_ns[index] = found[index]

    if not present.isdisjoint(_COMPOSED_NAMES):
        for index, record in enumerate(records):
            if found[index] is None:
                found[index] = sent_ns[index] = read_time_ns(context, None, _compose_time(record))
    return found, sent_ns


def _has_date_of_fluent_bit(record: Fields, context: ReadContext) -> bool:
    """Return True if ``date`` is the time that Fluent Bit adds, which it writes as seconds with a fraction."""
    return type(record.get("date")) is float and (context.is_fluent_bit or "log" in record)


def _compose_time(record: Fields) -> Any:
    """Return the time that two fields of a record give together, as those of Log4j and of Monolog 1 do, or None."""
    if type(record.get(_SECONDS)) is type(record.get(_NANOS)) is int:
        return record[_SECONDS] * 10**9 + record[_NANOS]
    if record.keys() >= {_PHP_DATE, _PHP_ZONE, "level_name"}:
        return f"{record[_PHP_DATE]} {record[_PHP_ZONE]}"
    return next((record.get(name) for name, other in usual.ACCOMPANIED_TIME_FIELDS.items() if other in record), None)


def restore_hidden_times(records: list[Fields], spell: Callable[[int], str]) -> bool:
    """Add ``@timestamp`` to the records whose JSON has ``time`` twice, and return True if there are any.

    Go's slog begins with its own time, and a decoder keeps only the application's duration of the same name.
    """
    is_restored = False
    for index, value in enumerate(map(dict.get, records, repeat("time"))):
        is_duration = ":" not in value if type(value) is str else isinstance(value, int | float) and value < 10**12
        if is_duration and (found := _LEADING_TIME.match(spell(index))):
            records[index].setdefault("@timestamp", found[1])
            is_restored = True
    return is_restored


def _drop_whole_seconds(value: Any) -> Any:
    return None if type(value) is int and value < UNIT_THRESHOLDS["ms"] else value


def _read_unless_durations(context: ReadContext, values: list[Any]) -> Times:
    """Return the times of a field that may be a duration. A small number counts only from 2001 until tomorrow."""
    times_ns = read_times_ns(context, None, values)
    known = list(filter(None, times_ns))
    last_ns = (context.now_us + MICROS.per_day) * 1000
    if known and (min(known) < _FIRST_NUMBER_NS or max(known) > last_ns):
        for index, (value, time_ns) in enumerate(zip(values, times_ns, strict=True)):
            if time_ns is not None and ":" not in str(value) and float(value) < UNIT_THRESHOLDS["us"]:
                times_ns[index] = time_ns if _FIRST_NUMBER_NS <= time_ns <= last_ns else None
    return times_ns


def read_head_time_ns(text: str, context: ReadContext) -> int | None:
    """Return the time at the head of a line. Only in a file does a time of day count without its date."""
    if ":" not in text and "T" not in text:
        return read_time_ns(context, None, float(text))
    time_ns = _parse_iso(text, context) or parse_notation(text, context, needs_day=not context.is_file)
    return time_ns if time_ns is not None and 0 < time_ns < 2**63 else None


def read_times_ns(context: ReadContext, unit_ns: int | None, values: list[Any]) -> list[int | None]:
    """Return the result of :func:`read_time_ns` for each value. Times of one usual form are converted together."""
    if len(values) > 1 and (times_ns := _convert_together(context, unit_ns, values)) is not None:
        return times_ns
    return list(map(read_time_ns, repeat(context), repeat(unit_ns), values))


def _convert_together(context: ReadContext, unit_ns: int | None, values: list[Any]) -> list[Any] | None:
    """Return the times of texts with a zone, or of integers of one unit. Return None unless all are valid."""
    kinds = set(map(type, values))
    try:
        if kinds == {str} and not "".join(values).isdecimal():
            if len(values) < _ARRAY_VALUES_MIN:
                return _parse_iso_together(values)
            times = pa.array(values, pa.string()).cast(pa.timestamp("ns", "UTC")).to_numpy().view(np.int64)
            return times.tolist() if times.min() > 0 and min(map(len, values)) >= _SHORTEST_CHARS else None
        numbers = list(map(int, values)) if kinds in ({str}, {int}) else None
    except ValueError, OverflowError:
        return None
    if numbers is None:
        return None
    first_ns = read_time_ns(context, unit_ns, min(numbers))
    if first_ns is None:
        return None
    # If the smallest and the largest number have the same unit, then all have.
    first_unit_ns = first_ns // min(numbers)
    if read_time_ns(context, unit_ns, max(numbers)) != max(numbers) * first_unit_ns:
        return None
    return list(map(operator.mul, numbers, repeat(first_unit_ns)))


def _parse_iso_together(texts: list[str]) -> list[int] | None:
    """Return the times of ISO texts, or None unless all have a zone and are in range. Raises ValueError."""
    # A request has few forms like "0000-00-00T00:00:00.000Z", so only those are matched with the expression.
    forms = "\n".join(texts).encode().translate(_DIGITS_TO_ZERO).split(b"\n")
    nanosecond_digits = {}
    for form in set(forms):
        if len(form) > _TEXT_CHARS_MAX or (found := _ISO_TIME.fullmatch(form.decode())) is None:
            return None
        if found[1]:
            nanosecond_digits[form] = slice(*found.span(1))
    moments = list(map(datetime.fromisoformat, texts))
    if len(forms) > len(texts) or not all(map(operator.attrgetter("tzinfo"), moments)):
        return None
    times_ns = [(moment - _EPOCH) // _MICROSECOND * 1000 for moment in moments]
    if nanosecond_digits:  # A datetime has only microseconds.
        for index, digits in enumerate(map(nanosecond_digits.get, forms)):
            if digits is not None:
                times_ns[index] += int(texts[index][digits].ljust(3, "0"))
    return times_ns if min(times_ns) > 0 and max(times_ns) < 2**63 else None


def read_time_ns(context: ReadContext, unit_ns: int | None, value: Any) -> int | None:
    """Return a time in nanoseconds since 1970, or None if the value is no time between then and the year 2262.

    A text without a zone is in that of the context. Without ``unit_ns``, the size of a number tells its unit.
    """
    time_ns = None
    if type(value) is int:
        time_ns = _scale(value, unit_ns)
    elif type(value) is float:
        time_ns = _scale(Decimal(repr(value)), unit_ns)
    elif type(value) is str and len(value) <= _TEXT_CHARS_MAX:
        if value.isdecimal():
            time_ns = _scale(int(value), unit_ns)
        else:
            time_ns = _scale(Decimal(value), unit_ns) if _NUMBER.fullmatch(value) else _parse_text(value, context)
    return time_ns if time_ns is not None and 0 < time_ns < 2**63 else None


def _scale(number: int | Decimal, unit_ns: int | None) -> int | None:
    if unit_ns is not None:
        return int(number * unit_ns)
    return None if (unit := guess_unit(number)) is None else int(number * NANOS_PER_UNIT[unit])


def _parse_text(text: str, context: ReadContext) -> int | None:
    if ":" not in text:
        return None  # A date alone would put all records of a day at midnight.
    if time_ns := _parse_iso(text, context) or parse_notation(text, context, needs_day=True):
        return time_ns
    try:
        return parse_timestamp(_ZONE_NAME.sub("", text), keeps_zone=True, unit=MICROS) * 1000
    except ValueError, OverflowError, CrateError:
        return None


def _parse_iso(text: str, context: ReadContext) -> int | None:
    if (found := _ISO_TIME.fullmatch(text)) is None:
        return None
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    time_us = (moment - (_EPOCH if moment.tzinfo else _LOCAL_EPOCH)) // _MICROSECOND
    if moment.tzinfo is None and context.zone is not None:
        time_us = int(context.zone.from_local(time_us, MICROS))
    return time_us * 1000 + (int(found[1].ljust(3, "0")) if found[1] else 0)
