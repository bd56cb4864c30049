"""Tests that a statement which loses a shard after changing rows says so, and is not run again."""

from __future__ import annotations

from unittest import mock

import pytest

from cratepy.errors import OutcomeUnknown, ShardUnavailable, StaleRouting
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.update_delete import UpdateDeleteExecutor
from tests.simulation.nodes.scripts import fetch, run_script
from tests.simulation.test_changed_rows import changing_once

#: Their oids reach the ids that a statement has given to the columns of a joined table.
ADD_COLUMNS = "ALTER TABLE t " + ", ".join(f"ADD COLUMN added_{number} INT" for number in range(20))


async def create_table(node) -> None:
    await node.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS")
    await node.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
    await node.sql("REFRESH TABLE t")


def failing_once(owner: type, method: str, error: Exception):
    """Return a patch by which the second call of a method raises an error."""
    original, calls = getattr(owner, method), []

    async def call(*arguments, **options):
        calls.append(arguments)
        if len(calls) == 2:
            raise error
        return await original(*arguments, **options)

    return mock.patch.object(owner, method, call)


@pytest.mark.parametrize("kind", [ShardUnavailable, StaleRouting])
@pytest.mark.parametrize(
    ("statement", "count", "rows"),
    [
        (
            "MERGE INTO t USING (VALUES (1), (2)) s (k) ON id = k "
            "WHEN MATCHED AND k = 1 THEN UPDATE SET n = n + 1 WHEN MATCHED THEN DELETE",
            1,
            [(1, 1), (2, 0)],
        ),
        ("WITH u AS (UPDATE t SET n = n + 1 RETURNING id) INSERT INTO t SELECT -id, 0 FROM u", 2, [(1, 1), (2, 1)]),
        (
            "INSERT INTO t SELECT g, 0 FROM generate_series(2, 3) g ON CONFLICT (id) DO UPDATE SET n = t.n + 1",
            1,
            [(1, 0), (2, 0), (3, 0)],
        ),
    ],
)
def test_a_later_write_that_fails_reports_the_earlier_rows(statement: str, count: int, rows: list, kind: type) -> None:
    async def script(node) -> None:
        await create_table(node)
        with (
            mock.patch("cratepy.execution.writes.single_changes.SingleRowChanges.begin_found", return_value=None),
            failing_once(WriteRouter, "write", kind("the shard is gone")),
            pytest.raises(OutcomeUnknown, match=rf"gone \(at least {count} rows were written"),
        ):
            await node.sql(statement)
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT id, n FROM t ORDER BY id") == rows

    run_script(script)


@pytest.mark.parametrize("kind", [ShardUnavailable, StaleRouting])
def test_a_second_search_that_fails_reports_the_earlier_rows(kind: type) -> None:
    async def script(node) -> None:
        await create_table(node)
        with (
            changing_once(node, "UPDATE t SET n = 5 WHERE id = 2"),
            failing_once(UpdateDeleteExecutor, "_search", kind("the shard is gone")),
            pytest.raises(OutcomeUnknown, match="at least 1 rows"),
        ):
            await node.sql("UPDATE t SET n = (SELECT n + 1)")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT n FROM t ORDER BY id") == [(1,), (5,)]

    run_script(script)


@pytest.mark.parametrize("write", ["DELETE FROM t USING s", "UPDATE t SET n = n FROM s"])
def test_returning_tells_joined_columns_from_those_that_are_added_meanwhile(write: str) -> None:
    async def script(node) -> None:
        await create_table(node)
        await node.sql("CREATE TABLE s (k INT, label TEXT)")
        await node.sql("INSERT INTO s VALUES (1, 'one')")
        await node.sql("REFRESH TABLE s")
        original = UpdateDeleteExecutor._candidates

        async def add_columns_first(*arguments):
            await node.sql(ADD_COLUMNS)
            return await original(*arguments)

        with mock.patch.object(UpdateDeleteExecutor, "_candidates", add_columns_first):
            rows = await fetch(node, f"{write} WHERE k = id RETURNING label, t._doc")
        assert rows == [("one", {"id": 1, "n": 0})]

    run_script(script)


def test_a_delete_returns_its_rows_although_the_table_is_dropped_after_them() -> None:
    async def script(node) -> None:
        await create_table(node)
        original = UpdateDeleteExecutor._delete

        async def delete_and_drop(*arguments, **options):
            outcome = await original(*arguments, **options)
            await node.sql("DROP TABLE t")
            return outcome

        with mock.patch.object(UpdateDeleteExecutor, "_delete", delete_and_drop):
            assert await fetch(node, "DELETE FROM t WHERE id IN (1, 2) RETURNING id") == [(1,), (2,)]

    run_script(script)
