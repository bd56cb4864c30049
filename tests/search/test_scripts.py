"""Checks that each row is found by each of its words, in every script and with every analyzer.

The words are drawn from Python's tables of Unicode, and not from the classes of the tokenizers. A row and its query are
composed or decomposed independently.
"""

from __future__ import annotations

import collections
import random
import unicodedata
from pathlib import Path

import pyarrow as pa
import pytest

from cratepy.errors import AnalyzerUnknown, BadRequest
from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.functions.analysis.index_values import FieldEncoder
from tests import effort
from tests.simulation.cold.archive import CREATE_REPOSITORY, Archive
from tests.simulation.nodes.scenarios import run_scenario
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.nodes.world import World
from tests.simulation.test_fresh_reads import open_session, run
from tests.simulation.test_reindexing import create_old

_INDEX = "TEXT INDEX USING FULLTEXT WITH (analyzer = '{}')"
#: The others make one token of a whole text.
_ANALYZERS = sorted(BUILTIN_ANALYZERS.keys() - {"keyword", "plain", "fingerprint"})
_COMMON_SCRIPTS = (
    "LATIN GREEK CYRILLIC ARMENIAN GEORGIAN HEBREW ARABIC ETHIOPIC DEVANAGARI BENGALI GURMUKHI GUJARATI ORIYA TAMIL "
    "TELUGU KANNADA MALAYALAM SINHALA TIBETAN THAI LAO KHMER MYANMAR CJK HIRAGANA KATAKANA HANGUL"
)


def draw_rows(chance: random.Random) -> dict[str, list[str]]:
    """Return three words of each script, which is the first word of the names of its characters."""
    letters, marks = collections.defaultdict(list), collections.defaultdict(list)
    for character in map(chr, range(0x1F000)):
        if (category := unicodedata.category(character)) in ("Ll", "Lu", "Lo", "Mn", "Mc"):
            (letters if category[0] == "L" else marks)[unicodedata.name(character, "?").split()[0]].append(character)

    def draw_syllable(script: str) -> str:
        return chance.choice(letters[script]) + chance.choice(["", chance.choice(marks[script] or [""])])

    scripts = [script for script in letters if len(letters[script]) >= 20]
    return {script: ["".join(draw_syllable(script) for _ in range(5)) for _ in range(3)] for script in scripts}


def respell(chance: random.Random, text: str, analyzer: str = "") -> str:
    return text if analyzer == "whitespace" else unicodedata.normalize(chance.choice(["NFC", "NFD"]), text)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_every_analyzer_indexes_the_tokens_of_each_word_of_every_script(seed: int) -> None:
    chance = random.Random(seed)
    rows = draw_rows(chance)
    assert len(rows) > 100
    for name in _ANALYZERS:
        analyzer = get_analyzer(BUILTIN_ANALYZERS[name])
        encoder = FieldEncoder(analyzer, ())
        values = encoder.encode_column(pa.array([respell(chance, " - ".join(words), name) for words in rows.values()]))
        for (script, words), value in zip(rows.items(), values, strict=True):
            indexed = encoder.native.analyze(value) if isinstance(value, str) else [t.text for t in value.tokens]
            for word in words:
                wanted = {token.text for token in analyzer.tokens(respell(chance, word, name))}
                assert set() < wanted <= set(indexed), (name, script, word)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_match_and_search_find_each_row_by_its_words(seed: int, tmp_path: Path) -> None:
    chance = random.Random(seed)
    rows = {script: words for script, words in draw_rows(chance).items() if script in _COMMON_SCRIPTS.split()}
    names = sorted({"standard", "logs", "cjk", "thai", *chance.sample(sorted(set(_ANALYZERS) - {"whitespace"}), 3)})

    async def script(node: LocalNode) -> None:
        columns = ", ".join(f'"{name}" {_INDEX.format(name)}' for name in names)
        await node.sql(f"CREATE TABLE t (id TEXT, bare TEXT, {columns}) CLUSTERED INTO 1 SHARDS")
        values = ", ".join(f"('{key}', '{respell(chance, ', '.join(words))}')" for key, words in rows.items())
        await node.sql(f"INSERT INTO t SELECT id, x{', x' * len(names)} FROM (VALUES {values}) v (id, x)")
        await node.sql("REFRESH TABLE t")
        conditions = [f"MATCH(\"{name}\", '{{}}') USING phrase" for name in names]
        for condition in conditions + [f"search({name}, '{{}}')" for name in ("bare", "logs", "standard")]:
            for key, words in rows.items():
                query = f"SELECT id FROM t WHERE {condition.format(respell(chance, chance.choice(words)))}"
                assert await node.sql(query) == [(key,)], query

    run_local_script(script, tmp_path)


