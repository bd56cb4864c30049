"""Tests how a node reacts when the cluster state assigns, changes or removes its shards."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import trio
import trio.testing

from cratepy.errors import NoMaster, ShardFailed
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.shards.lifecycle.early_copies import Assignment
from cratepy.shards.lifecycle.lifecycle import ShardLifecycle, find_assigned_primaries
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.replication.history_guard import HistoryGuard
from tests.execution.fakes import TABLE_UUID, FakeCluster, FakeShard, statement, table_definition, wait_until
from tests.fake_clock import FakeClock
from tests.named_limits import limits

replace = msgspec.structs.replace


@dataclass
class RecordingStore:
    """A shard store that records its calls, and fails to open the shards in ``failing``."""

    opened: list[tuple[int, str, int, bool]] = field(default_factory=list)
    definitions: list[int] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    closed: list[str] = field(default_factory=list)
    on_disk: list[str] = field(default_factory=list)
    failing: set[int] = field(default_factory=set)
    #: Opening these shards blocks until ``gate`` is set.
    gated: set[int] = field(default_factory=set)
    gate: threading.Event = field(default_factory=threading.Event)

    def open_shard(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        primary_term: int,
        create: bool,
        is_wanted: Callable[[], bool],
    ) -> FakeShard:
        assert is_wanted()
        if shard in self.gated:
            assert self.gate.wait(30)
        if shard in self.failing:
            raise ShardFailed("checksum of segment 3 does not match")
        self.opened.append((shard, allocation_id, primary_term, create))
        return FakeShard(definition.uuid, shard, [])

    def shard(self, table_uuid: str, shard: int) -> SimpleNamespace:
        was_created = any(create for number, _, _, create in self.opened if number == shard)
        return SimpleNamespace(was_created=was_created, definition=table_definition())

    def update_definition(self, definition: TableDefinition) -> None:
        self.definitions.append(definition.version)

    def remove_table(self, table_uuid: str) -> None:
        self.removed.append(table_uuid)

    def close_table(self, table_uuid: str) -> None:
        self.closed.append(table_uuid)

    def table_uuids_on_disk(self) -> list[str]:
        return [uuid for uuid in self.on_disk if uuid not in self.removed]

    def table_path(self, table_uuid: str) -> Path:
        return Path(table_uuid)


@dataclass
class Bench:
    cluster: FakeCluster
    store: RecordingStore
    registry: QueryRegistry
    keeper: ShardLifecycle


async def fetch(_definition: TableDefinition, assignment: Assignment) -> None:
    raise AssertionError(f"{assignment} does not begin with rows of a snapshot")


def run(test: Callable[[Bench], Awaitable[None]]) -> None:
    async def main() -> None:
        cluster, store, registry = FakeCluster("n1"), RecordingStore(), QueryRegistry()
        keeper = ShardLifecycle(
            cluster=cluster,
            store=store,
            workers=Workers(),
            readers=registry,
            clock=FakeClock(),
            fetch=fetch,
            guard=HistoryGuard(cluster=cluster, store=store, workers=Workers()),
        )
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keeper.run)
                await test(Bench(cluster, store, registry, keeper))
                nursery.cancel_scope.cancel()

    trio.run(main)


def routing(shard: int, *, node: str = "n1", state: str = "initializing", in_sync: bool = False) -> ShardRouting:
    copy = ShardCopy(allocation_id=f"a{shard}", node_id=node, is_primary=True, state=state)
    return ShardRouting(shard=shard, primary_term=2, in_sync=(f"a{shard}",) if in_sync else (), copies=(copy,))


def state_of(*routings: ShardRouting, version: int = 1) -> ClusterState:
    table = TableState(table_definition(shards=len(routings), version=version), routings)
    return ClusterState(version=version, tables={TABLE_UUID: table})


def started(bench: Bench) -> list[int]:
    reports = [c for c in bench.cluster.submitted if isinstance(c, commands.ShardsStarted)]
    return sorted(copy.shard for report in reports for copy in report.copies)


def test_only_initializing_copies_of_this_node_are_opened() -> None:
    state = state_of(routing(0), routing(1, node="n2"), routing(2, state="started"))
    assert [a.shard for a in find_assigned_primaries(state.tables[TABLE_UUID], "n1")] == [0]


def test_a_new_copy_is_created_and_one_in_sync_must_be_on_disk() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(routing(0), routing(1, in_sync=True)))
        await wait_until(lambda: started(bench) == [0, 1])
        assert sorted(bench.store.opened) == [(0, "a0", 2, True), (1, "a1", 2, False)]

    run(test)


def test_a_copy_is_opened_once_however_many_states_come() -> None:
    async def test(bench: Bench) -> None:
        for version in range(1, 6):
            bench.cluster.apply(state_of(routing(0), version=version))
        bench.cluster.on_submit = lambda command: bench.cluster.apply(state_of(routing(0, state="started"), version=9))
        await wait_until(lambda: started(bench) == [0])
        bench.cluster.apply(state_of(routing(0, state="started"), version=10))
        await trio.testing.wait_all_tasks_blocked()
        assert len(bench.store.opened) == 1

    run(test)


def test_copies_opened_together_are_reported_together() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(*[routing(shard) for shard in range(20)]))
        await wait_until(lambda: len(started(bench)) == 20)
        assert len(bench.cluster.submitted) == 1

    import pytest

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SHARD_REPORT_GATHER_S", 5.0)
        run(test)


def test_a_slow_copy_does_not_keep_the_others_from_being_reported() -> None:
    async def test(bench: Bench) -> None:
        bench.store.gate = threading.Event()
        bench.store.gated = {1}
        try:
            bench.cluster.apply(state_of(routing(0), routing(1)))
            await wait_until(lambda: started(bench) == [0])
        finally:
            bench.store.gate.set()
        await wait_until(lambda: started(bench) == [0, 1])

    run(test)


def test_a_copy_that_cannot_be_opened_is_reported_with_the_reason() -> None:
    async def test(bench: Bench) -> None:
        bench.store.failing.add(0)
        bench.cluster.apply(state_of(routing(0)))
        await wait_until(lambda: bool(bench.cluster.submitted))
        command = bench.cluster.submitted[0]
        assert isinstance(command, commands.ShardFailed)
        assert command.reason == "checksum of segment 3 does not match"

    run(test)


def test_without_a_master_the_report_is_repeated_and_the_shard_stays_open(monkeypatch: object) -> None:
    async def test(bench: Bench) -> None:
        refusals = iter([True, True, False])

        def submit(command: commands.Command) -> None:
            if next(refusals):
                raise NoMaster("no master")
            bench.cluster.apply(state_of(routing(0, state="started"), version=2))

        bench.cluster.on_submit = submit
        bench.cluster.apply(state_of(routing(0)))
        await wait_until(lambda: len(bench.cluster.submitted) == 3)
        assert len(bench.store.opened) == 1

    import pytest

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SHARD_RETRY_S", 0.001)
        run(test)


def test_a_changed_definition_reaches_the_store_before_the_state_is_visible() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(routing(0, state="started")))
        bench.keeper.on_state(bench.cluster.state, state_of(routing(0, state="started"), version=2))
        assert bench.store.definitions == [2]
        bench.keeper.on_state(bench.cluster.state, bench.cluster.state)
        assert bench.store.definitions == [2]

    run(test)


def test_a_dropped_table_is_removed_after_its_last_reader_ends() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(routing(0, state="started")))
        plan = RunPlan(phases=(), context=statement("n1"))
        reader = QueryContext(
            id="r", handler_id="n1", plan=plan, shards={(TABLE_UUID, 0): FakeShard(TABLE_UUID, 0, [])}
        )
        bench.registry.add(reader)
        bench.cluster.apply(ClusterState(version=2, dropped=(TABLE_UUID,)))
        await trio.testing.wait_all_tasks_blocked()
        assert bench.store.removed == []
        bench.registry.end(reader)
        await wait_until(lambda: bench.store.removed == [TABLE_UUID])

    run(test)


def test_a_table_that_is_gone_but_was_not_dropped_is_closed_and_kept() -> None:
    """A master with a different state history (peers.json, unsafe-bootstrap) may never have known the table."""

    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(routing(0, state="started")))
        bench.cluster.apply(ClusterState(version=2, dropped=("another",)))
        await wait_until(lambda: bench.store.closed == [TABLE_UUID])
        assert bench.store.removed == []

    run(test)


def test_a_returning_node_deletes_dropped_tables_and_keeps_unknown_ones(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def test(bench: Bench) -> None:
        bench.store.on_disk = ["dropped", "never heard of", TABLE_UUID]
        await trio.testing.wait_all_tasks_blocked()
        assert bench.store.removed == []  # nothing is known before the first state
        state = replace(state_of(routing(0, state="started")), dropped=("older", "dropped"))
        bench.cluster.apply(state)
        await wait_until(lambda: bench.store.removed == ["dropped"] and bench.store.closed == ["never heard of"])
        await wait_until(lambda: "files of table never heard of are kept" in caplog.text)
        bench.cluster.apply(replace(state, version=2))
        assert await bench.keeper.remove_dangling() == 0
        bench.store.on_disk.append("older")
        assert await bench.keeper.remove_dangling() == 1
        assert bench.store.removed == ["dropped", "older"]

    run(test)


def test_a_shard_that_fails_while_open_is_reported_once() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(state_of(routing(0, state="started", in_sync=True)))
        shard = FakeShard(TABLE_UUID, 0, [])
        shard.allocation_id = "a0"
        shard.failure = "fsync failed"  # type: ignore[attr-defined]
        bench.keeper.on_failed(shard)
        bench.keeper.on_failed(shard)
        await wait_until(lambda: bool(bench.cluster.submitted))
        await trio.testing.wait_all_tasks_blocked()
        assert [c.reason for c in bench.cluster.submitted if isinstance(c, commands.ShardFailed)] == ["fsync failed"]

    run(test)


def test_a_plan_survives_encoding_and_decoding() -> None:
    plan = RunPlan(phases=(), context=statement("n1", parameters=(1, "a", None, [1.5], {"k": 2})))
    assert messages.decode_plan(messages.encode_plan(plan)) == plan


def test_a_copy_of_a_new_table_is_opened_during_publication_and_reported_after_the_commit() -> None:
    async def test(bench: Bench) -> None:
        state = state_of(routing(0), routing(1), routing(2, node="n2"), version=5)
        bench.cluster.apply(ClusterState(version=4))
        bench.cluster.announce(state)
        await wait_until(lambda: len(bench.store.opened) == 2)
        await trio.testing.wait_all_tasks_blocked()
        assert not bench.cluster.submitted
        bench.cluster.on_submit = lambda command: bench.cluster.apply(
            state_of(routing(0, state="started"), routing(1, state="started"), routing(2, node="n2"), version=6)
        )
        bench.cluster.apply(state)
        await wait_until(lambda: started(bench) == [0, 1])
        await trio.testing.wait_all_tasks_blocked()
        assert len(bench.store.opened) == 2
        assert len(bench.cluster.submitted) == 1

    run(test)


def test_a_copy_that_is_still_being_opened_when_its_state_is_committed_is_opened_once() -> None:
    async def test(bench: Bench) -> None:
        state = state_of(routing(0), routing(1), version=5)
        bench.store.gated.add(1)
        bench.cluster.announce(state)
        bench.cluster.apply(state)
        bench.cluster.on_submit = lambda command: bench.cluster.apply(
            state_of(routing(0, state="started"), routing(1, state="started"), version=6)
        )
        await wait_until(lambda: [shard for shard, *_ in bench.store.opened] == [0])
        bench.store.gate.set()
        await wait_until(lambda: started(bench) == [0, 1])
        assert sorted(shard for shard, *_ in bench.store.opened) == [0, 1]

    run(test)


def test_a_table_committed_later_than_announced_keeps_the_copies_being_opened() -> None:
    async def test(bench: Bench) -> None:
        bench.store.gated.add(1)
        bench.cluster.apply(ClusterState(version=4))
        bench.cluster.announce(state_of(routing(0), routing(1), version=5))
        bench.store.on_disk = [TABLE_UUID]
        await wait_until(lambda: [shard for shard, *_ in bench.store.opened] == [0])
        bench.cluster.apply(ClusterState(version=5))
        assert not await bench.keeper.remove_dangling()
        bench.cluster.announce(state_of(routing(0), routing(1), version=6))
        bench.cluster.apply(state_of(routing(0), routing(1), version=6))
        await trio.testing.wait_all_tasks_blocked()
        assert [shard for shard, *_ in bench.store.opened] == [0]
        bench.store.gate.set()
        await wait_until(lambda: started(bench) == [0, 1])
        assert (bench.store.removed, bench.store.closed) == ([], [])

    run(test)


def test_a_table_that_was_never_committed_leaves_no_files() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.apply(ClusterState(version=4))
        bench.cluster.announce(state_of(routing(0), version=5))
        await wait_until(lambda: len(bench.store.opened) == 1)
        bench.cluster.apply(ClusterState(version=5))
        await wait_until(lambda: bench.store.removed == [TABLE_UUID])
        bench.cluster.announce(state_of(routing(0), version=6))
        bench.cluster.apply(state_of(routing(0), version=6))
        await wait_until(lambda: started(bench) == [0])

    run(test)


def test_a_copy_with_data_is_not_opened_before_its_state_is_committed() -> None:
    async def test(bench: Bench) -> None:
        bench.cluster.announce(state_of(routing(0, in_sync=True), version=5))
        await trio.testing.wait_all_tasks_blocked()
        assert not bench.store.opened

    run(test)
