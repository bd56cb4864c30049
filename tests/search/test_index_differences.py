"""Tests that an index does not change what a negated search finds, and that what has no effect gets a notice."""

from __future__ import annotations

from pathlib import Path

from tests.simulation.nodes.scripts import LocalNode, run_local_script
from tests.simulation.test_fresh_reads import open_session, run

_INDEX = "TEXT INDEX USING FULLTEXT WITH (analyzer = '{}')"


def test_a_null_text_is_treated_alike_with_any_index(tmp_path: Path) -> None:
    analyzers = ("logs", "standard", "english")

    async def script(node: LocalNode) -> None:
        columns = ", ".join(f"{name} {_INDEX.format(name)}" for name in analyzers)
        await node.sql(f"CREATE TABLE t (id INT, bare TEXT, {columns}) CLUSTERED INTO 1 SHARDS")
        await node.sql(
            "INSERT INTO t SELECT n, x, x, x, x FROM (VALUES (1, 'red fox'), (2, 'dog'), (3, NULL)) v (n, x)"
        )
        await node.sql("REFRESH TABLE t")
        for condition, expected in {
            "NOT search({}, 'fox')": [2],
            "NOT search({}, '-fox')": [1],
            "NOT search({}, 'fox OR cat')": [2],
            "NOT search({}, 'r*d -dog')": [2],
            "NOT search({}, 'fox id:1')": [2, 3],
            "search({}, 'fox') IS NULL": [3],
            "search({}, '-fox')": [2, 3],
        }.items():
            for column in ("bare", *analyzers):
                rows = await node.sql(f"SELECT id FROM t WHERE {condition.format(column)} ORDER BY id")
                assert [row[0] for row in rows] == expected, condition.format(column)
        created = await run(open_session(node), "CREATE VIEW v AS SELECT id FROM t WHERE NOT search(logs, 'fox')")
        assert "false for a NULL text" in str(created)
        assert await node.sql("SELECT id FROM v ORDER BY id") == [(2,), (3,)]

    run_local_script(script, tmp_path)


def test_an_option_without_effect_gets_a_notice(tmp_path: Path) -> None:
    match = "SELECT * FROM t WHERE MATCH(de, 'rote Hunde') USING "

    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t (de {_INDEX.format('german')})")
        for text, expected in {
            "ALTER TABLE t ADD COLUMN x TEXT INDEX USING FULLTEXT WITH (analyser = 'german')": "analyser of a",
            match + "best_fields WITH (cutoff_frequency = 0.1)": "cutoff_frequency of MATCH has no effect",
            match + "best_fields WITH (rewrite = 'constant_score')": "rewrite of MATCH has no effect",
            match + "best_fields WITH (fuzzy_rewrite = 'constant_score')": "fuzzy_rewrite of MATCH has no effect",
            match + "phrase WITH (fuzziness = 1)": "fuzziness of MATCH has no effect",
        }.items():
            _, (notice,) = await run(open_session(node), text)
            assert expected in notice
        assert await run(open_session(node), match + "best_fields WITH (fuzziness = 1)") == ([], [])

    run_local_script(script, tmp_path)
