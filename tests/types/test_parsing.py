"""Parsing of strings into values, including agreement between the fast and general timestamp parsers."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cratepy.functions.exact_values import ValueChanged, keep_value
from cratepy.functions.stored_keys import read_stored_value
from cratepy.types.casts import convert
from cratepy.types.data_types import TEXT, TIMESTAMPTZ
from cratepy.types.parsing import (
    Unparsable,
    parse_general_timestamp,
    parse_interval,
    parse_iso_timestamp,
    parse_point,
    parse_timestamp,
)
from tests import effort
from tests.types.samples import LOOK_ALIKES, WRITTEN


@settings(max_examples=effort.choose(short=500, long=1000), deadline=None)
@given(st.one_of(LOOK_ALIKES, WRITTEN), st.booleans())
def test_the_fast_timestamp_parser_agrees_with_the_general_one(text: str, keeps_zone: bool) -> None:
    try:
        expected = parse_general_timestamp(text, keeps_zone=keeps_zone)
    except Unparsable:
        assert parse_iso_timestamp(text, keeps_zone=keeps_zone) is None
        return
    assert parse_timestamp(text, keeps_zone=keeps_zone) == expected
    assert parse_iso_timestamp(text, keeps_zone=keeps_zone) in (None, expected)


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("1970-01-01", 0),
        ("1970-01-01T00:00:00.001999Z", 1),
        ("1969-12-31 23:59:59.9999", -1),
        ("1970-01-01 01:00:00+01:00", 0),
        ("1970-01-01 00:00:00-18:00", 18 * 3_600_000),
    ],
)
def test_common_iso_timestamps_take_the_fast_path(text: str, ms: int) -> None:
    assert parse_iso_timestamp(text, keeps_zone=True) == ms
    assert parse_iso_timestamp("1970-01-01 00:00:00+18:01", keeps_zone=True) is None


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("24 months 2 days 123456789 microseconds", [24, 2, 123_456, 789]),
        ("1 decade 2 centuries", [2_520, 0, 0]),
        ("@ 1 year 2 mons", [14, 0, 0]),
        ("@ 1 year -3 days 4 hours ago", [-12, 3, -4 * 3_600_000]),
        ("1 day ago", [0, -1, 0]),
    ],
)
def test_intervals_are_read_in_all_of_postgresqls_styles(text: str, value: list[int]) -> None:
    """``ago`` negates the interval. CrateDB 6.4.3 ignores it."""
    assert parse_interval(text) == value


@pytest.mark.parametrize("text", ["", "@", "ago", "@ ago", "1 fortnight"])
def test_an_invalid_interval_is_rejected(text: str) -> None:
    with pytest.raises(Unparsable):
        parse_interval(text)


def test_points_are_parsed_from_wkt_json_and_pairs() -> None:
    for text in ("POINT (1 2)", "[1, 2]", "(1,2)", " ( 1 , 2.0 ) "):
        assert parse_point(text) == [1.0, 2.0]
    for text in ("(1)", "(1,2,3)", "(x,y)", "1,2", "(181,0)"):
        with pytest.raises(Unparsable):
            parse_point(text)


def test_an_inferred_or_stored_time_takes_only_iso_8601():
    assert convert("Feb 3 2022", TEXT, TIMESTAMPTZ) == read_stored_value("2022-02-03", TIMESTAMPTZ)
    assert read_stored_value("Feb 3 2022", TIMESTAMPTZ) is None
    with pytest.raises(ValueChanged):
        keep_value("Feb 3 2022", TIMESTAMPTZ)
