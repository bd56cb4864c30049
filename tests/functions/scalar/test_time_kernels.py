"""Compares the kernels of times and intervals with their row functions, on seeded random values and edge values."""

from __future__ import annotations

import itertools
import math
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest

from cratepy.functions.registry import declaration_of
from cratepy.types import intervals
from cratepy.types.canonical_strings import time_text
from cratepy.types.data_types import (
    DATE,
    DOUBLE,
    INTERVAL,
    NUMERIC,
    TEXT,
    TIME,
    TIMESTAMP,
    TIMESTAMP_MICROS,
    TIMESTAMPTZ,
    DataType,
    with_micros,
)
from cratepy.types.temporal import MICROS, days_from_civil
from cratepy.types.values import INTEGER_RANGES
from tests.functions.scalar.kernel_checks import check_call, check_cast

ROWS = 200
#: Each column begins with two extreme values, which a kernel may leave. It must compute all other rows.
EXTREME_ROWS = {0, 1}
FIELDS = ("century", "isoyear", "day_of_week", "year", "quarter", "month", "day", "hour", "minute", "second")


def draw_clock(chance: Random) -> int:
    step = chance.choice([1, 10**3, 10**4, 10**5, 10**6, MICROS.per_hour, MICROS.per_day])
    return chance.randrange(MICROS.per_day) // step * step


def draw_value(chance: Random, kind: DataType) -> Any:
    if kind == INTERVAL:
        months, days = (chance.choice([0, 0, 1, -1, 12, chance.randint(-400, 400)]) for _ in range(2))
        return intervals.pack(months, days, draw_clock(chance) * chance.choice([1, -1, 9]))
    if kind == TIME:
        return time_text(draw_clock(chance))
    if kind.is_numeric:
        return chance.randint(-3, 30) if kind.is_integer else round(chance.uniform(0, 61), chance.randrange(8))
    first = days_from_civil(chance.choice([1900, 1969, 1970, 2000, 2023, 2024]), chance.randint(1, 12), 1)
    midnight = (first + chance.choice([-3, -2, -1, 0, 1, 14])) * MICROS.per_day
    return (midnight + (kind != DATE) * draw_clock(chance)) // kind.unit.micros


def draw(chance: Random, kind: DataType) -> list[Any]:
    extremes = {
        INTERVAL: [intervals.pack(2**31 - 1, 1 - 2**31, 0), intervals.pack(0, 0, -intervals.TIME_MICROS_MAX)],
        TIME: ["24:00:00", "23:59:59.999999"],
        DATE: [sign * (2**31 - 1) * DATE.unit.per_day for sign in (1, -1)],
        DOUBLE: [math.nan, 1e300],
    }.get(kind) or INTEGER_RANGES[kind.kind]
    return [*extremes, None, *(draw_value(chance, kind) for _ in range(ROWS - 3))]


def count_left(name: str, arguments: list[Any], result: DataType) -> int:
    """Check a call of random columns and constant strings, and count the ordinary rows that its kernel leaves."""
    chance = Random(1)
    columns = [[one] * ROWS if isinstance(one, str) else draw(chance, one) for one in arguments]
    left = check_call(name, tuple(TEXT if isinstance(one, str) else one for one in arguments), result, columns)
    return sum(all(column[row] is not None for column in columns) for row in set(left) - EXTREME_ROWS)


@pytest.mark.parametrize(
    "name",
    [
        *("op_+", "op_-", "age", "_postgres_age", "_postgres_century", "make_time", "_postgres_precision"),
        *(f"_time_{name}" for name in ("op_+", "op_-", "extract_hour", "extract_second", "extract_epoch")),
        *(f"extract_{field}" for field in (*FIELDS, "millisecond", "microsecond")),
    ],
)
def test_a_function_leaves_only_extreme_rows(name: str) -> None:
    declaration, checked = declaration_of(name), 0
    for signature in declaration.signatures:
        declared = (*signature.parameters, signature.result)
        is_plain_sum = name.startswith("op_") and len(set(declared)) == 1
        has_timestamp = any(kind.is_timestamp for kind in signature.parameters)
        for *types, result in [declared, *[map(with_micros, declared)] * has_timestamp]:
            if not is_plain_sum and declaration.arrow(tuple(types), result):
                assert not count_left(name, types, result), signature
                checked += 1
    assert checked


