"""Checks what ``_has_term`` finds, and that its test of arrays and the words of filters agree with its definition."""

from __future__ import annotations

import json
import random
import sys
from typing import Any

import pyarrow as pa
import pytest
import regex

from cratepy.functions.analysis import scalar_texts
from cratepy.functions.analysis.search_terms import ASCII_CASES
from cratepy.functions.analysis.term_tests import get_term, has_term, match_values
from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.analysis.words.spelling import LOGS_SPELLING
from cratepy.storage.segment.word_filters import hash_listed_words, hash_words
from tests import effort
from tests.search.odd_records import draw_json, draw_term, draw_text


@pytest.mark.parametrize(
    ("document", "found", "missed"),
    [
        (r'{"trace":"at\nMain.run"}', ("main", "MAIN.RUN", "at main", "ma*"), ("nmain", "trace", "mai")),
        (r'{"a":"\u0045rror caf\u00e9"}', ("error", "CAFÉ"), ("u0045rror", "caf")),
        (r'{"a":"\u001b[31mred\u001b[0m: x"}', ("red", "red: x"), ("31mred", "0m")),
        ('{"a":[{"b":502},true,null,1e3]}', ("502", "true", "1000"), ("null", "50", "b", "502 true", "1e3")),
        (r'{"a":"half\ud800 pair"}', ("half", "pair"), ("ud800",)),
    ],
)
def test_any_scalar_may_have_the_term(document: str, found: tuple[str, ...], missed: tuple[str, ...]) -> None:
    for term in found + missed:
        assert has_term(json.loads(document), term, True) == (term in found), term
        assert match_values(pa.array([document]), get_term(term, True), is_json=True)[0] == (term in found), term


def test_a_word_does_not_span_two_texts() -> None:
    found = match_values(pa.array(["err", "or", "error", "s"]), get_term("error", False), is_json=False)
    assert found.tolist() == [False, False, True, False]


def test_many_wildcards_need_no_backtracking() -> None:
    texts = pa.array(["aé" * 50_000, "aı" * 50_000])
    assert not match_values(texts, get_term("a*a*a*a*a*b", True), is_json=False).any()
    assert not has_term(texts.to_pylist(), "a*a*a*a*a*b", True)


def test_all_other_cases_of_ascii_letters_are_listed() -> None:
    others = "".join(map(chr, range(128, sys.maxunicode + 1)))
    assert set(regex.findall("(?i)[A-Za-z0-9]", others)) == set(ASCII_CASES)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=40))
def test_arrays_and_words_agree_with_the_definition(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scalar_texts, "_PIECE_BYTES", 200 if seed % 2 else 10_000)
    chance = random.Random(seed)
    texts = [None, "", *(draw_text(chance) for _ in range(60))]
    documents = [None, *(draw_json(chance, chance.randrange(2)) for _ in range(60))]
    lists = [None, *(chance.choices(texts, k=chance.randrange(3)) for _ in range(30))]
    forms: list[tuple[list[Any], pa.Array, bool]] = [
        (texts[1:], pa.array(texts, pa.string_view())[1:], False),
        ([text and json.loads(text) for text in documents], pa.array(documents), True),
        (lists[3:], pa.array(lists, pa.list_(pa.string_view()))[3:], False),
        ([5.0, None, 5e-7, 1e22], pa.array([5.0, None, 5e-7, 1e22]), False),
    ]
    for values, array, is_json in forms:
        for _ in range(2 * len(values)):
            text, has_wildcards = draw_term(chance, values)
            term, wanted = get_term(text, has_wildcards), [has_term(value, text, has_wildcards) for value in values]
            if isinstance(values[-1], str) and not is_json:
                shortened = [LOGS_SPELLING(regex.sub(COLORS, ESCAPE, value)) for value in values]
                assert wanted == [bool(regex.search(term.regex, value)) for value in shortened], text
            assert match_values(array, term, is_json=is_json).tolist() == wanted, (text, has_wildcards)
            for row in [row for row, is_found in enumerate(wanted) if is_found and term.ascii_words]:
                pieces = list(scalar_texts.list_texts(array[row : row + 1]))
                scalars = scalar_texts.list_json_scalars(pieces[0]) if is_json else pieces
                hashes = {word for piece in scalars for word in hash_words(piece).tolist()}
                assert hashes.issuperset(hash_listed_words(term.ascii_words)), (text, values[row])


@pytest.mark.parametrize(
    "text", ["0", "7", "07", "70", "128", "300", "9223372036854775808", "9" * 30, "7*", "-7", "7e"]
)
@pytest.mark.parametrize("kind", [pa.int8(), pa.int64()])
def test_integers_are_compared_as_if_they_were_printed(text, kind):
    values = pa.array([7, None, 0, 7, -7, 70, 17, 44, -(2 ** (kind.bit_width - 1))], kind)[1:]
    found = match_values(values, get_term(text, True), is_json=False)
    assert found.tolist() == [has_term(value, text, True) for value in values.to_pylist()]
