"""Tests the order of the rows that typing errors, prefixes, slop, ``search`` and plain columns find."""

from __future__ import annotations

import collections
import random
import re
from pathlib import Path
from pydoc_data.topics import topics
from unittest import mock

import pytest

from cratepy.storage.text import phrases
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.storage.shards import insert, open_shard
from tests.storage.text.texts import found, fulltext, match


def misspell(word: str, chance: random.Random) -> str:
    """Drop, add, change or swap a letter anywhere in a word."""
    at, letter = chance.randrange(len(word) - 1), chance.choice("abcdefghijklmnopqrstuvwxyz")
    first, second = word[at : at + 2]
    slips = [second, letter + first + second, letter + second, second + first]
    return word[:at] + chance.choice([slip for slip in slips if slip != first + second]) + word[at + 2 :]


@pytest.mark.parametrize("analyzer", ["standard", "english"])
def test_a_typing_error_finds_most_of_the_top_ten_of_the_right_spelling(tmp_path: Path, analyzer: str) -> None:
    """The texts are the paragraphs of Python's language reference."""
    texts = sorted({text for topic in topics.values() for text in topic.split("\n\n")})
    shard = open_shard(tmp_path / "s", definition=fulltext(analyzer))
    shard.write(insert({str(number): (number, text) for number, text in enumerate(texts)}))
    shard.refresh()
    counts = collections.Counter(word for text in texts for word in set(re.findall(r" ([a-z]{6,}) ", text)))
    chance, shared = random.Random(1), 0
    for word in chance.sample(sorted(word for word, count in counts.items() if count >= 10), 150):
        misspelt = found(shard, match(misspell(word, chance), ("fuzziness", "AUTO")), limit=10)
        shared += len(set(misspelt) & set(found(shard, match(word), limit=10)))
    assert shared / 1_500 >= 0.8


async def _rank(node: LocalNode, condition: str, table: str = "t") -> list[object]:
    query = f"SELECT id FROM {table} WHERE {condition} ORDER BY _score DESC, id"
    rows = await fetch(node, query)
    assert await fetch(node, f"{query} LIMIT 2") == rows[:2], condition
    assert sorted(await fetch(node, f"SELECT id FROM {table} WHERE {condition}")) == sorted(rows), condition
    return [key for (key,) in rows]


def test_expanded_words_and_phrases_are_ranked(tmp_path: Path) -> None:
    texts = [
        "a long box of screws for a kettle",
        "kettle",
        "a kennel for a dog",
        "solid dark oak dining table",
        "solid oak dining table top",
        "solid oak table with legs",
        "the disk failed with java.io.IOException again",
        "java.io.IOException",
    ]

    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (id INT, name TEXT INDEX USING FULLTEXT) CLUSTERED INTO 1 SHARDS")
        await node.sql(f"INSERT INTO t VALUES {', '.join(map(str, enumerate(texts)))}")
        await node.sql("REFRESH TABLE t")
        for condition, expected in {
            "MATCH(name, 'kettel') USING best_fields WITH (fuzziness = 2)": [1, 0, 2],
            "MATCH(name, 'kettel') USING best_fields WITH (fuzziness = 2, max_expansions = 1)": [1, 0, 2],
            "MATCH(name, 'kett') USING phrase_prefix": [1, 0],
            "MATCH(name, 'solid oak table') USING phrase WITH (slop = 2)": [5, 4, 3],
            "MATCH(name, 'solid oak ta') USING phrase_prefix WITH (slop = 2)": [5, 4, 3],
            "MATCH(name, 'solid table') USING phrase WITH (slop = 4)": [5, 4, 3],
            "search(name, 'Kettle')": [1, 0],
            "search(name, 'kett*')": [1, 0],
            "search(name, '*ettle OR toaster')": [1, 0],
            "search(name, 'IOException')": [7, 6],
        }.items():
            assert await _rank(node, condition) == expected, condition
        for alike in (
            ("search(name, 'oak legs')", "MATCH(name, 'oak legs')"),
            [f"MATCH(name, 'box of screws') USING phrase WITH (slop = {slop})" for slop in (0, 3)],
        ):
            first, second = [(await fetch(node, f"SELECT max(_score) FROM t WHERE {test}"))[0] for test in alike]
            assert first == pytest.approx(second, rel=1e-4)

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(
    ("analyzer", "words", "misspelt"),
    [
        ("english", ["documentation", "running", "polygons", "batteries"], ["documentaiton", "runnign"]),
        ("french", ["chevaux", "boulangère"], ["chevuax"]),
        ("russian", ["программами"], ["программмаи"]),
    ],
)
def test_a_stemmed_word_is_found_while_it_is_typed_and_with_a_slip_in_its_ending(
    tmp_path: Path, analyzer: str, words: list[str], misspelt: list[str]
) -> None:
    async def script(node: LocalNode) -> None:
        index = f"INDEX USING FULLTEXT WITH (analyzer = '{analyzer}')"
        await node.sql(f"CREATE TABLE t (id INT, name TEXT {index}) CLUSTERED INTO 1 SHARDS")
        rows = enumerate(f"oak {word}" for word in (*words, "doc", "pol", "ru", "car"))
        await node.sql(f"INSERT INTO t VALUES {', '.join(map(str, rows))}")
        await node.sql("REFRESH TABLE t")
        stems = [await fetch(node, f"SELECT token FROM text_tokens('{word}', '{analyzer}')") for word in words]
        assert await _rank(node, "MATCH(name, 'carl') USING phrase_prefix") == []
        cases = [
            (key, f"MATCH(name, '{'oak ' * (length % 2)}{word[:length]}') USING phrase_prefix")
            for key, word in enumerate(words)
            for length in range(4, len(word))
            if any(stem.startswith(word[:length]) for (stem,) in stems[key])
        ]
        fuzzy = "MATCH(name, '{}') USING best_fields WITH (fuzziness = 'AUTO')"
        for key, condition in (*cases, *enumerate(map(fuzzy.format, misspelt))):
            assert await _rank(node, condition) == [key], condition
            [(marked,)] = await fetch(node, f"SELECT highlight(name) FROM t WHERE {condition}")
            assert f"<mark>{words[key]}</mark>" in marked, condition

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("edits", [1, 2])
def test_a_slip_that_changes_how_much_the_stemmer_cuts_off_still_finds_the_word(tmp_path: Path, edits: int) -> None:
    words = ["community", "generous", "university", "organization", "international", "emergency", "arsenal"]
    words += ["logged", "weekly", "exceeds"] if edits == 1 else []
    shard = open_shard(tmp_path / "s", definition=fulltext("english"))
    shard.write(insert({word: (0, word) for word in words}))
    shard.refresh()
    for word in words:
        for at in range(len(word) if edits == 1 else 4):
            for slip in ("", "q" * edits):
                typed = word[:at] + slip + word[at + edits :]
                assert word in found(shard, match(typed, ("fuzziness", str(edits)))), typed


