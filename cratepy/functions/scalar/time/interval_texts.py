"""Converts between arrays of intervals and arrays of their texts.

An interval has three fields: months, days and microseconds. ``2 days 01:30:00`` is read as an *amount* of 2, a *unit*
whose size is (0, 1, 0), and a *clock* that adds microseconds. To write intervals, each piece of the text becomes a
column, which is empty where its amount is zero, and Arrow joins the columns.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, to_mask, to_numbers
from cratepy.functions.scalar.time.datetime_kernels import build_intervals, interval_fields
from cratepy.functions.scalar.time.fields import divide, remainder
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.clock_arrays import format_clocks, read_clocks
from cratepy.types.parsing import parse_interval_fields
from cratepy.types.temporal import MICROS

_UNITS: Final = ("year", "month", "mon", "week", "day", "hour", "minute", "min", "second", "sec", "millisecond")
_AMOUNT: Final = rf"-?\d{{1,9}} (?:{'|'.join(_UNITS)})s?"
_CLOCK: Final = r"\d\d:[0-5]\d:[0-5]\d(?:\.\d{1,6})?"


def parse_intervals(texts: pa.Array, *, keeps_hours: bool = False) -> pa.Array:
    """Read intervals of the forms ``90 minutes``, ``01:30:00`` and ``2 days 01:30:00``. Any other text gives NULL.

    The caller has to parse those texts one by one. Unless ``keeps_hours`` is set, each 24 hours become a day.
    """
    texts = as_large_string(texts)
    is_usual = to_mask(pc.match_substring_regex(texts, rf"\A(?:{_AMOUNT}|(?:-?\d{{1,9}} days? )?{_CLOCK})\z"))
    # Unusual texts are replaced by a harmless one here, and become NULL at the end.
    lists = pc.split_pattern(pc.if_else(is_usual, texts, "00:00:00"), " ")
    words, offsets = lists.values, to_numbers(lists.offsets)
    # One word is a clock, two are an amount and a unit, and three are all of these.
    starts, counts = offsets[:-1], np.diff(offsets)
    # A masked index gives NULL, which counts as 0. So a lone clock gets the amount "0 days".
    amounts = to_numbers(words.take(pa.array(starts, mask=counts == 1)).cast(pa.int64()))
    units = words.take(pa.array(starts + 1, mask=counts == 1)).fill_null("day").dictionary_encode()
    # Each distinct unit is parsed once, into its months, days and microseconds.
    sizes = np.array([intervals.unpack(parse_interval_fields(f"1 {unit}")) for unit in units.dictionary.to_pylist()])
    months, days, micros = sizes[to_numbers(units.indices)].T * amounts
    micros += read_clocks(words.take(pa.array(offsets[1:] - 1, mask=counts == 2)))
    carried = 0 if keeps_hours else divide(micros, MICROS.per_day)
    found = build_intervals(months, days + carried, micros - carried * MICROS.per_day, None)
    return pc.if_else(is_usual & ~found.needs_fallback, found.values, None)


def format_intervals(array: pa.Array, *, is_postgres: bool = False) -> pa.Array:
    """Write intervals as texts such as ``1 year 2 mons 03:00:00``, in CrateDB's style or in PostgreSQL's.

    The results are those of ``interval_text`` or ``postgres_interval_text``, which write a single value.
    """
    months, days, micros = interval_fields(array)
    parts: list[pa.Array] = []
    follows_negative: Any = np.zeros(len(array), bool)
    for amounts, unit in ((divide(months, 12), "year"), (remainder(months, 12), "mon"), (days, "day")):
        if amounts.any():
            # A positive field after a negative one needs its sign, as in "-1 days +02:00:00".
            signs = _choose(["", "+"], follows_negative & (amounts > 0))
            unit_forms = (amounts != 0) * (1 + (amounts != 1))  # This is 0 for none, 1 for one, and 2 for the plural.
            units = _choose(["", f" {unit} ", f" {unit}s "], unit_forms)
            parts += signs, pa.array(amounts, mask=amounts == 0).cast(pa.string()), units
            follows_negative = np.where(amounts != 0, amounts < 0, follows_negative)
    # The clock gets "-" if it is negative, and "+" if it is positive and follows a negative field.
    parts.append(_choose(["", "+", "-"], (follows_negative & (micros > 0)) + 2 * (micros < 0)))
    # PostgreSQL leaves out a clock of zero, unless the whole interval is zero.
    has_clock = (micros != 0) | ((months == 0) & (days == 0)) if is_postgres else None
    parts.append(format_clocks(np.abs(micros), has_clock))
    if not is_postgres:  # A fraction has at least three digits.
        # The clock has no trailing zeros, so .5 needs two more and .25 needs one. A whole second has no fraction.
        zeros = sum(micros % step == 0 for step in (10_000, 100_000)) * (micros % MICROS.per_second != 0)
        parts.append(_choose(["", "0", "00"], zeros))
    texts = pc.ascii_rtrim(pc.binary_join_element_wise(*parts, "", null_handling="replace"), " ")
    return pc.if_else(array.is_valid(), texts, None) if array.null_count else texts


def _choose(texts: list[str], indexes: Any) -> pa.Array:
    """Return, for each row, the text at its index. False and True count as 0 and 1."""
    return pa.array(texts).take(indexes.astype(np.int8))
