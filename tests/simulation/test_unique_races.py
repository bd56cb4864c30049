"""Tests writes of the same unique values through several nodes, and across the loss of their primary."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError, DuplicateKey, JobKilled
from cratepy.execution.plan_executor import wait_for_earlier_writes
from cratepy.execution.results import Result
from cratepy.execution.writes.updater import Updater
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import (
    find_table,
    isolate,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.scripts import fetch, run_script
from tests.simulation.nodes.world import World
from tests.simulation.test_unique_constraints import run

UPSERT = "INSERT INTO t VALUES ({}, 'a', 1) ON CONFLICT (name) DO UPDATE SET n = t.n + 1 RETURNING n"


async def create_table(world: World) -> list[Process]:
    """Return the nodes, beginning with that of the primary."""
    first = world.living[0]
    await first.sql("CREATE TABLE t (id int PRIMARY KEY, name text UNIQUE, n int) WITH (number_of_replicas = 1)")
    await wait_all_started(world)
    primary = find_table(first, "t").routing[0].primary
    assert primary is not None
    return sorted(world.living, key=lambda node: node.cluster.node_id != primary.node_id)


async def read(node: Process) -> list[tuple[object, ...]]:
    await node.sql("REFRESH TABLE t")
    return await fetch(node, "SELECT name, n FROM t ORDER BY 1")


def test_competing_upserts_insert_once_and_lose_no_update() -> None:
    async def script(world: World) -> None:
        nodes, seen = await create_table(world), []

        async def count(client: int) -> None:
            for _ in range(5):
                seen.extend(await fetch(nodes[client % 3], UPSERT.format(client)))

        async with trio.open_nursery() as nursery:
            for client in range(9):
                nursery.start_soon(count, client)
        assert sorted(seen) == [(n,) for n in range(1, 46)]
        assert await read(nodes[0]) == [("a", 45)]

    run_scenario(script)


@pytest.mark.parametrize("statement", ["UPDATE t SET name = 'x'", "INSERT INTO t SELECT -id, 'x', n FROM t"])
def test_a_few_rows_are_checked_together_although_they_arrive_one_by_one(statement: str) -> None:
    async def script(world: World) -> None:
        node, receive, rest = world.living[0], Result.receive, []

        async def receive_one_row(result: Result) -> Any:
            batch = rest.pop() if rest else await receive(result)
            if batch is not None and batch.num_rows > 1:
                rest.append(batch.slice(1))
            return batch if batch is None else batch.slice(0, 1)

        await create_table(world)
        await node.sql("INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3)")
        before = await read(node)
        with mock.patch.object(Result, "receive", receive_one_row), pytest.raises(DuplicateKey):
            await node.sql(statement)
        assert await read(node) == before

    run_scenario(script)


def test_an_upsert_leaves_a_row_alone_that_has_just_given_up_the_value() -> None:
    async def script(world: World) -> None:
        primary, other, _ = await create_table(world)
        await primary.sql(UPSERT.format(1))

        update = Updater.update

        async def rename_first(*arguments: Any, **options: Any) -> Any:
            await primary.sql("UPDATE t SET name = 'b' WHERE id = 1")
            return await update(*arguments, **options)

        with mock.patch.object(Updater, "update", rename_first):
            await other.sql(UPSERT.format(2))
        assert await read(other) == [("a", 1), ("b", 1)]

    run_scenario(script)


def test_a_promoted_replica_knows_the_taken_and_the_freed_values() -> None:
    async def script(world: World) -> None:
        primary, *others = await create_table(world)
        await others[0].sql("INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3)")
        await others[0].sql("DELETE FROM t WHERE id = 2")
        world.crash(primary.name, is_power_cut=True)
        await wait_members(world, 2)
        for node in others:
            for statement in (
                "INSERT INTO t VALUES (4, 'a', 4) ON CONFLICT (id) DO NOTHING",
                "INSERT INTO t VALUES (4, 'a', 4) ON CONFLICT (id) DO UPDATE SET n = 0",
                "INSERT INTO t VALUES (4, 'd', 4), (5, 'a', 5)",
                "UPDATE t SET name = 'a' WHERE id = 3",
            ):
                with pytest.raises(DuplicateKey, match="t_name_key"):
                    await node.sql(statement)
        await others[0].sql("INSERT INTO t VALUES (4, 'b', 4)")
        assert await read(others[0]) == [("a", 1), ("b", 4), ("c", 3)]

    run_scenario(script)


def test_no_answer_rests_on_a_value_that_only_the_lost_primary_had() -> None:
    async def script(world: World) -> None:
        primary, other, _ = await create_table(world)

        async def write(statement: str) -> None:
            with pytest.raises((CrateError, ConnectionLost)) as raised:
                await primary.sql(statement)
            assert not isinstance(raised.value, DuplicateKey)

        isolate(world, primary.name)
        async with trio.open_nursery() as nursery:
            for number, clause in enumerate(("", "", "ON CONFLICT DO NOTHING", "ON CONFLICT (name) DO NOTHING")):
                nursery.start_soon(write, f"INSERT INTO t VALUES ({number}, 'a', 0) {clause}")
                await trio.sleep(0.05)
            world.crash(primary.name, is_power_cut=True)
        await wait_members(world, 2)
        assert await other.sql("INSERT INTO t VALUES (9, 'a', 9)") == 1

    run_scenario(script)


@pytest.mark.parametrize("setting", ["unenforced = error", "unenforced = notice"])
@pytest.mark.parametrize(
    ("addition", "removal"),
    [
        ("ALTER TABLE t ADD CONSTRAINT c UNIQUE (v)", "ALTER TABLE t DROP CONSTRAINT c"),
        ("CREATE UNIQUE INDEX c ON t (v)", "DROP INDEX c"),
        ("ALTER TABLE t ADD CONSTRAINT c CHECK (v > 0)", "ALTER TABLE t DROP CONSTRAINT c"),
        ("ALTER TABLE t ALTER COLUMN v SET NOT NULL", "ALTER TABLE t ALTER COLUMN v DROP NOT NULL"),
    ],
)
def test_a_constraint_that_is_dropped_while_it_is_added_stays_away(addition: str, removal: str, setting: str) -> None:
    async def script(node: Process) -> None:
        async def drop_once(*arguments, **options) -> None:
            if removals:
                await node.sql(removals.pop())
            await wait_for_earlier_writes(*arguments, **options)

        removals = [removal]
        await node.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
        await node.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        with mock.patch("cratepy.execution.plan_executor.wait_for_earlier_writes", drop_once), pytest.raises(JobKilled):
            await run(node, f"SET {setting}", addition)
        await wait_until(lambda: find_table(node, "t").definition.running_resize is None)
        table = find_table(node, "t").definition
        assert (table.shards, table.sorted_indexes, table.checks, table.columns[1].is_nullable) == (4, (), (), True)

    run_script(script)
