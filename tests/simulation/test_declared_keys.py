"""Tests that no writer, failure or snapshot leaves an orphan under a foreign key that counts as validated."""

from __future__ import annotations

import contextlib
import itertools
from pathlib import Path
from unittest import mock

import pytest
import trio

from cratepy.errors import DependentObjects, ForeignKeyViolation, UnsupportedFeature
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import DropTable, RerouteShard
from cratepy.shards.mirroring.subscriber import Subscriber
from cratepy.shards.snapshots.cuts import LocalCuts
from cratepy.statements.session import nested_statements
from cratepy.statements.session.session import Session
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started, wait_until
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script, run_script
from tests.simulation.nodes.world import World
from tests.simulation.test_snapshots_during_ddl import RESTORE, during_snapshot, wait_for_snapshot
from tests.simulation.test_standbys import ForgetfulPublisher
from tests.simulation.test_unique_constraints import run

TABLES = (
    "CREATE TABLE parent (id int PRIMARY KEY) CLUSTERED INTO 3 SHARDS",
    "CREATE TABLE child (id int PRIMARY KEY, parent int) CLUSTERED INTO 3 SHARDS",
    "INSERT INTO parent VALUES (1), (2)",
    "INSERT INTO child VALUES (1, 1)",
)
KEY = "ALTER TABLE child ADD CONSTRAINT k FOREIGN KEY (parent) REFERENCES parent"
VALIDATE = "ALTER TABLE child VALIDATE CONSTRAINT k"
#: The statements that prepare a key, the one that validates it, and the key's state before that.
STARTS = {
    "new": ((), f"{KEY} ENFORCED", []),
    "recorded": ((f"{KEY} NOT ENFORCED",), VALIDATE, [(False, False)]),
    "not valid": ((f"{KEY} ENFORCED NOT VALID",), VALIDATE, [(True, False)]),
}
VALIDATED = [(True, True)]


def describe(node: Process | LocalNode, name: str = "child") -> list[tuple[bool, bool]]:
    return [(key.is_enforced, key.is_validated) for key in list_foreign_keys(find_table(node, name).definition)]


def has_caught_up(node: LocalNode, name: str) -> bool:
    return all(shard.mirrored and shard.mirrored.caught_up == 0 for shard in find_table(node, name).routing)


async def list_orphans(node: Process, prefix: str = "") -> list:
    await node.sql(f"REFRESH TABLE {prefix}child, {prefix}parent")
    return await fetch(node, f"SELECT id FROM {prefix}child WHERE parent NOT IN (SELECT id FROM {prefix}parent)")


async def run_in(session: Session, *statements: str) -> None:
    for statement in statements:
        await session.execute(await session.compile(statement))


@pytest.mark.parametrize(
    ("start", "ending"), [("new", "node dies"), ("recorded", "master dies"), ("not valid", "timeout")]
)
def test_an_interrupted_validation_leaves_the_key_as_it_was(start: str, ending: str) -> None:
    preparation, statement, before = STARTS[start]

    async def script(world: World) -> None:
        master = find_master(world)
        handler = master if ending == "master dies" else next(node for node in world.living if node is not master)
        await run(handler, *TABLES, *preparation)
        await wait_all_started(world)

        async def interrupt(*_arguments) -> None:
            if find_table(handler, "child").definition.unverified:
                assert describe(handler) == [(True, False)]
                if ending != "timeout":
                    world.crash(handler.name, is_power_cut=True)
                await trio.sleep_forever()

        with (
            mock.patch.object(nested_statements, "check_no_orphans", interrupt),
            contextlib.suppress(ConnectionLost),
            trio.move_on_after(5),
        ):
            await handler.sql(statement)
        await wait_until(lambda: not any(find_table(node, "child").definition.unverified for node in world.living))
        assert all(describe(node) == before for node in world.living)
        await world.living[0].sql(statement)
        assert describe(world.living[0]) == VALIDATED

    run_scenario(script)


@pytest.mark.parametrize("write", ["INSERT INTO child VALUES (2, 7)", "DELETE FROM parent WHERE id = 1"])
def test_a_validation_waits_for_a_transaction_that_has_written_without_the_key(write: str) -> None:
    async def script(first: Process, second: Process, _third: Process) -> None:
        await run(first, *TABLES, f"{KEY} NOT ENFORCED")
        writer = Session(second.statements.for_sessions, user="crate", aborts_transactions=True)
        await run_in(writer, "SET transactions = on", "BEGIN", write)

        async def commit() -> None:
            await wait_until(lambda: describe(second) == [(True, False)])
            await trio.sleep(1)
            await run_in(writer, "COMMIT")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(commit)
            with pytest.raises(ForeignKeyViolation):
                await first.sql(VALIDATE)
        assert describe(first) == [(False, False)]

    run_script(script, nodes=3)


