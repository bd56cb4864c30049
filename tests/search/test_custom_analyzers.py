"""Tests synonyms, ``word_delimiter``, search analyzers and the notices of settings through SQL."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cratepy.execution.multi_step import collect_rows
from cratepy.functions.analysis.analyzers import find_analyzer
from cratepy.functions.analysis.index_analyzers import Analyzer, get_analyzer
from cratepy.functions.analysis.match_options import MatchOptions
from cratepy.functions.analysis.query_analyzers import SentAnalyzers, find_query_analyzer
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

_TEXTS = ["best NY pizza", "best New York pizza", "big apple pie", "new pizza", "NY has pizza", "Wi-Fi router", "tees"]
_RULES = "'NY, New York, Big Apple, New York City', 'T-Shirts, tee'"
_AND = "USING best_fields WITH (operator = 'and')"


async def create_analyzer(node: LocalNode, name: str, rules: str) -> None:
    await node.sql(
        f"CREATE ANALYZER {name} (TOKENIZER whitespace, TOKEN_FILTERS (word_delimiter WITH (catenate_all = true), "
        f"lowercase, porter_stem, synonym_graph WITH (synonyms = [{rules}])))"
    )


async def load(node: LocalNode, **options: str) -> None:
    """Create a table that has the same texts in a column for each set of index options."""
    await create_analyzer(node, "alike", _RULES)
    await create_analyzer(node, "bare", "")
    columns = ", ".join(f"{name} TEXT INDEX USING FULLTEXT WITH ({given})" for name, given in options.items())
    await node.sql(f"CREATE TABLE t (id INT, {columns}) CLUSTERED INTO 1 SHARDS")
    await node.sql(
        "INSERT INTO t VALUES " + ", ".join(str((at, *[text] * len(options))) for at, text in enumerate(_TEXTS))
    )
    await node.sql("REFRESH TABLE t")


async def run(node: LocalNode, statement: str, *values: str) -> Any:
    session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
    return await session.execute(await session.compile(statement), values)


async def find(node: LocalNode, condition: str, *values: str) -> list[int]:
    return sorted(row[0] for row in await collect_rows(await run(node, f"SELECT id FROM t WHERE {condition}", *values)))


def test_synonyms_find_the_same_rows_in_the_index_in_the_query_and_in_both(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await load(
            node,
            a="analyzer = 'alike'",
            b="analyzer = 'alike', search_analyzer = 'bare'",
            c="analyzer = 'bare', search_analyzer = 'alike'",
            d="search_analyzer = 'alike'",
        )
        assert await find(node, "search(d, 'ny best')") == [0, 1]
        for column in "abc":
            for text, using, expected in [
                ("ny", "", [0, 1, 2, 4]),
                ("pizza big apple", _AND, [0, 1, 4]),
                ("t-shirt", _AND, [6]),
                ("best ny pizza", "USING phrase", [0, 1]),
                ("new york city pizza", "USING phrase", [0, 1]),
                ("big apple piz", "USING phrase_prefix", [0, 1]),
                ("apple pie", "USING phrase", [2]),
                ("new pizza", "USING phrase", [3]),
                ("big york", "USING phrase", []),
                ("wifi router", "USING phrase", [5]),
                ("wi fi router", "USING phrase", [5]),
            ]:
                assert await find(node, f"MATCH({column}, ?) {using}", text) == expected, (column, text)
            assert await find(node, f"search({column}, 'ny pie')") == [2]
            marked = await fetch(node, f"SELECT highlight({column}) FROM t WHERE MATCH({column}, 'ny') AND id = 2")
            assert str(marked[0][0]).replace("</mark> <mark>", " ") == "<mark>big apple</mark> pie"
        assert "search_analyzer = 'bare'" in (await node.sql("SHOW CREATE TABLE t"))[0][0]

    run_local_script(script, tmp_path)


def test_a_search_uses_the_current_definition_of_an_analyzer_that_the_table_lacks(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await load(node, a="analyzer = 'bare'", b="analyzer = 'bare', search_analyzer = 'alike'")
        named = "MATCH(a, 'ny') USING best_fields WITH (analyzer = {})"
        for rules, expected in (_RULES, [0, 1, 2, 4]), ("'ny => router'", [5]):
            await create_analyzer(node, "alike", rules)
            assert await find(node, "MATCH(b, 'ny')") == expected
            assert await find(node, named.format("'alike'")) == expected
            assert await find(node, named.format("?"), "alike") == expected
        assert await find(node, "MATCH((a, b), 'ny')") == [0, 4, 5]
        assert "router" not in str(await node.sql("EXPLAIN SELECT id FROM t WHERE MATCH(b, 'ny')"))
        await node.sql(
            "ALTER TABLE t ALTER COLUMN a SET INDEX USING FULLTEXT WITH (analyzer = 'bare', search_analyzer = 'alike')"
        )
        assert await node.sql("DELETE FROM t WHERE MATCH(a, 'ny')") == 1
        await node.sql("DROP ANALYZER alike")
        assert await find(node, "MATCH(b, 'ny')") == [0, 4]

    run_local_script(script, tmp_path)


def test_a_search_of_an_older_index_has_its_stems_and_the_newest_synonyms() -> None:
    filters = (("lowercase", ()), ("synonym", (("synonyms", "Old Town => İzmir"),)))
    sent = msgspec.json.encode(SentAnalyzers({"c1": "a"}, (AnalyzerDefinition(name="a", token_filters=filters),)))
    older = find_analyzer("standard", (), 1)
    assert older is not None
    found = find_query_analyzer(MatchOptions(kind="phrase", sent_analyzers=sent.decode()), "c1", older, ())
    assert get_analyzer(found).tokens("old town") == get_analyzer(older).tokens("İzmir")


def test_a_setting_without_effect_gives_a_notice(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        filtered = "CREATE ANALYZER a (TOKENIZER standard, TOKEN_FILTERS ({}))".format
        for statement, expected in [
            (filtered("s WITH (type = 'synonym', synonyms_path = 'f')"), "list the lines of the file in synonyms"),
            (filtered("stop WITH (stopwords_path = 'f')"), "stopwords_path of the token filter stop has no effect"),
            (filtered("lowercase WITH (language = 'latin')"), "Its values are greek, irish, turkish"),
            (filtered("synonym WITH (synonyms = ['&, and'])"), "leaves no word of them: '&'"),
            ("CREATE ANALYZER a (TOKENIZER letter WITH (size = 1))", "size of the tokenizer letter has no effect"),
            ("CREATE ANALYZER a (TOKENIZER letter, stopwords = ['a'])", "stopwords has no effect"),
            ("CREATE ANALYZER a (TOKENIZER letter, TOKEN_FILTERS (cjk_bigram))", "no effect after the tokenizer"),
            ("CREATE TABLE t (a TEXT INDEX USING FULLTEXT WITH (search_analyzer = 'b'))", "b has no effect"),
            ("CREATE TABLE u (a TEXT INDEX USING PLAIN WITH (analyzer = 'a'))", "of a plain index has no effect"),
        ]:
            (notice,) = (await run(node, statement)).notices
            assert expected in notice
        assert not (await run(node, filtered("synonym WITH (synonyms = ['&, and'], lenient = true)"))).notices

    run_local_script(script, tmp_path)


def test_a_name_that_earlier_releases_left_to_users_stays_free(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        for name in ("irish", "standard_html_strip"):
            await node.sql(f"CREATE ANALYZER {name} (TOKENIZER keyword)")
            assert await node.sql(f"SELECT token FROM text_tokens('A b', '{name}')") == [("A b",)]

    run_local_script(script, tmp_path)


def test_no_write_analyzes_a_text_on_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    threads, check = list[int](), Analyzer.check

    def watch(analyzer: Analyzer, rows: Any) -> Any:
        threads.append(threading.get_ident())
        return check(analyzer, rows)

    async def script(node: LocalNode) -> None:
        await load(node, a="analyzer = 'alike'")
        await node.sql("UPDATE t SET a = 'ny' WHERE id = 1")
        assert len(threads) >= 2
        assert threading.get_ident() not in threads

    monkeypatch.setattr(Analyzer, "check", watch)
    run_local_script(script, tmp_path)
