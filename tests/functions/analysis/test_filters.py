"""Tests synonyms, ``word_delimiter``, the settings of components, and the values that tantivy receives."""

from __future__ import annotations

import itertools
import json
import random
from typing import Any

import pytest

from cratepy.functions.analysis import splitting
from cratepy.functions.analysis.budget import bounded_analysis
from cratepy.functions.analysis.char_filters import CHAR_FILTERS, build_char_filter
from cratepy.functions.analysis.declared_settings import DECLARED_SETTINGS
from cratepy.functions.analysis.filters import TOKEN_FILTERS
from cratepy.functions.analysis.index_analyzers import Analyzer
from cratepy.functions.analysis.index_values import FieldEncoder
from cratepy.functions.analysis.readings import to_tokens
from cratepy.functions.analysis.settings import VERSION, list_setting, with_version
from cratepy.functions.analysis.tokenizers import TOKENIZERS
from cratepy.model.catalog.full_text import AnalyzerDefinition
from tests.named_limits import limits

Component = tuple[str, tuple[tuple[str, str], ...]]


def part(kind: str, **settings: Any) -> Component:
    return kind, tuple(
        (name, value if isinstance(value, str) else json.dumps(value)) for name, value in settings.items()
    )


def synonyms(*rules: str, **settings: Any) -> Component:
    return part("synonym", synonyms=rules, **settings)


def build(*filters: Component, tokenizer: str = "whitespace") -> Analyzer:
    return Analyzer(AnalyzerDefinition(name="a", tokenizer=tokenizer, token_filters=filters, version=2))


def read(analyzer: Analyzer, text: str) -> str:
    """Spell the readings of a text, with ``|`` between the terms of a position and ``_`` for an empty one."""
    readings = analyzer.chain.list_readings(analyzer.split(text))
    return " / ".join(" ".join("|".join(terms) or "_" for terms in reading) for reading in readings)


LOWER, STOP, STEM = part("lowercase"), part("stop"), part("stemmer")
PREFIXES = part("edge_ngram", min_gram=2, max_gram=4)


@pytest.mark.parametrize(
    ("filters", "text", "expected"),
    [
        ((LOWER, STEM, synonyms("Trousers, PANTS")), "pants", "pant|trouser"),
        ((synonyms("ny, new york"),), "a ny b", "a ny b / a new york b"),
        ((synonyms("new york, big apple => ny"),), "big apple pie", "ny pie"),
        ((synonyms("a b => x", "a b c => y", "y => z"),), "a b c a b a", "y x a"),
        ((synonyms("a => b", "a => c d"),), "a", "b / c d"),
        ((synonyms("a b, c", expand=False),), "c", "a b"),
        ((synonyms("Big Apple => ny", ignore_case=True),), "BIG apple", "ny"),
        ((STOP, synonyms("the bank of america => boa")), "bank of america bank america", "boa bank america"),
        ((STOP, synonyms("x => the")), "x", "x"),
        ((synonyms("boa, bank of america"), STOP), "boa", "boa / bank _ america"),
        ((synonyms(r'1\,5, 3"', "# a, b"),), "1,5 b", '1,5|3" b'),
        ((synonyms("s(1,1,'a b',n,1,0).", "s(1,2,'o''c',n,1,0).", format="wordnet"),), "o'c", "o'c / a b"),
        ((PREFIXES, synonyms("tele => tv")), "tele tea", "te|tel|tv te|tea"),
        ((part("word_delimiter"), synonyms("wi-fi => wlan")), "wi_fi", "wlan"),
        ((part("asciifolding", preserve_original=True),), "café a", "cafe|café a"),
        ((part("edge_ngram", min_gram=2, preserve_original=True),), "a ab abc", "a ab ab|abc"),
        ((part("keep", keep_words=["Ab"], keep_words_case=True),), "aB c", "aB _"),
        ((part("shingle", output_unigrams=False, output_unigrams_if_no_shingles=True),), "a", "a"),
        ((part("fingerprint", separator="+"),), "b a", "a+b _"),
    ],
)
def test_filters_make_these_readings(filters: tuple[Component, ...], text: str, expected: str) -> None:
    assert read(build(*filters), text) == expected


