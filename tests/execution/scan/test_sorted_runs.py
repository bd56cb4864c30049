"""Checks that queries by time read little of long sorted runs, and give the results that they give without paths."""

from __future__ import annotations

import random
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import pytest

from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from cratepy.storage.chunks.column_cache import ColumnCache
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script

Run = Callable[[str], Awaitable[Any]]

#: Sixty hosts report every ten seconds, 32 times. That makes two runs of ten blocks.
_SETUP: Final = (
    """CREATE TABLE t (host text, ts {time}, n bigint, x double, up boolean, tags object AS (rack text))
    CLUSTERED INTO 1 SHARDS WITH (sort_key = 'host, ts')""",
    """INSERT INTO t SELECT 'the name of host ' || g % 60, (g / 60 * 10000 + g % 7 * {jitter})::bigint, g,
    CASE WHEN g % 11 > 0 THEN g % 13 / 4.0 END, g % 3 = 0, {{rack = 'r' || g % 4}}
    FROM generate_series(0, 1919) AS s (g)""",
    "ALTER TABLE t ADD COLUMN added int DEFAULT 7",
    "OPTIMIZE TABLE t",
)
_MINUTE: Final = "date_trunc('minute', ts::timestamp)"
_QUERIES: Final = (
    "SELECT count(*), sum(n), sum(x), count(x), sum(added), count(*) FILTER (WHERE up) FROM t WHERE {0}",
    f"SELECT {_MINUTE}, sum(n), max(x) FROM t WHERE {{0}} GROUP BY 1 ORDER BY 1",
    f"SELECT {_MINUTE}, host, sum(n) FROM t WHERE {{0}} GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT ts, sum(n) FROM t WHERE {0} GROUP BY 1 ORDER BY 1 DESC LIMIT 3",
    "SELECT ts, sum(n) FROM t WHERE {0} AND x > 1 GROUP BY 1 ORDER BY 1 LIMIT 2",
    "SELECT tags['rack'], sum(n), min(tags::text) FROM t WHERE {0} AND host LIKE '%1' GROUP BY 1 ORDER BY 1",
    "SELECT host, max(ts), max_by(n, ts) FROM t WHERE {0} GROUP BY 1 ORDER BY 1",
    "SELECT min(ts), max(ts), max(n) FROM t WHERE {0}",
    "SELECT count(DISTINCT _docid), min(_id) FROM t WHERE {0}",
    "SELECT n FROM t WHERE {0} ORDER BY ts DESC, n LIMIT 70",
    "SELECT n FROM t WHERE {0} AND host = 'the name of host 5' ORDER BY ts, n LIMIT 3",
    "SELECT sum(n), max(x), max(host) FROM (SELECT * FROM t WHERE {0} ORDER BY ts DESC, n LIMIT 70) AS latest",
    "SELECT count(*) FROM t a JOIN (SELECT n, count(*) FROM t WHERE {0} GROUP BY 1) b USING (n)",
)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 96)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)


async def load(node: LocalNode, *, time: str = "timestamp", jitter: int = 0) -> Run:
    session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)

    async def run(text: str) -> Any:
        result = await session.execute(await session.compile(text))
        return None if result.columns is None else await collect_rows(result)

    for statement in _SETUP:
        await run(statement.format(time=time, jitter=jitter))
    return run


async def count_rows(run: Run, path: str, sql: str) -> int:
    """Return the number of rows that a path leaves to be read."""
    return int(re.findall(rf"Path {path}: taken \(rows=(\d+)", (await run(f"EXPLAIN ANALYZE {sql}"))[-1][0])[0])


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=20))
def test_paths_keep_the_results(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)

    async def script(node: LocalNode) -> None:
        run = await load(node, time=("timestamp", "bigint")[seed % 3 == 1], jitter=chance.choice((0, 1, 4_000)))
        await run("SET force_optimizations = on")
        for _ in range(2):
            for query in _QUERIES:
                low = chance.randrange(-2, 33) * 10_000 + chance.choice((0, 0, 1))
                high = low + chance.choice((0, 10_000, 30_000, 200_000))
                both = f"ts BETWEEN {low} AND {high}"
                sql = query.format(chance.choice((both, both, f"ts < {high}", f"ts > {low}", "true")))
                await run("SET closed_access_paths = 'all'")
                wanted = await run(sql)
                await run("SET closed_access_paths = ''")
                assert await run(sql) == wanted, sql
            await run(f"DELETE FROM t WHERE n % 17 = {seed % 17} OR ts BETWEEN {low} AND {low + 20_000}")
            await run("REFRESH TABLE t")

    run_local_script(script, tmp_path)


def test_a_query_by_time_keeps_few_rows_of_a_long_run(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        run = await load(node)
        await run("SET force_optimizations = on")
        assert await count_rows(run, "block_statistics", "SELECT sum(n) FROM t WHERE ts >= 300000") == 144
        assert await count_rows(run, "block_statistics", "SELECT n FROM t WHERE ts >= 300000") == 960
        assert await count_rows(run, "leading_rows", "SELECT max_by(n, ts) FROM t") == 60
        assert await count_rows(run, "leading_rows", "SELECT host, max(ts) FROM t GROUP BY 1") == 60

    run_local_script(script, tmp_path)


def test_the_second_scan_schedules_the_time_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ColumnCache, "schedule_build", lambda cache, key, make: cache.get(key, make))

    async def script(node: LocalNode) -> None:
        run = await load(node)
        sql = "SELECT sum(n) FROM t WHERE ts >= 300000"
        assert [await count_rows(run, "block_statistics", sql) for _ in range(3)] == [960, 960, 144]

    run_local_script(script, tmp_path)


def test_a_wide_range_of_a_run_is_grouped_from_its_blocks(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        run = await load(node)
        await run("DELETE FROM t WHERE n % 7 = 0")
        await run("REFRESH TABLE t")
        await run("SET force_optimizations = on")
        for low in (3, 7, 20):
            sql = f"""SELECT date_trunc('minute', ts), host, max(n), count(*) FROM t WHERE ts >= {low * 10_000}
                GROUP BY 1, 2"""
            groups: dict[tuple[int, str], list[int]] = {}
            for n in range(low * 60, 1_920):
                if n % 7:
                    groups.setdefault((n // 360 * 60_000, f"the name of host {n % 60}"), []).append(n)
            assert sorted(map(tuple, await run(sql))) == sorted(
                (*key, max(own), len(own)) for key, own in groups.items()
            )
            assert await count_rows(run, "code_groups", sql) == len(groups)

    run_local_script(script, tmp_path)
