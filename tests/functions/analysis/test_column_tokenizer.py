"""Checks that tokenizing a whole column equals tokenizing each text separately."""

from __future__ import annotations

import pyarrow as pa
from hypothesis import given, settings
from hypothesis import strategies as st

from cratepy.functions.analysis.analyzers import find_analyzer
from cratepy.functions.analysis.column_tokenizer import build_column_tokenizer, separate_column_words
from cratepy.functions.analysis.words.column_spelling import respell_column
from cratepy.functions.analysis.words.spelling import LOGS_SPELLING

_TOKENIZERS = [
    build_column_tokenizer(find_analyzer(name, (), version)) for version in (1, 2) for name in ("standard", "logs")
]
_PIECES = st.sampled_from(
    [
        "a",
        "B",
        "1",
        "23",
        ".",
        "'",
        ":",
        ",",
        ";",
        " ",
        "_",
        "-",
        "é",
        "×",
        "÷",
        "Ж",
        "ß",
        "漢",
        "か",
        "👍",
        "\x00",
        "\n",
        "\u00a0",
        "\u2019",
        "x" * 254,
        "y" * 300,
        "1" * 256,
        "·",
        "ª",
        "\u0301",
        "ก",
        "İ",
        "ŉ",
        *'ıſςא"カｶﾞ한த١Ａ々ℹ🇩🏽\u0bcd\u0e31\u0307\u00ad\u200c\u200d\u202f\ufe0f',
        "\x1b[0m",
    ]
)
_TEXTS = st.lists(st.none() | st.lists(_PIECES, max_size=12).map("".join) | st.text(max_size=20), max_size=12)


@settings(max_examples=400, deadline=None)
@given(_TEXTS, st.integers(0, 3), st.booleans())
def test_the_words_of_a_column_are_those_of_its_texts(texts: list[str | None], skipped: int, is_batch: bool) -> None:
    texts = texts + ["漢 " * 500] * is_batch
    array = pa.array(texts, pa.string()).slice(skipped)
    for tokenizer in _TOKENIZERS:
        split = tokenizer.split
        assert [None if text is None else text.split() for text in separate_column_words(array, tokenizer)] == [
            None if text is None else split(text) for text in texts[skipped:]
        ]
        if not tokenizer.has_inner_marks:  # MATCH relies on the words of logs being the parts of the standard ones.
            assert all(sum(split.count_log_tokens(text)) == len(split(text)) for text in texts[:12] if text)


def test_punctuation_does_not_join_the_words_of_adjacent_rows() -> None:
    assert separate_column_words(pa.array(["a.", "b", ".c", None, "1,", "2"]), _TOKENIZERS[2]) == [
        "a ",
        "b",
        " c",
        None,
        "1 ",
        "2",
    ]


@settings(max_examples=200, deadline=None)
@given(st.lists(st.text("aiIıİςé’ｶﾞ\u0307\u0301\u0316\u0323\u00ad\u095b\u0bc6\u0bbe\u1100\u1161\u11a8", max_size=5)))
def test_the_spelling_of_a_column_is_that_of_its_texts(texts: list[str]) -> None:
    texts = [*texts, "a\u0316\u0316\u0301"]
    respelled, alphabet = respell_column(pa.array(texts), "".join(texts).encode(), LOGS_SPELLING)
    assert respelled.to_pylist() == list(map(LOGS_SPELLING, texts))
    assert all(character.isascii() or character in alphabet for text in respelled.to_pylist() for character in text)