@pytest.mark.parametrize(
    ("settings", "text", "expected"),
    [
        ({}, "Wi-Fi PowerShot SD500 -- //x O'Neil's XMLFile", "Wi Fi Power Shot SD 500 x O Neil XMLFile"),
        ({"generate_word_parts": False}, "ab-12 cd", "12 cd"),
        ({"generate_number_parts": False}, "ab-12", "ab"),
        ({"catenate_words": True}, "wi-fi-4-2", "wi fi 4 2 / wifi 4 2"),
        ({"catenate_words": True, "generate_word_parts": False}, "wi-fi-4-x", "wifi 4 x"),
        ({"catenate_numbers": True}, "wi-fi-4-2", "wi fi 4 2 / wi fi 42"),
        ({"catenate_all": True, "preserve_original": True}, "x-1 y", "x 1 y / x1|x-1 y"),
        ({"split_on_case_change": False}, "PowerShot5", "PowerShot 5"),
        ({"split_on_numerics": False}, "j2se", "j2se"),
        ({"stem_english_possessive": False}, "Neil's", "Neil s"),
        ({"protected_words": ["C++"]}, "C++ D++", "C++ D"),
        ({"type_table": [", => DIGIT", r"\u0023 => ALPHA", "x => SUBWORD_DELIM"]}, "1,5 c# axb", "1,5 c# a b"),
    ],
)
def test_word_delimiter_obeys_each_option(settings: dict[str, Any], text: str, expected: str) -> None:
    assert read(build(part("word_delimiter_graph", **settings)), text) == expected


def test_a_synonym_may_span_words_that_already_have_several_readings() -> None:
    analyzer = build(part("word_delimiter", catenate_all=True), synonyms("wi-fi router => ap"))
    words = analyzer.query_words("old wi-fi router")
    assert [[[token.text for token in reading] for reading in word] for word in words] == [[["old"]], [["ap"]]]


def test_many_synonyms_in_one_text_do_not_multiply_without_bound() -> None:
    analyzer = build(synonyms("ny, new york"))
    assert len(analyzer.query_phrases("ny " * 8)) == limits.QUERY_COMBINATIONS_MAX
    assert len(analyzer.query_phrases("ny " * 2000)) == 2
    assert len(analyzer.tokens("ny " * 2000)) == 6000


def test_an_index_has_two_neighbours_in_every_combination() -> None:
    rules = [[word, f"{word} x", f"y {word}", f"{word} z {word}"] for word in "abcde"]
    passages = build(synonyms(*map(",".join, rules))).chain.list_passages(list("abcde"))
    indexed = " / ".join(" ".join(term for (term,) in passage) for passage in passages)
    for neighbours in itertools.pairwise(rules):
        assert [pair for pair in itertools.product(*neighbours) if " ".join(pair) not in indexed] == []


@pytest.mark.parametrize("rule", ["televis, tv", "televis => tv", "tv => televis", "television, tv"])
def test_a_rule_may_be_written_in_stems_as_the_first_version_required(rule: str) -> None:
    analyzer = build(STEM, synonyms(rule))  # The stem of "televis" is "televi".
    assert set(analyzer.tokens("television")) & set(analyzer.tokens("tv"))


def test_a_text_that_a_write_accepts_is_indexed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANALYSIS_TOKENS_MAX", 100)
    analyzer, rows = build(part("asciifolding", preserve_original=True)), [["café " * 200]]
    assert not list(analyzer.check(rows))
    assert None not in FieldEncoder(analyzer, ()).encode_rows(rows)


@pytest.mark.parametrize(
    ("mappings", "text", "expected"),
    [
        ([r"_=>\u0020", "`=>'", ",=>.", '"=>', r"\t => \\", "=>=>to"], '_`,"\t=>', " '.\\to"),
        ([r"\ud83d\ude00=>smile", "a,b=>c"], "😀a,b", "smilec"),
        (["a=>b, c=>d"], "ac", "bd"),
        ("[a=>b, c=>d]", "ac", "bd"),
        ("`=>'", "`", "'"),
    ],
)
def test_mappings_keep_quotes_and_commas_and_have_escapes(mappings: Any, text: str, expected: str) -> None:
    assert build_char_filter("mapping", with_version(part("", mappings=mappings)[1], 2))(text) == expected


