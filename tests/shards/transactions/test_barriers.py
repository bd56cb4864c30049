"""Tests what another session's changes of a table do to an open transaction and to a commit that has begun."""

from unittest import mock

import pytest
import trio

from cratepy.errors import CommitUnknown, CrateError
from cratepy.shards.transactions.commit import Committer
from cratepy.shards.transactions.recovery import TransactionRecovery
from tests.shards.transactions.bank import TRANSFER, begin, commit, run_bank, slow_commit, sum_up
from tests.simulation.nodes.scenarios import wait_all_started, wait_members

WAIT = "WITH (wait_for_completion = true)"
#: Changes of table b, where its amounts are afterwards, and the error of a block that was open.
CHANGES = [
    ("ALTER TABLE b SET (number_of_shards = 4)", "b.v", "40001"),
    ("ALTER TABLE b ALTER COLUMN spare TYPE TEXT", "b.v", "40001"),
    ("DROP TABLE b", None, "40001"),
    (f"CREATE SNAPSHOT r.s TABLE c {WAIT}; DROP TABLE b; DROP TABLE c; RESTORE SNAPSHOT r.s ALL {WAIT}", None, "40001"),
    ("ALTER TABLE b RENAME TO d", "d.v", None),
    ("ALTER CLUSTER SWAP TABLE b TO c", "c.v", None),
    ("ALTER TABLE b ADD COLUMN factor INT DEFAULT 3", "b.v * factor / 3", None),
    ("ALTER TABLE b DROP COLUMN spare", "b.v", None),
    ("ALTER TABLE b RENAME COLUMN v TO w", "b.w", None),
    ("INSERT INTO b (id, o) VALUES (99, {n = 0.5})", "b.v * o['n']", None),
]


@pytest.mark.parametrize("is_prepared", [False, True], ids=["open", "prepared"])
@pytest.mark.parametrize(("statements", "amounts", "error"), CHANGES)
def test_a_transaction_stays_whole_beside_a_change(statements, amounts, error, is_prepared):
    async def script(node):
        async def change():
            for statement in statements.split("; "):
                await node.sql(statement)

        await node.sql("CREATE TABLE c (v INT) CLUSTERED INTO 1 SHARDS")
        client = await begin(node, *TRANSFER, "UPDATE b SET spare = 1, o = {n = 1}")
        if is_prepared:
            async with slow_commit(client, seconds=8):
                await change()
        else:
            await change()
            if error is None:
                assert (await client.query(f"SELECT sum({amounts})::int FROM {amounts[0]}")).rows == [["8"]]
            assert await commit(client) == error
        moved = 8 if is_prepared or error is None else 0
        assert await sum_up(node, "a") == [-moved]
        if amounts is not None:
            await node.sql(f"OPTIMIZE TABLE {amounts[0]}")
            assert await sum_up(node, amounts[0], column=amounts) == [moved]

    run_bank(script)


@pytest.mark.parametrize(
    ("block", "unblock"), [("CLOSE", "OPEN"), ('SET ("blocks.write" = true)', 'RESET ("blocks.write")')]
)
def test_no_commit_reaches_a_table_after_it_is_blocked(block, unblock):
    async def script(node):
        late = await begin(node, *(f"INSERT INTO {name} (id, v) VALUES (99, 100)" for name in "ab"))
        async with slow_commit(await begin(node, *TRANSFER)):
            await node.sql(f"ALTER TABLE b {block}")
            assert await commit(late) not in (None, "40003", "XX000")
            await node.sql(f"ALTER TABLE b {unblock}")
            assert await sum_up(node, "a", "b") == [-8, 8]

    run_bank(script)


@pytest.mark.parametrize("is_prepared", [False, True], ids=["open", "prepared"])
@pytest.mark.parametrize(
    "constraint",
    [
        "ALTER TABLE c ADD CONSTRAINT small CHECK (v < 1)",
        "ALTER TABLE c ALTER COLUMN w SET NOT NULL",
        "ALTER TABLE c ADD COLUMN x INT NOT NULL",
        "CREATE UNIQUE INDEX ON c (v)",
    ],
)
def test_a_new_constraint_is_checked_against_the_rows_of_an_earlier_transaction(constraint, is_prepared):
    async def script(node):
        refusals = []

        async def add():
            try:
                await node.sql(constraint)
            except CrateError as error:
                refusals.append(error.sqlstate)

        await node.sql("CREATE TABLE c (v INT, w INT) CLUSTERED BY (v) INTO 1 SHARDS")
        client = await begin(node, *TRANSFER, "INSERT INTO c (v) VALUES (1), (1)")
        if is_prepared:
            async with slow_commit(client, seconds=8):
                await add()
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(add)
                await trio.sleep(2)
                assert await commit(client) is None
        assert (await sum_up(node, "c"), len(refusals)) == ([2], 1)

    run_bank(script)


