"""The functions of instant vectors follow Prometheus 3 in their corners."""

from __future__ import annotations

import calendar
import datetime
import json
import math
import random

import pytest

from cratepy.errors import PromqlEvaluationError, UnsupportedFeature
from cratepy.functions.promql import instant, labels
from cratepy.functions.promql.series import Context, Steps
from tests.functions.promql.evaluator import STALE, Series, ask, at
from tests.named_limits import limits

NAN, INF = math.nan, math.inf


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("round(vector(-2.5))", -2),
        ("round(vector(0.26), 0.1)", 0.3),
        ("1 / sgn(vector(-0))", -INF),
        ("sgn(vector(NaN))", NAN),
        ("clamp(vector(1), NaN, 2)", NAN),
        ("clamp_max(vector(NaN), -Inf)", -INF),
        ("ln(vector(-1))", NAN),
        ("log10(vector(0))", -INF),
        ("scalar(vector(1) > 2)", NAN),
        ("timestamp(vector(1))", 61.5),
        ("minute()", 1),
        ("absent(clamp(vector(1), 3, 2))", 1),
    ],
)
def test_special_values(query: str, wanted: float) -> None:
    assert at(query, [], 61_500) == pytest.approx({"": wanted}, nan_ok=True, rel=0, abs=0)


def test_dates_agree_with_python() -> None:
    chance = random.Random(0)
    seconds = [0, -1, 951_782_400, 4_107_542_399, *(chance.randrange(-(10**10), 10**11) for _ in range(50))]
    data: list[Series] = [({"n": str(value)}, {0: value + math.copysign(0.9, value)}) for value in seconds]
    moments = {f"n={value}": datetime.datetime.fromtimestamp(value, datetime.UTC) for value in seconds}
    for name, read in {
        "year": lambda moment: moment.year,
        "month": lambda moment: moment.month,
        "day_of_month": lambda moment: moment.day,
        "day_of_week": lambda moment: moment.isoweekday() % 7,
        "day_of_year": lambda moment: moment.timetuple().tm_yday,
        "days_in_month": lambda moment: calendar.monthrange(moment.year, moment.month)[1],
        "hour": lambda moment: moment.hour,
        "minute": lambda moment: moment.minute,
    }.items():
        assert at(f'{name}({{n!=""}})', data) == {key: read(moment) for key, moment in moments.items()}


def test_sorting_puts_nan_last_and_breaks_ties_by_labels() -> None:
    data: list[Series] = [({"n": str(n)}, {0: value}) for n, value in enumerate((2, NAN, -INF, 0.0, -0.0, -3))]
    assert list(at('sort({n!=""})', data)) == [f"n={n}" for n in (2, 5, 3, 4, 0, 1)]
    assert list(at('sort_desc({n!=""})', data)) == [f"n={n}" for n in (0, 3, 4, 5, 2, 1)]


def test_label_sets_are_ordered_and_grouped_by_their_pairs() -> None:
    sets = [{"b": "1"}, {"a": "1", "c": "1"}, {}, {"a": "1"}, {"a": "10"}, {"a": "1", "b": "2"}, {"c": "1"}, {"a": "1"}]
    assert [sets[row] for row in labels.order(labels.from_dicts(sets))] == sorted(sets, key=lambda one: [*one.items()])
    full = [{"a": first, "b": second} for first in ("xy", "x", "x!", "é") for second in ("z", "y", "yy")]
    assert [full[row] for row in labels.order(labels.from_dicts(full))] == sorted(full, key=lambda one: [*one.items()])
    assert [part.tolist() for part in labels.group(labels.from_dicts(sets))] == [[*range(7), 3], [*range(7)]]


