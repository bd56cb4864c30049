"""Tests UPDATE of a primary key, which rewrites the table."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
import trio

from cratepy.errors import CheckViolation, ColumnValidation, DuplicateKey, NotNullViolation, ResizeFailed
from cratepy.shards.mirroring.resizing import Resizer
from cratepy.statements.session.session import Session
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.test_rewrites import assert_no_mirror_is_left, is_copied, run

ROWS = "SELECT k, v FROM t ORDER BY k"


async def create_table(node: LocalNode, key: str = "k", clauses: str = "") -> None:
    await node.sql(
        "CREATE TABLE t (k INT CHECK (k < 99), d INT DEFAULT 0, v TEXT, twice INT GENERATED ALWAYS AS k * 2, o OBJECT, "
        f"PRIMARY KEY ({key})) CLUSTERED INTO 2 SHARDS {clauses} WITH (refresh_interval = 0)"
    )
    await node.sql("INSERT INTO t (k, v) VALUES (1, 'a'), (2, 'b'), (3, 'c')")


@pytest.mark.parametrize(("key", "clauses"), [("k", ""), ("k, d", "PARTITIONED BY (d)")])
def test_rows_get_their_new_keys_together(key: str, clauses: str, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, key, clauses)
        assert await node.sql("UPDATE t SET k = 9, v = v || k WHERE k = 1") == 1
        assert await node.sql("UPDATE t SET k = 8 WHERE k = 1") == 0
        assert await node.sql("UPDATE t SET k = 5 - k WHERE k < 4") == 2
        assert await fetch(node, ROWS) == [(2, "c"), (3, "b"), (9, "a1")]
        assert await fetch(node, "SELECT v, twice, _version FROM t WHERE k = 9 AND d = 0") == [("a1", 18, 2)]
        assert await node.sql("INSERT INTO t (k) VALUES (1), (9) ON CONFLICT DO NOTHING") == 1

    run_local_script(script, tmp_path)


def test_a_statement_that_fails_changes_nothing(tmp_path: Path) -> None:
    hint = "Updating a primary key is not supported .*Insert the row with its new key"

    async def script(node: LocalNode) -> None:
        await create_table(node)
        for statement, error, message in (
            ("UPDATE t SET k = k + 1 WHERE k < 3", DuplicateKey, "same primary key"),
            ("UPDATE t SET k = NULL WHERE k = 1", NotNullViolation, '"k"'),
            ("UPDATE t SET k = k * 40", CheckViolation, "Failed CONSTRAINT"),
            ("UPDATE t SET k = 9, o['new'] = 1 WHERE k = 1", ColumnValidation, "cannot add or widen"),
            ("UPDATE t SET k = 9 WHERE v = 'a'", ColumnValidation, hint),
            ("UPDATE t SET k = d WHERE k = 1", ColumnValidation, hint),
            ("UPDATE t SET k = random() * 50 WHERE k = 1", ColumnValidation, hint),
            ("UPDATE t SET k = 9 WHERE k IN (SELECT min(k) FROM t)", ColumnValidation, hint),
            ("UPDATE t SET k = 9 WHERE k = (SELECT min(k) FROM t)", ColumnValidation, hint),
            ("UPDATE t SET k = 9, v = (SELECT max(v) FROM t) WHERE k = 1", ColumnValidation, hint),
            ("UPDATE t SET k = 9 WHERE k = 1 RETURNING k", ColumnValidation, hint),
            ("UPDATE t SET k = 9 FROM (VALUES (1)) s (x) WHERE k = 1", ColumnValidation, hint),
            ("INSERT INTO t (k) VALUES (1) ON CONFLICT (k) DO UPDATE SET k = 9", ColumnValidation, hint),
            ("WITH x AS (SELECT 1) UPDATE t SET k = 9 WHERE k = 1", ColumnValidation, hint),
        ):
            with pytest.raises(error, match=message):
                await node.sql(statement)
        with mock.patch.object(limits, "KEY_UPDATE_TABLE_ROWS_MAX", 2), pytest.raises(ColumnValidation, match=hint):
            await node.sql("UPDATE t SET k = 9 WHERE k = 1")
        assert await fetch(node, ROWS) == [(1, "a"), (2, "b"), (3, "c")]
        assert_no_mirror_is_left(node)

    run_local_script(script, tmp_path)


def test_concurrent_writes_follow_the_row_and_only_one_of_two_updates_moves_it(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        counts = []

        async def move(key: int) -> None:
            counts.append(await node.sql(f"UPDATE t SET k = {key} WHERE k = 1"))

        await create_table(node)
        async with trio.open_nursery() as nursery:
            with mock.patch.object(Resizer, "_advance", mock.AsyncMock()):
                nursery.start_soon(move, 9)
                await node.cluster.wait_for(is_copied, timeout_s=120)
                nursery.start_soon(move, 8)
                await run(node, "UPDATE t SET v = 'z' WHERE k = 1", "DELETE FROM t WHERE k = 2")
                await run(node, "INSERT INTO t (k, v) VALUES (4, 'd')")
                assert await fetch(node, ROWS) == [(1, "z"), (3, "c"), (4, "d")]
        assert sorted(counts) == [0, 1]
        assert await fetch(node, ROWS) == [(3, "c"), (4, "d"), (9, "z")]

    run_local_script(script, tmp_path)


def test_updates_that_wait_for_each_other_all_succeed(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        with mock.patch.object(limits, "ROUTING_RETRIES_MAX", 2):
            async with trio.open_nursery() as nursery:
                for _ in range(4):
                    nursery.start_soon(node.sql, "UPDATE t SET k = k + 10")
        assert await fetch(node, ROWS) == [(41, "a"), (42, "b"), (43, "c")]

    run_local_script(script, tmp_path)


def test_a_partition_that_blocks_writes_stops_the_update(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, "k, d", "PARTITIONED BY (d)")
        await run(
            node, "INSERT INTO t (k, d) VALUES (4, 1)", 'ALTER TABLE t PARTITION (d = 1) SET ("blocks.write" = true)'
        )
        with pytest.raises(ResizeFailed, match="read-only, and the statement would change rows"):
            await node.sql("UPDATE t SET k = 9 WHERE k = 1 AND d = 0")

    run_local_script(script, tmp_path)


def test_large_values_stay_out_of_the_cluster_state(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        update = await session.compile("UPDATE t SET k = 9, v = $1 WHERE k = 1")
        with pytest.raises(ColumnValidation, match="Set the other columns in another statement"):
            await session.execute(update, ["x" * limits.KEY_UPDATE_BYTES_MAX])
        assert (await session.execute(update, ["x"])).rowcount == 1

    run_local_script(script, tmp_path)


def test_a_sub_column_is_assigned_by_the_name_that_the_catalog_lists(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await run(
            node,
            """UPDATE t SET "o['a']['b']" = 1 WHERE k = 1""",
            """INSERT INTO t (k) VALUES (1) ON CONFLICT (k) DO UPDATE SET "o['c']" = 'x'""",
            """UPDATE t SET k = 9, "o['a']['b']" = "o['a']['b']" + 1 WHERE k = 1""",
        )
        assert await fetch(node, "SELECT o FROM t WHERE k = 9") == [({"a": {"b": 2}, "c": "x"},)]

    run_local_script(script, tmp_path)
