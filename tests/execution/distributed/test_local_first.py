"""Checks that a query which local partitions can answer needs no repository, and that no other gives a part."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final
from unittest.mock import AsyncMock, Mock

import pytest

from cratepy.errors import ColdUnavailable
from cratepy.execution.distributed import partition_rounds, queries
from cratepy.execution.distributed.subqueries import materialize
from cratepy.execution.multi_step import collect_rows
from cratepy.plan_analysis.shard_pruning import keep_partitions
from cratepy.statements.session.session import Session
from tests.execution.distributed.test_partition_rounds import CREATE, INSERT
from tests.execution.scan.test_series_filters import connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script

#: Of four days with 600 rows each, the first two are cold. ``n`` is below 1,200 in the local ones.
COLD_DAYS: Final = (397 * 86_400_000, 398 * 86_400_000)
_NEWEST: Final = "SELECT n, time FROM logs ORDER BY time DESC"
_BINS: Final = "SELECT date_bin('{}'::interval, time, 0), count(*) AS c FROM logs GROUP BY 1 ORDER BY 1 DESC"
_BOTH: Final = "(SELECT n, time AS t FROM logs WHERE {} UNION ALL SELECT n, time FROM logs WHERE {}) AS two"
LOCAL_QUERIES: Final = (
    *(f"{_NEWEST} {rest}" for rest in ("LIMIT 1", "LIMIT 601", "LIMIT 1200", "LIMIT 5 OFFSET 1195")),
    "SELECT time AS t, 1000 / (n + 1) FROM logs WHERE service = 's1' ORDER BY t DESC, n LIMIT 400",
    "SELECT n, highlight(body) FROM logs WHERE match(body, 'cache') ORDER BY time DESC LIMIT 700",
    "SELECT n FROM logs ORDER BY day DESC, n LIMIT 3",
    "SELECT n FROM logs ORDER BY date_trunc('hour', time) DESC, n LIMIT 700",
    "SELECT DISTINCT day FROM logs ORDER BY day DESC LIMIT 2",
    "SELECT date_trunc('hour', time), service, avg(n) FROM logs GROUP BY 1, 2 ORDER BY 1 DESC, 2 LIMIT 96",
    "SELECT time::date, count(DISTINCT n), sum(n) FROM logs GROUP BY 1 HAVING min(n) > 0 ORDER BY 1 DESC LIMIT 1",
    f"SELECT sum(c) FROM ({_BINS.format('6 hours')} LIMIT 8) AS bins",
    "SELECT max(time) FROM logs",
    "SELECT max(day) FROM logs",
    "SELECT max(date_trunc('hour', time)), (SELECT max(time::bigint) FROM logs) FROM logs",
    "SELECT max(time) FROM logs WHERE time < (SELECT max(time) FROM logs WHERE time < (SELECT max(time) FROM logs))",
    "SELECT count(*) FROM (SELECT DISTINCT service FROM logs LIMIT 2) AS services",
    "SELECT max(time), max_by(nullif(n, n), time) FROM logs WHERE n >= 600",
    "SELECT coalesce(max(time), 0) > 5 FROM logs HAVING max(time) IS NOT NULL",
    "SELECT max(t) FROM (SELECT time AS t FROM logs) AS times",
    "SELECT n FROM logs WHERE time = (SELECT max(time) FROM logs)",
    "SELECT count(*) FROM logs WHERE time > (SELECT max(time) FROM logs) - INTERVAL '1 hour'",
    "SELECT n FROM logs WHERE time < (SELECT max(time) FROM logs) ORDER BY time DESC LIMIT 2",
    "SELECT service FROM logs WHERE service = 's1' LIMIT 600",
    "SELECT 1 FROM logs LIMIT 2 OFFSET 1100",
    "SELECT 1 FROM logs LIMIT 0",
    "SELECT count(*) FROM (SELECT * FROM logs LIMIT 1200) AS sample",
    "SELECT EXISTS (SELECT 1 FROM logs), NOT EXISTS (SELECT * FROM logs WHERE n = 700)",
    "SELECT 1 WHERE EXISTS (SELECT 1 FROM logs WHERE body LIKE '%miss 2')",
    f"SELECT * FROM ({_NEWEST} LIMIT 9) AS newest ORDER BY time",
    f"SELECT * FROM ({_NEWEST} LIMIT 9) AS newest WHERE n % 2 = 0",
    f"SELECT * FROM ({_NEWEST} LIMIT 9) AS newest LIMIT 2",
    f"SELECT avg(n) FROM ({_NEWEST} LIMIT 700) AS newest",
    f"WITH newest AS MATERIALIZED ({_NEWEST} LIMIT 3) SELECT sum(n), (SELECT max(time) FROM logs) FROM newest",
    f"SELECT a.n, b.t FROM ({_NEWEST} LIMIT 2) AS a, (SELECT max(time) AS t FROM logs) AS b ORDER BY 1",
    "SELECT 'a', max(time) FROM logs UNION ALL SELECT 'b', max(time) FROM logs WHERE n > 600 ORDER BY 1",
    "SELECT max(time) FILTER (WHERE n >= 700), max_by(n, time) FILTER (WHERE n >= 700) FROM logs",
    "SELECT max(time) FILTER (WHERE service IN ('s0', 's1')) FROM logs",
    f"SELECT max(t), max_by(n, t) * 2 FROM {_BOTH.format('n > 700', 'n > 5')}",
    f"SELECT max(t) FILTER (WHERE n > 800) FROM {_BOTH.format('n > 700', 'n > 900')}",
    "SELECT max(t) FROM (SELECT time AS t FROM logs UNION ALL SELECT '2100-01-01'::timestamptz) AS times",
    "SELECT n FROM logs WHERE service = ANY (ARRAY(SELECT unnest(['s1']))) ORDER BY time DESC LIMIT 2",
)
COLD_QUERIES: Final = (
    *(f"{_NEWEST} {rest}" for rest in ("LIMIT 1201", "LIMIT 5 OFFSET 1196")),
    "SELECT n FROM logs ORDER BY time LIMIT 1",
    "SELECT n FROM logs ORDER BY n DESC LIMIT 1",
    f"{_BINS.format('6 hours')} LIMIT 9",
    f"{_BINS.format('2 days')} LIMIT 2",
    f"{_BINS.format('5 hours')} LIMIT 11",
    "SELECT date_trunc('month', day), count(*) FROM logs GROUP BY 1 ORDER BY 1 DESC LIMIT 1",
    "SELECT service, max(time), count(*) FROM logs GROUP BY 1 ORDER BY 2 DESC LIMIT 1",
    "SELECT count(*) FROM logs GROUP BY service LIMIT 1",
    "SELECT min(time) FROM logs",
    "SELECT max(time) FILTER (WHERE n >= 1200) FROM logs",
    "SELECT max(time) FILTER (WHERE n >= 1200), max(time) FROM logs",
    f"SELECT max(t) FROM {_BOTH.format('n >= 1200', 'n >= 1900')}",
    f"SELECT max(t) FILTER (WHERE n >= 1200) FROM {_BOTH.format('n > 5', 'n > 9')}",
    "SELECT max(time), min(time) FROM logs",
    "SELECT max(time), sum(n) FROM logs",
    "SELECT max(n) FROM logs",
    "SELECT max(extract(hour FROM time)) FROM logs",
    "SELECT count(*) FROM (SELECT DISTINCT service FROM logs LIMIT 3) AS services",
    "SELECT max(time) FROM logs WHERE n >= 1200",
    "SELECT max(time) FROM logs WHERE n < 0",
    "SELECT service, max(time) FROM logs GROUP BY 1 ORDER BY 1",
    "SELECT service FROM logs WHERE service = 's1' LIMIT 601",
    "SELECT EXISTS (SELECT 1 FROM logs WHERE n = 2000)",
    f"SELECT sum(n) FROM ({_NEWEST} LIMIT 1300) AS newest",
)


def list_setup(shards: int) -> list[str]:
    return [
        "CREATE REPOSITORY r TYPE fs WITH (location = 'r')",
        CREATE.format(table="logs", index="INDEX USING fulltext", unit="'day'", partitions="day", shards=shards),
        INSERT.format(table="logs", days=4, rows=600),
        "REFRESH TABLE logs",
    ]


def test_only_queries_that_need_cold_rows_fail_in_an_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: LocalNode) -> None:
        run, store = connect(node), tmp_path / "repositories" / "r"
        for sql in list_setup(shards=2):
            await run(sql)
        (local_id,), (cold_id,) = await run("SELECT _id FROM logs WHERE n IN (5, 2000) ORDER BY n")
        local = (*LOCAL_QUERIES, f"SELECT n FROM logs WHERE _id = '{local_id}'")
        cold = (*COLD_QUERIES, f"SELECT n FROM logs WHERE _id IN ('{cold_id}', '{local_id}')")
        wanted = {sql: await run(sql) for sql in (*local, *cold)}
        for day in COLD_DAYS:
            await run(f"ALTER TABLE logs PARTITION (day = {day}) MOVE TO REPOSITORY r")
        await run("SET GLOBAL cluster.cold.cache_size = '0b'")
        shutil.move(store, tmp_path / "away")
        failed = []
        for sql in wanted:
            for _ in range(2):
                try:
                    assert await run(sql) == wanted[sql], sql
                except ColdUnavailable:
                    failed.append(sql)
        assert failed == [sql for sql in cold for _ in range(2)]
        assert "first_rows" in str(await run("EXPLAIN SELECT max(time) FROM logs"))
        assert await run("EXPLAIN ANALYZE SELECT (SELECT max(time) FROM logs)")
        shutil.move(tmp_path / "away", store)
        assert {sql: await run(sql) for sql in wanted} == wanted
        monkeypatch.setattr(limits, "PARTITION_ROUNDS_BYTES_MAX", 100)
        await run("SET closed_access_paths = 'short_fragments'")
        for sql in (f"{_NEWEST} LIMIT 601", f"SELECT avg(n) FROM ({_NEWEST} LIMIT 700) AS newest"):
            assert await run(sql) == wanted[sql]

    run_local_script(script, tmp_path)


def test_local_rows_are_read_first_only_if_they_are_few_and_may_decide(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, rounds = AsyncMock(wraps=materialize), Mock(wraps=keep_partitions)
    monkeypatch.setattr(queries, "materialize", kept)
    monkeypatch.setattr(partition_rounds, "keep_partitions", rounds)
    sample = "SELECT count(*) FROM (SELECT n FROM logs LIMIT {} OFFSET {}) AS sample"
    most = limits.LOCAL_FIRST_ROWS_MAX

    async def script(node: LocalNode) -> None:
        run, store = connect(node), tmp_path / "repositories" / "r"
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        for sql in list_setup(shards=1):
            await run(sql)
        for day in COLD_DAYS:
            await run(f"ALTER TABLE logs PARTITION (day = {day}) MOVE TO REPOSITORY r")
        await run("SET GLOBAL cluster.cold.cache_size = '0b'")
        prepared = await session.compile(sample.format("?", "?"))

        async def count(*arguments: int | None) -> int:
            return int((await collect_rows(await session.execute(prepared, arguments)))[0][0])

        shutil.move(store, tmp_path / "away")
        assert [await count(5, 0), await count(9, 1191)] == [5, 9]
        assert (kept.call_count, rounds.call_count) == (2, 2)
        shutil.move(tmp_path / "away", store)
        assert [await count(most + 1, 0), await count(None, 1), await count(1, most)] == [2400, 2399, 0]
        assert await run(sample.format(f"(SELECT count(*) + {most} FROM logs)", 0)) == [(2400,)]
        assert await run(sample.format(1, most)) == [(0,)]
        assert await run("SELECT min_by(n, time) >= 1800 FROM logs") == [(True,)]
        assert await run(f"SELECT max_by(n, time) < 600 FROM logs WHERE day > {COLD_DAYS[1]}") == [(True,)]
        hours = "SELECT date_trunc('hour', time), sum(n) FROM logs GROUP BY 1 ORDER BY 1"
        assert await run(f"{hours} LIMIT 10000") == await run(hours)
        assert (kept.call_count, rounds.call_count) == (2, 2)

    run_local_script(script, tmp_path)
