"""Tests the passages and marks of ``highlight``. The corpus has its SQL, and checks it on three nodes."""

from __future__ import annotations

import html
import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cratepy.errors import CircuitBreaking
from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.functions.analysis.snippets import Search, Searches, highlight
from cratepy.functions.analysis.word_offsets import locate_tokens
from cratepy.model.catalog.full_text import AnalyzerDefinition
from tests.costs.allocations import measure, small_node
from tests.named_limits import limits


def custom(name, tokenizer="standard", *filters, char_filter=None, **settings):
    def configured(kind, **given):
        return kind, tuple(given.items())

    return AnalyzerDefinition(
        name=name,
        tokenizer=tokenizer,
        tokenizer_settings=tuple(settings.items()),
        token_filters=tuple(configured(one) if isinstance(one, str) else one for one in ("lowercase", *filters)),
        char_filters=(char_filter,) if char_filter else (),
    )


CUSTOM = (
    custom("markup", char_filter=("html_strip", ())),
    custom("mapped", char_filter=("mapping", (("mappings", "[ph=>f, x=>y]"),))),
    custom("synonyms", "standard", ("synonym", (("synonyms", '["db => database"]'),))),
    custom("prefixes", "standard", ("edge_ngram", (("min_gram", "2"), ("max_gram", "9")))),
    custom("pairs", "standard", ("shingle", (("output_unigrams", "false"),))),
    custom("grams", "ngram", min_gram="2", max_gram="3"),
    custom("edges", "edge_ngram", min_gram="1", max_gram="3", token_chars="letter"),
    custom("paths", "path_hierarchy"),
    custom("dotted", "path_hierarchy", replacement="."),
    custom("lower", "lowercase"),
)


def mark(text, query, by="standard", kind="best_fields", length=200, **options):
    """Return the snippet with brackets in place of the ``mark`` tags."""
    searches = Searches((Search(by, kind, tuple((name, str(value)) for name, value in options.items())),), CUSTOM)
    snippet = highlight(text, length, msgspec.json.encode(searches).decode(), query)
    return snippet.replace("<mark>", "[").replace("</mark>", "]")


@pytest.mark.parametrize(
    ("expected", "query", "options"),
    [
        ("cat [a] banana, [A].", "a", {}),
        ("the [Runner] [runs], [running]", "the run runner", {"by": "english"}),
        ("[l’avion] [Avions]", "avion", {"by": "french"}),
        ("[Two Words]", "Two Words", {"by": "keyword"}),
        ("İİ [Big]_[BIG]", "big", {"by": "lower"}),
        ("私は[東京都]に", "東京都", {"by": "cjk"}),
        ("phase [photo] x-[ray]", "foto ray", {"by": "mapped"}),
        ("a [DB] here", "database", {"by": "synonyms"}),
        ("[Zürich] Zug", "zür", {"by": "prefixes", "analyzer": "standard"}),
        ("one [two, three] a", "two three", {"by": "pairs"}),
        ("b[anana]s", "ana", {"by": "grams", "analyzer": "keyword"}),
        ("aa [ab]c", "ab", {"by": "edges", "analyzer": "keyword"}),
        ("[/var/log]/x", "/var/log", {"by": "paths", "analyzer": "keyword"}),
        ("a b, [b] [c], c", "b c", {"kind": "phrase"}),
        ("[quick] red [fox], quick big red fox", "quick fox", {"kind": "phrase", "slop": 1}),
        ("[end] of the [world], end world", "end of a world", {"by": "english", "kind": "phrase"}),
        ("[solid] [table] [oak]", "solid oak table", {"kind": "phrase", "slop": 2}),
        ("very a b c d [very] a [very]", "very very", {"kind": "phrase", "slop": 1}),
        ("slow disk, net, [slow] [network]", "slow net", {"kind": "phrase_prefix"}),
        ("[disk] [desk] risk dusky", "disk", {"fuzziness": 1, "prefix_length": 1}),
        ("[form] from", "form", {"fuzziness": 1}),
        ("[form] [from]", "form", {"fuzziness": 1, "fuzzy_transpositions": "true"}),
        ("nothing here", "", {"kind": "phrase"}),
    ],
)
def test_the_words_that_a_match_finds_are_marked(expected, query, options):
    assert mark(re.sub(r"[][]", "", expected), query, **options) == expected


