"""Tests that an import chooses another name if a writer takes that of a column which it has only planned."""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

import pyarrow as pa
import pytest

from cratepy.cluster.service import ClusterService
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.planned_keys import PLANNED_KEYS
from cratepy.model.cluster.commands import AddColumns
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

_SETUP = (
    "CREATE TABLE t (id INT, d INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d) "
    "WITH (column_policy = 'dynamic', number_of_replicas = 0)",
    "INSERT INTO t VALUES (0, 0)",
    'ALTER TABLE t PARTITION (d = 0) SET ("blocks.write" = true)',
)
_RIVAL = "INSERT INTO t (id, d, a_b) VALUES (9, 1, true)"
_QUERY = "SELECT id, a_b, a_b_2::text FROM t WHERE d = 1 ORDER BY id"
_MOMENTS = pytest.mark.parametrize("moment", ["planned", "submitted"])


@contextmanager
def rival_writer(sql, moment):
    """Let another writer take the name ``a_b`` just after it is planned, or just before it is submitted."""
    add, submit, waiting = EarlyColumns.add, ClusterService.submit, [_RIVAL]

    async def write():
        token = PLANNED_KEYS.set(None)  # The rival starts in the task of the import, whose keys it must not see.
        await sql(waiting.pop())
        PLANNED_KEYS.reset(token)

    async def plan_first(*arguments):
        definition = await add(*arguments)
        if waiting and moment == "planned":
            await write()
        return definition

    async def submit_last(cluster, command, **options):
        if waiting and isinstance(command, AddColumns):
            await write()
        return await submit(cluster, command, **options)

    with mock.patch.object(EarlyColumns, "add", plan_first), mock.patch.object(ClusterService, "submit", submit_last):
        yield


@_MOMENTS
@pytest.mark.parametrize("kind", ["json", "csv"])
def test_copy_goes_on_with_another_name(tmp_path, kind, moment):
    for row in (1, 2):
        text = f'{{"id": {row}, "d": 1, "a.b": 7}}\n' if kind == "json" else f"id,d,a.b\n{row},1,7\n"
        (tmp_path / f"{row}.{kind}").write_text(text)

    async def script(node: LocalNode) -> None:
        for statement in _SETUP:
            await node.sql(statement)
        with rival_writer(node.sql, moment):
            assert await node.sql(f"COPY t FROM '{tmp_path}/*.{kind}'") == 2
        assert await node.sql(f"COPY t FROM '{tmp_path}/1.{kind}'") == 1
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, _QUERY) == [(1, None, "7"), (1, None, "7"), (2, None, "7"), (9, True, None)]

    run_local_script(script, tmp_path / "node")


@_MOMENTS
@pytest.mark.parametrize("kind", ["json", "arrow"])
def test_an_upload_goes_on_with_another_name(kind, moment):
    table, sink = pa.table({"id": [1], "d": [1], "a.b": [7]}), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    body = sink.getvalue().to_pybytes() if kind == "arrow" else b'{"id": 1, "d": 1, "a.b": 7}\n'
    headers = {"Content-Type": "application/vnd.apache.arrow.stream"} if kind == "arrow" else {}

    async def script(world: World) -> None:
        await (cluster := Cluster(world, Disks())).start()
        for statement in _SETUP:
            await cluster.sql(statement)
        with rival_writer(cluster.sql, moment):
            assert b"gets the column a_b_2" in await cluster.post("/_upload/t", body, headers)
        await cluster.post("/_upload/t", body, headers)
        await cluster.sql("REFRESH TABLE t")
        assert await cluster.sql(_QUERY) == [[1, None, "7"], [1, None, "7"], [9, True, None]]

    World(1, nodes=1, make_process=ServingProcess).run(script)