@pytest.mark.parametrize(
    ("value", "pattern", "replacement", "wanted"),
    [
        ("db:5432", "(.*):(.*)", "$2 of ${1}x $1x", "5432 of dbx "),
        ("db:5432", "db", "no", "old"),
        ("ab", "a|ab", "$0", "ab"),
        ("a\nb", "a(.)b", "<$1>", "<\n>"),
        ("ab", "(?P<x>a)(?<y>b)(c)?", "$y$x$3$4$01", "ba"),
        ("b", "(?P<x>a)|(?P<x>b)", "$x", "b"),
        ("(a)", r"\((a)[)(]", "$1", "a"),
        ("](", r"[](]+()\Q\E", "$$1 $ ${1 $-", "$1 $ ${1 $-"),
        ("(É)", r"(?i)\Q(\E([[:digit:](é])\)", "$1", "É"),
        ("abcdefghijk", "(.)" * 11, "$11${1}1", "ka1"),
        ("", "", "new", "new"),
        ("a", "a", "", None),
    ],
)
def test_label_replace_follows_go(value: str, pattern: str, replacement: str, wanted: str | None) -> None:
    data: list[Series] = [({"__name__": "m", "from": value, "to": "old"}, {0: 1})]
    query = f'label_replace(m, "to", {json.dumps(replacement)}, "from", {json.dumps(pattern)})'
    (found,) = ask(query, data, Steps(0, 1, 1))
    assert dict(found).get("to") == wanted


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ('label_replace(none, "a", "", "b", "(")', "invalid regular expression"),
        ('label_replace(m, "a", "", "b", "(?=a)")', "invalid regular expression"),
        (r'label_replace(m, "a", "", "b", "\\C")', "invalid regular expression"),
        ('label_replace(m, "", "", "b", "")', "invalid destination label"),
        ('label_join(m, "a", "", "")', "invalid source label"),
        ('label_join(m, "n", "")', "same labelset"),
        ('label_join(m, "a", "' + "-" * 600 + '", "n", "n")', "the limit is 1000"),
    ],
)
def test_bad_label_functions_are_refused(query: str, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROMQL_LABEL_BYTES_MAX", 1000)
    with pytest.raises(PromqlEvaluationError, match=message):
        at(query, [({"__name__": "m", "n": n}, {0: 1}) for n in "12"])


def _buckets(counts: dict[str, float | str]) -> list[Series]:
    return [({"__name__": "h", "le": bound}, {0: count}) for bound, count in counts.items()]


_PLAIN = {"1": 10, "2": 30, "4": 30, "8": 38, "+Inf": 40}


@pytest.mark.parametrize(
    ("call", "counts", "wanted"),
    [
        ("quantile(0.125", _PLAIN, 0.5),
        ("quantile(0.75", _PLAIN, 2),
        ("quantile(0.85", _PLAIN, 6),
        ("quantile(0.99", _PLAIN, 8),
        ("quantile(-1", _PLAIN, -INF),
        ("quantile(NaN", _PLAIN, NAN),
        ("quantile(0.5", _PLAIN | {"2": STALE}, 2.5),
        ("quantile(0.5", _PLAIN | {"+Inf": STALE}, NAN),
        ("quantile(0.5", {"1": 5, "1.0": STALE, "1e0": 5, "2": 30, "inf": 40}, 1.5),
        ("quantile(0.1", {"-2": 5, "1": 8, "+Inf": 8}, -2),
        ("quantile(0.5", {"+Inf": 8}, NAN),
        ("quantile(0.5", {"1": 0, "+Inf": 0}, NAN),
        ("quantile(0.75", {"1": 4, "2": 2, "3": 8, "+Inf": 7}, 2.5),
        ("quantile(1", {"1": 4, "2": 4 + 1e-13, "+Inf": 4 + 2e-13}, 1),
        ("fraction(0.5, 6", _PLAIN, 29 / 40),
        ("fraction(-Inf, Inf", _PLAIN, 1),
        ("fraction(8, 100", _PLAIN, 0),
        ("fraction(100, Inf", _PLAIN, 2 / 40),
        ("fraction(-5, 0", _PLAIN, 0),
        ("fraction(3, 1", _PLAIN, 0),
        ("fraction(NaN, 1", _PLAIN, NAN),
        ("fraction(-Inf, -9", {"-2": 5, "+Inf": 10}, 0.5),
        ("fraction(0, 1", {"1": 5}, NAN),
    ],
)
def test_classic_histograms(call: str, counts: dict[str, float | str], wanted: float) -> None:
    assert at(f"histogram_{call}, h)", _buckets(counts)) == pytest.approx({"": wanted}, nan_ok=True)


def test_doubtful_histograms_are_annotated() -> None:
    context = Context()
    at("histogram_quantile(0.5, h) + histogram_quantile(7, h)", _buckets({"1": 4, "1_0": 1, "+Inf": 3}), 0, context)
    assert sorted(context.warnings) == [
        'PromQL warning: bucket label "le" is missing or has a malformed value of "1_0" for metric name "h"',
        "PromQL warning: quantile value should be between 0 and 1, got 7",
    ]
    assert ["monotonicity" in text for text in context.infos] == [True]


def test_another_function_is_refused_by_name() -> None:
    with pytest.raises(UnsupportedFeature, match="sort_by_label"):
        instant.call("sort_by_label", [], Steps(0, 1, 1), Context())
