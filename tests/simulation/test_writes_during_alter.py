"""Tests that a read-modify-write statement preserves concurrent changes to the table's columns."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest
import trio

from cratepy.errors import VersionConflict
from tests.simulation.interleaving import after_search, before_first_read
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import LocalNode, fetch, lagging, run_local_script, run_script

#: Each of them sets ``v`` of row 1 from 1 to 2.
CHANGES = (
    "UPDATE t SET v = v + 1 WHERE id = 1 AND d = 0",
    "UPDATE t SET v = v + 1 WHERE v > 0",
    "UPDATE t SET v = s.x FROM (VALUES (1, 2)) s (id, x) WHERE s.id = t.id",
    "INSERT INTO t (id, d, v) VALUES (1, 0, 0), (2, 0, 0) ON CONFLICT (id, d) DO UPDATE SET v = t.v + 1",
    "MERGE INTO t USING (VALUES (1, 2)) s (id, x) ON s.id = t.id WHEN MATCHED THEN UPDATE SET v = s.x",
)
ROW = "FROM t WHERE id = 1 AND d = 0"


async def create_table(node: Process | LocalNode, clauses: str = "", settings: str = "") -> None:
    await node.sql("DROP TABLE IF EXISTS t")
    await node.sql(
        "CREATE TABLE t (id INT, d INT, v INT, w INT, o OBJECT, PRIMARY KEY (id, d)) CLUSTERED INTO 1 SHARDS "
        f"{clauses} WITH (column_policy = 'dynamic', number_of_replicas = 0{settings})"
    )
    await node.sql("INSERT INTO t (id, d, v, w, inferred) VALUES (1, 0, 1, 1, 1)")
    await node.sql("REFRESH TABLE t")


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (d)"])
def test_values_of_new_columns_keys_and_types_survive_every_kind_of_update(clauses: str, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        for change, drops in product(CHANGES, ((), ("ALTER TABLE t DROP COLUMN w",))):
            await create_table(node, clauses)
            fill = "UPDATE t SET added = 5, dynamic = 6, o['k'] = 7, inferred = 0.5 WHERE id = 1 AND d = 0"
            with before_first_read(node, "ALTER TABLE t ADD COLUMN added INT", *drops, fill):
                await node.sql(change)
            assert await fetch(node, f"SELECT v, added, dynamic, o['k'], inferred {ROW}") == [(2, 5, 6, 7, 0.5)], change

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("interrupt", [before_first_read, after_search])
def test_a_column_added_after_a_resize_survives_an_update_that_began_before_it(interrupt, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        with interrupt(node, "ALTER TABLE t SET (number_of_shards = 2)", "UPDATE t SET added = 5 WHERE id = 1"):
            await node.sql(CHANGES[1])
        assert await fetch(node, f"SELECT v, added {ROW}") == [(2, 5)]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (d)"])
def test_a_handler_node_that_does_not_know_a_column_yet_keeps_its_value(clauses: str) -> None:
    async def script(*nodes: Process) -> None:
        primary, handler = sorted(nodes, key=lambda node: not node.cluster.is_master)
        await create_table(primary, clauses, f", \"routing.allocation.require._name\" = '{primary.name}'")
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            with lagging(handler):
                await primary.sql("UPDATE t SET added = 5 WHERE id = 1 AND d = 0")
                nursery.start_soon(handler.sql, CHANGES[0])
                await trio.sleep(2)
        assert await fetch(primary, f"SELECT v, added {ROW}") == [(2, 5)]

    run_script(script, nodes=2)


@pytest.mark.parametrize("interrupt", [before_first_read, after_search])
def test_a_statement_fails_if_a_column_that_it_uses_is_dropped_or_renamed(interrupt, tmp_path: Path) -> None:
    swap = [f"ALTER TABLE t RENAME COLUMN {old} TO {new}" for old, new in (("v", "x"), ("w", "v"), ("x", "w"))]
    drop, touch = "ALTER TABLE t DROP COLUMN w", "UPDATE t SET inferred = 0.5 WHERE id = 1 AND d = 0"

    async def script(node: LocalNode) -> None:
        for change, others, message in (
            ("UPDATE t SET v = 9 WHERE v > 0", swap, '"v" was renamed'),
            ("UPDATE t SET v = v + w WHERE v > 0", [drop], '"w" was dropped'),
            ("UPDATE t SET w = 9 WHERE v > 0", [drop], '"w" was dropped'),
            ("UPDATE t SET v = 9 WHERE w > 0", [drop, touch], '"w" was dropped'),
        ):
            await create_table(node)
            with interrupt(node, *others), pytest.raises(VersionConflict, match=message):
                await node.sql(change)
            assert await fetch(node, f"SELECT v {ROW}") == [(1,)]

    run_local_script(script, tmp_path)


def test_a_later_step_of_a_statement_does_not_write_under_a_name_that_has_moved(tmp_path: Path) -> None:
    merge = (
        "MERGE INTO t USING (VALUES (1), (2)) s (id) ON s.id = t.id WHEN MATCHED THEN UPDATE SET v = 2 "
        "WHEN NOT MATCHED THEN INSERT (id, d, w) VALUES (s.id, 0, 9)"
    )

    async def script(node: LocalNode) -> None:
        await create_table(node)
        with before_first_read(node, "ALTER TABLE t RENAME COLUMN w TO x"), pytest.raises(VersionConflict):
            await node.sql(merge)
        assert [table.definition.column("w") for table in node.cluster.state.tables.values()] == [None]

    run_local_script(script, tmp_path)


def test_a_new_column_is_not_mistaken_for_a_joined_value(tmp_path: Path) -> None:
    """The ids of a plan's own values begin where the oids of the table's columns ended when it was compiled."""
    add = "ALTER TABLE t " + ", ".join(f"ADD COLUMN c{number} INT" for number in range(40))
    merge = (
        "MERGE INTO t USING (VALUES (1, 2), (2, 3)) s (id, x) ON s.id = t.id "
        "WHEN MATCHED AND s.id = 1 THEN UPDATE SET v = s.x WHEN MATCHED THEN UPDATE SET v = s.x"
    )

    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, d, v) VALUES (2, 0, 1)")
        await node.sql("REFRESH TABLE t")
        with before_first_read(node, add):
            await node.sql(merge)
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT v FROM t ORDER BY id") == [(2,), (3,)]

    run_local_script(script, tmp_path)
