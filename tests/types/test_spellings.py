"""A cast from text and a text parameter accept the same spellings of a value, and give the same value."""

from __future__ import annotations

import math
from typing import Any

import pytest

from cratepy.errors import ConversionError, ValueConversionError
from cratepy.protocols.postgres.parameters import column_decoder, parameter_decoder
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BOOLEAN,
    DATE,
    DOUBLE,
    GEO_POINT,
    INTEGER,
    INTERVAL,
    REAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    TIMETZ,
    UUID,
    DataType,
    array_of,
)

HOUR = 3_600_000
DAY = 24 * HOUR
#: 2024-01-02 and 2024-01-02 03:04:05.
MIDNIGHT = 1_704_153_600_000
MOMENT = 1_704_164_645_000

VALID: dict[DataType, dict[str, Any]] = {
    TIMESTAMPTZ: {
        "2024-01-02": MIDNIGHT,
        "2024-1-2": MIDNIGHT,
        "2024-01-02 AD": MIDNIGHT,
        "2024-01-02T03": MIDNIGHT + 3 * HOUR,
        "2024-01-02 3:04": MOMENT - 5000,
        "2024-01-02T03:04:05Z": MOMENT,
        "2024-01-02 03:04:05 UTC": MOMENT,
        " 2024-01-02  03:04:05 ": MOMENT,
        "2024-01-02 03:04:05,25": MOMENT + 250,
        "2024-01-02 03:04:05.123999999999": MOMENT + 123,
        "2024-01-02 05:04:05+02": MOMENT,
        "2024-01-02 08:34:05 +530": MOMENT,
        "2024-01-02 08:34:20+5:30:15": MOMENT,
        "2024-01-01 24:00:00": MIDNIGHT,
        "2024-01-01 23:59:60": MIDNIGHT,
        "10000-01-01": 253_402_300_800_000,
        "0001-12-31 00:00:00+00 BC": -62_135_596_800_000 - DAY,
        "+0000-12-31": -62_135_596_800_000 - DAY,
        "-5": -5,
    },
    TIMESTAMP: {"2024-01-02 03:04:05+02": MOMENT, "2024-01-02 03:04:05 UTC": MOMENT},
    DATE: {"2024-01-02 +01": MIDNIGHT, "2024-01-02 03:04:05 UTC": MIDNIGHT},
    TIMETZ: {
        "1:02": [3_720_000_000, 0],
        "010203.5+01": [3_723_500_000, 3600],
        "24:00:00-01:00:30": [86_400_000_000, -3630],
    },
    INTERVAL: {
        "1-2": [14, 0, 0],
        "-1-2 3 4:05:06": [-14, 3, 4 * HOUR + 306_000],
        "1 year 2 mons -3 days +04:00:00.5": [14, -3, 4 * HOUR + 500],
        "@ 1 DAY 2 hrs AGO": [0, -1, -2 * HOUR],
        "1h30m": [0, 0, HOUR + HOUR // 2],
        " 2 centuries ": [2400, 0, 0],
        "1.5 days": [0, 1, 12 * HOUR],
        "-1.5 months": [-1, -15, 0],
        "1400 us": [0, 0, 1, 400],
        "1e3": [0, 0, 1_000_000],
        "1 day 5": [0, 1, 5000],
        "-0:30": [0, 0, -HOUR // 2],
        "P1Y2M1W3DT4H0.25S": [14, 10, 4 * HOUR + 250],
        "-P1DT": [0, -1, 0],
    },
    INTEGER: {" 7 ": 7, "+007": 7},
    DOUBLE: {"+Inf": math.inf, "INFINITY": math.inf, "-inf": -math.inf, " .5 ": 0.5},
    UUID: dict.fromkeys(("0" * 31 + "A", "{" + "0000-" * 7 + "000a}"), "00000000-0000-0000-0000-00000000000a"),
    BOOLEAN: {" no ": False, "TRUE": True, "ye": True, "on": True, "fal": False, "of": False, "0": False},
    GEO_POINT: {text: [1.0, 2.5] for text in ("POINT (1 2.5)", "point(1 2.5)", "(1, 2.5)", "[1, 2.5]", "1 2.5")},
    array_of(TEXT): {'{a b, "c,\\"" ,NULL,"NULL",\\ }': ["a b", 'c,"', None, "NULL", " "], "[0:0]={a}": ["a"]},
    array_of(array_of(INTEGER)): {"{{1,2},NULL,{}}": [[1, 2], None, []], "[[1]]": [[1]]},
}
INVALID: dict[DataType, list[str]] = {
    TIMESTAMPTZ: ["", "2023-02-29", "2024-13-01", "2024-01-02 25:00", "2024-01-02 03:60", "2024-01-02 x", "9" * 20],
    TIMETZ: ["", "25:00", "10:61"],
    INTERVAL: ["", "P", "PT", "ago", "2024-01-02", "1 2", "1 fortnight", "1:234", "1e999999999 s", "1e" + "9" * 30],
    INTEGER: ["", "0x1F", "1.0", str(2**31)],
    DOUBLE: ["", "1e400", "infinit", "+-inf"],
    REAL: ["1e39"],
    UUID: ["0" * 31, "0" * 33, "g" * 32],
    BOOLEAN: ["", "o", "maybe"],
    GEO_POINT: ["", "(1)", "POINT (1 2 3)", "POINT (1 2", "[1]", "[true, 1]"],
    array_of(INTEGER): ["{1,2", "{1,,2}", "{1}}", "{{1}}"],
}


def read_parameter(text: str, data_type: DataType) -> Any:
    return parameter_decoder(data_type, 0, is_binary=False)(text.encode())


@pytest.mark.parametrize(("data_type", "text"), [(one, text) for one, texts in VALID.items() for text in texts])
def test_a_spelling_gives_the_same_value_as_a_cast_and_as_a_parameter(data_type: DataType, text: str) -> None:
    value = VALID[data_type][text]
    assert convert(text, TEXT, data_type) == value
    assert read_parameter(text, data_type) == value
    assert column_decoder(data_type, 0, is_binary=False)([text.encode()] * 60) == [value] * 60


@pytest.mark.parametrize(("data_type", "text"), [(one, text) for one, texts in INVALID.items() for text in texts])
def test_an_invalid_spelling_is_refused_both_ways(data_type: DataType, text: str) -> None:
    with pytest.raises(ValueConversionError):
        convert(text, TEXT, data_type)
    with pytest.raises(ConversionError):
        read_parameter(text, data_type)


@pytest.mark.parametrize(
    ("data_type", "text", "value"),
    [
        (DATE, "01-01-01", -62_135_596_800_000),
        (TIMESTAMPTZ, "2024-01-01 24:30", MIDNIGHT + HOUR // 2),
        (TIMESTAMPTZ, "2024-01-03 00:00+24", MIDNIGHT),
        (array_of(TEXT), '{a"b}', ['a"b']),
    ],
)
def test_a_probable_mistake_is_accepted_only_as_a_parameter(data_type: DataType, text: str, value: Any) -> None:
    assert read_parameter(text, data_type) == value
    with pytest.raises(ValueConversionError):
        convert(text, TEXT, data_type)


def test_a_cast_carries_hours_into_days_while_a_parameter_keeps_them() -> None:
    assert convert("-1700.6 us", TEXT, INTERVAL) == read_parameter("-1700.6 us", INTERVAL) == [0, 0, -1, -701]
    assert convert("36 hours", TEXT, INTERVAL) == [0, 1, 12 * HOUR]
    assert read_parameter("36 hours", INTERVAL) == [0, 0, 36 * HOUR]
