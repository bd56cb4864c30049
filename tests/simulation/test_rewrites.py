"""Tests rewrites of tables on nodes in this process, with other statements at exact points of them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest import mock

import pyarrow as pa
import pytest
import trio
from msgspec.structs import replace

from cratepy.cluster.metadata.resizes import describe_resize_wait
from cratepy.errors import (
    ColumnValidation,
    CrateError,
    DependentObjects,
    DuplicateKey,
    InternalError,
    NotNullViolation,
    ResizeFailed,
    RestoreIncompatible,
    ValueConversionError,
    first_cause,
)
from cratepy.execution.system.background_work import list_resizes
from cratepy.execution.writes.inserts import StaleInBulk
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.write_service import WriteService
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import AdvanceResize
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.mirroring.resizing import Resizer
from cratepy.statements.session import nested_statements
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest import writer
from tests.named_limits import limits
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scripts import LocalNode, fetch, lagging, run_local_script, run_script

_TIMEOUT_S = 120
ROWS = "SELECT k, v FROM t ORDER BY k, v"


def is_copied(state: ClusterState) -> bool:
    """Return True if a rewrite is running and its mirrors have caught up."""
    tables = [table.definition for table in state.tables.values() if table.definition.rewrite]
    return bool(tables) and not describe_resize_wait(state, tables[0])


@asynccontextmanager
async def rewriting(node: LocalNode, change: str, outer: trio.Nursery | None = None) -> AsyncIterator[trio.Nursery]:
    """Run the block when an ALTER TABLE has copied the rows, before it switches. Raise the statement's error.

    With an ``outer`` nursery, the statement runs there and may outlast the block.
    """
    try:
        async with trio.open_nursery() as nursery:
            with mock.patch.object(Resizer, "_advance", mock.AsyncMock()):
                (outer or nursery).start_soon(node.sql, f"ALTER TABLE t {change}")
                await node.cluster.wait_for(is_copied, timeout_s=_TIMEOUT_S)
                yield nursery
    except BaseExceptionGroup as group:
        raise first_cause(group) from None


async def run(node: Process | LocalNode, *statements: str) -> None:
    for statement in statements:
        await node.sql(statement)
        await node.sql("REFRESH TABLE t")


async def create_table(node: LocalNode, clauses: str = "", *, key: str = "") -> None:
    """Create a table whose rows have ``k`` from 1 to 8, and the same number as text in ``v``."""
    await node.sql("DROP TABLE IF EXISTS t")
    await run(
        node,
        f"CREATE TABLE t (k INT, v TEXT, d INT DEFAULT 0{key}) CLUSTERED INTO 2 SHARDS {clauses} "
        "WITH (column_policy = 'dynamic')",
        "INSERT INTO t (k, v) SELECT x, x::text FROM generate_series(1, 8) s(x)",
    )


def assert_no_mirror_is_left(node: LocalNode) -> None:
    assert not any(one.definition.is_hidden or one.definition.rewrite for one in node.cluster.state.tables.values())


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (d)"])
def test_a_new_key_follows_rows_that_change_and_hand_over_their_keys(clauses: str, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, clauses)
        async with rewriting(node, "ADD PRIMARY KEY (k, d)"):
            await run(
                node,
                *(f"UPDATE t SET k = {k + 1} WHERE k = {k}" for k in range(8, 2, -1)),
                "DELETE FROM t WHERE k = 2",
                "INSERT INTO t (k, v, d, added) VALUES (2, 'again', 0, 7), (3, 'new', 1, 8)",
                "UPDATE t SET v = 'changed' WHERE k = 1",
            )
        moved = [(k + 1, str(k)) for k in range(3, 9)]
        assert await fetch(node, ROWS) == [(1, "changed"), (2, "again"), (3, "new"), *moved]
        assert await fetch(node, "SELECT v, added FROM t WHERE k = 3 AND d = 1") == [("new", 8)]
        for k, v in moved:
            assert await fetch(node, f"SELECT v FROM t WHERE k = {k} AND d = 0") == [(v,)]
        assert_no_mirror_is_left(node)

    # With such small pages, a row arrives before the change that has freed its key.
    with mock.patch.object(limits, "CHANGE_PAGE_ROWS", 2):
        run_local_script(script, tmp_path)


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (d)"])
@pytest.mark.parametrize("added", ["", ", ADD PRIMARY KEY (v, d)"])
def test_a_dropped_or_replaced_key_follows_concurrent_writes(clauses: str, added: str, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, clauses, key=", PRIMARY KEY (k, d)")
        async with rewriting(node, f"DROP CONSTRAINT t_pkey{added}"):
            await run(
                node,
                *(f"UPDATE t SET v = '{k + 1}' WHERE k = {k}" for k in range(8, 2, -1)),
                "DELETE FROM t WHERE k = 2",
                "INSERT INTO t (k, v, d) VALUES (2, 'again', 0), (3, 'new', 1)",
            )
        moved = [(k, str(k + 1)) for k in range(3, 9)]
        assert await fetch(node, ROWS) == sorted([(1, "1"), (2, "again"), (3, "new"), *moved])
        await run(node, "INSERT INTO t (k, v) VALUES (4, 'twin')", "UPDATE t SET k = -k", "DELETE FROM t WHERE k > -4")
        assert await fetch(node, "SELECT count(*), sum(k) FROM t") == [(6, -34)]
        assert await fetch(node, "SELECT k FROM t WHERE v = '5' AND d = 0") == [(-4,)]
        assert_no_mirror_is_left(node)

    with mock.patch.object(limits, "CHANGE_PAGE_ROWS", 2):
        run_local_script(script, tmp_path)


@pytest.mark.parametrize("is_master_lost", [False, True])
def test_a_key_is_replaced_although_a_node_crashes(is_master_lost: bool) -> None:
    async def script(*nodes: Process) -> None:
        master, other, survivor = sorted(nodes, key=lambda node: not node.cluster.is_master)
        lost = master if is_master_lost else other
        await run(
            lost,
            "CREATE TABLE t (k INT PRIMARY KEY, v TEXT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 1)",
            "INSERT INTO t SELECT x, x::text FROM generate_series(1, 8) s(x)",
        )
        await trio.sleep(5)

        async def alter() -> None:
            with pytest.raises(ConnectionLost):
                await lost.sql("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v)")

        async with trio.open_nursery() as nursery:
            with mock.patch.object(Resizer, "_advance", mock.AsyncMock()):
                nursery.start_soon(alter)
                await survivor.cluster.wait_for(is_copied, timeout_s=_TIMEOUT_S)
                await survivor.sql("UPDATE t SET v = 'changed' WHERE k = 1")
                lost.world.crash(lost.name, is_power_cut=True)
        await survivor.cluster.wait_for(
            lambda state: state.table(RelationName("doc", "t")).definition.primary_key == ("v",), timeout_s=600
        )
        await run(survivor, "INSERT INTO t VALUES (1, '1')")
        assert await fetch(survivor, ROWS) == sorted([(1, "changed"), *((k, str(k)) for k in range(1, 9))])
        assert await fetch(survivor, "SELECT k FROM t WHERE v = 'changed'") == [(1,)]

    run_script(script, nodes=3)


def test_a_concurrent_write_that_does_not_fit_stays_and_ends_the_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        for change, write, error, message in (
            ("ADD PRIMARY KEY (k)", "(3, '9')", DuplicateKey, r"Key \(k\)=\(3\) is duplicated"),
            ("ADD PRIMARY KEY (k)", "(NULL, '9')", NotNullViolation, 'column "k" .* contains null values'),
            ("ALTER v TYPE INT USING v::int", "(9, 'nine')", ValueConversionError, "nine"),
            ("ALTER k TYPE SMALLINT", "(99999, '9')", CrateError, "99999"),
        ):
            await create_table(node)
            before = await fetch(node, "SHOW CREATE TABLE t")
            with pytest.raises(error, match=message):
                async with rewriting(node, change):
                    with trio.CancelScope(shield=True):
                        await run(node, f"INSERT INTO t (k, v) VALUES {write}")
            assert await fetch(node, "SHOW CREATE TABLE t") == before
            assert await fetch(node, "SELECT count(*) FROM t") == [(9,)]
            assert_no_mirror_is_left(node)

    run_local_script(script, tmp_path)


def test_a_value_changes_only_by_a_written_cast(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await run(
            node,
            "CREATE TABLE t (f DOUBLE, seen TIMESTAMP, tags TEXT[]) CLUSTERED INTO 1 SHARDS",
            "INSERT INTO t VALUES (2.0, NULL, []), (2.25, '2024-03-01 10:00', ['abc'])",
        )
        for change, shown in (
            ("f TYPE INT", "2.25 .* to 2 in"),
            ("seen TYPE DATE", "2024-03-01T10:00.* to 2024-03-01 in"),
            ("tags TYPE VARCHAR(1)[]", r"\[abc\] .* to \[a\] in"),
        ):
            with pytest.raises(ColumnValidation, match=f"The value {shown}"):
                await node.sql(f"ALTER TABLE t ALTER {change}")
        await node.sql("ALTER TABLE t ALTER f TYPE INT USING f::int")
        assert await fetch(node, "SELECT f FROM t") == [(2,), (2,)]

    run_local_script(script, tmp_path)


def test_a_changed_key_follows_deletes_and_statements_of_the_old_schema_are_compiled_again(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, key=", PRIMARY KEY (k)")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        late = [
            await session.compile(text)
            for text in (
                "SELECT v FROM t WHERE k = 20",
                "SELECT count(*) FROM t",
                "INSERT INTO t (k, v) VALUES (1, 'late')",
                "UPDATE t SET v = 'updated' WHERE k = 40",
                "DELETE FROM t WHERE k > 55",
            )
        ]
        async with rewriting(node, "ALTER k TYPE BIGINT USING k * 10"):
            await run(node, "DELETE FROM t WHERE k IN (1, 2)", "INSERT INTO t (k, v) VALUES (2, 'again')")
        results = [await session.execute(compiled) for compiled in late]
        assert [result.rows for result in results[:2]] == [[("again",)], [(7,)]]
        assert [result.rowcount for result in results[2:]] == [1, 1, 3]
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, ROWS) == [(1, "late"), (20, "again"), (30, "3"), (40, "updated"), (50, "5")]

    run_local_script(script, tmp_path)


@asynccontextmanager
async def stalled_write(node: LocalNode, statement: str) -> AsyncIterator[trio.Event]:
    """Start a statement, and stop it with its rows built until the yielded event is set."""
    is_stalled, may_go_on, write = trio.Event(), trio.Event(), WriteRouter.write

    async def stall(*arguments, **options):
        if not is_stalled.is_set():
            is_stalled.set()
            await may_go_on.wait()
        return await write(*arguments, **options)

    # A few rows would otherwise be written at once, with no moment at which to stop them.
    with mock.patch.object(WriteRouter, "write", stall), mock.patch.object(limits, "FEW_ROWS_MAX", 1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.sql, statement)
            await is_stalled.wait()
            yield may_go_on


async def release_when_asked(node: LocalNode, may_go_on: trio.Event) -> None:
    """Set the event once the node has been asked twice for its earlier writes, and has named some."""
    jobs = node.statements.execution.jobs
    list_written, answers = jobs.list_written, []

    def record(version: int) -> set[str]:
        answers.append(list_written(version))
        if sum(map(bool, answers)) >= 2:
            may_go_on.set()
        return answers[-1]

    with mock.patch.object(jobs, "list_written", record), trio.fail_after(_TIMEOUT_S):
        await may_go_on.wait()


def test_a_change_of_the_schema_waits_for_running_writes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        async with stalled_write(node, "UPDATE t SET k = k + 100") as may_go_on, trio.open_nursery() as nursery:
            nursery.start_soon(release_when_asked, node, may_go_on)
            await node.sql("ALTER TABLE t ALTER k TYPE TEXT")
        assert await fetch(node, ROWS) == [(str(k + 100), str(k)) for k in range(1, 9)]
        for change in ("ALTER v SET NOT NULL", "ADD CHECK (v IS NOT NULL)"):
            insert = "INSERT INTO t (k, v) VALUES ('a', NULL), ('b', NULL)"
            async with stalled_write(node, insert) as may_go_on, trio.open_nursery() as nursery:
                nursery.start_soon(release_when_asked, node, may_go_on)
                with pytest.raises(CrateError, match=r"Some rows of doc.t do not satisfy"):
                    await node.sql(f"ALTER TABLE t {change}")
            await run(node, "INSERT INTO t (k) VALUES ('c')", "DELETE FROM t WHERE v IS NULL")

    run_local_script(script, tmp_path)


def test_a_stream_of_jobs_runs_on_one_side_of_a_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        (uuid,) = node.cluster.state.tables

        async def write(k: int) -> None:
            await session.execute_bulk(await session.compile("INSERT INTO t (k, v) VALUES (?, 'x')"), [[k]])

        async with trio.open_nursery() as nursery, node.statements.execution.admit_stream(session.id, uuid):
            await write(1)
            async with rewriting(node, "ALTER k TYPE BIGINT USING k * 100", nursery):
                # The master has not heard of the stream yet, as if that had begun after its first wait.
                mirror_uuid = node.cluster.state.tables[uuid].definition.resize.mirror_uuid
                await node.cluster.submit(AdvanceResize(mirror_uuid=mirror_uuid, step=0, holds_writes=True))
                await write(2)
            with trio.move_on_after(1):
                await node.cluster.wait_for(lambda state: uuid not in state.tables, timeout_s=_TIMEOUT_S)
            await write(3)
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT k FROM t WHERE v = 'x' ORDER BY k") == [(100,), (200,), (300,)]

    run_local_script(script, tmp_path)


def test_a_bulk_request_that_is_retried_stays_on_its_side_of_a_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        (uuid,), bulk = node.cluster.state.tables, WriteService.bulk

        async def write_one_and_go_stale(service, plan, context, rows, **options):
            if len(rows) == 1:
                return await bulk(service, plan, context, rows, **options)
            items = await bulk(service, plan, context, rows[:1], **options)
            await node.cluster.wait_for(is_copied, timeout_s=_TIMEOUT_S)
            mirror_uuid = node.cluster.state.tables[uuid].definition.resize.mirror_uuid
            await node.cluster.submit(AdvanceResize(mirror_uuid=mirror_uuid, step=0, holds_writes=True))
            raise StaleInBulk("a shard has moved", items)

        compiled = await session.compile("INSERT INTO t (k, v) VALUES (?, 'x')")
        with mock.patch.object(WriteService, "bulk", write_one_and_go_stale):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(node.sql, "ALTER TABLE t ALTER k TYPE BIGINT USING k * 100")
                await session.execute_bulk(compiled, [[1], [2]])
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT k FROM t WHERE v = 'x' ORDER BY k") == [(100,), (200,)]

    run_local_script(script, tmp_path)


def test_closed_and_read_only_partitions_are_neither_skipped_nor_overwritten(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, "PARTITIONED BY (d)")
        await run(node, "ALTER TABLE t ALTER k SET NOT NULL")
        await node.sql("ALTER TABLE t PARTITION (d = 0) CLOSE")
        for change in ("ALTER v SET NOT NULL", "ADD CHECK (k > 5)", "ALTER k TYPE INT USING 0"):
            with pytest.raises(CrateError, match="currently closed"):
                await node.sql(f"ALTER TABLE t {change}")
        await run(node, "ALTER TABLE t ALTER k SET NOT NULL", "ALTER TABLE t PARTITION (d = 0) OPEN")
        with pytest.raises(ResizeFailed, match="made read-only"):
            async with rewriting(node, "ALTER k TYPE INT USING 0"):
                await node.sql('ALTER TABLE t PARTITION (d = 0) SET ("blocks.write" = true)')
        for change in ("ALTER k TYPE INT USING 0", "ALTER k TYPE REAL USING k::real"):
            with pytest.raises(CrateError, match=r"\[blocks.write\] is set"):
                await node.sql(f"ALTER TABLE t {change}")
        await run(node, "ALTER TABLE t ALTER k TYPE BIGINT USING k::bigint")
        assert await fetch(node, ROWS) == [(k, str(k)) for k in range(1, 9)]

    run_local_script(script, tmp_path)


def test_hidden_shards_leave_room_for_new_partitions_and_tables(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, "PARTITIONED BY (d)")
        await node.sql("SET GLOBAL cluster.max_shards_per_node = 5")
        async with rewriting(node, "ALTER k TYPE BIGINT"):
            await run(node, "INSERT INTO t VALUES (9, '9', 1)", "CREATE TABLE u (x INT) CLUSTERED INTO 1 SHARDS")
            with pytest.raises(CrateError, match=r"\[5\]/\[5\] maximum shards"):
                await node.sql("INSERT INTO t VALUES (10, '10', 2)")
        assert await fetch(node, ROWS) == [(k, str(k)) for k in range(1, 10)]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("change", ["ALTER v SET NOT NULL", "ADD CHECK (v IS NOT NULL)"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_constraint_is_removed_if_its_node_dies_before_the_second_check(change: str, nodes: int) -> None:
    async def script(*processes: Process) -> None:
        handler, world = processes[0], processes[0].world
        await handler.sql("CREATE TABLE t (k INT, v TEXT) CLUSTERED INTO 1 SHARDS")
        is_added = trio.Event()

        async def check_rows(_session: Session, _plan: object) -> None:
            if any(table.definition.unverified for table in handler.cluster.state.tables.values()):
                is_added.set()
                await trio.sleep_forever()

        async def alter() -> None:
            with pytest.raises(ConnectionLost):
                await handler.sql(f"ALTER TABLE t {change}")

        with mock.patch.object(nested_statements, "_check_rows", check_rows):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(alter)
                await is_added.wait()
                with pytest.raises(CrateError):
                    await processes[-1].sql("INSERT INTO t VALUES (1, NULL)")
                world.crash(handler.name, is_power_cut=False)
        if nodes == 1:
            world.start(handler.name)
        await trio.sleep(30)
        (table,) = (one.definition for one in world.living[0].cluster.state.tables.values())
        assert (table.checks, table.columns[1].is_nullable, table.unverified) == ((), True, ())

    run_script(script, nodes=nodes)


def test_a_rewrite_ends_if_it_is_cancelled_or_its_column_changes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await run(node, "UPDATE t SET inferred = k")
        async with rewriting(node, "ADD PRIMARY KEY (k)") as nursery:
            nursery.cancel_scope.cancel()
        for other, message in (
            ("UPDATE t SET inferred = 0.5 WHERE k = 1", 'changed the definition of column "inferred"'),
            ("ALTER TABLE t SET (number_of_shards = 2)", "cancelled it"),
            ("DROP TABLE t", "was dropped"),
        ):
            assert_no_mirror_is_left(node)
            with pytest.raises(ResizeFailed, match=message):
                async with rewriting(node, "ALTER inferred TYPE TEXT"):
                    await node.sql(other)
        assert not node.cluster.state.tables

    run_local_script(script, tmp_path)


def test_other_changes_of_the_schema_wait_for_a_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        async with rewriting(node, "ALTER v TYPE INT USING v::int") as nursery:
            for change in ("ADD PRIMARY KEY (k)", "ADD COLUMN w INT", "ALTER d SET DEFAULT 5"):
                nursery.start_soon(node.sql, f"ALTER TABLE t {change}")
            await run(node, "INSERT INTO t (k, v) VALUES (9, '9')")
        await run(node, "INSERT INTO t (k, v, w) VALUES (9, 0, 0), (10, 10, 1) ON CONFLICT (k) DO NOTHING")
        assert await fetch(node, "SELECT * FROM t WHERE k > 8 ORDER BY k") == [(9, 9, 0, None), (10, 10, 5, 1)]

    run_local_script(script, tmp_path)


def test_keys_of_objects_are_dropped_and_renamed_with_their_values_and_indexes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await run(
            node,
            "CREATE TABLE t (o OBJECT AS (id INT PRIMARY KEY, words TEXT INDEX USING FULLTEXT, n INT DEFAULT 4, "
            "m INT NOT NULL), a ARRAY(OBJECT), free OBJECT(IGNORED) AS (x INT), z INT) CLUSTERED INTO 1 SHARDS",
            "INSERT INTO t VALUES ({id = 1, words = 'red fox', m = 1, deep = {x = 0.5, y = 9007199254740993}}, "
            "[{p = 1, q = 2}, NULL], {x = 1, y = 2}, 0), ({id = 2, m = 2}, NULL, NULL, 0)",
        )
        for old, new in (("id", "key"), ("words", "text"), ("n", "count"), ("deep']['x", "deep']['w")):
            await node.sql(f"ALTER TABLE t RENAME o['{old}'] TO o['{new}']")
        with pytest.raises(ColumnValidation, match=r"free\['y'\]: some object has that key already"):
            await node.sql("ALTER TABLE t RENAME free['x'] TO free['y']")
        async with rewriting(node, "DROP o['m'], DROP a['p'], DROP z"):
            await run(node, "INSERT INTO t (o, a) VALUES ({key = 3, m = 3}, [{p = 3}])")
        await run(node, "INSERT INTO t (o) VALUES ({key = 4})")
        assert await fetch(node, "SELECT * FROM t ORDER BY o['key']") == [
            (
                {"key": 1, "text": "red fox", "count": 4, "deep": {"w": 0.5, "y": 9007199254740993}},
                [{"q": 2}, None],
                {"x": 1, "y": 2},
            ),
            ({"key": 2, "count": 4}, None, None),
            ({"key": 3, "count": 4}, [{}], None),
            ({"key": 4, "count": 4}, None, None),
        ]
        assert await fetch(node, "SELECT o['deep']['w'] FROM t WHERE MATCH(o['text'], 'fox')") == [(0.5,)]
        assert await fetch(node, "SELECT o['count'] FROM t WHERE o['key'] = 2") == [(4,)]

    run_local_script(script, tmp_path)


def test_views_and_snapshots_beside_a_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, "PARTITIONED BY (d)")
        await run(
            node,
            "CREATE REPOSITORY r TYPE fs WITH (location = 'r')",
            "CREATE VIEW plain AS SELECT v FROM t",
            "CREATE MATERIALIZED VIEW stored CLUSTERED INTO 1 SHARDS AS SELECT sum(k) AS total FROM t",
        )
        with pytest.raises(DependentObjects, match=r"materialized view 'doc.stored' reads it"):
            await node.sql("ALTER TABLE t ALTER k TYPE TEXT")
        async with rewriting(node, "ALTER v TYPE INT USING v::int * 2"):
            await node.sql("CREATE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        await run(node, "ALTER TABLE t ALTER k TYPE INT USING k + 1", "REFRESH MATERIALIZED VIEW stored")
        assert await fetch(node, "SELECT max(v), (SELECT total FROM stored) FROM plain") == [(16, 44)]
        await run(node, "DELETE FROM t WHERE d = 0")
        with pytest.raises(RestoreIncompatible):
            await node.sql("RESTORE SNAPSHOT r.s TABLE t PARTITION (d = 0) WITH (wait_for_completion = true)")
        await node.sql("DROP TABLE t CASCADE")
        await run(node, "RESTORE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        assert await fetch(node, ROWS) == [(k, str(k)) for k in range(1, 9)]
        assert_no_mirror_is_left(node)

    run_local_script(script, tmp_path)


def test_the_switch_waits_for_a_node_that_still_has_the_old_schema() -> None:
    async def script(*nodes: Process) -> None:
        master, handler = sorted(nodes, key=lambda node: not node.cluster.is_master)
        placed = f"\"routing.allocation.require._name\" = '{master.name}'"
        await master.sql(
            f"CREATE TABLE t (k INT, v TEXT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0, {placed})"
        )
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            with lagging(handler):
                nursery.start_soon(master.sql, "ALTER TABLE t ADD PRIMARY KEY (k)")
                await trio.sleep(3)
                await handler.sql("INSERT INTO t VALUES (1, 'old')")
        assert await fetch(handler, "SELECT v FROM t WHERE k = 1") == [("old",)]

    run_script(script, nodes=2)


def test_all_blocks_of_an_ingested_batch_are_written_on_one_side_of_a_rewrite(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        (uuid,), insert = node.cluster.state.tables, writer._insert
        rows = pa.record_batch({"k": [1, 2], "v": ["x", "x"]})

        async def insert_and_let_the_rewrite_try(*arguments):
            skipped = await insert(*arguments)
            if arguments[3].positions[0] == 1:
                nursery.start_soon(node.sql, "ALTER TABLE t ALTER k TYPE BIGINT USING k * 100")
                with trio.move_on_after(2):
                    await node.cluster.wait_for(lambda state: uuid not in state.tables, timeout_s=_TIMEOUT_S)
            return skipped

        name = RelationName("doc", "t")
        batch = writer.TableBatch(
            table=name, build_template=mock.Mock(), rows=rows, on_duplicate=writer.OnDuplicate.FAIL
        )
        target = writer.TargetTable(session, name, writer.InsertPlans())
        with mock.patch.object(writer, "_insert", insert_and_let_the_rewrite_try):
            async with trio.open_nursery() as nursery:
                await writer._write_batch(session, target, batch, writer.Outcome())
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT k FROM t WHERE v = 'x' ORDER BY k") == [(100,), (200,)]

    with mock.patch.object(limits, "INGEST_BLOCK_BYTES", 1):
        run_local_script(script, tmp_path)


def test_a_rewrite_says_that_it_waits_for_a_write_or_for_another_partition(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node, "PARTITIONED BY (d)")
        await node.sql("INSERT INTO t (k, v, d) VALUES (9, '9', 7)")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        uuid = node.cluster.state.table(RelationName("doc", "t")).definition.uuid
        async with trio.open_nursery() as nursery, node.statements.execution.admit_stream(session.id, uuid):
            nursery.start_soon(node.sql, "ALTER TABLE t ALTER k TYPE BIGINT USING k * 100")
            state = await node.cluster.wait_for(is_copied, timeout_s=_TIMEOUT_S)
            ((reason,),) = await fetch(node, "SELECT DISTINCT reason FROM sys.resizes")
        assert "open COPY" in reason
        first, *others = list_resizes(state, state)
        assert {one.cause for one in (first, *others)} == {"writes"}

        mirror = state.tables[first.definition.resize.mirror_uuid]
        behind = replace(mirror, routing=tuple(replace(one, mirrored=None) for one in mirror.routing))
        state = replace(state, tables={**state.tables, mirror.definition.uuid: behind})
        first, *others = list_resizes(state, state)
        assert first.cause == "copying"
        assert {(one.cause, one.reason) for one in others} == {("partitions", f"in another partition, {first.reason}")}

    run_local_script(script, tmp_path)


def test_a_rewrite_that_has_failed_is_not_listed_as_a_resize(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        for clauses in ("", "PARTITIONED BY (d)"):
            await create_table(node, clauses)
            with pytest.raises(ValueConversionError):
                await node.sql("ALTER TABLE t ALTER v TYPE INT USING (v || 'x')::int")
            assert await fetch(node, "SELECT DISTINCT kind, state FROM sys.resizes") == [("rewrite", "FAILED")]

    run_local_script(script, tmp_path)


def test_a_bug_in_the_conversion_fails_the_statement_and_not_the_node(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        before = await fetch(node, ROWS)
        with (
            mock.patch("cratepy.execution.writes.rows.conversion._change_type", side_effect=IndexError),
            pytest.raises(InternalError, match="keeps its rows"),
        ):
            await node.sql("ALTER TABLE t ALTER v TYPE INT USING v::int")
        assert await fetch(node, ROWS) == before
        assert_no_mirror_is_left(node)

    run_local_script(script, tmp_path)
