"""Compares random phrases, prefixes and fuzzy words with a naive matcher, before and after a merge.

The texts have few and similar words, so that repeats, reorderings and near misses are common. Each segment favours
other words, because tantivy orders its work by their frequencies.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests import effort
from tests.search.naive_matcher import Language, matches
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

_WORDS = ("oak", "oaks", "oka", "table", "cable", "tab", "the", "стол", "сотл", "new", "york", "ny", "new york")
_RARE_WORDS = tuple(f"tab{first}{second}" for first in "abcdefghi" for second in "abcdefghi")
#: These words are more frequent than the rare ones, and more than ``max_expansions`` allows.
_CROWD = " ".join(f"tab{number}" for number in range(55))
_LANGUAGES = {
    "plain": Language(),
    "stop words": Language(stop_words=("the",)),
    "synonyms": Language(synonyms=(("oak", "стол", "cable", "wood"), ("tab", "ny"))),
    "long synonyms": Language(synonyms=(("ny", "new york"), ("oak", "wood"))),
}

_Match = tuple[str, str, str, dict]


def _define_analyzer(language: Language) -> str:
    filters = ["lowercase"]
    if language.stop_words:
        filters.append(f"gaps WITH (type = 'stop', stopwords = {list(language.stop_words)})")
    if language.synonyms:
        filters.append(f"alike WITH (type = 'synonym', synonyms = {list(map(', '.join, language.synonyms))})")
    return f"CREATE ANALYZER words (TOKENIZER standard, TOKEN_FILTERS ({', '.join(filters)}))"


def _draw_text(chance: random.Random, weights: list[float], words_max: int) -> str:
    words = chance.choices(_WORDS, weights, k=chance.randint(0, words_max))
    return " ".join(chance.choice(_RARE_WORDS) if chance.random() < 0.15 else word for word in words)


def _draw_match(chance: random.Random, texts: list[str], language: Language) -> _Match:
    """Take some words of a text and disturb them. Return the columns, the query, the type and the options."""
    words = chance.choice([text for text in texts if text]).split()
    words = [word for word in words[chance.randrange(len(words)) // 2 :] if chance.random() < 0.8] or words
    words = words[: chance.randint(1, 5)]
    if chance.random() < 0.3:
        chance.shuffle(words)
    if chance.random() < 0.2:
        words.append(chance.choice(words))
    kind = chance.choice(["phrase", "phrase", "phrase_prefix", "phrase_prefix", "best_fields"])
    options: dict = {"max_expansions": chance.choice([2, 50])}
    if kind == "phrase_prefix":
        words[-1] = words[-1][: chance.randint(1, 4)]
    if kind == "best_fields":
        at = chance.randrange(len(words[0]))
        words[0] = words[0][:at] + chance.choice(["e", "ж", "ab"]) + words[0][at + chance.randint(0, 2) :]
        options |= {
            "fuzziness": chance.choice([0, 1, 2, "AUTO"]),
            "prefix_length": chance.choice([0, 0, 1, 3]),
            "fuzzy_transpositions": chance.random() < 0.5,
            "operator": chance.choice(["and", "or"]),
            "minimum_should_match": chance.randint(1, 2),
        }
    else:
        # A slop of 100 reaches the next element of an array, and also the other readings of a text.
        options["slop"] = chance.choice([0, 0, 1, 2, 2, 3, 5, 9 if language.synonyms else 101])
    return chance.choice(["body", "body", "tags", "body 2, tags"]), " ".join(words), kind, options


def _spell(match: _Match) -> str:
    columns, text, kind, options = match
    settings = ", ".join(f"{name} = '{value}'" for name, value in options.items())
    return f"MATCH(({columns}), '{text}') USING {kind} WITH ({settings})"


async def _fill_table(node: LocalNode, chance: random.Random) -> dict[int, dict[str, list[str]]]:
    """Write three segments into each shard, delete some rows, and return the texts of the others by id and column."""
    index = "INDEX USING FULLTEXT WITH (analyzer = 'words')"
    shards = f"CLUSTERED BY (id) INTO {chance.randint(1, 2)} SHARDS"
    await node.sql(f"CREATE TABLE t (id INT, body TEXT {index}, tags ARRAY(TEXT) {index}) {shards}")
    rows: dict[int, dict[str, list[str]]] = {}
    for size in (100, 40, 3):
        weights, values = [chance.random() ** 3 for _ in _WORDS], []
        for key in range(len(rows), len(rows) + size):
            body, tags = _draw_text(chance, weights, 8), [_draw_text(chance, weights, 3) for _ in range(2)]
            if key % 16 == 1:
                body, tags = _CROWD, [_CROWD]
            rows[key] = {"body": [body], "tags": tags}
            values.append(f"({key}, {repr(body) if body else 'NULL'}, {tags})")
        await node.sql(f"INSERT INTO t VALUES {', '.join(values)}")
        await node.sql("REFRESH TABLE t")
    await node.sql("DELETE FROM t WHERE id % 11 = 0")
    await node.sql("REFRESH TABLE t")
    return {key: row for key, row in rows.items() if key % 11}


async def _check(node: LocalNode, condition: str, expected: set[int]) -> None:
    rest = f"FROM t WHERE {condition}"
    assert sorted(key for (key,) in await fetch(node, f"SELECT id {rest}")) == sorted(expected), condition
    scores = dict(await fetch(node, f"SELECT id, _score {rest}"))
    assert set(scores) == expected, condition
    best = await fetch(node, f"SELECT id {rest} ORDER BY _score DESC LIMIT 3")
    highest = sorted(scores.values(), reverse=True)[:3]
    assert [scores[key] for (key,) in best] == pytest.approx(highest, rel=1e-4), condition


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
@pytest.mark.parametrize("name", _LANGUAGES)
def test_match_finds_the_rows_that_a_naive_matcher_finds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, seed: int
) -> None:
    chance, language = random.Random(f"{name} {seed}"), _LANGUAGES[name]
    if (seed + list(_LANGUAGES).index(name)) % 2:
        # These limits make a small table take the paths of a large one.
        monkeypatch.setattr("cratepy.storage.text.vocabulary.VOCABULARY_TERMS_MAX", 0)
        monkeypatch.setattr("cratepy.storage.text.term_dictionary._PATHS_MAX", 16)
        monkeypatch.setattr("cratepy.storage.text.phrases._COMPLETIONS_MAX", 20)
        monkeypatch.setattr("cratepy.storage.text.phrases._SPELLED_COMPLETIONS_MAX", 8)
        monkeypatch.setattr("cratepy.storage.text.phrases._BATCH_TOKENS", 100)
        monkeypatch.setattr("cratepy.storage.text.matches._BLOCK_HITS_MIN", 1)

    async def script(node: LocalNode) -> None:
        await node.sql(_define_analyzer(language))
        rows = await _fill_table(node, chance)
        read = [(key, column, list(language.read(texts))) for key, row in rows.items() for column, texts in row.items()]
        cases = []
        for _ in range(40):
            columns, *query = match = _draw_match(chance, [row["body"][0] for row in rows.values()], language)
            found = {key for key, column, readings in read if column in columns and matches(language, readings, *query)}
            cases.append((_spell(match), found))
        assert sum(bool(found) for _, found in cases) > len(cases) / 3
        for _ in range(2):
            (left, lefts), (right, rights) = chance.sample(cases[:40], 2)
            cases += [
                (f"{left} AND {right}", lefts & rights),
                (f"{left} OR {right}", lefts | rights),
                (f"{left} AND NOT {right}", lefts - rights),
                (f"{left} AND id > 50", {key for key in lefts if key > 50}),
            ]
        for change in ("REFRESH TABLE t", "OPTIMIZE TABLE t WITH (max_num_segments = 1)"):
            await node.sql(change)
            for condition, expected in cases:
                await _check(node, condition, expected)

    run_local_script(script, tmp_path)
