"""Joins on ranges give the answers of a test of all pairs, and look at few pairs, on one node and on three."""

from __future__ import annotations

import re
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.engine import engine
from cratepy.execution.engine.rewrite import join_sizes
from cratepy.execution.engine.search.join_index import JoinIndex
from cratepy.execution.engine.search.runs import Runs
from cratepy.functions.scalar import ranges
from cratepy.sql.plan.join_rules import rewriting
from tests.named_limits import limits
from tests.simulation.nodes.scripts import fetch, run_script

ROWS = 600
#: Each row has a short period that begins at ``t``. A few periods never end, and a few times are unknown.
TABLE = f"""
    CREATE TABLE e AS SELECT id, 'k' || id % 2 AS k, t, CASE WHEN id % 200 > 0 THEN t + 15 END AS ends,
        id * 37 % 101 AS v, t / 4.0::DOUBLE AS f, (t - 900)::NUMERIC(12, 2) AS n, (t * 1000)::TIMESTAMPTZ AS ts,
        (t * 8640000)::TIMESTAMP::DATE AS d, lpad(t::TEXT, 20, '0') AS s, ARRAY[id::TEXT] AS tags,
        (t - 900)::NUMERIC AS u, ('10.0.' || id / 4 || '.' || id % 4)::IP AS ip, '10.0.' || id % 256 || '/24' AS net,
        CASE WHEN id % 10 = 0 THEN 'NaN'::DOUBLE ELSE t END AS nan,
        (id / 6 + 100) || (['', '_', '%x', '\\x', 'x', chr(1114111 - id / 60) || 'x'])[1 + id % 6] AS code
    FROM (SELECT id, CASE WHEN id % 97 <> 5 THEN id * 10 END AS t FROM generate_series(1::BIGINT, {ROWS}) g (id)) x
"""
CONDITIONS = (
    "JOIN e b ON a.t BETWEEN b.t AND b.ends",
    "LEFT JOIN e b ON a.k = b.k AND a.t >= b.t AND (a.t < b.ends OR b.ends IS NULL) AND a.id <> b.id",
    "RIGHT JOIN e b ON a.t < coalesce(b.ends, 9999) AND b.t < coalesce(a.ends, 9999) AND b.v > 9",
    "FULL JOIN e b ON abs(a.t - b.ends) < 10 AND a.v < b.v",
    "JOIN e b ON abs(a.f - b.f) <= 2.5",
    "JOIN e b ON a.n - b.n BETWEEN 0.5 AND 20",
    "JOIN e b ON abs(extract(epoch FROM a.ts - b.ts)) / 60 < 0.5",
    "JOIN e b ON a.d - b.d BETWEEN INTERVAL '1 day' AND INTERVAL '2 days'",
    "LEFT JOIN e b ON (a.ts, INTERVAL '15 seconds') OVERLAPS (b.ts, b.ts - INTERVAL '10 seconds')",
    "LEFT JOIN e b ON a.s BETWEEN b.s AND b.s || 'z' AND a.k LIKE b.k",
    "JOIN e b ON a.t > b.t + 5500",
    "JOIN e b ON abs(a.nan - b.nan) <= 10",
    "JOIN e b ON a.code LIKE b.code || '%'",
    "LEFT JOIN e b ON starts_with(a.code, b.code)",
    "JOIN e b ON a.ip << b.net AND b.id % 15 = 0",
)
SUBQUERIES = (
    "SELECT max(b.t) FROM e b WHERE b.k = a.k AND b.t < a.t",
    "SELECT b.tags FROM e b WHERE b.ts > a.ts AND b.k <> a.k ORDER BY b.ts LIMIT 2 OFFSET 1",
    "SELECT b.id FROM e b WHERE b.id <> a.id ORDER BY abs(b.t - a.t), b.id LIMIT 1",
    "SELECT count(*) FROM e b WHERE (b.v, b.id) < (a.v, a.id)",
    "SELECT count(*) FROM e b WHERE b.v >= a.v AND b.t <> a.t",
    "SELECT sum(b.n) + sum(b.t * 2) FROM e b WHERE b.k = a.k AND b.d <= a.d",
    "SELECT avg(b.f) + max(b.v) FROM e b WHERE b.ts BETWEEN a.ts - INTERVAL '1 hour' AND a.ts",
    "SELECT b.id FROM e b WHERE b.u < a.u ORDER BY b.u DESC LIMIT 1",
    "SELECT b.id FROM e b WHERE b.ip < a.ip ORDER BY b.ip DESC LIMIT 1",
    "SELECT b.id FROM e b WHERE b.k = a.k AND b.t <> a.t ORDER BY b.v, b.id LIMIT 1",
    "SELECT sum(b.n) + max(b.u) FROM e b WHERE b.k = a.k AND b.t <> a.t",
)
QUERIES = (
    *(f"SELECT a.id, b.id FROM e a {condition}" for condition in CONDITIONS),
    *(f"SELECT id, ({rows}) FROM e a" for rows in SUBQUERIES if "LIMIT 2" not in rows),
    *(f"SELECT a.id, x.* FROM e a LEFT JOIN LATERAL ({rows}) x ON TRUE" for rows in SUBQUERIES),
    "SELECT id, (SELECT count(DISTINCT b.v) FROM e b WHERE b.v >= a.v) FROM e a",
    "SELECT id FROM e a WHERE NOT EXISTS (SELECT 1 FROM e b WHERE b.t > a.t AND b.v > a.v)",
    "SELECT id FROM e a WHERE NOT EXISTS (SELECT 1 FROM e b WHERE b.k = a.k AND b.t <> a.t AND b.v <> a.v)",
    "SELECT id FROM e a WHERE EXISTS (SELECT 1 FROM e b WHERE abs(a.n - b.n) < 2000 AND b.id > 300)",
    *(
        f"SELECT a.id, b.id FROM e a JOIN e b ON a.n - b.n {lower} AND abs(a.n - b.n) {upper}"
        for lower, upper in (("> -10", "< 20"), (">= -10", "<= 19.999"), ("> 9.999", "< 20.001"))
    ),
    "SELECT id, EXISTS (SELECT 1 FROM e b WHERE b.t > a.t AND b.v > a.v AND b.k <> a.k) FROM e a",
    "SELECT a.id, count(1), sum(b.v), sum(coalesce(b.t, 7)) FROM e a LEFT JOIN e b ON b.t < a.t GROUP BY a.id",
    "SELECT DISTINCT ON (a.id) a.id, b.id FROM e a JOIN e b ON b.t < a.t ORDER BY a.id, b.t DESC",
)


