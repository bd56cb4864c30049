"""Tests that a node gets one message for all its shards, and that each shard keeps its own request id and outcome."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
import trio.testing

from cratepy.errors import DiskFull, InternalError, TooManyRequests
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import ConflictAction
from cratepy.model.plan.relations import Item
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.write_requests import WRITE, WRITE_BATCHES
from cratepy.storage.shard import Shard
from cratepy.types.data_types import TEXT
from tests.execution.writes.fakes import Cluster, context, error_of, open_cluster, table, values_plan
from tests.named_limits import limits

#: Rows that are written on the event loop, on a thread, and with their ids in an array.
_COUNTS = [30, 60, 900]


@pytest.fixture(autouse=True)
def _inline_fewer_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WRITE_REMOTE_INLINE_ROWS", 40)


def _run(path: Path, check: Callable[[Cluster], Awaitable[None]]) -> None:
    """Run a check on two nodes, of which the second has all four shards."""

    async def main() -> None:
        async with open_cluster(path, table(shards=4), nodes=2, owners=("n2",)) as cluster:
            await check(cluster)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.1))


def _rows(count: int) -> list[tuple[int, str, int]]:
    return [(key, f"v{key}", key) for key in range(count)]


async def _insert(cluster: Cluster, count: int, **options: Any) -> int | None:
    plan = values_plan(_rows(count), cluster.definition, **options)
    return (await cluster.first.writes.insert(plan, context())).rowcount


def _actions(cluster: Cluster) -> list[str]:
    return [action for _, action, _ in cluster.first.transport.requests]


@pytest.mark.parametrize("count", [6, *_COUNTS])
def test_a_node_gets_one_message_and_each_row_its_own_outcome(tmp_path: Path, count: int) -> None:
    async def check(cluster: Cluster) -> None:
        first = count // 3
        assert await _insert(cluster, first) == first
        assert await _insert(cluster, count, conflict=ConflictAction()) == count - first
        assert (_actions(cluster), sorted(cluster.rows())) == ([WRITE_BATCHES] * 2, _rows(count))

    _run(tmp_path, check)


@pytest.mark.parametrize("count", _COUNTS[:2])
@pytest.mark.parametrize("fault", ["no_reply", "late", "lost"])
def test_each_shard_of_an_unanswered_message_is_retried_with_its_id(tmp_path: Path, count: int, fault: str) -> None:
    async def check(cluster: Cluster) -> None:
        cluster.first.transport.faults = [fault]
        assert await _insert(cluster, count) == count
        first, *retries = (request for _, _, request in cluster.first.transport.requests)
        assert {(one.shard, one.op_id) for one in retries} == {(one.shard, one.op_id) for one in first.writes}
        assert {one.sent_ms_ago > 0 for one in retries} == {fault != "lost"}
        assert sorted(cluster.rows()) == _rows(count)

    _run(tmp_path, check)


def test_a_message_that_its_retries_have_overtaken_writes_nothing(tmp_path: Path) -> None:
    async def check(cluster: Cluster) -> None:
        cluster.first.transport.faults = ["lost"]
        await _insert(cluster, 60)
        _, handler = cluster.nodes[1].transport.handlers[WRITE_BATCHES]
        written = await handler("n1", cluster.first.transport.requests[0][2]).wait()
        assert [(reply.status, reply.failures) for reply in written.replies] == [("done", [])] * 4
        assert sorted(cluster.rows()) == _rows(60)

    _run(tmp_path, check)


@pytest.mark.parametrize("count", _COUNTS[:2])
def test_only_the_shard_with_stale_routing_is_sent_again(tmp_path: Path, count: int) -> None:
    async def check(cluster: Cluster) -> None:
        handlers = cluster.nodes[1].transport.handlers
        request_type, handler = handlers[WRITE_BATCHES]

        def misaddress_first(source: str, request: Any) -> Any:
            request.writes[0] = msgspec.structs.replace(request.writes[0], allocation_id="gone")
            return handler(source, request)

        handlers[WRITE_BATCHES] = request_type, misaddress_first
        assert await _insert(cluster, count) == count
        first, retry = (request for _, _, request in cluster.first.transport.requests)
        assert (retry.op_id, retry.sent_ms_ago, sorted(cluster.rows())) == (first.writes[0].op_id, 0, _rows(count))

    _run(tmp_path, check)


def test_the_error_of_one_shard_fails_only_its_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = Shard.write

    def refuse_first(self: Shard, *arguments: Any, **options: Any) -> Any:
        if self.shard == 0:
            raise DiskFull("no space")
        return write(self, *arguments, **options)

    async def check(cluster: Cluster) -> None:
        monkeypatch.setattr(Shard, "write", refuse_first)
        assert isinstance(await error_of(_insert(cluster, 60)), DiskFull)
        ((_, _, request),) = cluster.first.transport.requests
        expected = sorted(int(key) for one in request.writes if one.shard != 0 for key in one.ids)
        assert [row[0] for row in sorted(cluster.rows())] == expected

    _run(tmp_path, check)


def test_a_full_write_buffer_refuses_rows_that_would_be_written_inline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check(cluster: Cluster) -> None:
        monkeypatch.setattr(type(cluster.nodes[1].store), "buffered_bytes_max", -1)
        assert (type(await error_of(_insert(cluster, 30))), cluster.rows()) == (TooManyRequests, [])

    monkeypatch.setattr(limits, "WRITE_BUFFER_WAIT_S", 0.01)
    _run(tmp_path, check)


def test_an_error_for_the_whole_message_does_not_hide_written_rows(tmp_path: Path) -> None:
    async def check(cluster: Cluster) -> None:
        handlers = cluster.nodes[1].transport.handlers
        request_type, handler = handlers[WRITE_BATCHES]

        async def write_and_fail(source: str, request: Any) -> None:
            await handler(source, request)
            raise InternalError("a bug")

        handlers[WRITE_BATCHES] = request_type, write_and_fail
        assert (await _insert(cluster, 60), sorted(cluster.rows())) == (60, _rows(60))

    _run(tmp_path, check)


def test_a_node_of_an_earlier_version_gets_a_message_for_each_shard(tmp_path: Path) -> None:
    async def check(cluster: Cluster) -> None:
        cluster.first.transport.message_version = lambda _: Capability.NODE_WRITES - 1
        assert (await _insert(cluster, 60), _actions(cluster), sorted(cluster.rows())) == (60, [WRITE] * 4, _rows(60))

    _run(tmp_path, check)


@pytest.mark.parametrize(("limit", "value"), [("WRITE_BATCH_ROWS", 25), ("WRITE_MESSAGE_BYTES", 1)])
def test_a_message_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    async def check(cluster: Cluster) -> None:
        assert (await _insert(cluster, 60), sorted(cluster.rows())) == (60, _rows(60))
        sent = [request for _, action, request in cluster.first.transport.requests if action == WRITE_BATCHES]
        assert 0 < max(sum(len(one.ids) for one in request.writes) for request in sent) <= 25

    monkeypatch.setattr(limits, limit, value)
    _run(tmp_path, check)


@pytest.mark.parametrize(("is_upsert", "kept"), [(False, "first"), (True, "last")])
def test_a_few_rows_with_one_key_are_applied_in_their_order(tmp_path: Path, is_upsert: bool, kept: str) -> None:
    async def check(cluster: Cluster) -> None:
        handlers = cluster.nodes[1].transport.handlers
        request_type, handler = handlers[WRITE]

        async def delay_first_row(source: str, request: Any) -> Any:
            await trio.sleep(1 if b"first" in request.rows else 0)
            return await handler(source, request).wait()

        handlers[WRITE] = request_type, delay_first_row
        conflict = ConflictAction(assignments=(Item(2, "a", Column(-2, "a", TEXT)),) if is_upsert else ())
        plan = values_plan([(1, "first", 0), (1, "last", 0)], cluster.definition, conflict=conflict)
        await cluster.first.writes.insert(plan, context())
        assert cluster.rows() == [(1, kept, 0)]

    _run(tmp_path, check)
