"""Tests the conversion of strings in files: unambiguous values are read, and ambiguous ones name the option that
decides.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from cratepy.errors import CrateError
from cratepy.execution.column_values import column_of_raw_values
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, DATE, DOUBLE, INTEGER, TIMESTAMPTZ, DataType
from tests.execution.writes.fakes import ID, column, table


def block(values: list[Any], data_type: DataType, **options: Any) -> ParsedBlock:
    parsed = ParsedBlock(len(values), ("v",), [list(values)], lambda row: row)
    convert_strings(parsed, make_layout(table((ID, column(2, "v", data_type)))), CopyOptions(**options))
    return parsed


def read(texts: list[Any], data_type: DataType, **options: Any) -> tuple[list[Any], dict[int, CrateError]]:
    """Convert a column of strings, and return its SQL values and the errors of its rows."""
    parsed = block(texts, data_type, **options)
    values = parsed.columns[0]
    if not isinstance(values, list):
        values = from_arrow(values, data_type)
    return values, parsed.errors


def ms(iso: str) -> int:
    return int(datetime.fromisoformat(iso + ("" if "+" in iso else "+00:00")).timestamp() * 1_000)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2012/01/31", "2012-01-31"),
        ("2012.1.31", "2012-01-31"),
        (" 2012-01-31 ", "2012-01-31"),
        ("20120131", "2012-01-31"),
        ("20120131235958", "2012-01-31T23:59:58"),
        ("20120131T100000Z", "2012-01-31T10:00:00"),
        ("2012-01-31T10", "2012-01-31T10:00:00"),
        ("2012-W01-1", "2012-01-02"),
        ("2012-01-31 10:00:00,5", "2012-01-31T10:00:00.500"),
        ("2012/01/31 12:05 am", "2012-01-31T00:05:00"),
        ("2012/01/31 3:04 PM", "2012-01-31T15:04:00"),
        ("31-Jan-2012", "2012-01-31"),
        ("January 31, 2012", "2012-01-31"),
        ("Tue, 31 Jan 2012 10:00:00 GMT", "2012-01-31T10:00:00"),
        ("2012/01/31 10:00 +0200", "2012-01-31T08:00:00"),
    ],
)
def test_unambiguous_dates_are_read(text: str, expected: str) -> None:
    assert read([text, None], TIMESTAMPTZ) == ([ms(expected), None], {})
    assert read([text], DATE)[0] == [ms(expected) // 86_400_000 * 86_400_000]


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("31.12.2024", "it has the day first; say date_order = 'dmy'"),
        ("12/31/2024", "it has the month first; say date_order = 'mdy'"),
        ("01/02/24", "its year has two digits; say date_order = 'dmy', 'mdy' or 'ymd'"),
        ("01022024", "it has the day first or the month first; say date_order = 'dmy' or 'mdy'"),
        ("", "it is empty; say empty_string_as_null = true"),
    ],
)
def test_ambiguous_dates_name_the_option_that_reads_them(text: str, hint: str) -> None:
    values, errors = read([text], TIMESTAMPTZ)
    assert values == [None]
    assert errors[0].message == f"Cannot cast value `{text}` to type `timestamp with time zone`: {hint}"


def test_the_date_order_option_is_obeyed() -> None:
    texts = ["01/02/2024", "3.4.69 1:00 pm", "3.4.70", "01022024", "2024-02-01"]
    dmy = ["2024-02-01", "2069-04-03T13:00:00", "1970-04-03", "2024-02-01", "2024-02-01"]
    mdy = ["2024-01-02", "2069-03-04T13:00:00", "1970-03-04", "2024-01-02", "2024-02-01"]
    assert read(texts, TIMESTAMPTZ, date_order="dmy") == ([ms(day) for day in dmy], {})
    assert read(texts, TIMESTAMPTZ, date_order="mdy") == ([ms(day) for day in mdy], {})
    assert read(["24/02/01"], TIMESTAMPTZ, date_order="ymd") == ([ms("2024-02-01")], {})


def test_digit_strings_are_dates_if_all_can_be_and_otherwise_milliseconds() -> None:
    assert read(["20240131", "20240201"], TIMESTAMPTZ)[0] == [ms("2024-01-31"), ms("2024-02-01")]
    assert read(["20240131", "1706659200000"], TIMESTAMPTZ)[0] == [20240131, 1706659200000]
    # A placeholder date must not cause the other dates to be read as milliseconds.
    values, errors = read(["20240131", "99999999", "00000000"], TIMESTAMPTZ)
    assert values == [ms("2024-01-31"), None, None]
    assert list(errors) == [1, 2]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1.0", 1), ("-7.", -7), (" 8 ", 8), ("1 234", 1234), ("1\u202f234\u202f567", 1234567), ("1'000", 1000),
        ("1,234,567", 1234567), ("\u22125", -5), ("+5", 5), ("007", 7), ("(1,234,567)", -1234567), ("3-", -3),
        ("\uff11\uff12", 12),
    ],
)  # fmt: skip
def test_integers_are_read_in_all_their_notations(text: str, value: int) -> None:
    for data_type in (INTEGER, BIGINT, DOUBLE):
        assert read([text], data_type) == ([value], {})


def test_a_lone_comma_needs_the_decimal_separator_option() -> None:
    values, errors = read(["3,50", "1,234", "1.200", "1,234.5", "7"], DOUBLE)
    assert values == [None, None, None, 1234.5, 7]
    assert [errors[row].message.partition(": ")[2] for row in (0, 1, 2)] == [
        "it has a decimal comma; say decimal_separator = ','",
        "it has a decimal comma or groups of thousands; say decimal_separator = ',' or '.'",
        "it has a decimal comma or groups of thousands; say decimal_separator = ',' or '.'",
    ]
    assert read(["3,50", "1,234", "1.200", "1.234,5"], DOUBLE, decimal_separator=",")[0] == [3.5, 1.234, 1200, 1234.5]
    assert read(["1.200", "7"], DOUBLE, decimal_separator=",")[0] == [1200, 7]
    assert read(["3.50", "1,234", "1.200"], DOUBLE, decimal_separator=".")[0] == [3.5, 1234, 1.2]
    assert read(["1.200", "1.5"], DOUBLE)[0] == [1.2, 1.5]
    assert 0 in read(["1.5"], INTEGER)[1]


def test_booleans_accept_the_spellings_of_postgresql() -> None:
    values, errors = read(["yes", "N", "TRUE", "0", "maybe", None], BOOLEAN)
    assert values == [True, False, True, False, None, None]
    assert list(errors) == [4]


@pytest.mark.parametrize("values", [["45322", None], [45322, 45323], ["1706695200"], [2024]])
def test_numbers_that_look_like_days_seconds_or_years_cause_a_warning(values: list[Any]) -> None:
    """Casts read numbers as milliseconds, but few files have only timestamps in January 1970."""
    parsed = block(values, TIMESTAMPTZ)
    assert parsed.warnings == {
        "v": f"the times of column v are numbers like {values[0]}, read as milliseconds since 1970: all in January 1970"
    }
    # Beside later times, only a number that would be a recent time in seconds is suspicious.
    mixed = block([*values, 1_706_695_200_000], TIMESTAMPTZ).warnings
    assert mixed == ({"v": parsed.warnings["v"].replace("all in", "some in")} if values == ["1706695200"] else {})
    assert block(["1970-01-02"], TIMESTAMPTZ).warnings == {}
    assert block(values, BIGINT).warnings == {}


def test_vectors_are_read_from_json_arrays() -> None:
    vector = DataType("float_vector", length=2)
    errors: dict[int, CrateError] = {}
    stored = column_of_raw_values(read(["[1.5, 2]", None, "x", "{3,4}"], vector)[0], vector, errors)
    assert stored.to_pylist() == [[1.5, 2.0], None, None, [3.0, 4.0]]
    assert list(errors) == [2]