@pytest.mark.parametrize("transactions", ["on", "off"])
def test_writers_go_on_during_a_validation_and_cause_no_false_orphan(transactions: str) -> None:
    async def write(node: Process, first: int, rounds: list[int], ended: trio.Event) -> None:
        for number in itertools.takewhile(lambda _: not ended.is_set(), itertools.count(first)):
            for statement in (
                f"INSERT INTO parent VALUES ({number})",
                f"INSERT INTO child VALUES ({number}, {number})",
                f"DELETE FROM child WHERE id = {number}",
                f"DELETE FROM parent WHERE id = {number}",
            ):
                await node.sql(statement)
            rounds.append(number)
            await trio.sleep(0.01)

    async def script(*nodes: Process) -> None:
        await run(nodes[0], *TABLES, f"{KEY} NOT ENFORCED")
        rounds, ended = [], trio.Event()
        async with trio.open_nursery() as nursery:
            for number, node in enumerate(nodes, 1):
                nursery.start_soon(write, node, 1000 * number, rounds, ended)
            for _ in range(2):
                await run(nodes[0], "ALTER TABLE child ALTER CONSTRAINT k NOT ENFORCED")
                await run(nodes[0], f"SET transactions = {transactions}", VALIDATE)
            ended.set()
        assert len(rounds) > len(nodes)
        assert describe(nodes[0]) == VALIDATED
        assert await list_orphans(nodes[0]) == []
        with pytest.raises(ForeignKeyViolation):
            await nodes[1].sql("INSERT INTO child VALUES (9, 9)")

    run_script(script, nodes=3)


def test_a_snapshot_has_the_parent_of_each_child_whenever_they_are_written() -> None:
    """A parent and its child are inserted during the cut, after the parent's flush and before the child's."""
    hold_files = LocalCuts._hold_files

    async def script(node: Process) -> None:
        await run(node, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')", *TABLES, f"{KEY} ENFORCED")
        child_uuid, has_written = find_table(node, "child").definition.uuid, trio.Event()

        async def write() -> None:
            await run(node, "INSERT INTO parent VALUES (5)", "INSERT INTO child VALUES (5, 5)")
            has_written.set()

        async def write_first(cuts: LocalCuts, request, copies, *, task_status) -> None:
            nursery.start_soon(write)
            await trio.sleep(0.5)
            for copy in copies:
                if copy.table_uuid == child_uuid:
                    copy.flush()
            await hold_files(cuts, request, copies, task_status=task_status)

        async with trio.open_nursery() as nursery:
            with mock.patch.object(LocalCuts, "_hold_files", write_first):
                await node.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        assert has_written.is_set()
        await node.sql(RESTORE)
        assert describe(node, "old_child") == VALIDATED
        assert await list_orphans(node, "old_") == []

    run_script(script)


def test_a_key_that_is_validated_during_a_snapshot_is_saved_as_it_was() -> None:
    async def script(node: Process) -> None:
        await run(node, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')", *TABLES, f"{KEY} NOT ENFORCED")
        await run(node, "CREATE TABLE slow (id int)", "INSERT INTO child VALUES (2, 7)")
        async with during_snapshot(node, held={"slow"}):
            await run(node, "DELETE FROM child WHERE id = 2", VALIDATE)
        await wait_for_snapshot(node)
        await node.sql(RESTORE)
        assert (describe(node), describe(node, "old_child")) == (VALIDATED, [(False, False)])

    run_script(script)


def test_the_master_refuses_a_drop_that_was_planned_before_the_key_and_doubts_keys_after_a_loss() -> None:
    async def script(node: Process) -> None:
        await run(node, *TABLES, f"{KEY} ENFORCED")
        with pytest.raises(DependentObjects):
            await node.cluster.submit(DropTable(name=RelationName("doc", "parent")))
        uuid = find_table(node, "parent").definition.uuid
        loss = RerouteShard(
            table_uuid=uuid, shard=0, action="allocate_empty_primary", node=node.name, accepts_data_loss=True
        )
        with mock.patch("cratepy.cluster.allocation.rerouting.reroute_shard", lambda state, _: state):
            await node.cluster.submit(loss)
        assert describe(node) == [(True, False)]

    run_script(script)


def test_a_subscriber_records_the_keys_until_they_are_validated(tmp_path: Path) -> None:
    async def script(publisher: LocalNode, standby: LocalNode) -> None:
        await run(publisher, *TABLES, f"{KEY} ENFORCED", "CREATE PUBLICATION p FOR ALL TABLES")
        client = ForgetfulPublisher(publisher)
        client.may_go_on.set()
        with mock.patch.object(Subscriber, "_new_client", mock.AsyncMock(return_value=client)):
            await standby.sql("CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1?user=crate' PUBLICATION p")
            await wait_until(lambda: has_caught_up(standby, "parent") and has_caught_up(standby, "child"))
            assert describe(standby) == [(False, False)]
            with pytest.raises(UnsupportedFeature, match="is subscribed"):
                await standby.sql("CREATE TABLE own (id int REFERENCES parent ENFORCED)")
            await standby.sql("DROP SUBSCRIPTION s")
        await standby.sql(VALIDATE)
        assert describe(standby) == VALIDATED

    run_local_script(script, tmp_path / "publisher", tmp_path / "standby")
