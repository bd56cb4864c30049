"""Checks that the analyzers unite the forms of a word that Lucene's do, and the spellings that look alike."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import regex

from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.functions.analysis.tokenizers import INNER_MARKS
from cratepy.functions.analysis.word_offsets import locate_tokens
from cratepy.functions.analysis.words import boundaries
from tests.functions.analysis.test_filters import LOWER, build, part

_SECTIONS = Path(__file__).with_name("lucene_stems.txt").read_text("utf-8").split("\n[")[1:]
_STEMS = dict(section.split("]\n") for section in _SECTIONS)
#: The languages that also keep the stemmer of the first version, with its name.
_FIRST_STEMMERS = {name: name for name in ("arabic", "dutch", "french", "italian", "portuguese", "spanish")}
_FIRST_STEMMERS["brazilian"] = "portuguese"


def analyze(name: str, text: str) -> str:
    return " ".join(token.text for token in get_analyzer(BUILTIN_ANALYZERS[name]).tokens(text))


@pytest.mark.parametrize("language", _STEMS)
def test_stems_are_lucenes_and_those_of_the_first_version(language: str) -> None:
    analyzer = get_analyzer(BUILTIN_ANALYZERS[language])
    if language == "german":  # Snowball's stemmer unites the same forms, so the analyzer has only that one.
        analyzer = build(LOWER, part("german_normalization"), part("stemmer", language="light_german"))
    first = build(LOWER, part("stemmer", language=_FIRST_STEMMERS[language])) if language in _FIRST_STEMMERS else None
    for word, stem in (pair.split(">") for pair in _STEMS[language].split()):
        earlier = [token.text for token in first.tokens(word)] if first and stem else []
        assert {token.text for token in analyzer.tokens(word)} == {*stem.split(), *earlier}, word


@pytest.mark.parametrize(
    ("name", "forms"),
    [
        ("french", "l’Hôtel|hotel|les hôtels"),
        ("french", "sécurité|securite"),
        ("french", "mangé|manger|mangeait"),
        ("spanish", "configurar|configurando|configuración"),
        ("spanish", "luz|luces"),
        ("italian", "modificata|modificano"),
        ("portuguese", "informação|informacao|informações"),
        ("portuguese", "bloquear|bloqueado"),
        ("dutch", "volgen|gevolgd"),
        ("dutch", "kind|de kinderen"),
    ],
)
def test_the_forms_of_a_word_share_one_of_their_stems(name: str, forms: str) -> None:
    assert set.intersection(*(set(analyze(name, form).split()) for form in forms.split("|")))


@pytest.mark.parametrize(
    ("name", "forms"),
    [
        ("standard", "İstanbul|istanbul|I\u0307STANBUL|ıstanbul|i\u0307stanbul"),
        ("standard", "ΟΔΟΣ|οδος"),
        ("standard", "Việt|Vie\u0323\u0302t|Viê\u0323t"),
        ("standard", "hyphen|hy\u00adphen|\u2068hyphen\u2069|ＨＹＰＨＥＮ|hyphen\u202f!"),
        ("standard", "ガイド|ｶﾞｲﾄﾞ|カ\u3099イト\u3099"),
        ("standard", "❤|❤\ufe0f"),
        ("standard", "അവൻ|അവന്\u200d"),
        ("standard_html_strip", "<b>Café</b>|caf&eacute;"),
        ("cjk", "ﬁle ①|file 1"),
        ("english", "Women’s|women|the WOMEN'S"),
        ("german", "Müller|Mueller|Muller"),
        ("german", "die Straßen|STRASSE"),
        ("turkish", "IŞIKLAR|ışık|ve Işık’ta"),
        ("greek", "ΑΝΘΡΩΠΟΣ|οι άνθρωποι"),
        ("galician", "as canción|cancións|cancion"),
        ("indonesian", "penulis|tulisan yang"),
        ("swedish", "bilarna|en bil"),
        ("irish", "d'fhear|fear"),
        ("romanian", "oraş|orașele"),
        ("arabic", "الكِتَاب ٣|كتاب 3"),
        ("persian", "کتاب\u200cها|كتاب"),
        ("hindi", "हिन्दी|हिंदी"),
        ("hindi", "आम|अ\u093eम"),
    ],
)
def test_the_forms_of_a_word_get_the_same_tokens(name: str, forms: str) -> None:
    (tokens,) = {analyze(name, form) for form in forms.split("|")}
    assert tokens


@pytest.mark.parametrize(
    ("name", "text", "pieces"),
    [
        ("standard", 'צה"ל "שלום" 👩\u200d💻🇩🇪🇫🇷', 'צה"ל שלום 👩\u200d💻 🇩🇪 🇫🇷'),
        ("standard", "(cafe\u0301),ｶﾞｲﾄﾞ本", "cafe\u0301 ｶﾞｲﾄﾞ 本"),
        ("standard", "½ l CO₂ ① ✓★", "½ l CO ₂ ① ✓ ★"),
        ("cjk", "Tシャツ S", "T シャ ャツ S"),
        ("simple", "புதிய,किताबें", "புதிய किताबें"),
        ("cjk", "東京都、京 PC에서 ｶﾞｲﾄﾞ", "東京 京都 京 PC 에서 ｶﾞｲ ｲﾄﾞ"),
        ("thai", "ร้านอาหารไทย", "ร้าน อาหาร ไทย"),
        ("thai", "ພາສາລາວ", "ພາສາ ລາວ"),
        ("thai", "ខ្ញុំស្រឡាញ់អ្នក", "ខ្ញុំ ស្រឡាញ់ អ្នក"),
        ("thai", "စာအုပ်ဖတ်", "စာအုပ် ဖတ်"),
    ],
)
def test_each_token_comes_from_its_piece_of_the_text(name: str, text: str, pieces: str) -> None:
    tokens = list(locate_tokens(text, BUILTIN_ANALYZERS[name]))
    assert [text[token.start : token.end] for token in tokens] == pieces.split()
    assert " ".join(token.text for token in tokens) == analyze(name, text)


def test_all_punctuation_within_words_is_listed() -> None:
    marks = boundaries.MID_LETTER + boundaries.MID_NUMBER + boundaries.MID_BOTH + boundaries.CONNECTORS
    assert set(regex.findall(f"[{marks}]", "".join(map(chr, range(sys.maxunicode))))) <= set(INNER_MARKS)
