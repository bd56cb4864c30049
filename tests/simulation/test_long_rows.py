"""Tests that updates change every row once, and hold few bytes at a time, where long rows follow short ones."""

from __future__ import annotations

from typing import Any

import pytest

from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.routing.router import WriteRouter
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch, run_script

LONG = "x" * 5_000
BODY = f"CASE WHEN id % 600 >= 560 THEN '{LONG}' ELSE '' END"
IDS = "generate_series(0, 1199) AS s (id)"
UPSERT = f"INSERT INTO t (id) SELECT id FROM {IDS} ON CONFLICT (id) DO UPDATE SET n = t.n + 1"


@pytest.mark.parametrize(
    ("body", "statement", "changed"),
    [
        pytest.param(BODY, "UPDATE t SET n = n + 1", 1200, id="stored"),
        pytest.param(BODY, UPSERT, 1200, id="upsert"),
        pytest.param("''", f"UPDATE t SET n = n + 1, body = {BODY}", 1200, id="computed"),
        pytest.param("''", f"UPDATE t SET n = n + 1, body = '{LONG}' WHERE id % 600 >= 560", 80, id="constant"),
    ],
)
@pytest.mark.parametrize("storing", ["REFRESH", "OPTIMIZE"])
def test_rounds_hold_few_long_rows(
    monkeypatch: pytest.MonkeyPatch, storing: str, body: str, statement: str, changed: int
) -> None:
    read, write, counts = RowReader.read, WriteRouter.write, []

    async def count_read(*arguments: Any, **options: Any) -> Any:
        rows = await read(*arguments, **options)
        counts.append(sum(LONG in row for row in rows if row))
        return rows

    async def count_written(router: WriteRouter, writes: Any, **options: Any) -> Any:
        counts.append(writes.rows.column(2).to_pylist().count(LONG))
        return await write(router, writes, **options)

    async def script(node: Process, _other: Process) -> None:
        await node.sql("CREATE TABLE t (id int PRIMARY KEY, n int, body text) CLUSTERED INTO 2 SHARDS")
        await node.sql(f"INSERT INTO t SELECT id, 0, {body} FROM {IDS}")
        await node.sql(f"{storing} TABLE t")
        monkeypatch.setattr(limits, "BULK_BATCH_BYTES_MAX", 32 * limits.KIB)
        monkeypatch.setattr(RowReader, "read", count_read)
        monkeypatch.setattr(WriteRouter, "write", count_written)
        assert await node.sql(statement) == changed
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, f"SELECT count(*), sum(n), max(n) FROM t WHERE body = {BODY}") == [(1200, changed, 1)]

    run_script(script, nodes=2)
    assert 0 < max(counts) <= 15, "two batches, and one more row for each shard"
