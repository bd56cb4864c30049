"""Tests that primaries and replicas find the same lines of logs in their write buffers as in their segments."""

from __future__ import annotations

from typing import Any

import trio

from tests.simulation.database.cluster import Cluster
from tests.simulation.test_repeated_requests import run

CREATE = """CREATE TABLE lines (
    n int, body text INDEX USING fulltext WITH (analyzer = 'logs'), at timestamptz, day date, tags text[],
    attributes object, price numeric(8, 2), address ip, is_new boolean
) CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 2)"""
INSERT = """INSERT INTO lines (n, body, at, day, tags, attributes, price, address, is_new)
SELECT n, 'GET /item/' || n || CASE WHEN n % 3 = 0 THEN ' Timeout' ELSE '' END, n, '2024-02-03', ['a', NULL],
    {{status = n}}, n / 4.0, '10.0.0.1', nullif(n % 2 = 0, true) FROM generate_series({}, {}) AS numbers (n)"""
QUERIES = (
    "SELECT n FROM lines WHERE search(body, 'time* -item/3') ORDER BY n",
    "SELECT *, attributes['status'], _id FROM lines WHERE search(body, 'timeout') ORDER BY n DESC LIMIT 30",
    "SELECT n % 2, count(*) FROM lines WHERE MATCH (body, 'timeout') AND n > 10 GROUP BY 1 ORDER BY 1",
)


async def ask_all(cluster: Cluster) -> list[Any]:
    return [await cluster.sql(query) for query in QUERIES]


def test_every_copy_searches_its_buffer() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql(CREATE)
        await trio.sleep(5)
        for statement in (
            INSERT.format(1, 1200),
            "ALTER TABLE lines ADD COLUMN added text DEFAULT 'old'",
            INSERT.format(1201, 1220),
            "ALTER TABLE lines ALTER COLUMN n TYPE bigint",
            "INSERT INTO lines (n, body, added) VALUES (1221, 'timeout', 'new')",
            "UPDATE lines SET body = 'cured' WHERE search(body, 'item/1203')",
            "DELETE FROM lines WHERE MATCH (body, '1197')",
        ):
            await cluster.sql(statement)
            await cluster.sql("REFRESH TABLE lines")
        # Each statement goes to a random node, which reads its own copies.
        answers = [await ask_all(cluster) for _ in range(5)]
        wanted = [n for n in range(6, 1222, 3) if n not in (1197, 1203)]
        assert [n for (n,) in answers[0][0]] == wanted
        assert not await cluster.sql("SELECT 1 FROM sys.segments WHERE table_name = 'lines' AND size > 0")
        scored = await cluster.sql("SELECT n, _score FROM lines WHERE MATCH (body, 'timeout') ORDER BY 2 DESC")
        assert (scored[0][0], sorted(n for n, _ in scored)) == (1221, [3, *wanted])
        await cluster.sql("OPTIMIZE TABLE lines WITH (max_num_segments = 1)")
        assert answers == [await ask_all(cluster)] * 5

    run(script, nodes=3)
