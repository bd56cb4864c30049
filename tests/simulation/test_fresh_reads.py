"""Tests which writes of other clients a statement sees in a table that sets a ``refresh_interval``."""

from __future__ import annotations

import itertools
from contextlib import suppress
from unittest import mock

import pytest
import trio

from cratepy.errors import CopiesBehind, CrateError, NoMaster, ShardUnavailable
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.writes.write_service import WriteService
from cratepy.statements.session.session import Session
from cratepy.storage.shard import Shard
from tests.simulation.nodes.scenarios import find_table, wait_all_started
from tests.simulation.nodes.scripts import fetch, run_script

#: Each returns 1 if it sees the row ``(k, 1)`` of ``t`` or ``pairs``.
READS_BY_KEY = [
    "SELECT count(*) FROM t WHERE id = {k}",
    "SELECT DISTINCT n FROM t WHERE id IN ({k}, -1)",
    "SELECT row_number() OVER () FROM t WHERE id = {k}",
    "SELECT 1 WHERE EXISTS (SELECT 1 FROM t WHERE id = {k})",
    "SELECT n FROM t WHERE id = {k} AND random() < 2",
    "SELECT n FROM t WHERE id = {k} UNION SELECT n FROM t WHERE id = -1",
    "SELECT t.n FROM t JOIN one ON one.n = t.n WHERE id = {k}",
    "SELECT (SELECT t.n FROM t WHERE id = {k} AND t.n >= one.n) FROM one",
    "SELECT n FROM t WHERE id = (SELECT n * {k} FROM one)",
    "SELECT n FROM t WHERE id IN (SELECT n * {k} FROM one)",
    "SELECT n FROM t WHERE id = ANY(ARRAY(SELECT n * {k} FROM one))",
    "SELECT t.n FROM t JOIN one ON one.n = t.n WHERE id IN (SELECT {k})",
    "SELECT count(n) FROM (VALUES ({k}), (-1), (NULL)) v (k) LEFT JOIN t ON id = k",
    "SELECT count(*) FROM unnest([{k}, -1]) u (k) WHERE NOT EXISTS (SELECT 1 FROM t WHERE id = k)",
    "SELECT count(*) FROM pairs WHERE (id, n) IN (SELECT {k}, n FROM one)",
    "SELECT count(*) FROM t JOIN pairs p ON p.id = t.id * t.n AND p.n = 1 WHERE t.id = {k}",
    "SELECT count(*) FROM t WHERE _id = '{k}'",
    "SELECT count(*) FROM shown WHERE id = {k}",
    "SELECT count(*) + 1 FROM hidden WHERE id = {k} AND 1 / (n - 1) = 0",
    "WITH w AS MATERIALIZED (SELECT n FROM t WHERE id = {k}) SELECT a.n * b.n FROM w a, w b",
    "WITH RECURSIVE r (n) AS (SELECT n FROM t WHERE id = {k} UNION SELECT n FROM r) SELECT n FROM r",
]
#: These name keys too, but need a scan.
SCANS_FOR_KEYS = [
    "SELECT count(*) FROM t WHERE id IN (SELECT generate_series({k}, 5000))",
    "SELECT count(*) FROM t WHERE id = ANY(ARRAY(SELECT generate_series({k}, 5000)))",
    "SELECT count(*) FROM t WHERE id::text = '{k}'",
    "SELECT n FROM (SELECT * FROM t UNION ALL SELECT n - 2, n FROM one) u WHERE id IN (SELECT n * {k} FROM one)",
    "SELECT c FROM (SELECT id, count(*) AS c FROM t GROUP BY id) g WHERE id IN (SELECT n * {k} FROM one)",
    "SELECT count(*) FROM pairs WHERE id IN (SELECT n * {k} FROM one) AND n IN (SELECT n FROM one)",
    "SELECT (SELECT n FROM t WHERE id = k) FROM unnest([{k}]) u (k)",
    "SELECT (SELECT count(*) FROM pairs p WHERE p.id = t.id AND p.n = t.n) FROM t WHERE id = {k}",
    "SELECT n FROM unnest([{k}]) u (k) LEFT JOIN LATERAL (SELECT n FROM t WHERE id = k LIMIT 1) l ON true",
    "SELECT count(_docid) FROM t WHERE id = {k}",
]
STORING = [
    "UPDATE t SET n = n WHERE n = {k}",
    "DELETE FROM t WHERE n = {k}",
    "INSERT INTO one SELECT n FROM t WHERE n = {k}",
    "UPDATE one SET n = 1 WHERE n = (SELECT count(*) FROM t WHERE n = {k})",
    "CREATE TABLE copy_{k} AS SELECT n FROM t WHERE n = {k}",
    "MERGE INTO one USING (SELECT n FROM t WHERE n = {k}) s ON false WHEN NOT MATCHED THEN INSERT VALUES (s.n)",
]


