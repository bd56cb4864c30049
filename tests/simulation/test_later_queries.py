"""Tests statements that have written rows when a shard moves that they have yet to read."""

from __future__ import annotations

import itertools
from unittest import mock

import pytest
import trio

from cratepy.errors import OutcomeUnknown, ShardUnavailable
from cratepy.execution.routing_retry import RoutingRetrier
from tests.simulation.nodes.scenarios import find_table
from tests.simulation.nodes.scripts import fetch, run_script

UPSERT = "INSERT INTO t {} ON CONFLICT (k) DO UPDATE SET v = t.v + (SELECT sum(n) FROM s WHERE s.k = excluded.k)"
#: A first step that would fail if it ran twice.
ONCE = "WITH a AS (INSERT INTO done VALUES (1) RETURNING k) "
BOTH = [(1, 11), (2, 2)]
#: The statements, and the rows of ``t`` after them.
STATEMENTS = {
    "upsert": (UPSERT.format("VALUES (2, 2), (1, 0)"), BOTH),
    "upsert from a query": (UPSERT.format("SELECT k, k FROM s"), BOTH),
    "upsert in a step": (ONCE + UPSERT.format("VALUES (2, 2), (1, 0)"), BOTH),
    "update": (ONCE + "UPDATE t SET v = v + (SELECT min(n) FROM s) WHERE v IN (SELECT k FROM a)", [(1, 11)]),
    "delete": (ONCE + "DELETE FROM t WHERE v IN (SELECT k FROM s)", []),
    "insert": (ONCE + "INSERT INTO t SELECT s.k, s.k FROM s, a WHERE s.k > a.k", [(1, 1), (2, 2)]),
    "query": (ONCE + "SELECT sum(n) FROM s, a", [(1, 1)]),
    "merge": (
        "MERGE INTO t USING s ON t.k = s.k WHEN MATCHED THEN UPDATE SET v = v + n "
        "WHEN NOT MATCHED THEN INSERT VALUES (s.k, s.k)",
        BOTH,
    ),
}


