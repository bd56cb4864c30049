"""Tests the parser where its library differs from the grammar of Prometheus 3, and at its limits."""

from __future__ import annotations

import random
import threading
from functools import partial

import pytest
import trio

from cratepy.errors import CrateError, ParsingError, PromqlEvaluationError, StatementTooComplex, UnsupportedFeature
from cratepy.functions.promql.durations import compute_duration
from cratepy.model.plan.promql import (
    LabelMatcher,
    Negation,
    Node,
    Number,
    Operation,
    Selector,
    String,
    Subquery,
    bind_execution,
    has_recent_syntax,
    operands_of,
    type_of,
)
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.sql.promql.generic_queries import generalize_query
from cratepy.sql.promql.parser import parse_query, parse_selector
from cratepy.telemetry.api.api_calls import ApiCall
from tests import effort
from tests.named_limits import limits

_A = LabelMatcher("__name__", "=", "a")


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r"`a\d+\n`", r"a\d+\n"),
        (r'"\xc3\xa9\303\251\u00e9\U000000e9"', "éééé"),
        (r'"\xe9"', "\ufffdE9"),
        (r"'it\'s \"'".replace(r"\"", '"'), "it's \""),
        (r'"\a\t\\"', "\a\t\\"),
        ('"~0 # @ 1 offset 0s }"', "~0 # @ 1 offset 0s }"),
    ],
)
def test_strings_have_the_meaning_that_go_gives_them(written: str, value: str) -> None:
    assert parse_query(written) == String(value)
    assert parse_selector(f"a{{b={written}}}").matchers == (_A, LabelMatcher("b", "=", value))


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("a @ -1.5", {"at": -1500}),
        ("a @ 1e15", {"at": 10**18}),
        ("a @ 1m40s offset -1.5", {"at": 100_000, "offset_ms": -1500}),
        ("a offset 0s", {}),
        ("a[1.5] @ end()", {"range_ms": 1500, "at": "end"}),
        ("a[8000000000ms] offset 1d5000000000ms", {"range_ms": 8_000_000_000, "offset_ms": 5_086_400_000}),
        ("a @ -5m offset -1h", {"at": -300_000, "offset_ms": -3_600_000}),
        ("a[1h1ms] offset 1_0", {"range_ms": 3_600_001, "offset_ms": 10_000}),
        ('{"a"} # "a comment', {}),
    ],
)
def test_modifiers_keep_their_milliseconds(text: str, fields: dict[str, object]) -> None:
    assert parse_query(text) == Selector(number=0, matchers=(_A,), **fields)  # type: ignore[arg-type]


def test_a_subquery_has_a_default_step() -> None:
    assert parse_query("a[5m:]") == Subquery(operand=parse_query("a"), range_ms=300_000, step_ms=60_000)
    assert parse_query("a[5m:2s]") == Subquery(operand=parse_query("a"), range_ms=300_000, step_ms=2_000)


def test_a_power_binds_more_tightly_than_a_sign() -> None:
    assert parse_query("- 1_000^2") == Negation(
        Operation(operator="^", left=Number(1000), right=Number(2), type="scalar")
    )


@pytest.mark.parametrize(
    "text", ['{a!=""}', '{a!~"x?"}', r'{a=~"\\Qa.b\\E"}', ':a:b{"c.d"="e",}', 'sum by ("c.d") (a)', "a - 1 - -1"]
)
def test_a_valid_query_is_accepted(text: str) -> None:
    assert type_of(parse_query(text)) == "vector"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{a=~".*"}', "at least one non-empty matcher"),
        ('{a!="b"}', "at least one non-empty matcher"),
        ("{}", "at least one non-empty matcher"),
        ('a{b=~"("}', "missing \\)"),
        ('a{b=~"a)|(b"}', "unexpected \\)"),
        ('a{b="1" or c="2"}', '"or"'),
        ('a{__name__="b"}', "set twice"),
        (r'a{b="\d"}', "unknown escape"),
        (r'"\ud800"', "code point"),
        ('a{b="c}', "unterminated"),
        ("a @ 1e19", "out of bounds"),
        ("a[1000y]", "out of range"),
        ("a[0.0001]", "greater than 0"),
        ("a + on (b) group_left (b) c", "ON and GROUP"),
        ("rate(a)", "expected type matrix"),
        ("a ~0", "unexpected character"),
        ("nothing(a)", "nothing"),
        ("a[1m - 2m]", "greater than 0"),
        ("a[1m / (1 - 1)]", "division by zero"),
        ("a offset (9 ^ 999)", "infinite"),
        ("a offset (200y * 2)", "out of range"),
        ("a[1m + b]", "unexpected 'b'"),
        ("a[min_of(1m)]", "unexpected '\\)'"),
        ("a[1m:] anchored", "must follow a selector"),
        ("1 smoothed", "must follow a selector"),
        ("a[1m] anchored smoothed", "together"),
        ("a </ bool 1", "comparison operators"),
    ],
)
def test_a_bad_query_is_refused_with_its_reason(text: str, reason: str) -> None:
    with pytest.raises(ParsingError, match=reason):
        parse_query(text)


