"""Tests large writes that each node does for the rows that it has found: their bytes, their errors and their faults."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest import mock

import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.errors import CrateError, DuplicateKey, JobKilled, NodeUnavailable, OutcomeUnknown
from cratepy.execution.distributed.phases import PhaseExecution
from cratepy.execution.distributed.placed_writes import _NodeWriter
from cratepy.execution.distributed.query_stream import QueryStream
from cratepy.execution.writes.progress import WriteProgress
from cratepy.protocols.node.capabilities import Capability
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.row_requests import record_row_requests
from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_ROWS: Final = 1200
#: Each statement writes ``_ROWS`` rows. The query counts those that it has written.
_SHAPES: Final = {
    "update": ("UPDATE t SET n = n + 1 WHERE n >= 0", "count(*) FILTER (WHERE n = 1)"),
    "join": ("UPDATE t SET n = t.n + s.n FROM s WHERE s.id = t.id", "count(*) FILTER (WHERE n = 1)"),
    "delete": ("DELETE FROM t WHERE n = 0", f"{_ROWS} - count(*)"),
    "subquery": ("DELETE FROM t WHERE EXISTS (SELECT 1 FROM s WHERE s.id = t.id)", f"{_ROWS} - count(*)"),
    "insert": (f"INSERT INTO t SELECT id + {_ROWS}, n + 1 FROM t", "count(*) FILTER (WHERE n = 1)"),
    "upsert": (
        "INSERT INTO t SELECT * FROM s ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n",
        "count(*) FILTER (WHERE n = 1)",
    ),
}


def _run(script: Callable[[World, Process], Awaitable[None]], *, replicas: int = 0) -> None:
    async def load_and_run(world: World) -> None:
        node = find_master(world)
        for value, table in enumerate("ts"):
            await node.sql(
                f"CREATE TABLE {table} (id INT PRIMARY KEY, n INT CHECK (n < 100)) CLUSTERED INTO 3 SHARDS "
                f"WITH (number_of_replicas = {replicas})"
            )
            await wait_all_started(world)
            await node.sql(f"INSERT INTO {table} SELECT g, {value} FROM generate_series(1, {_ROWS}) g")
        await node.sql("REFRESH TABLE t, s")
        await trio.sleep(10)  # The nodes learn the sizes of the tables.
        await script(world, node)

    with mock.patch.multiple(limits, PLACED_WRITE_ROWS_MIN=50, NEAR_ROWS_MAX=50):
        run_scenario(load_and_run)


@contextmanager
def _while_writing(world: World, action: Callable[[Process], Awaitable[object]]) -> Iterator[None]:
    """Cut the rows of other nodes into short batches, and call ``action`` with the first that has written one."""
    receive, actions = _NodeWriter.receive, [action]

    async def receive_and_act(writer: _NodeWriter) -> Any:
        if writer._held and writer._held[0].num_rows > 100:
            batch = writer._held.popleft()
            writer._held.extendleft([batch.slice(100), batch.slice(0, 100)])
        if writer._current is not None and actions:
            node = next(node for node in world.living if node.cluster is writer._cluster)
            world.nursery.start_soon(actions.pop(), node)
        await trio.sleep(3)
        return await receive(writer)

    with (
        mock.patch.object(_NodeWriter, "receive", receive_and_act),
        mock.patch.multiple(limits, WRITE_SMALL_BATCH_BYTES=0),
    ):
        yield
    assert not actions


async def _count_written(node: Process, shape: str) -> int:
    await node.sql("REFRESH TABLE t")
    ((count, twice),) = await node.sql(f"SELECT {_SHAPES[shape][1]}, count(*) FILTER (WHERE n > 1) FROM t")
    assert twice == 0
    return count


async def _was_placed(node: Process) -> bool:
    return bool(await node.sql("SELECT 1 FROM sys.jobs_log WHERE 'placed_writes' = ANY(access_paths)"))


@pytest.mark.parametrize(
    ("shape", "replicas"), [("update", 1), ("delete", 1), *((s, 0) for s in _SHAPES if s != "insert")]
)
def test_no_row_leaves_the_node_of_its_primary(shape: str, replicas: int) -> None:
    async def script(world: World, node: Process) -> None:
        first, second, third = map(record_row_requests, world.living)
        with first as a, second as b, third as c:
            assert await node.sql(_SHAPES[shape][0]) == _ROWS
        assert a.actions + b.actions + c.actions == []
        assert await _count_written(node, shape) == _ROWS

    _run(script, replicas=replicas)


@pytest.mark.parametrize("shape", _SHAPES)
def test_returning_has_the_rows_of_all_nodes(shape: str) -> None:
    async def script(_: World, node: Process) -> None:
        with mock.patch.multiple(limits, REPORTED_BYTES_MAX=2000):
            rows = await fetch(node, f"{_SHAPES[shape][0]} RETURNING t.id, 'the row with the id ' || t._id")
        first = 1 + _ROWS * (shape == "insert")
        assert sorted(rows) == [(key, f"the row with the id {key}") for key in range(first, first + _ROWS)]
        assert await _was_placed(node)

    _run(script)


@pytest.mark.parametrize("shape", _SHAPES)
@pytest.mark.parametrize("event", ["relocation", "resize"])
def test_each_row_is_written_once_while_its_shard_moves(shape: str, event: str) -> None:
    async def script(world: World, node: Process) -> None:
        async def move(writer: Process) -> None:
            exclusion = f"\"routing.allocation.exclude._name\" = '{writer.name}'"
            await node.sql(f"ALTER TABLE t SET ({'number_of_shards = 6' if event == 'resize' else exclusion})")

        before = find_table(node, "t").routing
        with _while_writing(world, move):
            assert await node.sql(_SHAPES[shape][0]) == _ROWS
        assert find_table(node, "t").routing != before
        assert await _count_written(node, shape) == _ROWS

    _run(script, replicas=1)


@pytest.mark.parametrize("shape", _SHAPES)
def test_a_statement_that_loses_a_writing_node_does_not_start_again(shape: str) -> None:
    async def script(world: World, node: Process) -> None:
        async def crash(writer: Process) -> None:
            await trio.sleep(5)
            world.crash(writer.name, is_power_cut=True)

        with _while_writing(world, crash), pytest.raises(OutcomeUnknown) as caught:
            await node.sql(_SHAPES[shape][0])
        await trio.sleep(20)
        (least,) = re.findall(r"at least (\d+) rows", caught.value.message)
        assert 0 < int(least) <= await _count_written(node, shape) < _ROWS

    _run(script, replicas=1)


@pytest.mark.parametrize("shape", _SHAPES)
@pytest.mark.parametrize("is_crash", [False, True])
def test_a_killed_statement_or_handler_node_leaves_no_work(shape: str, is_crash: bool) -> None:
    async def script(world: World, node: Process) -> None:
        survivor = next(other for other in world.living if other is not node)

        def list_working_jobs() -> set[str]:
            return {phase.job_id for other in world.living for phase in other.statements.execution.jobs.operations()}

        # The engine's real threads may not have let go of the statements that filled the tables.
        earlier = list_working_jobs()

        async def kill(_: Process) -> None:
            if is_crash:
                world.crash(node.name, is_power_cut=True)
            else:
                await survivor.sql("KILL ALL")

        with _while_writing(world, kill), pytest.raises(Exception if is_crash else JobKilled):
            await node.sql(_SHAPES[shape][0])
        await trio.sleep(20)
        assert list_working_jobs() <= earlier
        assert await _count_written(survivor, shape) < _ROWS

    _run(script, replicas=1)


@pytest.mark.parametrize("failing_id", range(_ROWS - 3, _ROWS + 1))
def test_an_error_counts_the_rows_of_all_nodes(failing_id: int) -> None:
    async def script(_: World, node: Process) -> None:
        with pytest.raises(CrateError, match="CHECK") as caught:
            await node.sql(f"UPDATE t SET n = CASE id WHEN {failing_id} THEN 100 ELSE 1 END")
        assert f"({await _count_written(node, 'update')} rows were changed)" in caught.value.message
        with pytest.raises(DuplicateKey) as caught:
            await node.sql(f"INSERT INTO t SELECT CASE id WHEN {failing_id} THEN id ELSE -id END, 0 FROM s")
        ((count,),) = await node.sql("SELECT count(*) FROM t WHERE id < 0")
        assert f"({count} rows were written)" in caught.value.message
        assert str(failing_id) in caught.value.detail

    _run(script)


def test_rows_whose_subqueries_another_writer_has_outdated_are_searched_again() -> None:
    async def script(world: World, node: Process) -> None:
        receive, changes = _NodeWriter.receive, [f"UPDATE t SET n = 5 WHERE n = 0 AND id IN {tuple(range(1, 31))}"]
        changed, lock = [], trio.Lock()

        async def change_first(writer: _NodeWriter) -> Any:
            async with lock:
                if changes:
                    changed.append(await next(n for n in world.living if n is not node).sql(changes.pop()))
            return await receive(writer)

        with mock.patch.object(_NodeWriter, "receive", change_first):
            assert await node.sql("UPDATE t SET n = s.id FROM s WHERE s.id = t.n + 1") == _ROWS
        (count,) = changed
        assert await fetch(node, "SELECT n, count(*) FROM t GROUP BY 1 ORDER BY 1") == [(1, _ROWS - count), (6, count)]

    _run(script)


def test_a_node_that_scans_late_does_not_see_the_rows_of_its_statement() -> None:
    async def script(world: World, node: Process) -> None:
        collect, late = PhaseExecution._collect_inputs, [next(other for other in world.living if other is not node)]

        async def collect_late(phase: PhaseExecution, *arguments: Any) -> Any:
            if late and phase._services.node_id == late[0].cluster.node_id:
                await trio.sleep(5)
                await late.pop().sql("REFRESH TABLE t")
            return await collect(phase, *arguments)

        with mock.patch.object(PhaseExecution, "_collect_inputs", collect_late):
            assert await node.sql(_SHAPES["insert"][0]) == _ROWS
        assert not late

    _run(script)


def test_all_nodes_fill_new_tables_columns_and_partitions() -> None:
    async def script(_: World, node: Process) -> None:
        assert await node.sql("CREATE TABLE made AS SELECT id, sum(n) AS n FROM s GROUP BY 1") == _ROWS
        assert await _was_placed(node)
        assert await fetch(node, "SELECT count(DISTINCT id), sum(n) FROM made") == [(_ROWS, _ROWS)]
        await node.sql(
            "CREATE TABLE p (k INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (k) WITH (column_policy = 'dynamic')"
        )
        assert await node.sql("INSERT INTO p (k, added) SELECT id % 3, n FROM s") == _ROWS
        assert await fetch(node, "SELECT count(DISTINCT k), sum(added) FROM p") == [(3, _ROWS)]

    _run(script)


def test_other_writes_stay_on_the_handler_node() -> None:
    async def script(_: World, node: Process) -> None:
        await node.sql("CREATE TABLE numbered (number SERIAL, id INT)")
        assert await node.sql("INSERT INTO numbered (id) SELECT id FROM s") == _ROWS
        assert await node.sql("INSERT INTO t SELECT -id, n FROM s LIMIT 500") == 500
        assert await node.sql("UPDATE s SET n = 2 WHERE id % 100 = 0") == _ROWS // 100
        with mock.patch.object(Transport, "message_version", return_value=Capability.PLACED_WRITES - 1):
            assert await node.sql("UPDATE s SET n = 3") == _ROWS
        await node.sql("SET closed_access_paths = 'placed_writes'")
        assert await node.sql("UPDATE s SET n = 4") == _ROWS
        assert not await _was_placed(node)

    _run(script)


def test_the_upserts_of_several_nodes_may_have_the_same_keys() -> None:
    async def script(_: World, node: Process) -> None:
        upsert = "INSERT INTO t SELECT -(id % 20), 1 FROM s ON CONFLICT (id) DO UPDATE SET n = t.n + 1"
        assert await node.sql(upsert) == _ROWS
        assert await fetch(node, "SELECT n, count(*) FROM t WHERE id <= 0 GROUP BY 1") == [(_ROWS // 20, 20)]

    _run(script)


@pytest.mark.parametrize("condition", ["s.id % 600 = t.id", "s.id % 600 + 1 = t.id + 1", "s.id < 9 AND t.id < 600"])
def test_a_row_with_partners_on_several_nodes_is_changed_once(condition: str) -> None:
    async def script(_: World, node: Process) -> None:
        assert await node.sql(f"UPDATE t SET n = t.n + 1 FROM t s WHERE {condition} AND s._id <> t._id") == 599
        assert await _count_written(node, "join") == 599

    _run(script, replicas=1)


def test_only_a_call_of_set_config_keeps_a_write_on_the_handler_node() -> None:
    async def script(_: World, node: Process) -> None:
        call = "length(set_config('application_name', 'a' || t.n, false))"
        await node.sql(f"UPDATE t SET n = {call}")
        await node.sql(f"UPDATE t SET n = 1 RETURNING {call}")
        await node.sql(f"{_SHAPES['upsert'][0]} WHERE {call} > 0")
        assert not await _was_placed(node)
        await node.sql("ALTER TABLE t ADD COLUMN asset_config TEXT")
        assert await node.sql("UPDATE t SET asset_config = 'set_config'") == _ROWS
        assert await _was_placed(node)

    _run(script)


@pytest.mark.parametrize("shape", _SHAPES)
def test_a_write_on_the_handler_node_reports_its_rows_if_its_query_loses_a_node(shape: str) -> None:
    async def script(world: World, node: Process) -> None:
        deliver = QueryStream.deliver

        async def deliver_and_crash(stream: QueryStream, batch: Any) -> bool:
            await deliver(stream, batch)
            if len(world.living) == 3:
                await trio.sleep(5)
                world.crash(next(other.name for other in world.living if other is not node), is_power_cut=True)
                await trio.sleep(60)
            return True

        await node.sql("SET closed_access_paths = 'placed_writes, short_fragments, lookup_joins'")
        with (
            mock.patch.object(QueryStream, "deliver", deliver_and_crash),
            mock.patch.multiple(limits, RESULT_HELD_ROWS=0, WRITE_SMALL_BATCH_BYTES=0),
            pytest.raises(OutcomeUnknown) as caught,
        ):
            await node.sql(_SHAPES[shape][0])
        await trio.sleep(20)
        (least,) = re.findall(r"at least (\d+) rows", caught.value.message)
        assert 0 < int(least) <= await _count_written(node, shape)

    _run(script, replicas=1)


def test_the_refresh_of_a_rollup_starts_again_after_a_partial_write() -> None:
    async def script(world: World, node: Process) -> None:
        await node.sql("CREATE TABLE events (at TIMESTAMPTZ NOT NULL)")
        await node.sql(
            "CREATE MATERIALIZED VIEW daily AS SELECT date_trunc('day', at) d, count(*) n FROM events GROUP BY 1"
        )
        await node.sql("INSERT INTO events VALUES (0), (1)")
        errors = [NodeUnavailable("a node has disconnected")]

        async def fail_once(progress: WriteProgress, _: object) -> None:
            if progress.written and errors:
                # The loss of a node also brings a new cluster state.
                await next(other for other in world.living if other is not node).sql("DROP TABLE s")
                progress.raise_if_partly_written(errors.pop())

        with mock.patch.object(WriteProgress, "wait_for_writers", fail_once):
            await node.sql("REFRESH MATERIALIZED VIEW daily")
        assert not errors
        assert await fetch(node, "SELECT n FROM daily") == [(2,)]

    _run(script)
