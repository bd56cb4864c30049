"""Checks that an update which reads its rows as columns writes back what one that reads them as tuples does."""

from __future__ import annotations

from typing import Any, Final
from unittest import mock

import pytest

from cratepy.errors import OutcomeUnknown, StaleRouting
from cratepy.storage.shard import Shard
from tests.named_limits import limits
from tests.simulation.interleaving import after_search
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch, run_script
from tests.simulation.nodes.world import World

_VALUES: Final = {
    "TEXT": "'kind ' || g % 3",
    "VARCHAR(40)": "md5(g::TEXT)",
    "REAL": "g / 7.0",
    "BOOLEAN": "g % 2 = 0",
    "NUMERIC(9, 2)": "g / 3.0",
    "DATE": "'2026-01-01'::DATE + g",
    "TIMESTAMPTZ": "g::BIGINT * 1001",
    "INT[]": "[g, NULL]",
    "OBJECT AS (a INT)": "{a = g}",
}


@pytest.mark.parametrize("layout", ["", "PARTITIONED BY (part)"])
def test_rows_of_segments_and_buffers_keep_their_values(layout: str) -> None:
    columns = ", ".join(f"v{number} {kind}" for number, kind in enumerate(_VALUES))
    names = ", ".join(f"v{number}" for number in range(len(_VALUES)))
    values = ", ".join(f"CASE WHEN g % 11 > 0 THEN {value} END" for value in _VALUES.values())

    async def change(node: Process) -> list[tuple[object, ...]]:
        await node.sql("DROP TABLE IF EXISTS t")
        await node.sql(
            f"CREATE TABLE t (id INT, part INT, n INT, {columns}, PRIMARY KEY (id, part)) "
            f"CLUSTERED INTO 2 SHARDS {layout} WITH (column_policy = 'dynamic')"
        )
        insert = f"INSERT INTO t (id, part, n, inferred, {names}) SELECT g, g % 2, 0, g, {values} FROM generate_series"
        await node.sql(f"{insert}(1, 2000) g")
        await node.sql("OPTIMIZE TABLE t")
        await node.sql(f"{insert}(2001, 4000) g")
        await node.sql("ALTER TABLE t ADD COLUMN added INT DEFAULT 7")
        await node.sql("INSERT INTO t (id, part, n, inferred) VALUES (0, 0, 0, 0.5)")
        assert await node.sql("UPDATE t SET n = n + 1 WHERE id % 5 < 4") == 3201
        assert await node.sql(f"{insert}(1, 4000) g ON CONFLICT (id, part) DO UPDATE SET n = t.n + excluded.id") == 4000
        await node.sql("REFRESH TABLE t")
        return await fetch(node, "SELECT *, _version FROM t ORDER BY id")

    async def script(node: Process) -> None:
        with mock.patch.object(Shard, "get_columns", return_value=None):
            expected = await change(node)
        with mock.patch.object(Shard, "get", autospec=True, side_effect=Shard.get) as get:
            assert await change(node) == expected
        assert sum(len(call.args[1]) for call in get.call_args_list) < 400

    run_script(script)


@pytest.mark.parametrize(
    ("method", "batch_rows", "is_closed"), [("get_columns", 600, True), ("get", 100, True), ("get", 100, False)]
)
def test_a_later_read_that_finds_stale_routing_does_not_restart_the_update(
    method: str, batch_rows: int, is_closed: bool
) -> None:
    read, calls = getattr(Shard, method), []

    def close_once(*arguments: Any) -> Any:
        calls.append(arguments)
        if len(calls) == 2:
            raise StaleRouting("the copy is closed")
        return read(*arguments)

    async def script(node: Process) -> None:
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS")
        await node.sql("INSERT INTO t SELECT g, 0 FROM generate_series(1, 1800) g")
        with (
            mock.patch.object(Shard, method, close_once),
            mock.patch.object(Shard, "is_closed", property(lambda _: is_closed and len(calls) == 2)),
            mock.patch.multiple(limits, WRITE_BATCH_ROWS=batch_rows),
        ):
            if is_closed:
                assert await node.sql("UPDATE t SET n = n + 1") == 1800
            else:
                with pytest.raises(OutcomeUnknown, match="at least 100 rows"):
                    await node.sql("UPDATE t SET n = n + 1")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT max(n), sum(n) FROM t") == [(1, 1800 if is_closed else 100)]

    run_script(script)


@pytest.mark.parametrize("statement", ["UPDATE t SET n = n + 10", "DELETE FROM t"])
@pytest.mark.parametrize(
    "layout",
    [", PRIMARY KEY (id)) CLUSTERED", ", PRIMARY KEY (id, k)) CLUSTERED BY (k)", ") CLUSTERED BY (k)", ") CLUSTERED"],
)
def test_many_rows_are_tested_again_if_they_change_after_the_search(statement: str, layout: str) -> None:
    async def script(node: Process) -> None:
        await node.sql(f"CREATE TABLE t (id INT, k TEXT, n INT {layout} INTO 2 SHARDS")
        await node.sql("INSERT INTO t SELECT g, 'k' || g % 9, 0 FROM generate_series(1, 2000) g")
        ids = dict(await fetch(node, "SELECT id, _id FROM t"))
        added = 10 if statement.startswith("UPDATE") else 0
        with after_search(node, "UPDATE t SET n = id % 4 WHERE id % 4 > 0", "DELETE FROM t WHERE n = 3"):
            rows = await fetch(node, f"{statement} WHERE n < 2 RETURNING id, _id, n")
        assert sorted(rows) == [(key, ids[key], key % 4 + added) for key in sorted(ids) if key % 4 < 2]
        left = [(2, 500), (10, 500), (11, 500)] if added else [(2, 500)]
        assert await fetch(node, "SELECT n, count(*) FROM t GROUP BY 1 ORDER BY 1") == left

    run_script(script)


def test_the_versions_of_many_rows_are_checked_on_other_nodes() -> None:
    async def script(world: World) -> None:
        node = find_master(world)
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 3 SHARDS")
        await wait_all_started(world)
        upsert = "INSERT INTO t SELECT g % 900, 1 FROM generate_series(1, 2700) g"
        assert await node.sql(f"{upsert} ON CONFLICT (id) DO UPDATE SET n = t.n + 1") == 2700
        with after_search(node, "UPDATE t SET n = n + 1 WHERE id < 600"):
            assert await node.sql("DELETE FROM t WHERE n = 3") == 300
        assert await fetch(node, "SELECT n, count(*), max(id) FROM t GROUP BY 1") == [(4, 600, 599)]

    run_scenario(script)