@pytest.fixture
def pairs(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Let small tables be searched, and return a list that gets the number of pairs of each step of a search."""
    counts: list[int] = []
    list_pairs, find_candidates, create = Runs.list_pairs, JoinIndex.find_candidates, JoinIndex.__init__

    def count(runs: Runs) -> Runs:
        counts.append(int((runs.ends - runs.starts).sum()))
        return runs

    monkeypatch.setattr(join_sizes, "SEARCHED_PAIRS_MIN", 0)
    monkeypatch.setattr(limits, "ARRAY_EXECUTOR_ROWS_MAX", 4 * ROWS)
    monkeypatch.setattr(Runs, "list_pairs", lambda runs: list_pairs(count(runs)))
    monkeypatch.setattr(JoinIndex, "find_candidates", lambda *arguments: count(find_candidates(*arguments)))
    monkeypatch.setattr(JoinIndex, "__init__", lambda *arguments: create(*arguments) or counts.append(0))
    return counts


async def load(node: Any) -> None:
    for statement in (TABLE, "REFRESH TABLE e", "ANALYZE"):
        await node.sql(statement)


async def assert_same_answer(node: Any, query: str) -> None:
    found = await fetch(node, query)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine, "rewrite_range_joins", lambda relation, *_: relation)
        assert sorted(map(repr, found)) == sorted(map(repr, await fetch(node, query))), query


@pytest.mark.parametrize("nodes", [1, 3])
def test_few_pairs_give_the_answer_of_all_pairs(nodes: int, pairs: list[int]) -> None:
    async def script(node: Any, *_: Any) -> None:
        await load(node)
        for query in QUERIES if nodes == 1 else [q for q in QUERIES if "LEFT JOIN" in q or "DISTINCT" in q]:
            pairs.clear()
            await assert_same_answer(node, query)
            assert pairs, query
            assert sum(pairs) < ROWS**2 / 12, query

    run_script(script, nodes=nodes)


def test_a_value_fails_only_if_a_pair_needs_it(pairs: list[int]) -> None:
    async def script(node: Any) -> None:
        await load(node)
        for query in (
            "SELECT a.id, b.id FROM e a JOIN e b ON a.v {} b.v AND a.t < 100 / b.v",
            "SELECT a.id, b.id FROM e b LEFT JOIN e a ON a.v {} b.v AND a.t < 100 / b.v",
            "SELECT id, (SELECT count(*) FROM e b WHERE a.v {} b.v AND a.t < 100 / b.v) FROM e a",
            "SELECT a.id, b.id FROM e a, LATERAL (SELECT * FROM e b WHERE a.v {} b.v AND 100 / b.v > 9) b",
            "SELECT id, (SELECT bit_or(b.id) FROM e b WHERE a.k = b.k AND a.v {} b.v AND 100 / b.v > 9) FROM e a",
            "SELECT id, (SELECT sum(100 / b.v) FROM e b WHERE a.v {} b.v) FROM e a",
        ):
            pairs.clear()
            found = await fetch(node, guarded := query.format("<") + " ORDER BY 1, 2")
            assert pairs, query
            assert found == await fetch(node, guarded.replace("/ b.v", "/ nullif(b.v, 0)")), query
            with pytest.raises(CrateError, match="by zero"):
                await node.sql(query.format("<="))

    run_script(script)


def test_a_join_of_all_pairs_divides_only_where_its_guard_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        await load(node)
        for condition in ("a.v < b.v AND a.t < 1000 / b.v", "a.t < CASE WHEN a.v < b.v THEN 1000 % b.v END"):
            query = f"SELECT sum(a.id * b.id) FROM e a JOIN e b ON {condition}"
            safe = re.sub(r"([/%]) b.v", r"\1 nullif(b.v, 0)", query)
            assert await fetch(node, query) == await fetch(node, safe)

    monkeypatch.setattr(limits, "ARRAY_EXECUTOR_ROWS_MAX", 4 * ROWS)
    run_script(script)


def test_ranges_are_not_built_for_each_pair(pairs: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        await load(node)
        query = "SELECT a.id, b.id FROM e a LEFT JOIN e b ON {} AND b.id BETWEEN 195 AND 204 WHERE a.id / 20 IN (9, 10)"
        for condition in (
            "int8range(b.t, b.ends + 5) @> a.t",
            "numrange(b.n, b.n + 20) @> a.n",
            "a.d <@ daterange(b.d, b.d, '[]')",
            "tstzrange(b.ts, b.ts + INTERVAL '20 seconds') @> a.ts::TIMESTAMPTZ(6)",
            "int8range(a.t, a.t + a.id % 2 * 10) && int8range(b.t, b.ends + 5, '[]')",
        ):
            await assert_same_answer(node, query.format(condition))
            with pytest.MonkeyPatch.context() as patch:
                patch.delattr(ranges, "format_range")
                await node.sql(query.format(condition))
        for condition in ("tstzrange(b.ts, NULL, '()') @> a.ts::TIMESTAMPTZ(6)", "a.n <@ numrange(NULL, b.n, '(]')"):
            pairs.clear()
            await assert_same_answer(node, query.format(condition))
            assert pairs, condition
        with pytest.raises(CrateError, match="lower bound"):
            await node.sql(query.format("int8range(b.ends, b.t) @> a.t"))

    monkeypatch.setattr(join_sizes, "_PAIRS_PER_ROW_MIN", 0)
    monkeypatch.setattr(limits, "ARRAY_EXECUTOR_ROWS_MAX", 0)
    run_script(script)


def test_an_index_that_does_not_fit_gives_way_to_the_plain_join(
    pairs: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(node: Any) -> None:
        await load(node)
        await assert_same_answer(node, QUERIES[1])
        assert not pairs

    monkeypatch.setattr(limits, "JOIN_INDEX_BYTES_MAX", 1_000)
    run_script(script)


def test_a_small_calendar_is_indexed_if_the_other_side_is_too_large(pairs: list[int]) -> None:
    async def script(node: Any) -> None:
        await node.sql('SET GLOBAL "memory.operation_limit" = 33554432')
        counts = await fetch(
            node,
            "SELECT count(t) FROM generate_series(0, 400000, 1000) c (d) "
            "LEFT JOIN generate_series(0, 399999) v (t) ON t >= d AND t < d + 10 GROUP BY d ORDER BY d",
        )
        assert counts == [(10,)] * 400 + [(0,)]
        assert sum(pairs) == 4_000

    run_script(script)


def test_exists_stops_at_the_first_row_with_a_frequent_key(pairs: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    # Whether the planner notices the frequent key, and aggregates instead, depends on the random ids of the rows.
    monkeypatch.setattr(rewriting, "JOIN_RULES", ())

    async def script(node: Any) -> None:
        await node.sql("CREATE TABLE t AS SELECT id, nullif(id % 2 * id, 7) AS k FROM generate_series(1, 9000) g (id)")
        await node.sql("REFRESH TABLE t")
        await node.sql("CREATE TABLE few AS SELECT * FROM t WHERE id < 500")
        await node.sql("OPTIMIZE TABLE t, few")
        await node.sql("ANALYZE")
        await trio.sleep(15)  # The planner learns the sizes of the tables.
        for test in ("EXISTS ({})", "NOT EXISTS ({})"):
            pairs.clear()
            exists = test.format("SELECT 1 FROM t b WHERE b.k = a.k AND b.id <> a.id")
            await assert_same_answer(node, f"SELECT id FROM few a WHERE {exists}")
            assert pairs, test
            assert sum(pairs) < 1_000, test

    run_script(script)


def test_keys_with_few_rows_each_keep_their_hash_join(pairs: list[int]) -> None:
    async def script(node: Any) -> None:
        await load(node)
        await node.sql("SELECT a.id, b.id FROM e a JOIN e b ON a.v = b.v AND a.t < b.t + 1")
        assert not pairs

    run_script(script)
