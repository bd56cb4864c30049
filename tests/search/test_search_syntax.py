"""Tests the parser of ``search`` with examples, and with random texts."""

from __future__ import annotations

import random
import re

import pytest
import regex

from cratepy.errors import InvalidSearch
from cratepy.functions.analysis.search_terms import analyze_term
from cratepy.protocols.http.replies import error_body
from cratepy.sql.parse.search_syntax import AllOf, AnyOf, Condition, Not, Term, parse_search
from tests import effort
from tests.named_limits import limits
from tests.search.generated_logs import has_term

FIELDS = frozenset({"service", "status", "user agent", "attributes.k8s.io/name", "attributes['a b']", "@t"})


def show(condition: Condition) -> str:
    match condition:
        case AllOf(operands) | AnyOf(operands):
            return f"{'any' if isinstance(condition, AnyOf) else 'all'}[{' '.join(map(show, operands))}]"
        case Not(operand):
            return f"not[{show(operand)}]"
        case _:
            prefix = "" if condition.field is None else f"{condition.field}{condition.operator}"
            return f"{prefix}«{condition.value}»{'~' * condition.has_wildcards}"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (" ", "all[]"),
        ("a b OR c AND NOT d", "any[all[«a» «b»] all[«c» not[«d»]]]"),
        ("(a OR b)c NOT(d) -(e)", "all[any[«a» «b»] «c» not[«d»] not[«e»]]"),
        ("not found or ORDER", "all[«not» «found» «or» «ORDER»]"),
        ("NOT NOT a -/health", "all[«a» not[«/health»]]"),
        (r'"a \"b\" \\ \n*" c*', r'all[«a "b" \ \n*» «c*»~]'),
        ("- --force -> a-b", "all[«-» «--force» «->» «a-b»]"),
        ("(Foo.run(Foo.java:42) OR f())", "any[«Foo.run(Foo.java:42)» «f()»]"),
        ("db-3.lan:5432 by: std::io List<T>", "all[«db-3.lan:5432» «by:» «std::io» «List<T>»]"),
        ("service://a service::b service=>c", "all[«service://a» «service::b» «service=>c»]"),
        ('{"msg":"a (b"} msg="c d"', 'all[«{"msg":"a (b"}» «msg="c d"»]'),
        ('service:"a b" service:a:b service:*', "all[service:«a b» service:«a:b» service:«*»~]"),
        ("status>=5 status:<5 status > -5 status != 5", "all[status>=«5» status<«5» status>«-5» not[status:«5»]]"),
        ("status:(-1 OR NOT 2 OR -x)", "any[status:«-1» not[status:«2»] not[status:«x»]]"),
        ("service<>a status <> 5 List<>()", "all[not[service:«a»] not[status:«5»] «List<>()»]"),
        ("status==5 status == 6 a==b", "all[any[status:«5» «status==5»] status:«6» «a==b»]"),
        ('status:(>=5 AND < 6 OR "<7")', "any[all[status>=«5» status<«6»] status:«<7»]"),
        ('"&&" a||b x=~y', "all[«&&» «a||b» «x=~y»]"),
        ("status=5 status=", "all[any[status:«5» «status=5»] «status=»]"),
        ('"user agent":curl', 'any[user agent:«curl» «"user agent":curl»]'),
        (
            "attributes.k8s.io/name:a attributes['a b']:b @t:c",
            "all[attributes.k8s.io/name:«a» attributes['a b']:«b» @t:«c»]",
        ),
    ],
)
def test_searches_are_parsed(text: str, expected: str) -> None:
    assert show(parse_search(text, FIELDS)) == expected


@pytest.mark.parametrize(
    ("marked", "problem"),
    [
        ("a ^(b", "not closed"),
        ("a^) b", "closes nothing"),
        ('é ^"b', "not closed"),
        ('service:^"b', "not closed"),
        ("a OR^", "missing at the end"),
        ("^AND a", 'before "AND"'),
        ("a (^)", 'before "\\)"'),
        ('^" "', "empty"),
        ("service:^ a", "needs a value"),
        ("status>=^", "needs a value"),
        ("status:^[1 TO 5]", "two comparisons"),
        ("status>^(1 OR 2)", "one value"),
        ("status:(>^)", "needs a value"),
        ("a ^|| b", "write OR"),
        ("a ^&& b", "write AND"),
        ('service^=~"a.*"', "regular expressions"),
        ("service^ !~ a", "regular expressions"),
        ("^sevrice:api", "Did you mean service"),
        ("^Status:5", "Did you mean status"),
        ("a ^latency>5", "no field latency"),
        ("^host:*", "no field host"),
        ("^attributes.gone:1", "no field attributes.gone"),
        ("(" * limits.SEARCH_DEPTH_MAX + "^(a", "nested"),
        ("a " * limits.SEARCH_TERMS_MAX + "^a", "terms"),
        ("a" * limits.SEARCH_CHARS_MAX + "^a", "characters"),
    ],
    ids=lambda value: value[:20],
)
def test_mistakes_have_a_position(marked: str, problem: str) -> None:
    position = marked.index("^") + 1
    with pytest.raises(InvalidSearch, match=f"at position {position}: .*{problem}") as raised:
        parse_search(marked.replace("^", ""), FIELDS)
    assert f'"position":{position}'.encode() in error_body(raised.value)


def list_terms(condition: Condition) -> list[Term]:
    if isinstance(condition, Term):
        return [condition]
    operands = (condition.operand,) if isinstance(condition, Not) else condition.operands
    return [term for operand in operands for term in list_terms(operand)]


def test_any_text_is_parsed_without_losing_a_word_or_is_refused_with_a_position() -> None:
    chance = random.Random(effort.seed(1))
    symbols = [*'   ()"":*-<>=!\\\'[].\n\0é连', "AND", "OR", "NOT", " OR ", "service", "status:", "5", "TO"]
    parsed = 0
    for _ in range(effort.choose(short=4_000, long=200_000)):
        pieces = [f"w{at}q" if chance.random() < 0.3 else chance.choice(symbols) for at in range(chance.randint(1, 10))]
        text = "".join(pieces)
        try:
            terms = list_terms(parse_search(text, FIELDS))
        except InvalidSearch as error:
            assert 1 <= (error.search_position or 0) <= len(text) + 1, text
            continue
        parsed += 1
        assert set(re.findall(r"w\dq", text)) == {word for one in terms for word in re.findall(r"w\dq", one.value)}, (
            text
        )
    assert parsed > 1_000


def test_the_expression_of_any_term_finds_what_a_scan_finds() -> None:
    chance = random.Random(effort.seed(2))
    for _ in range(effort.choose(short=150, long=5_000)):
        term, has_wildcards = "".join(chance.choices("ab1é连 ._*(\\|", k=chance.randint(1, 4))), chance.random() < 0.5
        if term.strip("* "):
            analyzed = analyze_term(term, has_wildcards=has_wildcards)
            for _ in range(10):
                before, after = ("".join(chance.choices("aB1É连 ._\n", k=chance.randint(0, 2))) for _ in range(2))
                text = before + term.replace(chance.choice("a* "), chance.choice(["A", "", " - "])) + after
                expected = has_term(text, term, has_wildcards=has_wildcards)
                assert bool(regex.search(analyzed.regex, text)) == expected, (term, text)
                assert bool(regex.search(analyzed.repeatable_regex, text)) == expected, (term, text)