async def create_tables(node, refresh_ms: int) -> None:
    # A shard that moves shows its rows.
    await node.sql("SET GLOBAL \"cluster.routing.rebalance.enable\" = 'none'")
    options = f"CLUSTERED INTO 3 SHARDS WITH (refresh_interval = {refresh_ms})"
    await node.sql(f"CREATE TABLE t (id INT PRIMARY KEY, n INT) {options}")
    await node.sql(f"CREATE TABLE pairs (id INT, n INT, PRIMARY KEY (id, n)) PARTITIONED BY (n) {options}")
    await node.sql("CREATE TABLE one AS SELECT 1 AS n")
    await node.sql("CREATE VIEW shown WITH (security_barrier = true) AS SELECT * FROM t WHERE n = 1")
    await node.sql("CREATE VIEW hidden WITH (security_barrier = true) AS SELECT * FROM t WHERE n <> 1")
    await wait_all_started(node.world)
    await trio.sleep(15)  # The nodes learn that the tables are small.


def open_session(node) -> Session:
    return Session(node.statements.for_sessions, user="crate", aborts_transactions=False)


async def run(session: Session, text: str) -> tuple[object, list[str]]:
    """Return the rows or the row count of a statement, and its warnings."""
    result = await session.execute(await session.compile(text))
    return result.rowcount if result.columns is None else await collect_rows(result), list(result.notices)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_key_is_fresh_in_any_plan(nodes: int) -> None:
    async def script(*living) -> None:
        await create_tables(living[0], refresh_ms=0)
        writer, keys = open_session(living[-1]), itertools.count(1)

        async def list_stale(queries: list[str]) -> list[str]:
            stale = []
            for text in queries * 3:  # The later rounds get templates.
                key = next(keys)
                for table in ("t", "pairs"):
                    await run(writer, f"INSERT INTO {table} VALUES ({key}, 1)")
                stale += [] if await fetch(living[0], text.format(k=key)) == [(1,)] else [text]
            return stale

        await living[0].sql("SET read_own_writes = off")
        needless = mock.Mock(side_effect=AssertionError("a needless refresh"))
        with mock.patch.object(WriteService, "refresh", needless):
            assert await list_stale(READS_BY_KEY) == []
        assert await list_stale(SCANS_FOR_KEYS) == []

    run_script(script, nodes=nodes)


@pytest.mark.parametrize(("refresh_ms", "count"), [(600_000, 1), (0, 0)])
def test_a_statement_that_stores_its_result_refreshes_unless_the_user_does(refresh_ms: int, count: int) -> None:
    async def script(first, second, _third) -> None:
        await create_tables(first, refresh_ms)
        for key, text in enumerate(STORING, 2):
            await first.sql(f"INSERT INTO t VALUES ({key}, {key})")
            assert await run(open_session(second), text.format(k=key)) == (count, []), text

    run_script(script, nodes=3)


