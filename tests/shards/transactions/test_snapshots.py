"""Tests that a snapshot has all of each commit or nothing of it."""

from unittest import mock

import pytest

from cratepy.errors import StaleRouting
from cratepy.shards.snapshots import cuts
from tests.shards.transactions.bank import TRANSFER, begin, find_holder, run_bank, slow_commit, sum_up, transferring
from tests.simulation.test_snapshots_during_ddl import RESTORE, during_snapshot, wait_for_snapshot


async def restore(node, tables="ab"):
    snapshot = await wait_for_snapshot(node)
    assert (snapshot.state, snapshot.reason) == ("SUCCESS", "")
    await node.sql(RESTORE)
    return await sum_up(node, *(f"old_{name}" for name in tables))


def test_transfers_go_on_during_a_snapshot():
    async def script(node):
        async with transferring(node), during_snapshot(node, held={"b"}):
            pass
        taken, given = await restore(node)
        assert -taken == given > 0

    run_bank(script, nodes=3)


def test_the_snapshot_of_a_policy_has_whole_commits():
    async def script(node):
        async with slow_commit(await begin(node, *TRANSFER), seconds=15, halfway=True):
            await node.sql("CREATE SNAPSHOT POLICY hourly REPOSITORY r ALL WITH (schedule = '1 hour')")
            await node.cluster.wait_for(lambda state: bool(state.snapshots), timeout_s=10)
        await node.sql(RESTORE.replace("r.s", f'r."{(await wait_for_snapshot(node)).name}"'))
        assert await sum_up(node, "old_a", "old_b") == [-8, 8]

    run_bank(script)


def test_a_shard_that_lacks_its_part_is_not_taken_for_unchanged():
    async def script(node):
        await node.sql("CREATE SNAPSHOT r.first ALL WITH (wait_for_completion = true)")
        async with slow_commit(await begin(node, *TRANSFER), halfway=True):
            await node.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        await node.sql(RESTORE)
        assert await sum_up(node, "old_a", "old_b") == [-8, 8]

    run_bank(script)


def test_tables_and_partitions_that_get_their_first_commit_meanwhile_are_included():
    async def script(node):
        await node.sql("CREATE TABLE p (d INT, v INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)")
        async with during_snapshot(node, held={"b"}):
            await begin(node, *TRANSFER, "INSERT INTO p VALUES (1, 5)", "COMMIT")
        assert await restore(node, "abp") == [-8, 8, 5]

    run_bank(script)


def test_a_partition_from_after_the_cut_is_left_out():
    async def script(node):
        await node.sql("CREATE TABLE p (d INT, v INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)")
        await begin(node, *TRANSFER, "COMMIT")
        async with during_snapshot(node, held={"b"}):
            await begin(node, *TRANSFER, "INSERT INTO p VALUES (1, 5)", "COMMIT")
            await node.sql("OPTIMIZE TABLE b WITH (max_num_segments = 1)")
        assert await restore(node, "abp") == [-8, 8, 0]

    run_bank(script)


@pytest.mark.parametrize("is_master", [False, True])
def test_a_failover_takes_a_new_cut_of_all_shards(is_master):
    async def script(master):
        holders = [find_holder(master, "b", shard) for shard in (0, 1)]
        lost = master if is_master else next(holder for holder in holders if holder is not master)
        node = next(process for process in master.world.living if process is not lost)
        await begin(node, *TRANSFER, "COMMIT")
        async with during_snapshot(node, held={"b"}):
            await begin(node, *TRANSFER, "COMMIT")
            node.world.crash(lost.name, is_power_cut=True)
        assert await restore(node) == [-16, 16]

    run_bank(script, nodes=3)


def test_a_stuck_cut_lets_commits_go_on_and_is_not_used():
    async def script(node):
        hold, pinned = cuts.LocalCuts._hold_files, []

        async def commit_before_second_pin(local, request, copies, *, task_status):
            pinned.append(request)
            if len(pinned) == 2:
                await begin(node, *TRANSFER, "COMMIT")
                await node.sql("OPTIMIZE TABLE a, b")
            await hold(local, request, copies, task_status=task_status)

        await begin(node, *TRANSFER, "COMMIT")
        with mock.patch.object(cuts.LocalCuts, "_hold_files", commit_before_second_pin):
            await node.sql("CREATE SNAPSHOT r.s ALL")
            assert await restore(node) == [-16, 16]

    run_bank(script, nodes=3)


def test_only_marked_tables_depend_on_the_commit_table():
    async def script(node):
        await begin(node, TRANSFER[0], "COMMIT")
        with mock.patch.object(cuts, "send_to_commit_table", side_effect=StaleRouting("no primary")):
            await node.sql("CREATE SNAPSHOT r.s ALL")
            snapshot = await wait_for_snapshot(node)
        assert (snapshot.state, snapshot.reason) == ("PARTIAL", "[doc.a][0]: no primary; [doc.a][1]: no primary")

    run_bank(script)
