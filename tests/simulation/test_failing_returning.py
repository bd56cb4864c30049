"""Tests that a row whose RETURNING fails is not written, whichever node has its primary."""

from __future__ import annotations

import pytest

from cratepy.errors import CrateError
from tests.simulation.nodes.scripts import fetch, run_script
from tests.simulation.test_changed_rows import changing_once

WRITES = (
    "INSERT INTO t VALUES ('b', 'two')",
    "INSERT INTO t VALUES ('b', 'two') ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES ('b', 'two') ON CONFLICT (id) DO UPDATE SET n = '2'",
    "INSERT INTO t SELECT 'b', 'two' ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES ('a', '2') ON CONFLICT (id) DO UPDATE SET n = 'two'",
    "UPDATE t SET n = 'two' WHERE id = 'a'",
    "DELETE FROM t WHERE id = 'a'",
)
ROWS = "SELECT * FROM t WHERE id IN ('a', 'b')"


async def create_table(node, value: str) -> None:
    await node.sql("CREATE TABLE t (id TEXT PRIMARY KEY, n TEXT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    await node.sql(f"INSERT INTO t VALUES ('a', '{value}')")


def test_nothing_is_written_through_any_node() -> None:
    async def script(*nodes) -> None:
        await create_table(nodes[0], "one")
        for node in nodes:
            for item in ("n::int", "n::int + _version", "[n::int * random()]", "_id::int"):
                for write in WRITES:
                    with pytest.raises(CrateError, match="Cannot cast"):
                        await fetch(node, f"{write} RETURNING {item}")
                    assert await fetch(node, ROWS) == [("a", "one")], (write, item)

    run_script(script, nodes=2)


def test_a_value_that_is_not_returned_does_not_fail() -> None:
    async def script(node) -> None:
        await create_table(node, "one")
        upsert = "INSERT INTO t VALUES ('a', 'x'), ('b', '2'), ('b', 'x') ON CONFLICT DO NOTHING RETURNING n::int"
        assert await fetch(node, upsert) == [(2,)]
        assert await fetch(node, "UPDATE t SET n = 'x' WHERE id = 'a' RETURNING coalesce(_version, n::int)") == [(2,)]

    run_script(script)


def test_a_row_that_changes_during_its_delete_is_tried_again() -> None:
    async def script(node) -> None:
        await create_table(node, "1")
        with changing_once(node, "UPDATE t SET n = 'one' WHERE id = 'a'"), pytest.raises(CrateError, match="cast"):
            await fetch(node, "DELETE FROM t RETURNING n::int")
        assert await fetch(node, ROWS) == [("a", "one")]

    run_script(script)