def test_a_closed_partition_is_skipped_however_its_rows_are_named() -> None:
    async def script(node) -> None:
        await create_tables(node, refresh_ms=0)
        await node.sql("INSERT INTO pairs VALUES (1, 1), (1, 2)")
        await node.sql("ALTER TABLE pairs PARTITION (n = 1) CLOSE")
        assert await fetch(node, "SELECT sum(n) FROM pairs WHERE id = 1 AND n IN (1, 2, 3)") == [(2,)]
        assert await node.sql("DELETE FROM pairs USING (VALUES (1, 1), (1, 2)) v (a, b) WHERE id = a AND n = b") == 1

    run_script(script)


def test_an_upsert_and_setval_store_fresh_values() -> None:
    async def script(node) -> None:
        await create_tables(node, refresh_ms=0)
        await run(open_session(node), "INSERT INTO t VALUES (1, 1), (2, 20)")
        text = "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = (SELECT n FROM t WHERE id = 2)"
        assert await fetch(node, text + " RETURNING n") == [(20,)]
        await node.sql("ALTER TABLE t SET (refresh_interval = 600000)")
        await node.sql("CREATE SEQUENCE s")
        assert await run(open_session(node), "SELECT setval('s', (SELECT max(id) FROM t))") == ([(2,)], [])

    run_script(script)


@pytest.mark.parametrize("has_primary", [True, False])
def test_a_node_that_wakes_after_its_removal_does_not_search_its_outdated_copy(has_primary: bool) -> None:
    async def script(*living) -> None:
        world = living[0].world
        await living[0].sql("CREATE TABLE t (n INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
        await wait_all_started(world)
        await trio.sleep(15)  # The nodes learn that the table is small, and so read their own copies.
        primary_id = find_table(living[0], "t").routing[0].primary.node_id
        sleeper = next(node for node in living if (node.cluster.node_id == primary_id) is has_primary)
        text = "UPDATE t SET n = 2 WHERE n = 1"
        assert await sleeper.sql(text) == 0
        world.freezer.freeze(sleeper.name)
        await trio.sleep(30)
        await next(node for node in living if node is not sleeper).sql("INSERT INTO t VALUES (1)")
        world.freezer.resume(sleeper.name)
        with suppress(NoMaster, ShardUnavailable):
            assert await sleeper.sql(text) == 1

    run_script(script, nodes=3)


def test_a_slow_refresh_is_awaited_within_the_timeout() -> None:
    refresh = WriteService.refresh

    async def refresh_slowly(*arguments):
        await trio.sleep(60)
        return await refresh(*arguments)

    async def script(node) -> None:
        await create_tables(node, refresh_ms=0)
        await node.sql("INSERT INTO t VALUES (1, 1)")
        with mock.patch.object(WriteService, "refresh", refresh_slowly):
            await node.sql("SET statement_timeout = '10s'")
            with trio.fail_after(11), pytest.raises(CrateError, match="timeout"):
                await node.sql("SELECT n FROM t")
            await node.sql("SET statement_timeout = 0")
            assert await fetch(node, "SELECT n FROM t") == [(1,)]

    run_script(script)


def test_a_statement_fails_if_its_refresh_does() -> None:
    async def script(node) -> None:
        await create_tables(node, refresh_ms=600_000)
        session = open_session(node)
        await run(session, "INSERT INTO t VALUES (2, 2)")
        fail = mock.Mock(side_effect=CopiesBehind("a silent replica"))
        with mock.patch.multiple(Shard, show_rows=fail, show_rows_nowait=lambda _: False):
            with pytest.raises(CopiesBehind, match=r"would miss the latest writes.*a silent replica"):
                await run(session, "SELECT n FROM t")
            for text in STORING:
                with pytest.raises(CopiesBehind, match="would miss the latest writes"):
                    await node.sql(text.format(k=2))
        assert await run(session, "SELECT n FROM t") == ([(2,)], []), "the failure has not counted as a refresh"

    run_script(script)