@pytest.mark.parametrize("kind", [TIMESTAMPTZ, with_micros(TIMESTAMPTZ)], ids=["ms", "us"])
def test_one_extreme_timestamp_does_not_cost_the_batch(kind: DataType) -> None:
    zone = "Europe/Berlin"
    assert not count_left("date_trunc", ["month", kind], kind)
    assert not count_left("to_char", [kind, "YYYY-MM-DD HH24:MI:SS.US"], TEXT)
    assert not count_left("timezone", [zone, kind], kind)
    assert not count_left("date_add", [kind, INTERVAL, zone], kind)
    assert not count_left("_output", [kind, zone, "[]"], TEXT)
    for target in (TEXT, DATE, TIME):
        assert not count_left("_cast_in_zone", [kind, zone, "explicit"], target)
        assert set(check_cast(kind, target, draw(Random(1), kind))) <= EXTREME_ROWS


@pytest.mark.parametrize("kind", [TIMESTAMP, TIMESTAMP_MICROS], ids=["ms", "us"])
def test_timestamps_as_numbers(kind: DataType) -> None:
    chance = Random(1)
    for name in ("op_/", "op_%", *["op_*"] * kind.has_micros):
        columns = [draw(chance, kind), [-1, 0, *[1_500] * (ROWS - 2)]]
        assert set(check_call(name, (kind, kind), kind, columns)) <= EXTREME_ROWS
    plain = [
        round(chance.uniform(1, 2) * chance.choice([1, -1, 1e9, -1e9, 1e12]), chance.randrange(4)) for _ in range(ROWS)
    ]
    assert not check_cast(DOUBLE, kind, plain)
    near = [math.nextafter(number, chance.choice([0, math.inf])) + chance.choice([0, 5e-7]) for number in plain]
    check_cast(DOUBLE, kind, [*near, *draw(chance, DOUBLE)])
    assert not check_cast(NUMERIC, kind, list(map(str, near)))


def test_intervals_as_texts_and_seconds() -> None:
    assert not check_cast(INTERVAL, TEXT, draw(Random(1), INTERVAL))
    assert not count_left("_postgres_text", [INTERVAL], TEXT)
    assert not count_left("extract_epoch", [INTERVAL], DOUBLE)
    for kind in (INTERVAL, DOUBLE):
        assert not count_left("_output", [kind, "UTC", "[]"], TEXT)


def write_moments(form: str) -> list[str]:
    chance = Random(1)
    moments = (datetime(1970, 1, 1) + timedelta(microseconds=draw_value(chance, TIMESTAMP_MICROS)) for _ in range(ROWS))
    return [moment.strftime(form) for moment in moments]


def test_one_odd_text_does_not_cost_the_batch() -> None:
    odd = ["2023-02-29", "1900-02-29", "2024-04-31", "2024-01-01 25:00:00", "24:00", "1:05 PM", "12:60", "", None]
    for form in ("%F", "%F %R", "%FT%R+02", "%F %T.%f"):
        for target in (TIMESTAMPTZ, TIMESTAMP_MICROS, DATE):
            assert all(row < len(odd) for row in check_cast(TEXT, target, odd + write_moments(form)))
    for form in ("%R", "%T", "%T.%f"):
        assert all(row < len(odd) for row in check_cast(TEXT, TIME, odd + write_moments(form)))
    for form, template in {"%a, %d %b %y": "Dy, DD Mon YY", "%A %B %d %Y": "Day Month DD YYYY", "%y%m": "YYMM"}.items():
        texts = odd + write_moments(form)
        assert all(
            row < len(odd) for row in check_call("to_date", (TEXT, TEXT), DATE, [texts, [template] * len(texts)])
        )


def test_usual_texts_of_intervals_are_read() -> None:
    odd = ["", "1 fortnight", "1.5 days", "999999999 years", "999999999 hours", "P1D", "00:61:00"]
    units = ("year", "mons", "weeks", "day", "hours", "min", "secs", "milliseconds", "days 36:05:00.25")
    texts = [*odd, None, "99:00:01", *(f"{count} {unit}" for count in (0, -1, 36, -100_000) for unit in units)]
    columns = [texts, ["UTC"] * len(texts), ["explicit"] * len(texts)]
    assert max(check_cast(TEXT, INTERVAL, texts) + check_call("_cast_in_zone", (TEXT,) * 3, INTERVAL, columns)) < len(
        odd
    )


@pytest.mark.parametrize("name", ["nullif", "greatest", "least"])
def test_intervals_are_chosen_by_their_lengths(name: str) -> None:
    values = [[1, 0, 0], [0, 30, 0], [0, 29, 86_400_000], [1, 0, 0, 1], [1, 0, 0, -1], *draw(Random(1), INTERVAL)[:12]]
    pairs = list(zip(*itertools.product(values, repeat=2), strict=True))
    assert not check_call(name, (INTERVAL, INTERVAL), INTERVAL, pairs)
