"""Tests that CREATE TABLE AS fills its table although its query has to be planned again, or leaves no table."""

from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError, RelationAlreadyExists, ShardUnavailable, StatementTimeout
from cratepy.execution import plan_executor
from cratepy.execution.commands import unfilled_tables
from cratepy.execution.writes.write_service import WriteService
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import fetch, run_local_script, run_script


@pytest.mark.parametrize("clause", ["", "IF NOT EXISTS"])
def test_a_source_that_is_swapped_after_the_table_was_created_is_copied_once(tmp_path, clause):
    async def script(node):
        for name in ("source", "other"):
            await node.sql(f"CREATE TABLE {name} AS SELECT unnest([1, 2, 3]) AS id")
        run_command = plan_executor.run_command

        async def create_and_swap(command, cluster):
            patch.stop()
            created = await run_command(command, cluster)
            await node.sql("ALTER CLUSTER SWAP TABLE other TO source WITH (drop_source = true)")
            return created

        patch = mock.patch.object(plan_executor, "run_command", create_and_swap)
        patch.start()
        await node.sql(f"CREATE TABLE {clause} copied AS SELECT * FROM source")
        assert await fetch(node, "SELECT id FROM copied ORDER BY id") == [(1,), (2,), (3,)]

    run_local_script(script, tmp_path)


FAILING = "CREATE TABLE copied AS SELECT 1 / (n - 3) AS x FROM generate_series(1, 5) AS g (n)"


def list_tables(node) -> list[str]:
    return sorted(table.definition.name.name for table in node.cluster.state.tables.values())


def after_creation(action):
    """Return a patch that calls the action when the next command of a statement has been applied."""
    run_command = plan_executor.run_command
    actions = [action]

    async def create_and_act(command, cluster):
        created = await run_command(command, cluster)
        if actions:
            await actions.pop()()
        return created

    return mock.patch.object(plan_executor, "run_command", create_and_act)


def test_a_statement_that_fails_times_out_or_is_cancelled_leaves_no_table():
    async def script(node, other, _third):
        into = "SELECT 1 / (n - 3) AS x INTO copied FROM generate_series(1, 5) AS g (n)"
        for statement in (FAILING, FAILING.replace("TABLE", "TABLE IF NOT EXISTS"), into):
            with pytest.raises(CrateError, match=r"by zero$"):
                await node.sql(statement)
            assert list_tables(node) == []
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        await session.execute(await session.compile("SET statement_timeout = '20s'"))
        with after_creation(trio.sleep_forever), pytest.raises(StatementTimeout):
            await session.execute(await session.compile("CREATE TABLE copied AS SELECT 1 AS x"))
        assert list_tables(node) == []
        # The client leaves at every stage, also while the master is creating the table.
        for delay in (0.0001 * 2**power for power in range(14)):
            with trio.move_on_after(delay) as scope:
                await other.sql("CREATE TABLE copied AS SELECT 1 AS x")
            await trio.sleep(2)
            assert list_tables(other) == ([] if scope.cancelled_caught else ["copied"])
            await other.sql("DROP TABLE IF EXISTS copied")

    run_script(script, nodes=3)


@pytest.mark.parametrize(
    ("changes", "remaining"),
    [
        (("DROP TABLE copied", "CREATE TABLE copied (y INT)"), ["copied"]),
        (("CREATE TABLE live (x INT)", "ALTER CLUSTER SWAP TABLE copied TO live"), ["copied", "live"]),
    ],
)
def test_another_table_that_has_got_the_name_is_not_dropped(changes, remaining):
    async def script(node):
        async def change():
            for statement in changes:
                await node.sql(statement)

        with after_creation(change), pytest.raises(CrateError):
            await node.sql(FAILING)
        assert list_tables(node) == remaining

    run_script(script)


def test_a_table_stays_if_another_session_has_written_to_it():
    async def script(node, other, _third):
        async def insert():
            await trio.sleep(1)
            await other.sql("INSERT INTO copied VALUES (7)")

        with after_creation(insert), pytest.raises(CrateError, match="remains"):
            await node.sql(FAILING)
        await node.sql("REFRESH TABLE copied")
        assert await fetch(node, "SELECT x FROM copied") == [(7,)]

    run_script(script, nodes=3)


@pytest.mark.parametrize(
    "write",
    [
        *("INSERT INTO copied VALUES (7)", "INSERT INTO copied VALUES (7), (8)", "INSERT INTO copied SELECT 7"),
        "UPDATE copied SET n = 7 WHERE n = 1",
    ],
)
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_write_of_another_session_keeps_the_table_however_many_rows_are_in_flight(write, nodes):
    async def script(node, *others):
        writer, insert = (*others, node)[0], WriteService.insert
        may_write, has_written = trio.Event(), trio.Event()

        async def write_beside():
            await may_write.wait()
            await writer.sql("REFRESH TABLE copied")
            assert await writer.sql(write)
            has_written.set()

        async def insert_and_fail(*arguments):
            if may_write.is_set():
                return await insert(*arguments)
            await insert(*arguments)
            may_write.set()
            await has_written.wait()
            raise ShardUnavailable("the other batches fail")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_beside)
            with mock.patch.object(WriteService, "insert", insert_and_fail), pytest.raises(CrateError, match="remains"):
                await node.sql("CREATE TABLE copied AS SELECT n FROM generate_series(1, 5) AS g (n)")
        await node.sql("REFRESH TABLE copied")
        assert await fetch(node, "SELECT n FROM copied WHERE n = 7") == [(7,)]
        await node.sql("CREATE TABLE filled AS SELECT 1 AS n")
        assert node.cluster.state.unfilled_tables == ()

    run_script(script, nodes=nodes)


def test_a_table_with_only_the_rows_of_its_statement_is_dropped():
    async def script(node):
        insert = WriteService.insert

        async def insert_and_fail(*arguments):
            assert (await insert(*arguments)).rowcount == 5
            raise ShardUnavailable("a later batch fails")

        with mock.patch.object(WriteService, "insert", insert_and_fail), pytest.raises(ShardUnavailable):
            await node.sql("CREATE TABLE copied AS SELECT n FROM generate_series(1, 5) AS g (n)")
        assert list_tables(node) == []

    run_script(script)


def test_a_statement_that_loses_the_race_for_the_name_leaves_the_winner_alone():
    async def script(node):
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        compiled = await session.compile("CREATE TABLE copied AS SELECT 1 AS x")
        await node.sql("CREATE TABLE copied AS SELECT 2 AS x")
        with pytest.raises(RelationAlreadyExists):
            await session.execute(compiled)
        assert await fetch(node, "SELECT x FROM copied") == [(2,)]

    run_script(script)


def test_the_error_names_a_table_that_older_nodes_cannot_drop_safely():
    async def script(node):
        with (
            mock.patch.object(unfilled_tables, "lowest_protocol_level", return_value=15),
            pytest.raises(CrateError, match=r"incomplete table 'doc\.copied' remains"),
        ):
            await node.sql(FAILING)

    run_script(script)
