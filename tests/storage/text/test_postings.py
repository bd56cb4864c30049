"""Compares the terms and positions that we read from tantivy's files with the texts that it was given."""

from __future__ import annotations

import collections
import random
from pathlib import Path

import numpy as np
import pytest

from cratepy.storage.text.postings import ROW_SHIFT
from tests.storage.shards import insert, open_shard
from tests.storage.text.texts import fulltext

_LETTERS = [chr(code) for code in (*range(33, 127), *range(0x430, 0x480), 0x4E2D, 0x6587, 0x1F600)]


@pytest.mark.parametrize("row_count", [1, 128, 700])
def test_terms_and_positions_are_read_as_they_were_indexed(tmp_path: Path, row_count: int) -> None:
    chance = random.Random(row_count)
    words = ["".join(chance.choices(_LETTERS, k=chance.randint(1, 6))) for _ in range(1_500)]
    weights = [1 / rank for rank in range(1, len(words) + 1)]
    texts = [["all", *chance.choices(words, weights, k=chance.choice([0, 3, 20, 311]))] for _ in range(row_count)]
    shard = open_shard(tmp_path / "s", definition=fulltext("whitespace"))
    shard.write(insert({f"{row:04}": (row, " ".join(text)) for row, text in enumerate(texts)}))
    shard.refresh()
    index = shard._core.text._view_of(shard._core.state.segments).groups[0].files[0].open_field(1)
    expected = collections.defaultdict(list)
    for row, text in enumerate(texts):
        for position, word in enumerate(text):
            expected[word].append((row << ROW_SHIFT) + position)

    dictionary = index.dictionary
    listed = [term for terms in dictionary.list_terms(np.zeros((6, 256), int), 0) for term in terms.to_pylist()]
    assert sorted(listed) == sorted(expected)
    assert index.token_count == sum(map(len, texts))
    assert index.read_lengths(np.arange(row_count)).tolist() == list(map(len, texts))
    for rows in (range(row_count), sorted(set(chance.choices(range(row_count), k=3)))):
        for word, occurrences in expected.items():
            found = index.read_occurrences(dictionary.find(word), np.array(rows))
            assert found.tolist() == [occurrence for occurrence in occurrences if occurrence >> ROW_SHIFT in rows]
    for prefix in ("", "al", "all", "alle", *_LETTERS):
        completions = [word for word in expected if word.startswith(prefix)]
        assert (dictionary.find(prefix) is not None) == (prefix in expected)
        assert dictionary.count_completions(prefix) == len(completions)
        assert set(dictionary.extend_prefix(prefix)) == {word[: len(prefix) + 1] for word in completions} - {prefix}
