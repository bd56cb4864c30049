"""Tests snapshot policies on simulated clusters, where hours pass quickly and masters can be killed."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import DependentObjects, RepositoryFailed
from cratepy.execution.system.checks import background_checks
from cratepy.model.cluster.snapshot_policies import GoodSnapshot, SnapshotPolicy
from cratepy.server.monitoring.background_metrics import collect_background_metrics
from cratepy.shards.snapshots.cleanups import RepositoryCleaner
from cratepy.shards.snapshots.creation import SnapshotCreator
from cratepy.shards.snapshots.restoring import ShardFetcher
from cratepy.storage.repository.layout import SnapshotHead, data_names, head_key
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import run_script


async def _prepare(node: Process) -> None:
    await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
    await node.sql("CREATE TABLE t (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    await node.sql("INSERT INTO t VALUES (1)")


def _policy(node: Process, name: str = "p") -> SnapshotPolicy:
    return node.cluster.state.snapshot_policies[name]


async def _wait(node: Process, is_met: Callable[[SnapshotPolicy], Any], name: str = "p") -> None:
    await node.cluster.wait_for(lambda state: bool(is_met(state.snapshot_policies[name])), timeout_s=100)


async def _run_now(node: Process, name: str = "p") -> None:
    """Have a policy run once, and leave it the time to drop what has expired."""
    await _wait(node, lambda policy: policy.runs and not policy.running_id, name)
    runs = _policy(node, name).runs
    await node.sql(f"ALTER SNAPSHOT POLICY {name} RUN")
    await _wait(node, lambda policy: policy.ended_executions > runs, name)
    await trio.sleep(2)


async def _heads(node: Process) -> list[SnapshotHead]:
    listed = await trio.to_thread.run_sync(lambda: list(node.statements.shards.snapshots.list_snapshots("r")))
    return sorted((head for _, head in listed if isinstance(head, SnapshotHead)), key=lambda head: head.started_ms)


async def _names(node: Process) -> list[str]:
    return [head.name for head in await _heads(node)]


def test_a_policy_drops_only_its_own_snapshots() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        create = "CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', keep_count = 2)"
        await node.sql(create)
        await _run_now(node)
        await node.sql("DROP SNAPSHOT POLICY p")
        await node.sql(create)
        await _wait(node, lambda policy: policy.ended_executions)
        *of_former_policy, first = await _names(node)
        await node.sql(f'DROP SNAPSHOT r."{first}"')
        await node.sql(f'CREATE SNAPSHOT r."{first}" ALL WITH (wait_for_completion = true)')
        taken = []
        for _ in range(4):
            await _run_now(node)
            taken.append((await _names(node))[-1])
        assert len(of_former_policy) == 2
        assert await _names(node) == [*of_former_policy, first, *taken[-2:]]

    run_script(script)


def test_the_last_good_snapshot_outlives_keep_for_and_a_failed_run_is_retried() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql(
            "CREATE SNAPSHOT POLICY p REPOSITORY r TABLE t WITH (schedule = '1 day', keep_for = '8 seconds')"
        )
        await _run_now(node)
        _, last = await _names(node)
        await node.sql("ALTER TABLE t RENAME TO u")
        await _run_now(node)
        await _wait(node, lambda policy: policy.outcomes.failures == 2)
        assert _policy(node).outcomes.error == "Relation 'doc.t' unknown"
        assert await _names(node) == [last]
        await node.sql("ALTER TABLE u RENAME TO t")
        await _wait(node, lambda policy: not policy.outcomes.failures)
        await trio.sleep(2)
        (newer,) = await _names(node)
        assert newer != last

    run_script(script)


def test_a_policy_has_the_privileges_that_its_owner_has_now() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE USER ann")
        await node.sql("GRANT DDL TO ann")
        await node.sql("SET SESSION AUTHORIZATION ann")
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day')")
        await node.sql("RESET SESSION AUTHORIZATION")
        await _wait(node, lambda policy: policy.outcomes.last_good)
        await node.sql("DENY DDL ON TABLE t TO ann")
        await _run_now(node)
        assert "Missing 'DDL' privilege for user 'ann'" in _policy(node).outcomes.error
        assert len(await _names(node)) == 1
        for statement in ("DROP USER ann", "DROP REPOSITORY r"):
            with pytest.raises(DependentObjects, match="Snapshot policy 'p' needs to be dropped first"):
                await node.sql(statement)

    run_script(script)


def test_a_read_only_repository_fails_the_run() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', enabled = false)")
        await trio.sleep(5)
        assert _policy(node).runs == 0
        await node.sql("ALTER REPOSITORY r SET (readonly = true)")
        await node.sql("ALTER SNAPSHOT POLICY p RUN")
        await _wait(node, lambda policy: "readonly repository" in policy.outcomes.error)

    run_script(script)


def test_a_snapshot_stays_while_it_is_restored() -> None:
    may_fetch, fetch = trio.Event(), ShardFetcher.fetch

    async def fetch_later(*arguments: Any, **options: Any) -> Any:
        await may_fetch.wait()
        return await fetch(*arguments, **options)

    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', keep_count = 1)")
        await _wait(node, lambda policy: policy.ended_executions)
        (first,) = await _names(node)
        await node.sql(f"""RESTORE SNAPSHOT r."{first}" TABLE t WITH (table_rename_replacement = 'u')""")
        await _run_now(node)
        assert first in await _names(node)
        assert not _policy(node).upkeep.cleanup_error
        may_fetch.set()
        await trio.sleep(30)
        assert first not in await _names(node)

    with mock.patch.object(ShardFetcher, "fetch", fetch_later):
        run_script(script)


def test_a_damaged_snapshot_is_replaced_and_never_counts_as_the_last_good_one() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day')")
        await _run_now(node)
        intact, damaged = await _heads(node)

        def damage() -> None:
            library = node.statements.shards.snapshots.repositories.get_library("r")
            library.store.put(damaged.contents, [b"x"], 1)

        await trio.to_thread.run_sync(damage)
        await node.sql("ALTER SNAPSHOT POLICY p SET (verify_interval = '1 day', keep_count = 1)")
        await _wait(node, lambda policy: policy.upkeep.verification_error)
        assert _policy(node).upkeep.verified_name == damaged.name
        assert await _names(node) == [intact.name, damaged.name]
        await _wait(node, lambda policy: policy.ended_executions == 3 and not policy.upkeep.verification_error)
        await trio.sleep(2)
        (last,) = await _names(node)
        assert last not in (intact.name, damaged.name)

    run_script(script)


def test_damage_that_a_user_has_found_protects_the_snapshot_before() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day')")
        await _run_now(node)
        await node.sql("INSERT INTO t VALUES (2)")
        await _run_now(node)
        await _run_now(node)
        _, intact, _shares_the_file, verified = await _heads(node)

        def damage() -> None:
            library = node.statements.shards.snapshots.repositories.get_library("r")
            old, new = ({*data_names(library.contents(head).shards[0]).values()} for head in (intact, verified))
            library.store.put(min(new - old), [b"x"], 1)

        await trio.to_thread.run_sync(damage)
        with pytest.raises(RepositoryFailed, match="is damaged"):
            await node.sql(f'VERIFY SNAPSHOT r."{verified.name}"')
        await node.sql("ALTER SNAPSHOT POLICY p SET (keep_count = 2, keep_for = '1 second')")
        await trio.sleep(5)
        assert await _names(node) == [intact.name, verified.name]
        assert _policy(node).outcomes.last_good == GoodSnapshot(intact.name, intact.started_ms)

    run_script(script)


def test_a_schedule_survives_the_loss_of_masters_without_a_burst() -> None:
    async def script(node: Process, *_others: Process) -> None:
        world = node.world
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '5 seconds')")
        master = next(one for one in world.living if one.cluster.is_master)
        await _wait(master, lambda policy: policy.runs == 2)
        assert _policy(master).running_id
        world.crash(master.name, is_power_cut=False)
        await _wait(world.living[0], lambda policy: policy.ended_executions >= 3)
        for one in world.living:
            world.crash(one.name, is_power_cut=True)
        await trio.sleep(60)
        for name in world.names:
            world.start(name)
        await trio.sleep(20)
        node = world.living[0]
        await node.sql("ALTER SNAPSHOT POLICY p SET (enabled = false)")
        await _wait(node, lambda policy: not policy.running_id)
        starts = [head.started_ms for head in await _heads(node)]
        gaps = [later - earlier for earlier, later in itertools.pairwise(starts)]
        assert len(starts) == _policy(node).runs
        assert min(gaps) >= 2_500
        assert max(gaps[:-1]) >= 60_000

    run_script(script, nodes=3)


def test_the_record_of_snapshots_taken_by_hand_follows_the_repository() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        for name in ("a", "b"):
            await node.sql(f"CREATE SNAPSHOT r.{name} ALL WITH (wait_for_completion = true)")
        for name in ("b", "a"):
            last_good = node.cluster.state.backups["r"].last_good
            assert last_good is not None
            assert last_good.name == name
            await node.sql(f"DROP SNAPSHOT r.{name}")
            await trio.sleep(limits.REPOSITORY_SURVEY_S + 1)
        assert node.cluster.state.backups["r"].last_good is None

    run_script(script)


def test_a_resize_that_waits_for_a_slow_policy_is_reported_and_so_is_the_policy() -> None:
    async def never_end(*_arguments: Any) -> None:
        await trio.sleep_forever()

    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '5 seconds')")
        await _wait(node, lambda policy: policy.running_id)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.sql, "ALTER TABLE t SET (number_of_shards = 2)")
            await trio.sleep(30)
            state, now_ms = node.cluster.state, node.statements.for_sessions.clock.wall_ms()
            nursery.cancel_scope.cancel()
        checks = {check.id: check for check in background_checks(state, state, now_ms)}
        assert [number for number, check in checks.items() if not check.passed] == [110]
        assert "doc.t (100 % copied, snapshot)" in checks[115].description
        samples = {
            one.name: one for family in collect_background_metrics(state, now_ms, "crate") for one in family.samples
        }
        assert samples["cratepy_rewrite_seconds"].labels["reason"] == "snapshot"
        assert samples["cratepy_snapshot_policy_overdue"].value == 1
        assert state.snapshot_policies["p"].runs == 1

    with mock.patch.object(SnapshotCreator, "_create", never_end):
        run_script(script)


def test_a_policy_reports_that_the_files_of_dropped_snapshots_stay() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', keep_count = 1)")
        await _run_now(node)
        (damaged,) = await _heads(node)

        def damage() -> None:
            library = node.statements.shards.snapshots.repositories.get_library("r")
            library.store.put(head_key(damaged.name, damaged.id), [b"x"], 1)

        await trio.to_thread.run_sync(damage)
        for _ in range(2):
            await _run_now(node)
        await _wait(node, lambda policy: damaged.name in policy.upkeep.cleanup_error)
        state, now_ms = node.cluster.state, node.statements.for_sessions.clock.wall_ms()
        assert [check.id for check in background_checks(state, state, now_ms) if not check.passed] == [111]
        (failed,) = (check for check in background_checks(state, state, now_ms, "stranger") if not check.passed)
        assert "Affected: #1 (" in failed.description
        await node.sql(f'DROP SNAPSHOT r."{damaged.name}"')
        await _wait(node, lambda policy: not policy.upkeep.cleanup_error)

    run_script(script)


def test_a_snapshot_is_good_again_once_its_files_are_back_and_verified() -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT r.a ALL WITH (wait_for_completion = true)")
        (head,) = await _heads(node)
        library = await trio.to_thread.run_sync(node.statements.shards.snapshots.repositories.get_library, "r")
        name = min(data_names((await trio.to_thread.run_sync(library.contents, head)).shards[0]).values())
        data = await trio.to_thread.run_sync(lambda: library.store.get(name, bytes_max=limits.MIB))
        await trio.to_thread.run_sync(library.store.delete, [name])
        with pytest.raises(RepositoryFailed, match="is missing"):
            await node.sql("VERIFY SNAPSHOT r.a")
        await trio.sleep(limits.REPOSITORY_SURVEY_S + 1)
        assert node.cluster.state.backups["r"].last_good is None
        await trio.to_thread.run_sync(library.store.put, name, [data], len(data))
        await node.sql("VERIFY SNAPSHOT r.a")
        await trio.sleep(limits.REPOSITORY_SURVEY_S + 1)
        assert node.cluster.state.backups["r"].last_good == GoodSnapshot("a", head.started_ms)

    run_script(script)


@pytest.mark.parametrize("enabled", ["true", "false"])
def test_a_policy_notices_within_a_minute_that_its_snapshots_were_dropped_by_hand(enabled: str) -> None:
    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day')")
        await _run_now(node)
        first, second = await _heads(node)
        await node.sql("CREATE SNAPSHOT r.by_hand ALL WITH (wait_for_completion = true)")
        await node.sql(f"ALTER SNAPSHOT POLICY p SET (enabled = {enabled})")
        for dropped, left in ((second, GoodSnapshot(first.name, first.started_ms)), (first, None)):
            await node.sql(f'DROP SNAPSHOT r."{dropped.name}"')
            await trio.sleep(limits.REPOSITORY_SURVEY_S + 1)
            assert _policy(node).outcomes.last_good == left

    run_script(script)


def test_space_is_freed_although_each_snapshot_takes_longer_than_the_schedule_allows() -> None:
    upload, try_clean = SnapshotCreator._upload_shards, RepositoryCleaner._try_clean

    async def clean_with_latency(*arguments: Any) -> Any:
        await trio.sleep(0.5)
        return await try_clean(*arguments)

    async def upload_slowly(*arguments: Any) -> Any:
        await trio.sleep(10)
        return await upload(*arguments)

    async def script(node: Process) -> None:
        await _prepare(node)
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '5 seconds', keep_count = 1)")
        await _wait(node, lambda policy: policy.runs == 8)
        library = await trio.to_thread.run_sync(node.statements.shards.snapshots.repositories.get_library, "r")
        assert len(await trio.to_thread.run_sync(lambda: list(library.store.names("contents")))) <= 2

    with (
        mock.patch.object(SnapshotCreator, "_upload_shards", upload_slowly),
        mock.patch.object(RepositoryCleaner, "_try_clean", clean_with_latency),
    ):
        run_script(script)
