"""Writes reach primaries on other nodes, wait out stale routing, and are never executed twice."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest
import trio
import trio.testing

from cratepy.errors import (
    CrateError,
    DiskFull,
    OperationOnInaccessibleRelation,
    OutcomeUnknown,
    ShardUnavailable,
    TooManyRequests,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import ConflictAction, DeletePlan, QueryPlan, RefreshPlan, UpdatePlan
from cratepy.model.plan.relations import Item, OutputColumn, RowCount
from cratepy.shards.primary.write_requests import WRITE
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.operations import WriteBatch
from cratepy.storage.translog.log_batches import LogBatchDecoder
from cratepy.types.data_types import BIGINT, INTEGER, TEXT
from tests.execution.writes.changing import by_key, update
from tests.execution.writes.fakes import (
    NAME,
    Cluster,
    call,
    context,
    error_of,
    literal,
    open_cluster,
    parameters_plan,
    table,
    values_plan,
)
from tests.named_limits import limits


def rows_by_key(*keys: int) -> QueryPlan:
    columns = (OutputColumn(1, "id", INTEGER), OutputColumn(2, "a", TEXT), OutputColumn(3, "n", BIGINT))
    return by_key(*keys, columns=columns, sources=("c1", "c2", "c3"))


def rows_of(cluster: Cluster) -> RowCount:
    return RowCount(table_uuid=cluster.uuid, table=NAME, columns=(OutputColumn(1, "count(*)", BIGINT),))


def increment(key: int) -> UpdatePlan:
    value = call("op_+", BIGINT, Column(3, "n", BIGINT), literal(1, BIGINT))
    return UpdatePlan(table_uuid="table-1", table=NAME, find=by_key(key), assignments=(Item(1, "n", value),))


async def fill(cluster: Cluster, count: int) -> None:
    plan = values_plan([(i, f"v{i}", i) for i in range(count)], cluster.definition)
    assert (await cluster.first.writes.insert(plan, context())).rowcount == count


def test_rows_go_to_the_nodes_of_their_shards_and_are_read_back(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=3, owners=("n1", "n2", "n3")) as cluster:
            await fill(cluster, 60)
            assert sorted(node for node, _, _ in cluster.first.transport.requests) == ["n2", "n3"]
            for node in cluster.nodes:
                rows = await node.key_reads.read(rows_by_key(*range(60)), context())
                assert rows == [(i, f"v{i}", i) for i in range(60)]
            assert (await cluster.nodes[1].counts.count(rows_of(cluster))) == 60
            refreshed = await cluster.first.writes.refresh(RefreshPlan(tables=(cluster.uuid,)))
            assert refreshed.rowcount == 1
            assert (await cluster.nodes[1].counts.count(rows_of(cluster))) == 60

    trio.run(main)


def test_updates_and_deletes_work_on_rows_of_other_nodes(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 5)
            assert (await cluster.first.writes.update(increment(3), context())).rowcount == 1
            delete = DeletePlan(table_uuid=cluster.uuid, table=NAME, find=by_key(4))
            assert (await cluster.first.writes.delete(delete, context())).rowcount == 1
            assert (await cluster.first.writes.delete(delete, context())).rowcount == 0
            assert cluster.rows() == [(0, "v0", 0), (1, "v1", 1), (2, "v2", 2), (3, "v3", 4)]

    trio.run(main)


def test_a_write_whose_reply_was_lost_is_retried_but_not_executed_again(tmp_path: Path) -> None:
    """Without request ids, the retry would find its own row and report a duplicate."""

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            for key, fault in enumerate(["no_reply", "late", "lost"]):
                cluster.first.transport.faults = [fault]
                plan = parameters_plan(cluster.definition, ["id", "a", "n"])
                assert (await cluster.first.writes.insert(plan, context(key, "x", 0))).rowcount == 1
            writes = [request for _, action, request in cluster.first.transport.requests if action == WRITE]
            assert len(writes) == 6
            assert len({request.op_id for request in writes}) == 3
            assert cluster.rows() == [(0, "x", 0), (1, "x", 0), (2, "x", 0)]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_a_retried_duplicate_gets_the_original_reply_from_memory(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 1)
            cluster.first.transport.faults = ["no_reply"]
            plan = values_plan([(0, "y", 1), (7, "z", 1)], cluster.definition, conflict=ConflictAction())
            assert (await cluster.first.writes.insert(plan, context())).rowcount == 1
            assert cluster.rows() == [(0, "v0", 0), (7, "z", 1)]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_a_write_is_retried_with_the_same_request_id_after_its_node_restarts(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            node = cluster.shared.state.nodes["n2"]
            restarted = msgspec.structs.replace(node, ephemeral_id="n2-2")

            class Restarting(list[str]):
                def pop(self, index: Any = -1) -> str:
                    nodes = {**cluster.shared.state.nodes, "n2": restarted}
                    cluster.shared.publish(msgspec.structs.replace(cluster.shared.state, nodes=nodes))
                    return super().pop(index)

            cluster.first.transport.faults = Restarting(["no_reply"])
            result = await cluster.first.writes.insert(values_plan([(1, "x", 1)], cluster.definition), context())
            assert result.rowcount == 1
            requests = [request for _, action, request in cluster.first.transport.requests if action == WRITE]
            assert len({request.op_id for request in requests}) == 1
            assert [request.sent_ms_ago > 0 for request in requests] == [False, True]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("refusal", [DiskFull, OperationOnInaccessibleRelation, TooManyRequests])
def test_the_outcome_is_unknown_if_the_retry_of_an_applied_write_is_refused(
    tmp_path: Path, count: int, refusal: type[CrateError]
) -> None:
    """A promoted replica has the rows, but checks its blocks and its capacity before it looks for the request id."""

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), nodes=2, owners=("n2",)) as cluster:
            transport = cluster.first.transport
            transport.faults, send = ["no_reply"], transport.request

            async def refuse_retries(node_id: str, action: str, request: Any, **options: Any) -> Any:
                if action == WRITE and request.sent_ms_ago:
                    raise refusal("not now")
                return await send(node_id, action, request, **options)

            transport.request = refuse_retries
            plan = values_plan([(key, "x", 1) for key in range(count)], cluster.definition)
            error = await error_of(cluster.first.writes.insert(plan, context()))
            assert (type(error), "not now" in error.message, len(cluster.rows())) == (OutcomeUnknown, True, count)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def _with_primary_on(node_id: str, cluster: Cluster) -> ClusterState:
    """Return a cluster state in which another copy, on the given node, is the primary."""
    state = cluster.shared.state
    table = state.tables[cluster.uuid]
    routing = tuple(
        msgspec.structs.replace(
            shard,
            primary_term=2,
            copies=tuple(
                msgspec.structs.replace(copy, node_id=node_id, allocation_id="second") for copy in shard.copies
            ),
        )
        for shard in table.routing
    )
    return msgspec.structs.replace(state, tables={cluster.uuid: msgspec.structs.replace(table, routing=routing)})


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("was_replicated", [False, True])
def test_a_write_to_a_local_primary_is_applied_once_if_a_replica_is_promoted(
    tmp_path: Path, count: int, was_replicated: bool
) -> None:
    """The request id is in the translog that the replicas have."""

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), nodes=2) as cluster:
            (copy,) = cluster.first.store.shards()
            second = cluster.nodes[1].store.open_shard(cluster.definition, 0, "second", primary_term=2, create=True)
            confirmation = GlobalCheckpoint(on_wanted=lambda: None)
            confirmation.start_tracking(-1)
            copy.replication.set_global_checkpoint(confirmation)

            async def take_over() -> None:
                await trio.testing.wait_all_tasks_blocked(0.01)
                if was_replicated:
                    frame = await trio.to_thread.run_sync(copy.replication.log_reader(after=-1).read, 1 << 20)
                    for operation in LogBatchDecoder().parse(frame):
                        ids, rows = operation.decode()
                        name = operation.header.operation
                        assert name
                        batch = WriteBatch(kind="insert", ids=ids, rows=rows, primary_term=2, operation=name)
                        second.write(batch)
                cluster.shared.publish(_with_primary_on("n2", cluster))
                copy.replication.demote()
                confirmation.end(OutcomeUnknown("another copy leads"))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(take_over)
                plan = values_plan([(key, "x", 0) for key in range(count)], cluster.definition)
                assert (await cluster.first.writes.insert(plan, context())).rowcount == count
            second.refresh()
            assert sum(batch.num_rows for batch in second.scan(("c1",))) == count

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


@pytest.mark.parametrize("owner", ["n1", "n2"])
def test_a_refresh_continues_on_the_new_primary_when_the_shard_moves(tmp_path: Path, owner: str) -> None:
    """The refresh was waiting for the copy about to be promoted, and must not fail when that happens."""

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), nodes=2, owners=(owner,)) as cluster:
            await fill(cluster, 3)
            first, second = sorted(cluster.nodes, key=lambda node: node.node_id != owner)
            (copy,) = first.store.shards()
            confirmation = GlobalCheckpoint(on_wanted=lambda: None)
            confirmation.start_tracking(-1)
            copy.replication.set_global_checkpoint(confirmation)
            moved = second.store.open_shard(cluster.definition, 0, "second", primary_term=2, create=True)
            row = pa.record_batch({"c1": pa.array([1], pa.int32()), "c2": ["x"], "c3": [1]})
            moved.write(WriteBatch(kind="insert", ids=("1",), rows=row, primary_term=2))

            async def move() -> None:
                await trio.sleep(0.05)
                cluster.shared.publish(_with_primary_on(second.node_id, cluster))
                copy.replication.demote()
                confirmation.end(OutcomeUnknown("another copy leads"))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(move)
                refreshed = await cluster.first.writes.refresh(RefreshPlan(tables=(cluster.uuid,)))
            assert refreshed.rowcount == 1
            assert moved.row_count() == 1

    trio.run(main)


def _without_n2(cluster: Cluster) -> ClusterState:
    state = cluster.shared.state
    table = state.tables[cluster.uuid]
    routing = tuple(
        msgspec.structs.replace(
            shard,
            copies=tuple(
                msgspec.structs.replace(copy, state="unassigned", node_id=None, last_node_id="n2")
                for copy in shard.copies
            ),
        )
        for shard in table.routing
    )
    nodes = {node_id: node for node_id, node in state.nodes.items() if node_id != "n2"}
    return msgspec.structs.replace(
        state, nodes=nodes, tables={cluster.uuid: msgspec.structs.replace(table, routing=routing)}
    )


def _leave_after(cluster: Cluster, requests: int) -> None:
    """Make the other node execute this many more requests, die before its last reply, and leave the cluster."""
    cluster.first.transport.faults = [""] * (requests - 1) + ["dies"]
    cluster.first.transport.on_death = lambda: cluster.shared.publish(_without_n2(cluster))


def test_the_outcome_is_unknown_as_soon_as_the_node_that_got_the_write_is_gone(tmp_path: Path) -> None:
    """No other node can know the outcome, whether or not that node returns, so the write must not wait for a minute."""

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            _leave_after(cluster, 1)
            plan = values_plan([(1, "x", 1)], cluster.definition)
            started = trio.current_time()
            assert isinstance(await error_of(cluster.first.writes.insert(plan, context())), OutcomeUnknown)
            assert trio.current_time() - started < 2, "of simulated time"

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


@pytest.mark.parametrize("expects_version", [False, True])
def test_an_update_with_an_unknown_outcome_is_not_reported_as_a_failed_read(
    tmp_path: Path, expects_version: bool
) -> None:
    """Before reporting rows that it did not write, an update reads them again, and that read also fails here."""

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 3)
            _leave_after(cluster, 3)  # the row is found, read and written
            plan = update(by_key(1), ("a", literal("new", TEXT)), expects_version=expects_version)
            general = msgspec.structs.replace(context(), settings={"closed_access_paths": "key_changes"})
            assert isinstance(await error_of(cluster.first.writes.update(plan, general)), OutcomeUnknown)
            assert [action for _, action, _ in cluster.first.transport.requests][-1] == WRITE
            assert (1, "new", 1) in cluster.rows()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_reads_of_a_lost_shard_fail_immediately_and_name_it(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 3)
            cluster.shared.publish(_without_n2(cluster))
            started = trio.current_time()
            for read in (
                cluster.first.key_reads.read(rows_by_key(1), context()),
                cluster.first.counts.count(rows_of(cluster)),
            ):
                error = await error_of(read)
                assert isinstance(error, ShardUnavailable)
                assert "doc.t]" in error.message
            assert trio.current_time() == started, "of simulated time"

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_reads_wait_for_a_shard_that_is_being_opened(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(limits, "ROUTING_RETRIES_MAX", 3)

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 3)
            await cluster.first.writes.refresh(RefreshPlan(tables=(cluster.uuid,)))
            started = cluster.shared.state
            table = started.tables[cluster.uuid]
            routing = tuple(
                msgspec.structs.replace(
                    shard, copies=tuple(msgspec.structs.replace(copy, state="initializing") for copy in shard.copies)
                )
                for shard in table.routing
            )
            opening = msgspec.structs.replace(
                started, tables={cluster.uuid: msgspec.structs.replace(table, routing=routing)}
            )
            cluster.shared.publish(opening)
            (warning,) = (await cluster.first.writes.refresh(RefreshPlan(tables=(cluster.uuid,)))).warnings
            assert warning == f"skipped {len(routing)} unavailable shards, such as [{table.definition.name}][0]"

            async def start_later() -> None:
                for _ in range(3 * limits.ROUTING_RETRIES_MAX):  # changes to other tables must not use up the retries
                    await trio.sleep(0.1)
                    cluster.shared.publish(cluster.shared.state)
                cluster.shared.publish(started)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(start_later)
                assert (await cluster.first.key_reads.read(rows_by_key(1), context())) == [(1, "v1", 1)]
            cluster.shared.publish(opening)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(start_later)
                assert (await cluster.first.counts.count(rows_of(cluster))) == 3

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


@pytest.mark.parametrize("transit_s", [0, 40])
def test_a_retry_of_a_forgotten_request_is_not_executed_again(tmp_path: Path, monkeypatch: Any, transit_s: int) -> None:
    monkeypatch.setattr(limits, "WRITE_OPERATIONS_REMEMBERED", 1)

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            second = cluster.nodes[1]
            request_type, handler = second.transport.handlers[WRITE]
            plan = values_plan([(1, "x", 1)], cluster.definition)
            await cluster.first.writes.insert(plan, context())
            old = cluster.first.transport.requests[-1][2]
            for number in range(2, 9):
                await cluster.first.writes.insert(values_plan([(number, "x", 1)], cluster.definition), context())
            second.clock.advance(1 + transit_s)
            monkeypatch.setattr(second.transport.progress, "measure_backlog", lambda: transit_s)
            repeat = msgspec.structs.replace(old, sent_ms_ago=5_000)
            assert (await handler("n1", repeat)).status == "unknown"
            assert request_type is type(old)

    trio.run(main)


def test_writes_wait_for_a_primary_that_moves(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            started = cluster.shared.state
            table = started.tables[cluster.uuid]
            waiting = tuple(
                msgspec.structs.replace(
                    routing, copies=tuple(msgspec.structs.replace(c, state="initializing") for c in routing.copies)
                )
                for routing in table.routing
            )
            cluster.shared.publish(
                msgspec.structs.replace(started, tables={cluster.uuid: msgspec.structs.replace(table, routing=waiting)})
            )

            async def start_later() -> None:
                await trio.sleep(5)
                cluster.shared.publish(msgspec.structs.replace(cluster.shared.state, tables=started.tables))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(start_later)
                await fill(cluster, 3)
            assert len(cluster.rows()) == 3

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_a_missing_primary_is_reported(tmp_path: Path, monkeypatch: Any) -> None:
    assert limits.WRITE_MISSING_PRIMARY_S < 5, "as long as a client has patience"
    monkeypatch.setattr(limits, "WRITE_MISSING_PRIMARY_S", 0.0)
    monkeypatch.setattr(limits, "ROUTING_RETRIES_MAX", 1)

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            table = cluster.shared.state.tables[cluster.uuid]
            gone = tuple(msgspec.structs.replace(routing, copies=()) for routing in table.routing)
            cluster.shared.publish(
                msgspec.structs.replace(
                    cluster.shared.state, tables={cluster.uuid: msgspec.structs.replace(table, routing=gone)}
                )
            )
            error = await error_of(
                cluster.first.writes.insert(values_plan([(1, "x", 1)], cluster.definition), context())
            )
            assert isinstance(error, ShardUnavailable)
            assert re.search(
                r"\[doc\.t\]\[\d\] primary shard is not active, waited 0s for it: its node is gone", error.message
            )
            assert isinstance(await error_of(cluster.first.key_reads.read(rows_by_key(1), context())), ShardUnavailable)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.5))


def test_increments_from_two_nodes_are_all_counted(tmp_path: Path) -> None:
    """The optimistic loop must not overwrite any update from the other node."""

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n2",)) as cluster:
            await fill(cluster, 1)

            async def add(node: Any) -> None:
                for _ in range(10):
                    assert (await node.writes.update(increment(0), context())).rowcount == 1

            async with trio.open_nursery() as nursery:
                for node in cluster.nodes:
                    nursery.start_soon(add, node)
                    nursery.start_soon(add, node)
            assert cluster.rows() == [(0, "v0", 40)]

    trio.run(main)


def test_a_failed_shard_fails_its_rows(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            for shard in cluster.first.store.shards():
                shard.fail("disk gone")
            error = await error_of(
                cluster.first.writes.insert(values_plan([(1, "x", 1)], cluster.definition), context())
            )
            assert error.code == 5002
            assert "disk gone" in error.message

    trio.run(main)
