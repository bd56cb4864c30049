"""Tests what ``pg_stat_statements`` counts on one node and on three, and that EXPLAIN ANALYZE writes there."""

from __future__ import annotations

import json
from unittest import mock

import pytest

from cratepy.errors import StaleRouting
from cratepy.execution.plan_executor import PlanExecutor
from cratepy.protocols.node.capabilities import Capability
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import isolate, wait_all_started
from tests.simulation.nodes.scripts import fetch, run_script

TOTALS = "SELECT calls, rows, rows_read FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat%'"
MERGE = (
    "MERGE INTO t USING (VALUES (1), (1000)) s (id) ON t.id = s.id "
    "WHEN MATCHED THEN UPDATE SET b = 5 WHEN NOT MATCHED THEN INSERT (id, b) VALUES (s.id, 5)"
)
#: For each statement, the rows that one call returns or writes, and those that it reads.
COUNTS = {
    "SELECT a FROM t WHERE id = {}": (1, 1),
    "SELECT a FROM t WHERE id = {} AND b = 9": (0, 1),
    "SELECT sum(a) FROM t WHERE id IN ({}, 1, 2, -1)": (1, 3),
    "SELECT id FROM t WHERE a = {}": (1, 1),
    "SELECT id FROM t WHERE a + b = {}": (1, 300),
    "SELECT sum(a) FROM t WHERE a + b > {}": (1, 300),
    "SELECT id FROM t WHERE a + b > {} ORDER BY a + b LIMIT 2": (2, 300),
    "SELECT count(*) FROM t x JOIN t y ON x.a + x.b = y.a - y.b + {}": (1, 600),
    "SELECT id FROM t WHERE MATCH (words, 'w{}')": (1, 1),
    "SELECT id FROM t WHERE MATCH (words, 'w{}') ORDER BY _score DESC LIMIT 3": (1, 1),
    "UPDATE t SET b = 0 WHERE a + b = {}": (1, 300),
    "UPDATE t SET b = b * 2 WHERE id = {}": (1, 1),
    "DELETE FROM t WHERE a + b = -{}": (0, 300),
    "DELETE FROM t WHERE id = {}": (1, 1),
    "INSERT INTO t (id) VALUES ({})": (1, 0),
}


async def fill(node: Process) -> None:
    await node.sql(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int, words text INDEX USING FULLTEXT) "
        "CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)"
    )
    await wait_all_started(node.world)
    await node.sql("INSERT INTO t SELECT g, g, 0, 'w' || g FROM generate_series(1, 300) g")
    await node.sql("REFRESH TABLE t")


@pytest.mark.parametrize("size", [1, 3])
def test_each_shape_has_one_row_with_the_counts_of_all_nodes(size: int) -> None:
    async def script(*nodes: Process) -> None:
        await fill(nodes[0])
        await nodes[0].sql("OPTIMIZE TABLE t")
        await nodes[0].sql("CREATE INDEX ON t (a)")
        found = {}
        for text in COUNTS:
            await nodes[0].sql("SELECT pg_stat_statements_reset()")
            # The later calls on the first node are served by a template, and on the event loop.
            for value, node in enumerate([nodes[-1], *[nodes[0]] * 5], 100):
                await node.sql(text.format(value))
            found[text] = await fetch(nodes[size // 2], TOTALS)
        assert found == {text: [(6, 6 * rows, 6 * read)] for text, (rows, read) in COUNTS.items()}

    run_script(script, nodes=size)


def test_a_limit_counts_what_the_scan_had_to_look_at() -> None:
    async def script(node: Process) -> None:
        await fill(node)
        for clauses, expected in (("LIMIT 2", 2), ("ORDER BY b LIMIT 2", 300)):
            await node.sql("SELECT pg_stat_statements_reset()")
            await node.sql(f"SELECT id FROM t {clauses}")
            assert await fetch(node, TOTALS) == [(1, 2, expected)]

    run_script(script)


def test_nothing_is_counted_while_a_setting_is_off() -> None:
    async def script(node: Process) -> None:
        for setting in ("stats.enabled", "stats.statements_enabled"):
            for text in (f"SET GLOBAL {setting} = false", "SELECT 1", f"RESET GLOBAL {setting}", "SELECT 2"):
                await node.sql(text)
        assert await fetch(node, f"{TOTALS} AND query = 'SELECT $1'") == [(2, 2, 0)]

    run_script(script)


def test_an_older_or_a_lost_node_is_left_out_with_a_warning() -> None:
    async def script(*nodes: Process) -> None:
        for node in nodes:
            await node.sql("SELECT 1")
        first, lost = [node for node in nodes if not node.cluster.is_master]
        warnings: list[str] = []
        with mock.patch.object(
            first.cluster.transport, "message_version", return_value=Capability.STATEMENT_TOTALS - 1
        ):
            assert (await first.sql(TOTALS, warnings=warnings))[0][0] == 1
        assert f"pg_stat_statements lacks the statements of node {lost.name}, which runs an earlier release" in warnings
        isolate(first.world, lost.name)
        assert (await first.sql(TOTALS, warnings=warnings))[0][0] == 2
        assert f"pg_stat_statements lacks the statements of node {lost.name}, which did not answer" in warnings

    run_script(script, nodes=3)


def test_explain_writes_only_with_analyze() -> None:
    async def script(node: Process, *others: Process) -> None:
        async def read_totals() -> list[tuple[object, ...]]:
            await node.sql("REFRESH TABLE t")
            return await fetch(node, "SELECT count(*), sum(b) FROM t")

        await fill(node)
        for text, head, rows, after in (
            ("UPDATE t SET b = b + 1 WHERE a > 290", "Update", 10, (300, 10)),
            ("DELETE FROM t WHERE a > 295 RETURNING id", "Delete", 5, (295, 5)),
            (MERGE, "Merge", 2, (296, 15)),
            ("WITH d AS (DELETE FROM t WHERE id = 1 RETURNING id) SELECT * FROM d", "With", 1, (295, 10)),
            ("INSERT INTO t (id, b) VALUES (1, 1)", "InsertFromValues", 1, (296, 11)),
            ("UPDATE t SET id = 2000, b = 2 WHERE id = 1", "Update", 1, (296, 12)),
        ):
            before = await read_totals()
            assert (await node.sql(f"EXPLAIN {text}"))[0][0].startswith(head)
            assert len((await node.sql(f"EXPLAIN VERBOSE {text}"))[0]) == 2
            assert json.loads((await node.sql(f"EXPLAIN (FORMAT JSON) {text}"))[0][0])[0]["Plan"]["Node Type"] == head
            assert await read_totals() == before
            _, (figures,) = await node.sql(f"EXPLAIN ANALYZE {text}")
            assert figures.startswith(f"Execution: rows={rows},")
            assert "a >" not in text or all(f"on {other.name}: rows=" in figures for other in others)
            assert await read_totals() == [after]

        async def reroute_once(*_: object) -> None:
            patch.stop()
            await node.sql("CREATE VIEW v AS SELECT 1")
            raise StaleRouting("the shard has moved")

        patch = mock.patch.object(PlanExecutor, "execute", reroute_once)
        patch.start()
        try:
            await node.sql("EXPLAIN ANALYZE UPDATE t SET b = b + 1 WHERE a = 7")
        finally:
            patch.stop()
        assert await read_totals() == [(296, 13)]

    run_script(script, nodes=3)