async def create_tables(node) -> None:
    await node.sql("SET GLOBAL TRANSIENT \"cluster.routing.rebalance.enable\" = 'none'")
    for table in ("t (k INT PRIMARY KEY, v BIGINT)", "s (k INT, n INT)", "done (k INT PRIMARY KEY)"):
        await node.sql(f"CREATE TABLE {table} CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    await node.sql("INSERT INTO t VALUES (1, 1)")
    await node.sql("INSERT INTO s VALUES (1, 10), (2, 20)")
    await node.sql("REFRESH TABLE t, s")


def list_holders(node, table: str) -> list[str]:
    return [copy.node_id for copy in find_table(node, table).routing[0].copies]


async def move_shard(node, table: str, avoided: str = "") -> str:
    (source,) = list_holders(node, table)
    target = min(set(node.cluster.state.nodes) - {source, avoided})
    await node.sql(f"ALTER TABLE {table} REROUTE MOVE SHARD 0 FROM '{source}' TO '{target}'")
    await node.cluster.wait_for(lambda _state: list_holders(node, table) == [target], timeout_s=60)
    await trio.sleep(5)  # The former node closes its copy.
    return target


def before_each_query(action):
    """Return a patch that calls the action before each query that a write runs."""
    run = RoutingRetrier.run_query_with_retries

    async def act_and_run(*arguments):
        await action()
        return await run(*arguments)

    return mock.patch.object(RoutingRetrier, "run_query_with_retries", act_and_run)


@pytest.mark.parametrize("name", STATEMENTS)
def test_each_row_is_written_once_although_shards_move_before_every_query(name: str) -> None:
    statement, expected = STATEMENTS[name]

    async def script(node, other, _third) -> None:
        moves = []

        async def move() -> None:
            # Neither shard returns to the node that it was on when the statement was planned.
            for table, home in homes.items():
                moves.append(await move_shard(other, table, avoided=home))

        await create_tables(node)
        homes = {table: list_holders(node, table)[0] for table in ("s", "t")}
        with before_each_query(move_after_first(move) if "from a query" in name else move):
            await node.sql(statement)
        await node.sql("REFRESH TABLE t")
        assert moves
        assert await fetch(node, "SELECT k, v FROM t ORDER BY k") == expected

    run_script(script, nodes=3)


def move_after_first(move):
    """Return an action that spares the source query of an INSERT, before which the whole statement starts again."""
    numbers = itertools.count()

    async def act() -> None:
        if next(numbers):
            await move()

    return act


def test_a_subquery_whose_type_has_changed_is_not_repeated() -> None:
    async def script(node, other, _third) -> None:
        async def replace_view() -> None:
            await move_shard(other, "s")
            await other.sql("CREATE OR REPLACE VIEW w AS SELECT k, n + 0.5 AS n FROM s")

        await create_tables(node)
        await node.sql("CREATE VIEW w AS SELECT k, n FROM s")
        with before_each_query(replace_view), pytest.raises(ShardUnavailable, match="has changed"):
            await node.sql(STATEMENTS["upsert"][0].replace("FROM s WHERE s.k", "FROM w WHERE w.k"))
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT k, v FROM t ORDER BY k") == [(1, 1), (2, 2)]

    run_script(script, nodes=3)


def test_a_subquery_is_repeated_after_the_statement_has_added_a_column() -> None:
    async def script(node, other, _third) -> None:
        await create_tables(node)
        await node.sql("ALTER TABLE t SET (column_policy = 'dynamic')")
        upsert = UPSERT.format("(k, v, added) VALUES (2, 2, 5), (1, 0, 6)")
        with before_each_query(lambda: move_shard(other, "s")):
            assert sorted(await fetch(node, f"{upsert} RETURNING k, v")) == BOTH

    run_script(script, nodes=3)


def test_a_repeated_step_reads_the_kept_rows_of_a_with_query_after_its_table_has_got_a_column() -> None:
    async def script(node, other, _third) -> None:
        async def add_column() -> None:
            if find_table(node, "s").definition.column("added") is not None:
                return
            await move_shard(other, "s")
            await other.sql("ALTER TABLE s ADD COLUMN added INT")
            await other.sql("UPDATE s SET n = n + 1")
            await other.sql("REFRESH TABLE s")

        await create_tables(node)
        steps = "WITH w AS MATERIALIZED (SELECT k, n FROM s), a AS (INSERT INTO done SELECT k FROM w) "
        with before_each_query(move_after_first(add_column)):
            assert await fetch(node, steps + "SELECT w.n, s.n FROM w JOIN s USING (k) WHERE k = 2") == [(20, 21)]

    run_script(script, nodes=3)


def test_an_update_is_not_repeated_with_another_column_of_the_same_name() -> None:
    async def script(node, other, _third) -> None:
        async def swap_names() -> None:
            await move_shard(other, "t")
            for old, new in (("v", "spare"), ("w", "v"), ("spare", "w")):
                await other.sql(f"ALTER TABLE t RENAME COLUMN {old} TO {new}")

        await create_tables(node)
        await node.sql("ALTER TABLE t ADD COLUMN w BIGINT DEFAULT 100")
        with before_each_query(swap_names), pytest.raises(OutcomeUnknown, match="at least 1 rows"):
            await node.sql(ONCE + "UPDATE t SET v = v + 1")
        assert await fetch(node, "SELECT w, v FROM t WHERE k = 1") == [(1, 100)]

    run_script(script, nodes=3)


@pytest.mark.parametrize(
    "statement",
    [
        STATEMENTS["update"][0],
        "UPDATE t SET v = v + (SELECT min(n) FROM s)",
        "UPDATE t SET v = v + n FROM s WHERE s.k = t.k RETURNING *",
        ONCE + "UPDATE t SET v = v + n FROM s WHERE s.k = t.k RETURNING *",
        "WITH u AS (UPDATE t SET v = v + 10 WHERE v > 0 RETURNING *) SELECT * FROM u, s",
        STATEMENTS["merge"][0].partition(" WHEN NOT")[0],
    ],
)
def test_an_update_succeeds_although_columns_are_added_while_shards_move(statement: str) -> None:
    async def script(node, other, _third) -> None:
        numbers = itertools.count()

        async def move_and_add() -> None:
            if (number := next(numbers)) < 3:
                for table, home in homes.items():
                    await move_shard(other, table, avoided=home)
                    await other.sql(f"ALTER TABLE {table} ADD COLUMN added_{number} INT DEFAULT 7")
                await trio.sleep(1)

        await create_tables(node)
        homes = {table: list_holders(node, table)[0] for table in ("s", "t")}
        with before_each_query(move_and_add):
            await node.sql(statement)
        assert await fetch(node, "SELECT v, added_0 FROM t WHERE k = 1") == [(11, 7)]

    run_script(script, nodes=3)