#: A text, a search that finds it, what is marked, and a search that does not find it.
_SEARCHES = (
    ("un cafe\u0301 noir", "CAFÉ", "cafe\u0301", "cafe"),
    ("KIRMIZI İzmir", '"kırmızı izmir"', "KIRMIZI İzmir", "zmir"),
    ("μια οδος", "ΟΔΟΣ", "οδος", "οδο"),
    ("can’t open", "can't", "can’t", "cant"),
    ("புதிய புத்தகம்", "புத்தகம்", "புத்தகம்", "புத்தகம"),
    ("⚠\ufe0fwarning", "warning", "warning", "arning"),
    ("ship 👍🏽 it", "👍", "👍", '"ship it"'),
    ("新ｶﾞｲﾄﾞ本", "ガイド", "ｶﾞｲﾄﾞ", '"新 ガイド"'),
    ("漢\u0301 字", "漢", "漢", "漢字"),
    ("ร้านนี้wifi", "wifi", "wifi", "wif"),
    ("ＷＩＤＥ", "ｗｉｄｅ", "ＷＩＤＥ", "ｗｉｄ"),
    ("add ½ cup", "½", "½", '"add cup"'),
    ("build ✓ done", "✓", "✓", '"build done"'),
    ("20 m² frei", "m²", "m²", "m³"),
    ("ℹ\ufe0f info", "info", "info", "\u200e"),
)