def test_markup_that_the_analyzer_ignores_is_left_out():
    assert mark('<p class="disk">A <b>di</b>sk &amp; &lt;i&gt;</p>', "disk", "markup") == "A [disk] &amp; &lt;i&gt;"


def test_the_passage_has_the_most_different_words_and_no_partial_ones(monkeypatch):
    text = "disk disk disk " + "filler " * 20 + "the disk has failed again " + "filler " * 20
    assert mark(text, "failed disk", length=32) == "…the [disk] has [failed] again…"
    assert mark(text, "absent", length=12) == "disk disk…"
    assert mark("a " + "b" * 9, "b" * 9, length=4) == "…[bbbb]…"
    monkeypatch.setattr(limits, "HIGHLIGHT_CHARS_MAX", 9)
    assert mark(text, "failed", length=9) == "disk disk…"


ANALYZERS = st.sampled_from(
    [*CUSTOM, *(BUILTIN_ANALYZERS[name] for name in ("english", "cjk", "fingerprint", "plain"))]
)
TEXTS = st.lists(st.sampled_from([*" \n/<>&\"'.aİ東", "<mark>", "ph", "db", "&lt;", "The"]), max_size=30).map("".join)


@given(TEXTS, TEXTS, ANALYZERS, st.sampled_from(["best_fields", "phrase", "phrase_prefix"]), st.integers(1, 40))
def test_a_snippet_is_an_escaped_part_of_the_text(text, query, analyzer, kind, length):
    snippet = mark(text, query + text[:4], analyzer.name, kind, length).strip("…")
    assert re.fullmatch(r"(?:(?P<plain>[^][<>&\"']|&(?:amp|lt|gt|quot|#39);)|\[[^][<>\"']+\])*", snippet)
    shown = html.unescape(re.sub(r"[][]", "", snippet))
    assert len(shown) <= length
    assert shown in text or analyzer.name == "markup"


@given(TEXTS, ANALYZERS.filter(lambda analyzer: analyzer.name not in ("markup", "mapped")))
def test_located_tokens_are_those_of_the_index(text, analyzer):
    located = list(locate_tokens(text, analyzer))
    assert [token[:2] for token in located] == get_analyzer(analyzer).tokens(text)
    assert all(0 <= token.start < token.end <= len(text) for token in located)


@pytest.mark.parametrize(("kind", "words"), [("best_fields", 1_000), ("phrase", 20)])
def test_a_query_that_repeats_a_word_takes_no_more_memory(kind, words):
    mark("a", "a " * words, kind=kind)
    once, often = (measure(lambda n=n: mark("a " * 2_000, "a " * n, kind=kind, length=3)) for n in (1, words))
    assert once.result.count("[a]") == often.result.count("[a]") == 2
    assert often.peak_bytes < 2 * once.peak_bytes


@pytest.mark.parametrize("by", ["standard", "grams", "prefixes", "pairs", "mapped"])
@pytest.mark.parametrize("words", [8_000, 50_000])
def test_a_text_that_the_node_cannot_analyze_is_refused_within_its_memory(by, words):
    text, memory_bytes = "abcdefgh " * words, 2 * limits.MIB
    mark("abcdefgh", "abcdefgh", by=by)
    with small_node(memory_bytes):
        outcome = measure(lambda: mark(text, "abcdefgh", by=by))
        assert "[" in measure(lambda: mark(text[:900], text[:18], by=by)).result
    assert isinstance(outcome.error, CircuitBreaking)
    assert outcome.peak_bytes < memory_bytes


def test_the_search_for_a_phrase_is_bounded(monkeypatch):
    monkeypatch.setattr(limits, "HIGHLIGHT_PHRASE_STEPS_MAX", 4)
    assert mark("a b a b a b", "a b", kind="phrase") == "[a] [b] [a] [b] a b"


def test_the_phrases_of_a_call_share_one_bound(monkeypatch):
    assert mark("a.b a.b c.d", "a.b c.d", by="logs").count("[") > 4
    monkeypatch.setattr(limits, "HIGHLIGHT_PHRASE_STEPS_MAX", 4)
    assert mark("a.b a.b c.d", "a.b c.d", by="logs").endswith("] c.d")