@pytest.mark.parametrize(
    ("text", "name"),
    [("info(a)", "info"), ("a + fill(0) b", "fill"), ("a * step()", "step"), ("max_of(1, 2)", "max_of")],
)
def test_what_is_not_supported_is_refused_by_name(text: str, name: str) -> None:
    with pytest.raises(UnsupportedFeature, match=name):
        parse_query(text)


@pytest.mark.parametrize(
    ("start", "end", "limit"),
    [
        ("(", ")", limits.PROMQL_NESTING_MAX),
        ("a^", "", limits.PROMQL_OPERATORS_MAX),
        ("-", "", limits.PROMQL_OPERATORS_MAX),
    ],
)
def test_the_depth_of_a_query_is_bounded(start: str, end: str, limit: int) -> None:
    assert type_of(parse_query(start * limit + "a" + end * limit)) == "vector"
    with pytest.raises(StatementTooComplex):
        parse_query(start * (limit + 1) + "a" + end * (limit + 1))


@pytest.mark.parametrize(
    "text", ["a" * (limits.PROMQL_QUERY_CHARS_MAX + 1), "a" + "[1m:]" * limits.PROMQL_TOKENS_MAX], ids=len
)
def test_the_length_of_a_query_is_bounded(text: str) -> None:
    with pytest.raises(StatementTooComplex):
        parse_query(text)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_a_damaged_query_gets_an_error_for_the_client(seed: int) -> None:
    chance = random.Random(seed)
    query = 'topk by ( a ) ( 2 , rate ( b { c =~ "d" } [ 5m ] offset - 1 @ 3 ) / on ( ) group_left e ) [ 1h : 1 ]'
    words = query.split()
    extra = [
        "1e400",
        "0x",
        "9" * 30 + "y",
        "inf",
        "nan",
        "bool",
        "start()",
        "'",
        "\\",
        "é",
        "\0",
        "\ud800",
        "1e18",
        "0",
        *("anchored", "smoothed", "step()", "min_of(", "</", "^", "*"),
    ]
    for _ in range(1_000):
        damaged = list(words)
        for _ in range(chance.randint(1, 2)):
            at = chance.randrange(len(damaged))
            damaged[at : at + chance.randint(0, 1)] = chance.sample(words + extra, chance.randint(0, 1))
        try:
            assert type_of(parse_query(chance.choice((" ", " ", "")).join(damaged)))
        except CrateError:
            continue


@pytest.mark.parametrize("number", ["inf", "NaN", "1e308", "1e19", "0xffffffffffffffffff", "999999999999y"])
@pytest.mark.parametrize("form", ["a offset {}", "a offset -{}", "a[{}]", "a[5m:{}]", "a[{}:]", "a[1m:] offset {}"])
def test_a_huge_duration_is_a_parsing_error(form: str, number: str) -> None:
    with pytest.raises(ParsingError):
        parse_query(form.format(number))


@pytest.mark.parametrize("name", ["or", "OR", "anchored", "fill", "step", "limitk", "offset", "on", "sum"])
def test_a_keyword_can_be_the_name_of_a_label(name: str) -> None:
    for form in ('a{{b="c",{}="d"}}', "sum by (b, {}) (a)", "a * on ({}) group_left b", "a * on () group_left ({},) b"):
        assert parse_query(form.format(name)) == parse_query(form.format(f'"{name}"'))


@pytest.mark.parametrize("name", [":1", "::", ":ma", "smoothed", "anchored", "offset", "step", "range", "min_of"])
def test_unusual_names_of_metrics_need_no_quotes(name: str) -> None:
    for form in ("{}", "rate({}[5m:1m])", "1 + {} - 0", "a or {}"):
        assert parse_query(form.format(name)) == parse_query(form.format(f'{{"{name}"}}'))