async def create_old_rows(node, layout):
    await node.sql(
        f"CREATE TABLE t (ts TIMESTAMP, day AS date_trunc('day', ts), v INT) CLUSTERED INTO 1 SHARDS {layout}"
    )
    await node.sql("INSERT INTO t (ts, v) VALUES (0, 1), (now(), 0)")
    await node.sql("REFRESH TABLE t")
    return await begin(node, *TRANSFER, "UPDATE t SET v = 10 WHERE ts = 0", "INSERT INTO t (ts, v) VALUES (0, 10)")


def test_a_cold_partition_has_the_commit_that_began_before_its_move():
    async def script(node):
        async with slow_commit(await create_old_rows(node, "PARTITIONED BY (day)"), seconds=8):
            await node.sql("ALTER TABLE t PARTITION (day = 0) MOVE TO REPOSITORY r")
        assert (await (await begin(node)).query("SELECT sum(v) FROM t")).rows == [["20"]]

    run_bank(script)


@pytest.mark.parametrize("is_prepared", [False, True], ids=["idle", "prepared"])
@pytest.mark.parametrize("has_rollup", [False, True], ids=["alone", "rollup"])
@pytest.mark.parametrize("layout", ["", "PARTITIONED BY (day)"])
def test_rows_expire_beside_a_transaction(layout, has_rollup, is_prepared):
    async def script(node):
        async def expire():
            await node.sql("""ALTER TABLE t SET ("retention.column" = 'ts', "retention.period" = '30 days')""")
            await node.sql("SET GLOBAL cluster.retention.interval = '1s'")
            while await sum_up(node, "t") != [0]:  # noqa: ASYNC110 - nodes announce nothing to the test
                await trio.sleep(2)

        client = await create_old_rows(node, layout)
        if has_rollup:
            await node.sql(
                """CREATE MATERIALIZED VIEW m CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = 'never') AS
                SELECT date_trunc('hour', ts) AS hour, sum(v) AS v FROM t GROUP BY 1"""
            )
            assert await sum_up(node, "m") == [1]
        if is_prepared:
            async with slow_commit(client, seconds=12):
                await expire()
        else:
            await expire()
            assert await commit(client) == "40001"
        assert await sum_up(node, "a", "b") == ([-8, 8] if is_prepared else [0, 0])
        if has_rollup:
            assert await sum_up(node, "m") == [20 if is_prepared else 1]

    run_bank(script)


@pytest.mark.parametrize("is_prepared", [False, True], ids=["open", "prepared"])
def test_a_partition_that_is_dropped_and_restored_gets_no_row_of_an_earlier_transaction(is_prepared):
    async def script(node):
        async def replace_partition():
            await node.sql("DELETE FROM t WHERE day = 0")
            await node.sql(f"RESTORE SNAPSHOT r.s TABLE t PARTITION (day = 0) {WAIT}")

        client = await create_old_rows(node, "PARTITIONED BY (day)")
        await node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        if is_prepared:
            async with slow_commit(client):
                await replace_partition()
        else:
            await replace_partition()
            assert await commit(client) == "40001"
        assert await sum_up(node, "a", "b", "t") == ([-8, 8, 1] if is_prepared else [0, 0, 1])

    run_bank(script)


@pytest.mark.parametrize(
    "statements",
    [
        "ALTER TABLE b SET (number_of_shards = 4)",
        f"CREATE SNAPSHOT r.s TABLE b {WAIT}; DROP TABLE b; RESTORE SNAPSHOT r.s ALL {WAIT}",
    ],
)
def test_a_restarted_primary_is_not_copied_before_it_has_its_parts(statements):
    async def script(node):
        world, recover = node.world, TransactionRecovery._recover

        async def recover_late(*arguments):
            await trio.sleep(3)
            await recover(*arguments)

        client = await begin(node, *TRANSFER)
        with mock.patch.object(Committer, "_apply", side_effect=CommitUnknown("the node is lost")):
            assert await commit(client) == "40003"
        world.crash(node.name, is_power_cut=True)
        await trio.sleep(1)
        with mock.patch.object(TransactionRecovery, "_recover", recover_late):
            world.start(node.name)
            await wait_members(world, 1)
            await wait_all_started(world)
            (node,) = world.living
            assert await sum_up(node, "b") == [0]
            for statement in statements.split("; "):
                await node.sql(statement)
        assert await sum_up(node, "b") == [8]

    run_bank(script)
