"""Timestamps with microseconds and columns of intervals never meet a node that would misread them."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
import trio

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state.features import find_reader_level, find_unknown_feature
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import CreateTable
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.sql.analyze.query.rollups import analyze_rollup, complete_columns
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.types.data_types import INTERVAL, TIMESTAMP, TIMESTAMP_MICROS, DataType, Field, array_of, object_of
from tests.cluster.services import running_cluster
from tests.cluster.states import definition
from tests.sql.analyze.helpers import analysis, with_tables

OLDER = Capability.MICROSECONDS - 1


def _create(name: str, kind: DataType) -> CreateTable:
    columns = (ColumnDefinition(oid=0, name="a", type=kind),)
    return CreateTable(definition=msgspec.structs.replace(definition(name), columns=columns))


def test_new_types_wait_for_older_nodes_and_then_keep_them_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    upgraded: set[str] = set()
    monkeypatch.setattr(Transport, "message_version", lambda _, node: PROTOCOL_LEVEL if node in upgraded else OLDER)

    async def main() -> None:
        async with running_cluster(tmp_path) as cluster:
            await cluster.start_three()
            service = cluster.services[0]
            await service.submit(_create("plain", TIMESTAMP))
            for kind in (TIMESTAMP_MICROS, INTERVAL, object_of((Field("times", array_of(TIMESTAMP_MICROS)),))):
                with pytest.raises(UnsupportedFeature, match="until all nodes of the cluster are upgraded"):
                    await service.submit(_create("new", kind))
            upgraded.update(service.state.nodes)
            await service.submit(_create("new", TIMESTAMP_MICROS))
            late = await cluster.start(3)
            with trio.fail_after(60):
                while "node n3 may not join" not in caplog.text:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            assert late.node_id not in service.state.nodes
            upgraded.add(late.node_id)
            await cluster.agree(4)

    trio.run(main)


def test_casts_and_intervals_stay_in_milliseconds_beside_older_nodes() -> None:
    state = with_tables("CREATE TABLE m (ts TIMESTAMP)")
    text = "SELECT ts::timestamp(6), ts + INTERVAL '1500 microseconds' FROM m"
    assert "precision=6" in repr(analysis(text, state).statement)
    beside = repr(analysis(text, state, session=SessionView(target=make_target(OLDER))).statement)
    assert "precision=6" not in beside
    assert "[0, 0, 1]" in beside


def test_low_precisions_wait_for_older_nodes_and_then_keep_them_out() -> None:
    older = Capability.LOW_PRECISIONS - 1
    text = "SELECT /* compatibility=postgres */ ts::timestamp(0), ts::time(0) FROM m"
    state = with_tables("CREATE TABLE m (ts TIMESTAMP(0))")
    assert find_unknown_feature(state, older) is None
    for level, rounds in ((older, False), (older + 1, True)):
        analyzed = repr(analysis(text, state, session=SessionView(target=make_target(level))).statement)
        assert ("precision=0" in analyzed, "_postgres_precision" in analyzed) == (rounds, rounds)
    state = with_tables("CREATE /* compatibility=postgres */ TABLE m (o OBJECT AS (times TIMESTAMP(0)[]))")
    assert find_unknown_feature(state, older).capability == Capability.LOW_PRECISIONS
    assert find_reader_level(state) == Capability.LOW_PRECISIONS


def test_stored_sql_rounds_times_only_if_it_was_created_after_the_upgrade() -> None:
    older = Capability.LOW_PRECISIONS - 1
    mark = "/* compatibility=postgres */"
    state = with_tables("CREATE TABLE m (ts TIMESTAMP(3), us TIMESTAMP(6), gap INTERVAL)")

    def define(text: str, level: int) -> TableDefinition:
        return analysis(text, state, session=SessionView(target=make_target(level))).statement.plan.command.definition

    for level, rounds in ((older, False), (older + 1, True)):
        for key in ("TIMESTAMP(3) GENERATED ALWAYS AS (us)", "GENERATED ALWAYS AS (us::timestamp(0))"):
            table = define(f"CREATE {mark} TABLE t (us TIMESTAMP, k {key}) PARTITIONED BY (k)", level)
            later = apply(state, CreateTable(definition=table))
            assert (find_unknown_feature(later, older) is not None) == rounds
            insert = repr(analysis("INSERT INTO t (us) VALUES (NULL)", later).statement)
            assert ("precision=3" in insert or "precision=0" in insert) == rounds
        query = "SELECT date_trunc('hour', ts) AS hour, max(ts + gap), min(us::timestamp(0)) FROM m GROUP BY 1"
        view = define(f"CREATE {mark} MATERIALIZED VIEW v AS {query}", level)
        rollup = analyze_rollup(view, state, list)
        assert [output.type.precision for output in rollup.outputs[1:]] == ([6, 6] if rounds else [None, None])
        assert complete_columns(rollup) == view.columns