def test_lists_keep_quotes_and_commas_and_have_escapes() -> None:
    settings = with_version(part("", words=[",", "'", '"', r"\n", "1,000", "a, b"])[1], 2)
    assert list_setting(settings, "words", "") == [",", "'", '"', "\n", "1,000", "a", "b"]


@pytest.mark.parametrize("category", DECLARED_SETTINGS)
def test_each_component_reads_exactly_its_declared_settings(category: str, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: set[str] = set()

    class Recorded(dict[str, str]):
        def get(self, name: str, default: Any = None) -> Any:
            asked.add(name)
            return super().get(name, default)

    settings = Recorded({VERSION: "2", "mappings": "a=>b"})
    # Some settings of filters change the tokenizer.
    monkeypatch.setattr(splitting, "with_version", lambda given, version: settings if given else {VERSION: "2"})
    factories: Any = {"tokenizer": TOKENIZERS, "token-filter": TOKEN_FILTERS, "char-filter": CHAR_FILTERS}[category]
    found = {}
    for kind, make in factories.items():
        asked.clear()
        make(settings)
        if category == "token-filter":
            build(part(kind, type=kind), tokenizer="standard")
        if names := asked - {VERSION}:
            found[kind] = names
    assert found == {kind: set(names) for kind, names in DECLARED_SETTINGS[category].items()}


@pytest.mark.parametrize("states_max", [5, 1000])
@pytest.mark.parametrize("tokenizer", ["standard", "whitespace", "keyword", "ngram"])
def test_tantivy_receives_the_tokens_of_the_filters(
    tokenizer: str, states_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "COMPOUND_STATES_MAX", states_max)
    monkeypatch.setattr(limits, "FILTERED_WORDS_BYTES_MAX", 2000)
    filters = [LOWER, STOP, STEM, PREFIXES, synonyms("tv, telly"), synonyms("ny, tv, new york"), part("unique")]
    filters += [part("shingle"), part("word_delimiter", preserve_original=True), part("ngram")]
    words = ["tv", "tvtv", "Telly", "the", "ny", "new york", "Wi-Fi", "été", "a\u202fb", "\x1f", "\x1e", "東京", "runs"]
    chance = random.Random(states_max)
    for _ in range(30):
        analyzer = build(*chance.sample(filters, chance.randint(1, 3)), tokenizer=tokenizer)
        rows = [[" ".join(chance.sample(words, chance.randint(1, 3))) for _ in range(1 + at % 2)] for at in range(8)]
        encoder = FieldEncoder(analyzer, [rows[:5]])
        for texts, value in zip(rows, encoder.encode_rows(rows), strict=True):
            tokens = (encoder.native.pre_tokenize(value) if isinstance(value, str) else value).tokens
            passages = [passage for text in texts for passage in analyzer.chain.list_passages(analyzer.split(text))]
            assert [(token.text, token.position) for token in tokens] == to_tokens(*passages)


@pytest.mark.parametrize("stacking", [PREFIXES, synonyms("tv, telly"), synonyms("tv, telly, the box")])
def test_ordinary_rows_reach_tantivy_as_strings(stacking: Component) -> None:
    rows = [["a TV stand", "oak"], ["telly"]]
    assert {type(value) for value in FieldEncoder(build(LOWER, stacking), [rows]).encode_rows(rows)} == {str}


@pytest.mark.parametrize("multiplying", [PREFIXES, synonyms("abcd, b, c"), synonyms("abcd => a b c")])
def test_a_long_text_is_refused_whatever_is_cached(multiplying: Component, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANALYSIS_TOKENS_MAX", 3000)
    rows = [["abcd"], ["abcd " * 1001], ["abcd " * 400], ["abcd " * 1001]]
    assert [row for row, _ in build(multiplying).check(rows)] == [1, 3]


def test_a_text_that_a_write_accepts_can_be_highlighted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANALYSIS_TOKENS_MAX", 800)
    analyzer = build(synonyms("ny, new york"))
    assert not list(analyzer.check([["ny " * 100]]))
    with bounded_analysis():
        assert analyzer.chain.trace_words(["ny"] * 100)[0] == analyzer.tokens("ny " * 100)
