"""Checks that a change of a few rows does the same work however large its table is, and whatever was written before."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final
from unittest import mock

import pytest

from cratepy.errors import CrateError
from cratepy.execution.scan.lookups import few_rows
from cratepy.execution.writes.update_delete import UpdateDeleteExecutor
from cratepy.execution.writes.updater import Updater
from cratepy.execution.writes.write_service import WriteService
from cratepy.shards.lifecycle import refresh
from cratepy.storage.buffer import publishing
from cratepy.storage.read import segment_indexes
from cratepy.storage.shard import Shard
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch, run_script

_CREATE: Final = """CREATE TABLE t (
    id int, place int, owner int, name text, n int, o object AS (most int), PRIMARY KEY (id, place),
    CHECK (n <= o['most'])
) CLUSTERED INTO 3 SHARDS"""
_INSERT: Final = (
    "INSERT INTO t SELECT n / 2, n % 2, n / 4, 'n' || n, 0, {{most = 99}} FROM generate_series(0, {}) s (n)"
)
_UPSERT: Final = (
    "INSERT INTO t (id, place, n) VALUES ({0}, 0, 1), ({0}, 1, 1) ON CONFLICT (id, place) DO UPDATE SET n = 5"
)


async def load(node: Process, rows: int) -> None:
    await node.sql(_CREATE)
    await node.sql("CREATE INDEX ON t (owner)")
    await node.sql("CREATE INDEX ON t (name)")
    await node.sql(_INSERT.format(rows - 1))
    await node.sql("OPTIMIZE TABLE t")


@pytest.mark.parametrize(("nodes", "rows"), [(1, 600), (1, 9_000), (3, 600), (3, 9_000)])
def test_a_change_reads_only_its_rows(nodes: int, rows: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publishing, "_EVICTED_TOGETHER", 100)  # A refresh that evicts needs a thread.
    work = Counter[str]()

    def count(owner: object, name: str, measure: Any = lambda *_: 1) -> None:
        original = getattr(owner, name)

        def call(*arguments: Any, **options: Any) -> Any:
            result = original(*arguments, **options)
            work[name] += measure(result)
            return result

        monkeypatch.setattr(owner, name, call)

    async def change(node: Process, number: int) -> None:
        assert await node.sql(f"UPDATE t SET n = n + 1 WHERE name = 'n{number}'") == 1
        assert await node.sql(f"UPDATE t SET owner = -owner WHERE owner = {10 + number}") == 4
        assert await node.sql(f"DELETE FROM t WHERE id = {100 + number}") == 2
        assert await node.sql(_UPSERT.format(200 + number)) == 2
        assert len(await node.sql(f"SELECT n FROM t WHERE owner = {-10 - number}")) == 4

    async def script(node: Process, *_others: Process) -> None:
        # The simulation flushes quiet shards within seconds, and a write that meets a flush reads its rows once more.
        with mock.patch.object(refresh, "SHARD_INACTIVE_S", 300):
            await measure(node)

    async def measure(node: Process) -> None:
        await load(node, rows)
        for number in range(3):
            await change(node, number)
        count(few_rows, "locate_rows", lambda result: len(result[0]))
        count(Shard, "get", len)
        count(Shard, "blocks")
        if nodes == 1:  # Otherwise a copy may be searched for the first time, and a refresh needs messages.
            count(segment_indexes, "build_sections")
            count(WriteService, "refresh")
        for number in range(3, 9):
            work.clear()
            await change(node, number)
            assert dict(work) == {"locate_rows": 1 + 4 + 2 + 4, "get": 1 + 4 + 2}

    run_script(script, nodes=nodes)


def test_a_row_with_an_object_is_changed_as_a_tuple() -> None:
    async def script(node: Process) -> None:
        await load(node, 1)
        with mock.patch.object(Updater, "update", side_effect=AssertionError("the general path")):
            await node.sql("UPDATE t SET n = o['most'] - 90 WHERE id = 0 AND place = 0")
            await node.sql("UPDATE t SET n = n + 1 WHERE name = 'n0'")
            await node.sql(
                "INSERT INTO t (id, place, o) VALUES (0, 0, {most = 7}) "
                "ON CONFLICT (id, place) DO UPDATE SET n = n + excluded.o['most']"
            )
        with pytest.raises(CrateError, match="CHECK"):
            await node.sql("UPDATE t SET n = 100 WHERE name = 'n0'")
        assert await fetch(node, "SELECT n, o FROM t WHERE o['most'] = 99") == [(17, {"most": 99})]

    run_script(script)


@pytest.mark.parametrize(("assignment", "count", "value"), [("name = 'other'", 0, 0), ("n = 5", 1, 6)])
def test_a_row_that_changes_after_the_search_is_tested_again(assignment: str, count: int, value: int) -> None:
    async def script(node: Process) -> None:
        await load(node, 1)
        list_candidates = UpdateDeleteExecutor._candidates

        async def interfere(*arguments: Any) -> Any:
            with mock.patch.object(UpdateDeleteExecutor, "_candidates", list_candidates):
                await node.sql(f"UPDATE t SET {assignment} WHERE id = 0 AND place = 0")
            return await list_candidates(*arguments)

        with mock.patch.object(UpdateDeleteExecutor, "_candidates", interfere):
            assert await node.sql("UPDATE t SET n = n + 1 WHERE name = 'n0'") == count
        assert await fetch(node, "SELECT n FROM t") == [(value,)]

    run_script(script)


@pytest.mark.parametrize("layout", ["", "CLUSTERED BY (b)", "PARTITIONED BY (a)"])
def test_a_change_by_key_with_a_condition_and_returning_reads_its_row_once(layout: str) -> None:
    take = "UPDATE t SET n = n - 1 WHERE a = 1 AND b = 'x' AND n > 0 RETURNING"
    upsert = "INSERT INTO t VALUES (1, 'x', 5) ON CONFLICT (a, b) DO UPDATE SET n = 5 WHERE t.n = 0 RETURNING n"

    async def script(node: Process) -> None:
        await node.sql(f"CREATE TABLE t (a INT, b TEXT, n INT, PRIMARY KEY (a, b)) {layout}")
        await node.sql("INSERT INTO t VALUES (1, 'x', 2)")
        for statement, rows in (
            (f"{take} *", [(1, "x", 1)]),
            (f"{take} n, _version", [(0, 3)]),
            (f"{take} n", []),
            (upsert, [(5,)]),
            (upsert, []),
        ):
            with (
                mock.patch.object(Updater, "update", side_effect=AssertionError("the general path")),
                mock.patch.object(Shard, "get", autospec=True, side_effect=Shard.get) as get,
            ):
                assert (await fetch(node, statement), get.call_count) == (rows, 1), statement

    run_script(script)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("REAL", "0.1"),
        ("DOUBLE PRECISION", "3"),
        ("CHAR(4)", "'a'"),
        ("VARCHAR(2)", "'a   '"),
        ("NUMERIC(5, 2)", "1.005"),
        ("DATE", "'2026-01-02'"),
        ("TIMESTAMPTZ", "'2026-01-02 03:04:05.6789'"),
        ("REAL[]", "[0.1, NULL]"),
        ("JSONB", """'{"b": 1, "a": [2]}'"""),
        ("BYTEA", "'ab'"),
        ("INTERVAL", "'1 day'"),
        ("OBJECT AS (a REAL)", "{a = 0.1}"),
    ],
)
def test_a_change_by_key_returns_what_a_read_does(kind: str, value: str) -> None:
    async def script(node: Process) -> None:
        await node.sql(f"CREATE TABLE t (id INT PRIMARY KEY, v {kind}, n INT)")
        await node.sql("INSERT INTO t (id) VALUES (1)")
        for assignment in (f"v = {value}", "n = 1"):
            returned = await fetch(node, f"UPDATE t SET {assignment} WHERE id = 1 RETURNING v, v::TEXT")
            await node.sql("OPTIMIZE TABLE t")
            assert repr(returned) == repr(await fetch(node, "SELECT v, v::TEXT FROM t"))

    run_script(script)
