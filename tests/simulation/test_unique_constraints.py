"""Tests which tables get a unique constraint, and that no failure or later change leaves a duplicate under one."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from cratepy.errors import (
    CrateError,
    DuplicateKey,
    MissingPrivilege,
    OperationOnInaccessibleRelation,
    PublisherUnreachable,
    RestoreIncompatible,
    UnsupportedFeature,
)
from cratepy.execution.commands.duplicates import DuplicateSearch
from cratepy.execution.writes.write_service import WriteService
from cratepy.model.catalog import unique_placement
from cratepy.model.cluster.commands import ChangeTable
from cratepy.shards.mirroring.subscriber import Subscriber
from cratepy.statements.session import unique_constraints
from cratepy.statements.session.session import Session
from cratepy.storage.unique import stored_keys
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started, wait_until
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script, run_script
from tests.simulation.nodes.world import World
from tests.simulation.test_snapshots_during_ddl import RESTORE, create_tables, during_snapshot, wait_for_snapshot
from tests.simulation.test_standbys import ForgetfulPublisher

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int)"
FILL = "INSERT INTO t VALUES " + ", ".join(f"({number}, {number})" for number in range(1, 21))
ADD = "ALTER TABLE t ADD UNIQUE (v)"
ADD_COLUMN = "ALTER TABLE t ADD COLUMN IF NOT EXISTS w int UNIQUE"
NOTICE = "SET unenforced = notice"
#: The definition of a table, a constraint, and the shards that the table then has or the advice of the error.
LAYOUTS = (
    ("(id int PRIMARY KEY, v int{})", "(v)", 1),
    ("(id int PRIMARY KEY, v int{})", "(v, id)", 4),
    ("(id int, v int{}) CLUSTERED BY (id)", "(v, id)", 4),
    ("(id int, v int{}) CLUSTERED BY (id)", "NULLS NOT DISTINCT (v, id)", 1),
    ("(id real, v int{}) CLUSTERED BY (id)", "(id)", 1),
    ("(id int, v int{}) CLUSTERED BY (id) INTO 2 SHARDS PARTITIONED BY (v)", "(id, v)", 2),
    ("(id int, v int{}) CLUSTERED BY (id) PARTITIONED BY (v)", "(id)", r"include \(v\).*no partitions"),
    ("(id int PRIMARY KEY, v int{}) CLUSTERED INTO 4 SHARDS", "(v)", r"include \(id\).*one shard"),
    ("(id int, v int{}) CLUSTERED INTO 2 SHARDS", "(v)", "CLUSTERED BY.*one shard"),
)


async def run(node: Process | LocalNode, *statements: str, user: str = "crate") -> str:
    """Run statements in a new session, and return the notices and warnings of the last one."""
    session = Session(node.statements.for_sessions, user=user, aborts_transactions=False)
    for statement in statements:
        result = await session.execute(await session.compile(statement))
    return "\n".join((*result.notices, *result.warnings))


def describe(node: Process | LocalNode, name: str = "t") -> tuple[int, list[bool]]:
    """Return the number of shards of a table, and for each index whether it is enforced."""
    table = find_table(node, name).definition
    return table.shards, [index.is_enforced for index in table.sorted_indexes]


async def assert_duplicate(node: Process | LocalNode, statement: str, key: str = "") -> None:
    with pytest.raises(DuplicateKey) as raised:
        await node.sql(statement)
    assert key in f"{raised.value.message} {raised.value.detail}"


@pytest.mark.parametrize("is_added_later", [False, True])
def test_the_layout_decides_whether_a_constraint_shrinks_its_table_or_is_refused(is_added_later: bool) -> None:
    async def script(node: Process) -> None:
        for table, keys, expected in LAYOUTS:
            at_once = [f"CREATE TABLE t {table.format(f', UNIQUE {keys}')}"]
            later = [f"CREATE TABLE t {table.format('')}", f"ALTER TABLE t ADD UNIQUE {keys}"]
            statements = ["DROP TABLE IF EXISTS t", *(later if is_added_later else at_once)]
            if isinstance(expected, int):
                assert ("gets one shard" in await run(node, *statements)) == (expected == 1)
                assert describe(node) == (expected, [True])
                await node.sql("INSERT INTO t VALUES (1, 1)")
                await assert_duplicate(node, "INSERT INTO t VALUES (1, 1)")
                continue
            with pytest.raises(UnsupportedFeature, match=expected):
                await run(node, *statements)
            assert "is not enforced" in await run(node, NOTICE, *statements)
            assert await fetch(node, "SELECT conenforced FROM pg_constraint WHERE contype = 'u'") == [(False,)]

    run_script(script)


def test_a_large_or_resized_table_is_not_shrunk_but_one_of_an_earlier_release_is() -> None:
    async def script(node: Process) -> None:
        await run(node, TABLE, FILL)
        for statement in (ADD_COLUMN, ADD):
            with (
                mock.patch.object(unique_placement, "SHRINK_ROWS_MAX", 19),
                pytest.raises(UnsupportedFeature, match=r"more than 19 rows.*include \(id\).*number_of_shards = 1"),
            ):
                await node.sql(statement)
        with pytest.raises(UnsupportedFeature, match="has 2 shards"):
            await run(node, "ALTER TABLE t SET (number_of_shards = 2)", ADD)
        for shards, expected in ((3, (3, [False])), (4, (1, [True]))):
            await run(node, "DROP TABLE t", f"{TABLE} CLUSTERED INTO {shards} SHARDS")
            earlier = replace(find_table(node, "t").definition, has_named_shards=None)
            await node.cluster.submit(ChangeTable(definition=earlier))
            await run(node, NOTICE, ADD)
            assert describe(node) == expected

    run_script(script)


def test_a_duplicate_is_named_and_the_table_keeps_its_shards_even_if_it_arrives_late() -> None:
    check = unique_constraints._check_beforehand

    async def script(node: Process) -> None:
        async def check_and_insert(*arguments) -> bool:
            may_shrink = await check(*arguments)
            await node.sql("INSERT INTO t VALUES (21, 7)")
            return may_shrink

        await run(node, TABLE, FILL)
        with mock.patch.object(unique_constraints, "_check_beforehand", check_and_insert):
            await assert_duplicate(node, ADD, "(v)=(7)")
        assert describe(node) == (4, [])
        before = find_table(node, "t").definition
        await assert_duplicate(node, ADD, "(v)=(7)")
        assert find_table(node, "t").definition == before
        await run(node, "CREATE USER builder", "GRANT DDL TO builder")
        with pytest.raises(MissingPrivilege):
            await run(node, ADD, user="builder")
        await run(node, "DELETE FROM t WHERE id = 21", ADD)
        assert describe(node) == (1, [True])
        assert await fetch(node, "SELECT count(*) FROM t") == [(20,)]

    run_script(script)


@pytest.mark.parametrize("ending", ["handler dies", "master dies", "timeout"])
def test_an_interrupted_statement_leaves_no_constraint_and_the_former_shards(ending: str) -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        handler = master if ending == "master dies" else next(node for node in world.living if node is not master)
        await run(handler, TABLE, FILL)
        await wait_all_started(world)

        async def interrupt(*_arguments) -> None:
            assert describe(handler) == (1, [True])
            if ending != "timeout":
                world.crash(handler.name, is_power_cut=True)
            await trio.sleep_forever()

        await handler.sql("SET statement_timeout = '5s'")
        with (
            mock.patch.object(DuplicateSearch, "verify_new_index", interrupt),
            pytest.raises((ConnectionLost, CrateError)),
        ):
            await handler.sql(ADD)
        await wait_until(lambda: all(describe(node) == (6, []) for node in world.living))
        assert await fetch(world.living[0], "SELECT count(*) FROM t") == [(20,)]

    run_scenario(script)


def test_a_new_column_comes_with_its_constraint_even_if_the_node_dies() -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        handler = next(node for node in world.living if node is not master)
        await run(handler, TABLE, FILL)
        await wait_all_started(world)

        async def crash() -> None:
            await master.cluster.wait_for(lambda _: bool(find_table(master, "t").definition.resize), timeout_s=60)
            world.crash(handler.name, is_power_cut=True)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(crash)
            with pytest.raises(ConnectionLost):
                await handler.sql(ADD_COLUMN)
        await wait_until(lambda: find_table(master, "t").definition.running_resize is None)
        await run(master, ADD_COLUMN, "UPDATE t SET w = 1 WHERE id = 1")
        await assert_duplicate(master, "UPDATE t SET w = 1 WHERE id = 2")
        assert await fetch(master, "SELECT count(*) FROM t") == [(20,)]

    run_scenario(script)


def test_a_writer_does_not_hash_the_segments_for_a_new_index() -> None:
    update_indexes = WriteService.update_indexes

    async def script(node: Process) -> None:
        async def write_first(*arguments):
            await node.sql("UPDATE t SET v = -v WHERE id = 1")
            return await update_indexes(*arguments)

        await node.sql(f"{TABLE} CLUSTERED INTO 1 SHARDS")
        await run(node, "INSERT INTO t SELECT n, n FROM generate_series(1, 3000) AS g (n)", "OPTIMIZE TABLE t")
        with (
            mock.patch.object(WriteService, "update_indexes", write_first),
            mock.patch.object(stored_keys, "_hash_segment", wraps=stored_keys._hash_segment) as build,
        ):
            await node.sql(ADD)
        assert all(call.args[1].rows < 10 for call in build.call_args_list)
        await assert_duplicate(node, "INSERT INTO t VALUES (0, 3000)")

    run_script(script)


def test_if_not_exists_does_not_rely_on_an_index_that_another_statement_fails_to_add() -> None:
    create = "CREATE UNIQUE INDEX IF NOT EXISTS by_v ON t (v)"

    async def script(node: Process) -> None:
        async def stall(*_arguments) -> None:
            await trio.sleep_forever()

        async def time_out() -> None:
            with pytest.raises(CrateError):
                await run(node, "SET statement_timeout = '10s'", create)

        await node.sql(TABLE)
        async with trio.open_nursery() as nursery:
            with mock.patch.object(DuplicateSearch, "verify_new_index", stall):
                nursery.start_soon(time_out)
                await trio.sleep(5)
            await node.sql(create)
        assert describe(node) == (1, [True])

    run_script(script)


def test_a_session_that_accepts_unenforced_constraints_is_never_refused() -> None:
    async def script(node: Process) -> None:
        await run(node, TABLE, FILL, "INSERT INTO t VALUES (21, 7)", "CREATE MATERIALIZED VIEW m AS SELECT v FROM t")
        assert "(v)=(7)" in await run(node, NOTICE, ADD)
        for statement in (
            "ALTER TABLE t ADD COLUMN w int DEFAULT 1 UNIQUE",
            "ALTER TABLE t ADD COLUMN o object UNIQUE",
            "ALTER TABLE t ADD UNIQUE (missing)",
            "CREATE UNIQUE INDEX ON missing (v)",
            "CREATE UNIQUE INDEX ON m (v)",
            "CREATE UNIQUE INDEX ON t ((v + random()))",
            "CREATE UNIQUE INDEX of any form",
        ):
            assert "is not enforced" in await run(node, NOTICE, statement), statement
        await node.sql("INSERT INTO t (id, v) VALUES (22, 7)")
        assert describe(node) == (4, [False, False])
        assert "u_v_key" in await run(node, NOTICE, "CREATE TABLE u (v int CONSTRAINT t_v_key UNIQUE)")
        assert describe(node, "u") == (1, [True])

    run_script(script)


def test_the_user_of_an_application_gets_foreign_keys_but_never_an_unenforced_unique_constraint() -> None:
    async def script(node: Process) -> None:
        await run(node, TABLE, FILL, "INSERT INTO t VALUES (21, 7)", NOTICE, "CREATE UNIQUE INDEX recorded ON t (v)")
        await run(node, "CREATE USER app WITH (profile = 'postgres', transactions = 'off')", "GRANT ALL TO app")
        assert "not enforced" in await run(node, "CREATE TABLE u (id int REFERENCES doc.t)", user="app")
        for statement in (
            "ALTER TABLE doc.t ADD UNIQUE (v)",
            "ALTER TABLE doc.t ADD COLUMN w int DEFAULT 1 UNIQUE",
            "ALTER TABLE doc.t ADD UNIQUE USING INDEX recorded",
            "CREATE UNIQUE INDEX IF NOT EXISTS recorded ON doc.t (v)",
            "CREATE UNIQUE INDEX of any form",
            "CREATE TABLE spread (v int UNIQUE) CLUSTERED INTO 2 SHARDS",
        ):
            with pytest.raises((DuplicateKey, UnsupportedFeature)):
                await run(node, statement, user="app")
        assert describe(node) == (4, [False])

    run_script(script)


def test_no_resize_or_change_of_the_schema_breaks_a_constraint() -> None:
    async def script(node: Process) -> None:
        await run(node, TABLE, FILL, ADD)
        with pytest.raises(OperationOnInaccessibleRelation, match='"t_v_key" needs one shard'):
            await node.sql("ALTER TABLE t SET (number_of_shards = 2)")
        await assert_duplicate(node, "ALTER TABLE t ALTER v TYPE bigint USING least(v, 19)", "(v)=(19)")
        await assert_duplicate(node, "UPDATE t SET id = 30, v = 2 WHERE id = 1", "t_v_key")
        await run(node, "UPDATE t SET id = 30 WHERE id = 1", "ALTER TABLE t ALTER v TYPE text")
        await assert_duplicate(node, "INSERT INTO t VALUES (31, '1')")
        await run(node, "ALTER TABLE t DROP CONSTRAINT t_v_key", "ALTER TABLE t SET (number_of_shards = 2)")

        await run(node, "CREATE TABLE r (v int NOT NULL UNIQUE NULLS NOT DISTINCT) CLUSTERED BY (v)")
        await run(node, "INSERT INTO r VALUES (1)", "ALTER TABLE r SET (number_of_shards = 3)")
        await assert_duplicate(node, "INSERT INTO r VALUES (1)")
        with pytest.raises(UnsupportedFeature, match="r_v_key"):
            await node.sql("ALTER TABLE r ALTER v DROP NOT NULL")

    run_script(script)


@pytest.mark.parametrize("condition", ["s <> 'done'", "s < 'done'", "s NOT IN ('done', 'lost')"])
def test_a_partial_index_follows_the_new_label_of_an_enum(condition: str) -> None:
    async def script(node: Process) -> None:
        await run(node, "CREATE TYPE state AS ENUM ('new', 'done', 'lost')", "CREATE TABLE t (v int, s state)")
        await run(node, f"CREATE UNIQUE INDEX ON t (v) WHERE {condition}", "INSERT INTO t VALUES (1, 'new')")
        await run(node, "ALTER TYPE state ADD VALUE 'begun' BEFORE 'done'", "INSERT INTO t VALUES (1, 'done')")
        await assert_duplicate(node, "INSERT INTO t VALUES (1, 'begun')")

    run_script(script)


def test_a_restore_brings_a_constraint_only_with_rows_that_satisfy_it() -> None:
    async def script(node: Process) -> None:
        await create_tables(node)
        await run(node, "ALTER TABLE a ADD UNIQUE (v)", "INSERT INTO b VALUES (2, 'b')")
        await node.sql("CREATE TABLE t (v int, d int) CLUSTERED BY (v) INTO 1 SHARDS PARTITIONED BY (d)")
        await node.sql("INSERT INTO t VALUES (1, 1), (1, 1), (1, 2)")
        async with during_snapshot(node, held={"slow"}):
            await run(node, "DELETE FROM b WHERE id = 2", "ALTER TABLE b ADD UNIQUE (v)")
        await wait_for_snapshot(node)
        await node.sql(RESTORE)
        await assert_duplicate(node, "INSERT INTO old_a VALUES (2, 'a')", "old_a_v_key")
        assert describe(node, "old_b") == (1, [])
        await assert_duplicate(node, "ALTER TABLE t ADD UNIQUE (v, d)", "(v, d)=(1, 1)")
        await run(node, "DELETE FROM t WHERE d = 1", "ALTER TABLE t ADD UNIQUE (v, d)")
        with pytest.raises(RestoreIncompatible, match="t_v_d_key"):
            await node.sql("RESTORE SNAPSHOT r.s TABLE t PARTITION (d = 1)")

    run_script(script)


def test_the_rows_of_a_cold_partition_are_checked_and_a_closed_one_prevents_the_constraint() -> None:
    async def script(node: Process) -> None:
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql("CREATE TABLE t (v int, d int) CLUSTERED BY (v) INTO 1 SHARDS PARTITIONED BY (d)")
        await run(node, "INSERT INTO t VALUES (1, 1), (1, 1)", "ALTER TABLE t PARTITION (d = 1) CLOSE")
        with pytest.raises(CrateError, match="closed"):
            await node.sql("ALTER TABLE t ADD UNIQUE (v, d)")
        await run(node, "ALTER TABLE t PARTITION (d = 1) OPEN", "ALTER TABLE t PARTITION (d = 1) MOVE TO REPOSITORY r")
        await assert_duplicate(node, "ALTER TABLE t ADD UNIQUE (v, d)")

    run_script(script)


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_promoted_subscriber_enforces_the_constraint_and_reports_duplicates(is_behind: bool, tmp_path: Path) -> None:
    async def script(publisher: LocalNode, standby: LocalNode) -> None:
        await run(publisher, TABLE + " CLUSTERED INTO 1 SHARDS" * is_behind, FILL, "INSERT INTO t VALUES (21, 7)")
        await publisher.sql("CREATE PUBLICATION p FOR TABLE t")
        client = ForgetfulPublisher(publisher)
        client.may_go_on.set()
        with mock.patch.object(Subscriber, "_new_client", mock.AsyncMock(return_value=client)):
            await standby.sql("CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1?user=crate' PUBLICATION p")
            await wait_until(
                lambda: all(one.mirrored and one.mirrored.caught_up == 0 for one in find_table(standby, "t").routing)
            )
            if is_behind:
                client.read_changes = mock.AsyncMock(side_effect=PublisherUnreachable("no rows arrive"))
                await wait_until(lambda: client.read_changes.called)
            await run(publisher, "DELETE FROM t WHERE id = 21", ADD)
            await wait_until(lambda: describe(standby) == (1, [True]))
            assert ("has duplicates" in await run(standby, "DROP SUBSCRIPTION s")) == is_behind
        await assert_duplicate(standby, "INSERT INTO t VALUES (22, 1)")
        validity = (
            "SELECT convalidated, indisvalid FROM pg_constraint, pg_index WHERE conindid = indexrelid AND contype = 'u'"
        )
        if is_behind:
            await assert_duplicate(standby, "REINDEX TABLE t", "t_v_key")
            assert await fetch(standby, validity) == [(False, False)]
            await run(standby, "DELETE FROM t WHERE id = 21", "REINDEX TABLE t")
        assert await fetch(standby, validity) == [(True, True)]

    run_local_script(script, tmp_path / "publisher", tmp_path / "standby")