def test_a_duration_of_zero_is_a_number() -> None:
    assert parse_query("a @ 0s > 0h0m") == parse_query("a @ 0 > 0")


@pytest.mark.parametrize("text", ["ln(-1)", "log2(-inf)", "exp(NaN)", "sum(a) offset 0s", "a offset 0s offset 1m"])
def test_what_only_the_library_would_accept_is_refused(text: str) -> None:
    with pytest.raises(ParsingError):
        parse_query(text)


@pytest.mark.parametrize(
    "text",
    [
        "a[1m] smoothed offset -1m @ end()",
        "a[1m] offset -1m SMOOTHED @ end()",
        '{"a"}[1m] @ end() offset -1m smoothed smoothed',
        "a{}[1m] offset -1m @ end() smoothed",
    ],
)
def test_a_modifier_belongs_to_its_selector_wherever_it_stands(text: str) -> None:
    fields = {"range_ms": 60_000, "offset_ms": -60_000, "at": "end", "modifier": "smoothed"}
    assert parse_query(text) == Selector(number=0, matchers=(_A,), **fields)  # type: ignore[arg-type]


def _bind_times(text: str) -> Node:
    """Parse a query that has a step of 10 seconds and a range of an hour."""
    return bind_execution(
        parse_query(text), (), lambda formula, flag: compute_duration(formula, 10_000, 3600_000, flag)
    )


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("a[1m + 2 * 30s - 1_0 - 5]", "a[105s]"),
        ("a[2 ^ 3 ^ 2 % 500 / 2 / 3]", "a[2s]"),
        ("a[-2 ^ 2 + 0x10]", "a[12s]"),
        ("a[1s + 1ms]", "a[1001ms]"),
        ("a[2 / 3]", "a[666ms]"),
        ("a[range():STEP()]", "a[1h:10s]"),
        ("a[(1m):min_of(step(), 4)] offset max_of(1, 2)", "a[1m:4s] offset 2s"),
        ("a[range()/2:]", "a[30m:]"),
        ("a @ start() offset -step() * 2", "(a @ start() offset -10s) * 2"),
        ("rate(a[+1] offset 2) + a offset 2 ^ 2", "rate(a[1s] offset 2s) + (a offset 2s) ^ 2"),
        ("a offset -(1m + 1) + 5", "(a offset -61s) + 5"),
        ("a offset (1m) / 2", "a offset 30s"),
        ("step[step()] offset range()", "step[10s] offset 1h"),
        (
            "smoothed offset (0) smoothed + on (anchored) anchored",
            '{"smoothed"} smoothed + on ("anchored") {"anchored"}',
        ),
    ],
)
def test_a_duration_may_be_an_expression(text: str, plain: str) -> None:
    assert _bind_times(text) == parse_query(plain)
    assert _bind_times(generalize_query(text).text) == parse_query(plain)
    assert has_recent_syntax(parse_query(text))


def test_each_operator_that_trims_keeps_its_place() -> None:
    tree = parse_query("topk(scalar(a > 1), a </ 2 < 3) >/ (a < 4)")

    def list_operators(node: Node) -> list[str]:
        own = [node.operator] if isinstance(node, Operation) else []
        return own + [operator for operand in operands_of(node) for operator in list_operators(operand)]

    assert list_operators(tree) == [">/", ">", "<", "</", "<"]
    assert has_recent_syntax(tree)
    assert not has_recent_syntax(parse_query("a < rate(smoothed[5m] offset -1m)"))


def test_only_some_functions_take_a_modifier() -> None:
    for text in ("irate(a[1m] anchored)", "resets(a[1m] smoothed)", "absent_over_time(a[1m] anchored)"):
        with pytest.raises(PromqlEvaluationError, match="can only be used with"):
            parse_query(text)


@pytest.mark.parametrize("text", [r'a{b=~"\\pL{9}"}', 'a{b="%s"}' % (r"\n" * 1000), ":" * 2000], ids=len)
def test_patterns_and_long_texts_are_not_read_on_the_event_loop(text: str) -> None:
    parse_query("abs(a)")
    with pytest.raises(NeedsWorkerThread):
        WorkBudget().run(lambda: parse_query(text))

    def find_thread(given: str) -> threading.Thread:
        parse_query(given)
        return threading.current_thread()

    in_api = partial(ApiCall.parse, None, find_thread, text, parameter="query")  # type: ignore[arg-type]
    assert trio.run(in_api) is not threading.current_thread()
    assert trio.run(in_api) is threading.current_thread()