def test_search_finds_and_marks_the_same_with_any_index(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        columns = f"(id INT, logs {_INDEX.format('logs')}, standard {_INDEX.format('standard')}, bare TEXT)"
        await node.sql(f"CREATE TABLE t {columns} CLUSTERED INTO 1 SHARDS")
        await create_old(node, f"CREATE TABLE earlier {columns} CLUSTERED INTO 1 SHARDS")
        values = ", ".join(f"({number}, '{text}')" for number, (text, *_) in enumerate(_SEARCHES))
        for table in ("t", "earlier"):
            await node.sql(f"INSERT INTO {table} SELECT id, x, x, x FROM (VALUES {values}) v (id, x)")
            await node.sql(f"REFRESH TABLE {table}")
        for column in ("logs", "standard", "bare"):
            for number, (text, wanted, marked, missed) in enumerate(_SEARCHES):
                query = f"SELECT highlight({column}) FROM t WHERE search({column}, $${{}}$$)"
                assert await node.sql(query.format(wanted)) == [(text.replace(marked, f"<mark>{marked}</mark>"),)]
                assert await node.sql(query.format(missed)) == [], (column, missed)
                assert await node.sql(f"SELECT id FROM earlier WHERE search({column}, '{text}')") == [(number,)]

    run_local_script(script, tmp_path)


def test_search_ranks_words_that_the_first_version_lacks(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t (id INT, body {_INDEX.format('standard')}) CLUSTERED INTO 1 SHARDS")
        await node.sql("INSERT INTO t VALUES (1, 'ஒரு புதிய புத்தகம்'), (2, 'புத்தகம்'), (3, 'மேசை')")
        await node.sql("REFRESH TABLE t")
        assert await node.sql("SELECT id FROM t WHERE search(body, 'புத்தகம்') ORDER BY _score DESC, id") == [(2,), (1,)]

    run_local_script(script, tmp_path)


def test_search_finds_the_rows_of_both_versions_in_one_table() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        columns = f"day INT, body {_INDEX.format('logs')}"
        await create_old(cluster.node, f"CREATE TABLE t ({columns}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")
        await cluster.sql(
            CREATE_REPOSITORY, "INSERT INTO t SELECT unnest([1, 2]), unnest FROM unnest(['மேசை οδος', 'x'])"
        )
        await cluster.move(1)  # A cold partition keeps its version.
        await cluster.sql("REINDEX TABLE t", "REFRESH TABLE t")
        for word in ("மேசை", "οδος"):
            assert await fetch(cluster.node, f"SELECT day FROM t WHERE search(body, '{word}') ORDER BY 1") == [
                (1,),
                (2,),
            ]

    run_scenario(script, nodes=1)


def test_only_an_old_index_without_a_stemmer_gets_a_notice(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_old(node, f"CREATE TABLE earlier (cs {_INDEX.format('czech')}) CLUSTERED INTO 1 SHARDS")
        await node.sql(f"CREATE TABLE t (cs {_INDEX.format('czech')}) CLUSTERED INTO 1 SHARDS")
        for predicate in ("MATCH", "search"):
            _, (notice,) = await run(open_session(node), f"SELECT * FROM earlier WHERE {predicate}(cs, 'hrady')")
            assert "czech does not stem" in notice
            assert await run(open_session(node), f"SELECT * FROM t WHERE {predicate}(cs, 'hrady')") == ([], [])

    run_local_script(script, tmp_path)


def test_text_tokens_shows_the_tokens_of_any_analyzer(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        for arguments, expected in {
            "'Red foxes'": [("red", 1), ("foxes", 2)],
            "'Hôtel du port', 'french'": [("hôtel", 1), ("hotel", 1), ("port", 3)],
            "'Hôtel', 'french', 1": [("hôtel", 1)],
            "NULL, 'french'": [],
        }.items():
            assert await node.sql(f"SELECT token, position FROM text_tokens({arguments})") == expected
        for token_filter, expected in {
            "type = 'stop', stopwords = ['_german_', 'ışık'], ignore_case = true": "IRMAK 東 京",
            "type = 'lowercase', language = 'turkish'": "der ırmak 東 京",
            "type = 'cjk_bigram', output_unigrams = true": "DER IRMAK 東 東京 京",
            "type = 'cjk_bigram', ignored_scripts = ['han']": "DER IRMAK 東 京",
        }.items():
            await node.sql(f"CREATE ANALYZER mine (TOKENIZER standard, TOKEN_FILTERS (f WITH ({token_filter})))")
            for query in (
                "SELECT token FROM text_tokens('DER IRMAK 東京', 'mine')",
                "SELECT (text_tokens('DER IRMAK 東京', 'mine')).token",
                "SELECT token FROM unnest(['mine']) u (a), text_tokens('DER IRMAK 東京', a) ORDER BY position",
            ):
                assert [token for (token,) in await node.sql(query)] == expected.split(), query
        with pytest.raises(AnalyzerUnknown):
            await node.sql("SELECT * FROM text_tokens('a', 'nosuch')")
        for arguments in ("'a', 'french', 3", "repeat('a', 100001)"):
            with pytest.raises(BadRequest):
                await node.sql(f"SELECT * FROM text_tokens({arguments})")

    run_local_script(script, tmp_path)


def test_a_word_with_two_stems_counts_once(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t (body {_INDEX.format('french')}) CLUSTERED INTO 1 SHARDS")
        await node.sql("INSERT INTO t VALUES ('hôtel nord'), ('port forêt')")
        await node.sql("REFRESH TABLE t")
        first, second = await node.sql("SELECT _score FROM t WHERE MATCH(body, 'hôtel port')")
        assert first == second
        assert await node.sql(f"SELECT count(*) FROM t WHERE MATCH(body, '{'hôtel ' * 1000}')") == [(1,)]

    run_local_script(script, tmp_path)
