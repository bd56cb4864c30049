"""Checks the plans of queries that join a table of sales to a long calendar, and the rows that they read."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.processes import Cluster, Node, polls

#: The calendar has 100 periods of 200 days. The sales are in the periods 50 to 59, each of which is one block.
_SETUP = (
    "CREATE TABLE days (day int, period int, rate numeric(5, 2))",
    "INSERT INTO days SELECT g, g / 200, g % 3 FROM generate_series(0, 19999) AS s (g)",
    "CREATE TABLE sales (part int, id int, day int, shop int, price double) CLUSTERED INTO 1 SHARDS "
    "PARTITIONED BY (part)",
    "INSERT INTO sales SELECT g / 12000, g, nullif(10000 + g / 60, 10001), g % 50, 1 "
    "FROM generate_series(0, 119999) AS s (g)",
    "CREATE TABLE shops AS SELECT g AS shop, 'shop ' || g AS name FROM generate_series(0, 49) AS s (g)",
    "OPTIMIZE TABLE days, sales, shops",
)
_SALES = "sales JOIN days USING (day)"
_CHANNELS = "(SELECT 'web' AS channel, day FROM sales UNION ALL SELECT 'shop', day FROM sales) AS both_channels"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Cluster(tmp_path, size=1) as cluster:
        yield cluster.nodes[0]


def test_star_joins_are_estimated_and_read_by_the_calendar(node: Node) -> None:
    def run(text: str) -> Any:
        return node.sql(text)["rows"]

    def estimate(query: str) -> int:
        return int(re.findall(r"rows=(\d+)", run(f"EXPLAIN (COSTS TRUE) {query}")[0][0])[0])

    def plan(query: str) -> str:
        return "Phase" + run(f"EXPLAIN {query}")[0][0].split("Phase", 1)[1]

    def count_and_read(rows: str) -> tuple[int, int]:
        profile = run(f"EXPLAIN ANALYZE SELECT count(*) FROM {rows}")[-1][0]
        return run(f"SELECT count(*) FROM {rows}")[0][0], int(re.findall(r"read=(\d+)", profile)[-1])

    for statement in _SETUP:
        run(statement)
    sizes = {"days": 20_000, "sales": 120_000, "shops": 50}
    for table, rows in sizes.items():  # The planner learns them a moment later.
        assert any(
            f"(rows={rows})" in run(f"EXPLAIN (COSTS TRUE) SELECT {turn} FROM {table}")[0][0]
            for turn, _ in enumerate(polls(60))
        )

    for condition in ("period = 53", "period IN (53, 54) AND period = 53", "period = 53 AND period > 49"):
        assert 9_000 < estimate(f"SELECT id FROM {_SALES} WHERE {condition}") < 15_000, condition
    assert estimate("SELECT day FROM days WHERE rate = 1") > 1_000

    assert count_and_read(f"{_SALES} WHERE period IN (50, 59)") == (23_940, 24_400)
    assert count_and_read(f"{_CHANNELS} JOIN days USING (day) WHERE period = 53") == (24_000, 24_200)
    assert (plan(f"SELECT max(day) FROM {_CHANNELS} WHERE channel = 'web'")).count("Collect[doc.sales") == 1

    left_first = "SELECT name FROM sales LEFT JOIN shops USING (shop) JOIN days USING (day)"
    assert re.findall("LEFT|INNER", plan(f"{left_first} WHERE period = 53")) == ["LEFT", "INNER"]
    assert re.findall("LEFT|INNER", plan(left_first)) == ["INNER", "LEFT"]

    grouped = f"SELECT name, period, count(*) FROM {_SALES} JOIN shops USING (shop) WHERE period IN (53, 54)"
    assert (plan(f"{grouped} GROUP BY 1, 2")).count("GroupHashAggregate") > 1
    assert {count for *_, count in run(f"{grouped} GROUP BY 1, 2")} == {240}

    neighbours = "a.shop = b.shop AND a.shop = c.shop AND a.id = b.id + 50 AND a.id = c.id - 50"
    joins = re.findall("HashJoin.*", plan(f"SELECT 1 FROM sales a, sales b, sales c WHERE {neighbours}"))
    assert [join.count("50") for join in joins] == [1, 1]

    twice = "WITH d AS MATERIALIZED (SELECT day, {} AS total FROM sales GROUP BY 1) "
    twice += "SELECT a.total + b.total FROM d a, d b WHERE a.day = 10002 AND b.day = 10003"
    assert re.search(r"doc\.sales.*10002.*10003", plan(twice.format("sum(price)")))
    assert run(twice.format("sum(price)")) == [[120]]
    assert not re.search(r"doc\.sales.*10002", plan(twice.format("sum(random())")))


def test_a_guarded_reader_does_not_make_its_with_query_fail(node: Node) -> None:
    node.sql("CREATE TABLE numbers AS SELECT n FROM generate_series(1, 9) AS s (n)")
    node.sql("REFRESH TABLE numbers")
    query = (
        "WITH w AS MATERIALIZED (SELECT n FROM numbers) SELECT (SELECT count(*) FROM w WHERE n = 1), "
        "(SELECT count(*) FROM w WHERE n * 2 < $1::int AND n = 10 / $1::int)"
    )
    assert node.sql(query, args=[5])["rows"] == [[1, 1]]
    assert node.sql(query, args=[0])["rows"] == [[1, 0]]
