"""Tests how rows of time series travel to a primary on another node: compactly, again after a fault, or expanded."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import numpy as np
import pyarrow as pa
import pytest
import trio
import trio.testing

from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT
from cratepy.model.cluster.routing import document_id, shards_of
from cratepy.model.series_rows import SeriesRows
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.write_requests import WRITE, WRITE_BATCHES
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.types.data_types import BIGINT, TEXT, TIMESTAMPTZ_MICROS
from tests.execution.writes.fakes import Cluster, column, open_cluster, table
from tests.named_limits import limits

COLUMNS = column(1, "series_id", BIGINT), column(2, "metric", TEXT), column(3, "time", TIMESTAMPTZ_MICROS)
DEFINITION = msgspec.structs.replace(
    table(COLUMNS, key=("series_id", "time"), shards=4, clustered_by="series_id"),
    segment_format=OLDEST_SEGMENT_FORMAT + 2,
)


def _list_rows(times: range) -> list[tuple[int, str, int]]:
    """Return the id, the metric and the time of 20 series at each time. The metric of one series changes at time 2."""
    return [(series, f"metric <{series} {series == 7 and time >= 2}>", time) for time in times for series in range(20)]


async def _write(cluster: Cluster, rows: list[tuple[int, str, int]]) -> WriteReport:
    layout = make_layout(cluster.definition)
    batch = pa.record_batch(list(map(list, zip(*rows, strict=True))), schema=layout.schema)
    series = batch.select(["c1", "c2"])
    given = SeriesRows(
        series_ids=batch["c1"].to_numpy(),
        fingerprints=np.array([metric.endswith("True>") for _, metric, _ in rows], np.int64),
        points=batch.select(["c3"]),
        read_series=series.take,
        series_schema=series.schema,
    )
    assert layout.series_key is not None
    shards = shards_of([str(row[0]) for row in rows], cluster.definition)
    ids = SeriesIds(given, layout.series_key)
    writes = RowWrites(definition=cluster.definition, kind="insert", ids=ids, shards=shards, rows=given)
    return await cluster.first.writes.services.router.write(writes)


def _take_messages(cluster: Cluster) -> tuple[list[str], int]:
    """Return the actions of the messages since the last call, and how many series had their labels in them."""
    sent = cluster.first.transport.requests
    found = [action for _, action, _ in sent], msgspec.msgpack.encode(sent).count(b"metric <")
    sent.clear()
    return found


def _run(path: Path, check: Callable[[Cluster], Awaitable[None]], *, times: range) -> None:
    """Run a check on two nodes, of which the second has all shards. It has to leave the rows of these times."""

    async def main() -> None:
        async with open_cluster(path, DEFINITION, nodes=2, owners=("n2",)) as cluster:
            await check(cluster)
            expected = [
                (document_id([series, time], DEFINITION), series, metric) for series, metric, time in _list_rows(times)
            ]
            assert sorted(cluster.rows(("_id", "c1", "c2"))) == sorted(expected)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.1))


@pytest.mark.parametrize("inline_rows", [0, 250])
def test_the_labels_of_a_series_are_sent_once_and_repeated_rows_are_reported(
    tmp_path, monkeypatch, inline_rows: int
) -> None:
    async def check(cluster: Cluster) -> None:
        assert not (await _write(cluster, _list_rows(range(4)))).failed
        assert _take_messages(cluster) == ([WRITE_BATCHES] + [WRITE] * 4, 21)
        report = await _write(cluster, _list_rows(range(3, 5)))
        assert (report.refused, report.errors) == (dict.fromkeys(range(20), "duplicate"), {})
        assert _take_messages(cluster) == ([WRITE_BATCHES], 0)

    monkeypatch.setattr(limits, "WRITE_REMOTE_INLINE_ROWS", inline_rows)
    _run(tmp_path, check, times=range(5))


@pytest.mark.parametrize("fault", ["no_reply", "late", "lost"])
@pytest.mark.parametrize("known_times", [1, 3], ids=["a series has changed", "all series are known"])
def test_a_retry_has_labels_and_finds_no_duplicates(tmp_path: Path, fault: str, known_times: int) -> None:
    async def check(cluster: Cluster) -> None:
        await _write(cluster, _list_rows(range(known_times)))
        _take_messages(cluster)
        cluster.first.transport.faults = [fault]
        assert not (await _write(cluster, _list_rows(range(known_times, 4)))).failed
        first, *retries = (request for _, _, request in cluster.first.transport.requests)
        assert {retry.op_id for retry in retries} == {write.op_id for write in first.writes}
        assert all(retry.series for retry in retries)

    _run(tmp_path, check, times=range(4))


def test_a_shard_whose_series_are_always_new_is_rarely_sent_references(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, DEFINITION, nodes=2, owners=("n2",)) as cluster:
            for first in range(0, 800, 40):
                assert not (await _write(cluster, [(first + n, "metric <>", 0) for n in range(40)])).failed
            actions, labels = _take_messages(cluster)
            # Each of the four shards refuses the requests 1, 2, 4, 8 and 16.
            assert (actions.count(WRITE), labels, len(cluster.rows(("_id",)))) == (4 * 5, 800, 800)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.1))


def test_a_node_of_an_earlier_version_gets_ordinary_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(cluster: Cluster) -> None:
        monkeypatch.setattr(cluster.first.transport, "message_version", lambda _: Capability.SERIES_ROWS - 1)
        assert not (await _write(cluster, _list_rows(range(4)))).failed
        sent = cluster.first.transport.requests
        assert [(action, request.series) for _, action, request in sent] == [(WRITE, None)] * 4

    _run(tmp_path, check, times=range(4))