def test_a_fuzzy_word_finds_an_empty_keyword_with_and_without_scores(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext("keyword"))
    shard.write(insert({"a": (0, "ab"), "b": (0, ""), "c": (0, None)}))
    shard.refresh()
    query = match("ab", ("fuzziness", "2"))
    assert found(shard, query) == found(shard, query, limit=3) == ["a", "b"]


def test_a_repetitive_phrase_is_placed_only_in_rows_with_enough_repeats(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    phrase = "oak table " * 50
    shard.write(insert({str(key): (key, "oak table oak" if key else f"oak big {phrase[4:]}") for key in range(2_000)}))
    shard.refresh()
    with mock.patch.object(phrases, "find_phrase", wraps=phrases.find_phrase) as find_phrase:
        assert found(shard, match(phrase, ("slop", "3"), kind="phrase")) == ["0"]
    assert set(map(len, find_phrase.call_args.args[0].values())) == {50}


def test_a_phrase_finds_more_completions_than_tantivy_takes_at_once(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    others = " ".join(f"c{number}" for number in range(17_000))
    shard.write(
        insert({"a": (0, f"{others} garden"), "b": (0, "garden c"), "c": (0, "garden cø"), "d": (0, "garden c9999")})
    )
    shard.refresh()
    assert found(shard, match("garden c", kind="phrase_prefix")) == ["b", "c", "d"]


@pytest.mark.parametrize("index", ["INDEX USING FULLTEXT", ""])
def test_a_plain_column_scores_its_whole_value(tmp_path: Path, index: str) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            f"CREATE TABLE t (id INT, code TEXT, o OBJECT AS (code TEXT), name TEXT {index}, shop TEXT DEFAULT 'x', "
            "loose OBJECT (IGNORED) AS (code TEXT), v FLOAT_VECTOR(1)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (shop)"
        )
        await node.sql(
            "INSERT INTO t (id, code, o, loose, name) SELECT id, code, {code = code}, {code = code}, name FROM "
            "(VALUES (1, NULL, 'k70'), (2, 'k70', 'pot'), (3, 'k71', 'lid'), (4, NULL, 'cup')) v (id, code, name)"
        )
        await node.sql("REFRESH TABLE t")
        await node.sql("CREATE VIEW v AS SELECT id, code AS sku, name, _score FROM t")
        for condition, expected in {
            "MATCH((code 2, name), 'k70')": [2, 1],
            "MATCH((code, name 2), 'k70')": [1, 2],
            "MATCH((o['code'] 2, name), 'k70')": [2, 1],
            "MATCH((loose['code'] 2, name), 'k70')": [2, 1],
            "MATCH((shop, code 2), 'x')": [1, 2, 3, 4],
            "MATCH((code 2, name), 'k70') USING cross_fields": [2, 1],
            "MATCH((code 9, name), 'k70') USING most_fields WITH (fuzziness = 1)": [2, 3, 1],
            "MATCH(code 2, 'k70') OR MATCH(name, 'k70')": [2, 1],
            "MATCH((code 2, name), 'k70') OR knn_match(v, [1], 1)": [2, 1],
            "MATCH((code, o['code'], name), 'k70') USING most_fields": [2, 1],
            "MATCH(code, 'k71') OR id = 1": [3, 1],
            "MATCH(code, 'k71') USING best_fields WITH (fuzziness = 1)": [3, 2],
            "NOT MATCH((code 2, name), 'k70')": [3],
        }.items():
            assert await _rank(node, condition) == expected, condition
        assert await _rank(node, "MATCH((sku 2, name), 'k70')", "v") == [2, 1]
        assert await node.sql("UPDATE t SET code = 'k9' WHERE MATCH((code 2, name), 'k70')") == 2

    run_local_script(script, tmp_path)
