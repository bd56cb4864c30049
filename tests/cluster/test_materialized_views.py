"""Tests the master's part in refreshing materialized views, and that earlier versions never take a view for a table."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state import state_log
from cratepy.cluster.state.state_log import DiffRecord, FullStateRecord, StateDamaged, StateLog
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import ShardUnavailable, UnsupportedFeature, VersionConflict
from cratepy.model.catalog.materialized_views import MaterializedView, RefreshClaim
from cratepy.model.cluster.commands import BeginRefresh, CreateTable, DropMaterializedViews, EndRefresh
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.upkeep.views.schedule import Attempt, find_due_time_ms
from tests.cluster.services import running_cluster
from tests.cluster.states import definition
from tests.sql.analyze.helpers import analysis

OLDER = Capability.MATERIALIZED_VIEWS - 1
RECORD = MaterializedView(query=("SELECT 1",), sources=(), output_names=("1",), owner="crate", search_path=("doc",))
VIEW = replace(definition("m"), materialized=RECORD)
EMPTY = ClusterState()
CREATED = replace(apply(EMPTY, CreateTable(definition=VIEW)), version=1)
OID = EMPTY.next_oid


def begin(state: ClusterState, claim_id: str) -> ClusterState:
    claim = RefreshClaim(id=claim_id, process_id="p", started_ms=0, staging_uuid=f"staging-{claim_id}")
    return apply(state, BeginRefresh(view_oid=OID, claim=claim))


def test_only_the_refresh_with_the_claim_can_finish() -> None:
    first = begin(CREATED, "a")
    with pytest.raises(VersionConflict):
        begin(first, "b")
    second = begin(apply(first, EndRefresh(view_oid=OID, claim_id="a", ended_ms=1, error="lost")), "b")
    assert second.tables.keys() == {VIEW.uuid, "staging-b"}
    with pytest.raises(VersionConflict):
        apply(second, EndRefresh(view_oid=OID, claim_id="a", ended_ms=2))
    assert apply(second, EndRefresh(view_oid=OID, claim_id="a", ended_ms=2, error="late")) == second


def test_a_staging_table_without_primaries_does_not_replace_the_rows() -> None:
    with pytest.raises(ShardUnavailable):
        apply(begin(CREATED, "a"), EndRefresh(view_oid=OID, claim_id="a", ended_ms=1))


def test_the_staging_table_is_dropped_with_its_view() -> None:
    dropped = apply(begin(CREATED, "a"), DropMaterializedViews(names=(VIEW.name,)))
    assert (dropped.tables, set(dropped.dropped)) == ({}, {VIEW.uuid, "staging-a"})


@pytest.mark.parametrize(
    ("last", "due_ms"),
    [
        (None, 61_000),
        (Attempt(started_ms=5_000, duration_ms=30_000, failures=0, refreshed_ms=1_000), 155_000),
        (Attempt(started_ms=5_000, duration_ms=10, failures=1, refreshed_ms=1_000), 7_000),
        (Attempt(started_ms=5_000, duration_ms=10, failures=1_000, refreshed_ms=1_000), 517_000),
        (Attempt(started_ms=500, duration_ms=10, failures=3, refreshed_ms=100), 61_000),
        (Attempt(started_ms=500, duration_ms=10, failures=1, refreshed_ms=1_000), 2_500),
    ],
)
def test_the_schedule_rests_after_slow_refreshes_and_backs_off_after_failures(last: Attempt, due_ms: int) -> None:
    record = replace(RECORD, is_populated=True, refreshed_ms=1_000, duration_ms=10)
    assert find_due_time_ms(replace(VIEW, materialized=record, settings={"refresh.every": "1 minute"}), last) == due_ms


def test_an_earlier_version_refuses_a_state_log_with_a_view(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = StateLog(tmp_path, cluster_name=None)
    log.save(1, CREATED)
    log.close()
    log = StateLog(tmp_path, cluster_name=None)
    log.close()
    assert log.state.tables == CREATED.tables
    monkeypatch.setattr(state_log, "_record_decoder", msgspec.msgpack.Decoder(FullStateRecord | DiffRecord))
    with pytest.raises(StateDamaged, match=r"a newer version.*materialized views"):
        StateLog(tmp_path, cluster_name=None)


def test_views_wait_for_older_nodes_and_then_keep_them_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(UnsupportedFeature, match="until all nodes of the cluster are upgraded"):
        analysis("CREATE MATERIALIZED VIEW m AS SELECT 1 AS a", EMPTY, session=SessionView(target=make_target(OLDER)))
    upgraded: set[str] = set()
    monkeypatch.setattr(Transport, "message_version", lambda _, node: OLDER + (node in upgraded))

    async def main() -> None:
        async with running_cluster(tmp_path) as cluster:
            await cluster.start_three()
            service = cluster.services[0]
            upgraded.update(service.state.nodes)
            await service.submit(CreateTable(definition=VIEW))
            late = await cluster.start(3)
            with trio.fail_after(60):
                while "does not have materialized views" not in caplog.text:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            assert late.node_id not in service.state.nodes

    trio.run(main)
