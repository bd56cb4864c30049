"""No input or pattern makes analysis run indefinitely or exhaust memory."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from cratepy.errors import BadRequest
from cratepy.functions.analysis import budget
from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS, check_analyzer, may_be_costly
from cratepy.functions.analysis.budget import AnalysisTooCostly, BoundedRegex, bounded_analysis
from cratepy.functions.analysis.char_filters import build_char_filter
from cratepy.functions.analysis.filters import build_token_filter
from cratepy.functions.analysis.tokenizers import TOKENIZERS, Token
from cratepy.model.catalog.full_text import AnalyzerDefinition
from tests.named_limits import limits

#: Exponential for a matcher that backtracks.
PATTERN = "(a|aa)+$"
TEXT = "a" * 60 + "!"


@pytest.mark.parametrize("name", ["pattern", "simple_pattern", "simple_pattern_split"])
def test_a_tokenizer_pattern_that_exceeds_the_time_limit_raises(name: str) -> None:
    split = TOKENIZERS[name]({"pattern": PATTERN})
    with pytest.raises(AnalysisTooCostly, match=r"'\(a\|aa\)\+\$' of an analyzer takes more than .* 61 characters"):
        split(TEXT)
    split("aaa")


def test_a_filter_pattern_that_exceeds_the_time_limit_raises() -> None:
    settings = {"pattern": PATTERN, "replacement": "x"}
    change, apply = build_char_filter("pattern_replace", settings), build_token_filter("pattern_replace", settings)
    with pytest.raises(AnalysisTooCostly):
        change(TEXT)
    assert callable(apply)
    with pytest.raises(AnalysisTooCostly):
        apply([Token(TEXT, 0)])
    assert change("baa") == "bx"


def test_all_matches_for_one_text_share_a_time_budget() -> None:
    expression = BoundedRegex(PATTERN)
    with bounded_analysis():
        with pytest.raises(AnalysisTooCostly):
            expression.matches(TEXT)
        # The budget is used up, so the next match fails however fast it would be.
        with pytest.raises(AnalysisTooCostly):
            expression.matches(TEXT)
    with bounded_analysis():
        assert len(expression.matches("aa")) == 1


@pytest.mark.parametrize(
    ("name", "settings", "text"),
    [
        ("ngram", {"min_gram": "200", "max_gram": "230"}, "x" * 200_000),
        ("path_hierarchy", {}, "/a" * 100_000),
        ("path_hierarchy", {"reverse": "true"}, "/a" * 100_000),
    ],
)
def test_tokenizer_output_is_limited_in_characters(name: str, settings: dict[str, str], text: str) -> None:
    with pytest.raises(AnalysisTooCostly, match="a text became more than"):
        TOKENIZERS[name](settings)(text)


@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("ngram", {"min_gram": "1", "max_gram": "30"}),
        ("shingle", {"max_shingle_size": "16"}),
        ("synonym", {"synonyms": ",".join(f"w{n}" for n in range(1_000))}),
    ],
)
def test_filter_output_is_limited_in_tokens(
    name: str, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ANALYSIS_TOKENS_MAX", 10_000)
    apply = build_token_filter(name, settings)
    assert callable(apply)
    with pytest.raises(AnalysisTooCostly, match="a text became more than 10000 words"):
        apply([Token(f"w{n}", n) for n in range(9_000)])


def test_repeated_replacements_cannot_grow_a_text_without_limit() -> None:
    change = build_char_filter("pattern_replace", {"pattern": ".+", "replacement": "$0$0$0$0"})
    text = "x"
    with pytest.raises(AnalysisTooCostly):
        for _ in range(limits.ANALYZER_FILTERS_MAX):
            text = change(text)


def test_a_replacement_may_refer_only_to_existing_groups() -> None:
    assert build_char_filter("pattern_replace", {"pattern": "(a)|(b)", "replacement": r"<$1\$2>"})("ab") == r"<a\><\b>"
    with pytest.raises(BadRequest, match="there is no group 2"):
        build_char_filter("pattern_replace", {"pattern": "(a)", "replacement": "$2"})


@pytest.mark.parametrize(
    "text",
    ["<script>" * 200_000, "<!--" * 200_000, "<script " * 200_000, "<style></script>" * 100_000, "</script " * 200_000],
)
def test_html_takes_linear_time(text: str) -> None:
    assert len(build_char_filter("html_strip", {})(text)) <= len(text)


def test_html_strip_removes_comments_scripts_and_styles() -> None:
    strip = build_char_filter("html_strip", {})
    assert strip("a<!-- <p> -->b<SCRIPT type='x'>1 < 2</ScRiPt >c<style>d</style>e").split() == ["a", "b", "c", "e"]
    assert strip("a<p>b</p>c<!-- d <b>e</b>").split() == ["a", "b", "c<!--", "d", "e"]
    assert strip("<script>a<style>b</style>c").split() == ["a", "c"]


@pytest.mark.parametrize("text", ["a-" * 200_000, "a+" * 200_000 + "://", "a@" + "b." * 200_000])
def test_urls_and_addresses_take_linear_time(text: str) -> None:
    assert TOKENIZERS["uax_url_email"]({})(text)


def test_no_builtin_analyzer_is_costly() -> None:
    assert [name for name, definition in BUILTIN_ANALYZERS.items() if may_be_costly(definition)] == []


def test_an_analyzer_has_a_bounded_number_of_filters() -> None:
    many = (("lowercase", ()),) * (limits.ANALYZER_FILTERS_MAX + 1)
    with pytest.raises(BadRequest, match="an analyzer may have 64 filters of a kind, not 65"):
        check_analyzer(AnalyzerDefinition(name="x", token_filters=many))


def test_waiting_for_a_processor_is_not_charged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "_clock", SimpleNamespace(monotonic=itertools.count(step=60).__next__))
    with bounded_analysis():
        assert [BoundedRegex(",").split("a,b") for _ in range(2)] == [["a", "b"]] * 2
