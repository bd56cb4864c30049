"""Tests the formats of parameters against "HTTP API" in Prometheus' documentation."""

from urllib.parse import urlencode

import pytest

from cratepy.errors import BadRequest
from cratepy.protocols.promql.parameters import MILLISECONDS_MAX, Parameters, unescape_name
from tests.named_limits import limits


def given(**values):
    return Parameters(urlencode(values))


@pytest.mark.parametrize(
    ("text", "time_ms"),
    [
        ("1435781451.781", 1_435_781_451_781),
        ("1.0005e1", 10_005),
        ("0.0016", 2),
        ("-1.5", -1500),
        ("1e300", MILLISECONDS_MAX),
        ("2015-07-01T20:10:51.781Z", 1_435_781_451_781),
        ("2015-07-01T22:10:51.781999999+02:00", 1_435_781_451_781),
        ("0001-01-01T00:00:00+01:00", -62_135_600_400_000),
        ("-292273086-05-16T16:47:06Z", -MILLISECONDS_MAX),
        ("292277025-08-18T07:12:54.999999999Z", MILLISECONDS_MAX),
    ],
)
def test_a_time_is_seconds_or_rfc_3339(text, time_ms):
    assert given(time=text).time_ms("time") == time_ms


@pytest.mark.parametrize(
    "text",
    ["", "now", "NaN", "inf", "1e999", "1_0", " 1", "٣", "2015-07-01", "2015-07-01T20:10:51", "2015-13-01T20:10:51Z"],
)
def test_any_other_time_is_refused(text):
    with pytest.raises(BadRequest, match=r'invalid parameter "time": cannot parse ".*" to a valid timestamp'):
        given(time=text).time_ms("time")


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [
        ("15", 15_000),
        ("0.25", 250),
        ("5m", 300_000),
        ("5ms", 5),
        ("1h30m", 5_400_000),
        ("1y1w1d1s", 373 * 86_400_000 + 1000),
    ],
)
def test_a_duration_is_seconds_or_units_in_descending_order(text, duration_ms):
    assert given(step=text).duration_ms("step") == duration_ms


@pytest.mark.parametrize("text", ["", "m", "1.5m", "30m1h", "-5m", "5 m", "1e30", "9" * 18 + "y", "9" * 5000 + "s"])
def test_any_other_duration_is_refused(text):
    with pytest.raises(BadRequest, match="to a valid duration"):
        given(step=text).duration_ms("step")


def test_a_range_has_at_most_11000_steps_after_its_first():
    assert given(start=0, end=11_000.999, step=1).steps_ms() == (0, 11_000_999, 1000)
    for values, message in [
        ((0, 11_001, 1), "11,000 points"),
        ((1, 0, 1), "before start"),
        ((0, 1, 0.0001), "zero or"),
    ]:
        with pytest.raises(BadRequest, match=message):
            given(**dict(zip(("start", "end", "step"), values, strict=True))).steps_ms()


def test_the_form_comes_before_the_query():
    parameters = Parameters("a=1&match[]=x&b=%C3%BC+%2B", "a=2&match%5B%5D=ü".encode())
    assert (parameters.text("a"), parameters.text("b"), parameters.list_values("match[]")) == ("2", "ü +", ["ü", "x"])


@pytest.mark.parametrize("form", [b"a=%FF", b"a=\xff", b"a=1&" * limits.PROMQL_API_PARAMETERS_MAX])
def test_a_form_that_is_not_utf_8_or_too_long_is_refused(form):
    with pytest.raises(BadRequest):
        Parameters("", form)


def test_an_escaped_name_is_decoded_and_a_malformed_one_is_kept():
    assert unescape_name("U__http_2e_status__code_1F600_") == "http.status_code😀"
    for name in ("a__b", "a_2e_b", "U__a_b", "U__a_zz_", "U___d800_", "U___110000_"):
        assert unescape_name(name) == name
