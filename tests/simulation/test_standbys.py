"""Tests a subscriber in this process whose publisher has forgotten changes."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from cratepy.errors import ShardUnavailable
from cratepy.execution.system.background_work import list_subscriptions
from cratepy.model.catalog.mirrors import HashRange
from cratepy.model.cluster.publications import PublishedTables
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.mirroring.change_requests import ChangeRequests, ReadChanges, ShardChanges
from cratepy.shards.mirroring.publisher import ListTables, _list_published_tables
from cratepy.shards.mirroring.subscriber import Subscriber
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

_TIMEOUT_S = 120


class ForgetfulPublisher:
    """A publisher's client that refuses the cursors of the first copy, and then serves only one page until told."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        store = node.statements.store
        copies = SearchableCopies(cluster=node.cluster, store=store)
        self._changes = ChangeRequests(cluster=node.cluster, store=store, copies=copies, convert=mock.Mock())
        self.has_forgotten = False
        self.is_stalled, self.may_go_on, self._starts = trio.Event(), trio.Event(), 0

    async def list_tables(self, request: ListTables) -> PublishedTables | None:
        return _list_published_tables(self._node.cluster.state, request, "crate")

    async def read_changes(self, request: ReadChanges) -> ShardChanges:
        self._starts += request.cursor is None
        if self.has_forgotten and self._starts == 1:
            return ShardChanges(cursor=None)
        if self._starts > 1 and request.cursor is not None:
            self.is_stalled.set()
            await self.may_go_on.wait()
        page = await self._changes.read(request)
        return replace(page, is_last=False) if request.cursor is None else page

    def close(self) -> None:
        pass


def is_caught_up(state: ClusterState) -> bool:
    shards = [routing.mirrored for table in state.tables.values() for routing in table.routing]
    return len(shards) == 1 and shards[0] is not None and shards[0].caught_up == 0


def test_a_standby_that_has_missed_changes_shows_the_old_rows_and_then_the_new(tmp_path: Path) -> None:
    async def read(node: LocalNode) -> list[tuple[object, ...]]:
        await node.sql("REFRESH TABLE t")
        return await fetch(node, "SELECT v, count(*) FROM t GROUP BY v")

    async def script(publisher: LocalNode, standby: LocalNode) -> None:
        await publisher.sql("CREATE TABLE t (k INT PRIMARY KEY, v TEXT) CLUSTERED INTO 1 SHARDS")
        await publisher.sql("INSERT INTO t SELECT x, 'old' FROM generate_series(1, 8) s(x)")
        await publisher.sql("CREATE PUBLICATION p FOR TABLE t")
        client = ForgetfulPublisher(publisher)
        with mock.patch.object(Subscriber, "_new_client", mock.AsyncMock(return_value=client)):
            await standby.sql("CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1?user=crate' PUBLICATION p")
            await standby.cluster.wait_for(is_caught_up, timeout_s=_TIMEOUT_S)
            await standby.sql("ALTER SUBSCRIPTION s DISABLE")
            await publisher.sql("REFRESH TABLE t")
            await publisher.sql("UPDATE t SET v = 'new'")
            await publisher.sql("DELETE FROM t WHERE k = 8")
            client.has_forgotten = True
            await standby.sql("ALTER SUBSCRIPTION s ENABLE")
            with trio.fail_after(_TIMEOUT_S):
                await client.is_stalled.wait()
            assert await read(standby) == [("old", 8)]
            client.may_go_on.set()
            await standby.cluster.wait_for(is_caught_up, timeout_s=_TIMEOUT_S)
            assert await read(standby) == [("new", 7)]

    with mock.patch.object(limits, "PUBLISHER_WATCH_S", 0.05):
        run_local_script(script, tmp_path / "publisher", tmp_path / "standby")


def test_the_lag_includes_the_time_for_which_a_subscription_was_disabled(tmp_path: Path) -> None:
    async def script(publisher: LocalNode, standby: LocalNode) -> None:
        await publisher.sql("CREATE TABLE t (k INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        await publisher.sql("CREATE PUBLICATION p FOR TABLE t")
        client, may_read = ForgetfulPublisher(publisher), trio.Event()
        read_changes = client.read_changes

        async def read_later(request: ReadChanges) -> ShardChanges:
            await may_read.wait()
            return await read_changes(request)

        def find_lag_ms(state: ClusterState) -> int | None:
            (status,) = list_subscriptions(state, disabled_ms + 3_600_000)
            return status.lag_ms

        with mock.patch.object(Subscriber, "_new_client", mock.AsyncMock(return_value=client)):
            await standby.sql("CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1?user=crate' PUBLICATION p")
            await standby.cluster.wait_for(is_caught_up, timeout_s=_TIMEOUT_S)
            await standby.sql("ALTER SUBSCRIPTION s DISABLE")
            disabled_ms = standby.statements.for_sessions.clock.wall_ms()
            with mock.patch.object(client, "read_changes", read_later):
                await standby.sql("ALTER SUBSCRIPTION s ENABLE")
                assert find_lag_ms(standby.cluster.state) >= 3_600_000
                may_read.set()
                await standby.cluster.wait_for(lambda state: find_lag_ms(state) == 0, timeout_s=_TIMEOUT_S)

    run_local_script(script, tmp_path / "publisher", tmp_path / "standby")


def test_a_primary_whose_replica_may_have_been_promoted_serves_no_changes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        await node.sql("CREATE PUBLICATION p FOR TABLE t")
        await node.sql("INSERT INTO t VALUES (1)")
        await node.sql("REFRESH TABLE t")
        (copy,), changes = node.statements.store.shards(), ForgetfulPublisher(node)._changes
        checkpoint = GlobalCheckpoint(on_wanted=lambda: None)
        checkpoint.start_tracking(0)
        copy.replication.set_global_checkpoint(checkpoint)
        wanted = HashRange.of_shard(0, shards=1, routing_shards=copy.definition.routing_shards)
        request = ReadChanges(table_uuid=copy.table_uuid, shard=0, cursor=None, wanted=wanted)
        assert (await changes.read(request)).rows
        with mock.patch.object(type(node.cluster), "has_lease", False), pytest.raises(ShardUnavailable):
            await changes.read(request)

    run_local_script(script, tmp_path)
