"""Tests that UPDATE and DELETE change the latest version of a row, conditionally on the version that was read."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pyarrow as pa
import pytest
import trio

from cratepy.errors import CheckViolation, NotNullViolation, SQLParseError
from cratepy.execution.scan.row_reader import RowReader
from cratepy.model.catalog.schema import CheckConstraint
from cratepy.model.plan.expressions import Column, Parameter
from cratepy.model.plan.plans import Phase, QueryPlan, Recheck, ShardSource
from cratepy.model.plan.relations import Filter, Item, OutputColumn, Scan, ScanColumn
from cratepy.resources.memory import LEDGER
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, Field, array_of, object_of
from tests.execution.writes.changing import IDENTITY, IDENTITY_SOURCES, by_key, delete, fill, update
from tests.execution.writes.fakes import (
    ID,
    NAME,
    Cluster,
    call,
    column,
    context,
    drain,
    error_of,
    greater,
    literal,
    open_cluster,
    table,
    values_plan,
)
from tests.lasting_merge import start_lasting_merge
from tests.named_limits import limits

N = Column(3, "n", BIGINT)


def by_search(threshold: int) -> QueryPlan:
    """Return the plan of WHERE n > threshold."""
    scan = Scan(
        table_uuid="table-1",
        table=NAME,
        columns=(ScanColumn(51, "_id", TEXT, "_id"), ScanColumn(52, "n", BIGINT, "c3")),
    )
    relation = Filter(scan, greater(Column(52, "n", BIGINT), threshold))
    phase = Phase(id=0, nodes=("n1",), relation=relation, output=None, shards=(ShardSource("n1", "table-1", (0,)),))
    return QueryPlan(phases=(phase,), columns=IDENTITY)


def found(cluster: Cluster, *keys: str) -> None:
    """Make the fake search return the current versions of these rows."""
    rows = []
    for key in keys:
        for shard in (shard for node in cluster.nodes for shard in node.store.shards()):
            rows.extend(row for row in shard.get([key], ["_id", "_seq_no", "_primary_term"]) if row is not None)
    columns = list(zip(*rows, strict=True))
    cluster.first.queries.columns = IDENTITY
    cluster.first.queries.batches = [
        pa.RecordBatch.from_arrays(
            [pa.array(columns[0], type=pa.string_view()), pa.array(columns[1]), pa.array(columns[2])],
            names=["c901", "c902", "c903"],
        )
    ]


def test_rows_by_key_are_set_to_constants_and_expressions(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            plan = update(
                by_key(1, 2, 99), ("a", literal("new", TEXT)), ("n", call("op_+", BIGINT, N, literal(10, BIGINT)))
            )
            assert (await cluster.first.writes.update(plan, context())).rowcount == 2
            assert cluster.rows() == [(0, "v0", 0), (1, "new", 11), (2, "new", 12), (3, "v3", 3)]

    trio.run(main)


def test_returning_gives_the_new_rows(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            returning = (Item(11, "id", Column(1, "id", INTEGER)), Item(12, "n", N))
            plan = update(by_key(3, 1), ("n", literal(7, BIGINT)), returning=returning)
            assert await drain(await cluster.first.writes.update(plan, context())) == [(3, 7), (1, 7)]

    trio.run(main)


def test_constraints_hold_for_updates(tmp_path: Path) -> None:
    definition = table(
        (ID, column(2, "a", TEXT, is_nullable=False), column(3, "n", BIGINT)),
        checks=(CheckConstraint("ck", '"n" > 0'),),
    )

    async def main() -> None:
        async with open_cluster(tmp_path, definition) as cluster:
            await cluster.first.writes.insert(values_plan([(9, "x", 1)], definition), context())
            error = await error_of(
                cluster.first.writes.update(update(by_key(9), ("a", literal(None, TEXT))), context())
            )
            assert isinstance(error, NotNullViolation)
            checks = (Item(1, "ck", greater(N, 0)),)
            plan = update(by_key(9), ("n", literal(-1, BIGINT)), checks=checks)
            error = await error_of(cluster.first.writes.update(plan, context()))
            assert isinstance(error, CheckViolation)
            assert error.message == 'Failed CONSTRAINT ck CHECK ("n" > 0) for values: [9, x, -1]'

    trio.run(main)


def test_an_update_after_a_stale_search_changes_the_latest_version(tmp_path: Path) -> None:
    """The row changed after the search saw it and still satisfies the WHERE, so neither change is lost."""

    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            found(cluster, "2", "3")
            await cluster.first.writes.update(update(by_key(2), ("a", literal("changed", TEXT))), context())
            plan = update(by_search(1), ("n", call("op_+", BIGINT, N, literal(100, BIGINT))))
            assert (await cluster.first.writes.update(plan, context())).rowcount == 2
            assert cluster.rows()[2:] == [(2, "changed", 102), (3, "v3", 103)]

    trio.run(main)


def test_a_row_that_no_longer_satisfies_the_search_is_left_alone(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            found(cluster, "2", "3")
            await cluster.first.writes.update(update(by_key(2), ("n", literal(0, BIGINT))), context())
            recheck = Recheck(condition=Item(0, "condition", greater(N, 1)))
            plan = update(by_search(1), ("a", literal("hit", TEXT)), recheck=recheck)
            assert (await cluster.first.writes.update(plan, context())).rowcount == 1
            found(cluster, "3")
            await cluster.first.writes.update(update(by_key(3), ("n", literal(0, BIGINT))), context())
            assert (await cluster.first.writes.delete(delete(by_search(1), recheck=recheck), context())).rowcount == 0
            assert cluster.rows() == [(0, "v0", 0), (1, "v1", 1), (2, "v2", 0), (3, "hit", 0)]

    trio.run(main)


def test_an_outdated_expected_version_matches_no_row(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            found(cluster, "2")
            pinned = update(by_search(-1), ("a", literal("pinned", TEXT)), expects_version=True)
            assert (await cluster.first.writes.update(pinned, context())).rowcount == 1
            assert (await cluster.first.writes.update(pinned, context())).rowcount == 0
            assert (
                await cluster.first.writes.delete(delete(by_search(-1), expects_version=True), context())
            ).rowcount == 0
            found(cluster, "2")
            assert (
                await cluster.first.writes.delete(delete(by_search(-1), expects_version=True), context())
            ).rowcount == 1
            assert len(cluster.rows()) == 3

    trio.run(main)


def test_deleted_rows_are_returned_as_they_were(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            columns = (*IDENTITY, OutputColumn(2, "a", TEXT))
            find = by_key(1, columns=columns, sources=(*IDENTITY_SOURCES, "c2"))
            plan = delete(
                find, returning=(Item(11, "a", Column(2, "a", TEXT)), Item(12, "_id", Column(901, "_id", TEXT)))
            )
            assert await drain(await cluster.first.writes.delete(plan, context())) == [("v1", "1")]
            assert len(cluster.rows()) == 3

    trio.run(main)


def test_subcolumns_of_objects_can_be_assigned(tmp_path: Path) -> None:
    nested = object_of(
        (Field("a", INTEGER), Field("f", array_of(BIGINT)), Field("g", object_of((Field("h", BIGINT),))))
    )
    definition = table((ID, column(2, "d", nested), column(3, "s", object_of((Field("a", INTEGER),), "strict"))))

    async def main() -> None:
        async with open_cluster(tmp_path, definition) as cluster:
            await cluster.first.writes.insert(
                values_plan([(1, {"a": 1, "f": [1, 2]}, None), (2, None, None)], definition), context()
            )
            plan = update(
                by_key(1, 2),
                ("d['a']", literal(100, INTEGER)),
                ("d['g']['h']", literal(5, BIGINT)),
                ("d['new']", literal("created", TEXT)),
                ("d['f'][1]", literal(99, BIGINT)),
            )
            assert (await cluster.first.writes.update(plan, context())).rowcount == 2
            assert [msgspec.json.decode(row[0]) for row in cluster.rows(("c2",))] == [
                {"a": 100, "f": [99, 2], "g": {"h": 5}, "new": "created"},
                {"a": 100, "g": {"h": 5}, "new": "created", "f": [99]},
            ]
            grown = cluster.definition.column("d")
            assert grown is not None
            assert grown.type.field("new") == TEXT
            error = await error_of(
                cluster.first.writes.update(update(by_key(1), ("s['new']", literal(1, INTEGER))), context())
            )
            assert isinstance(error, SQLParseError)
            assert error.message == "Cannot add column `new` to strict object `s`"

    trio.run(main)


def test_a_bulk_write_by_key_reports_missing_rows(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path) as cluster:
            await fill(cluster)
            plan = update(by_key(Parameter(1, INTEGER)), ("a", Parameter(0, TEXT)))
            rows = [["u1", 1], ["u2", 999], ["u3", 3], ["u4", 3]]
            items = await cluster.first.writes.bulk(plan, context(), rows)
            assert [item.rowcount for item in items] == [1, 0, 1, 1]
            assert items[1].error is not None
            assert (items[1].error.code, items[1].error.message) == (40411, "[999]: document missing")
            assert cluster.rows() == [(0, "v0", 0), (1, "u1", 1), (2, "v2", 2), (3, "u4", 3)]
            plan = update(by_key(Parameter(1, INTEGER)), ("n", call("op_+", BIGINT, N, Parameter(0, BIGINT))))
            items = await cluster.first.writes.bulk(plan, context(), [[5, 1], [5, 1], [5, 77]])
            assert [item.rowcount for item in items] == [1, 1, 0]
            removal = delete(by_key(Parameter(0, INTEGER)))
            items = await cluster.first.writes.bulk(removal, context(), [[1], [1], [2]])
            assert [item.rowcount for item in items] == [1, 0, 1]
            assert [row[0] for row in cluster.rows()] == [0, 3]

    trio.run(main)


def test_rows_clustered_by_a_column_without_key_are_found(tmp_path: Path) -> None:
    """The id does not determine the shard, so all shards are asked."""

    async def main() -> None:
        async with open_cluster(tmp_path, table(key=(), clustered_by="a", shards=4)) as cluster:
            await fill(cluster, 6)
            ids = [row[0] for row in cluster.rows(("_id",))]
            found(cluster, *ids)
            assert (
                await cluster.first.writes.update(update(by_search(-1), ("n", literal(1, BIGINT))), context())
            ).rowcount == 6
            found(cluster, *ids[:2])
            assert (await cluster.first.writes.delete(delete(by_search(-1)), context())).rowcount == 2
            assert {row[2] for row in cluster.rows()} == {1}

    trio.run(main)


def test_an_update_of_huge_rows_holds_few_of_them_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LEDGER, "limit_bytes", 32 * limits.MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)
    monkeypatch.setattr(limits, "BULK_BATCH_BYTES_MAX", 64 * limits.KIB)
    definition = table(shards=1)

    async def main() -> None:
        async with open_cluster(tmp_path, definition) as cluster:
            values = [(i, "x" * 10_000, i) for i in range(100)]
            await cluster.first.writes.insert(values_plan(values, definition), context())
            seen = await trio.to_thread.run_sync(cluster.rows, ("_id", "_seq_no", "_primary_term"))
            columns = [pa.array(column) for column in zip(*seen, strict=True)]
            cluster.first.queries.batches = [pa.RecordBatch.from_arrays(columns, names=["c901", "c902", "c903"])]
            plan = update(by_search(-1), ("n", call("op_+", BIGINT, N, literal(1, BIGINT))))
            assert (await cluster.first.writes.update(plan, context())).rowcount == 100
            assert [row[2] for row in sorted(cluster.rows(("c1", "c2", "c3")))] == [i + 1 for i in range(100)]
            assert cluster.first.engine.calls >= 100 // 7, "about six rows at a time"

    trio.run(main)


@pytest.mark.parametrize(("owner", "waiting_nodes"), [("n1", 1), ("n2", 2)])
def test_the_short_rounds_of_an_update_count_together_towards_each_wait_for_merges(
    tmp_path, monkeypatch, owner, waiting_nodes
):
    """The node that has the rows waits for its own merges too."""
    waited = start_lasting_merge(monkeypatch, run_bytes=45_000, batch_bytes=190_000)
    monkeypatch.setattr(limits, "WRITE_BATCH_ROWS", 2)
    definition = table(shards=1)

    async def main():
        async with open_cluster(tmp_path, definition, nodes=2, owners=(owner,)) as cluster:
            await cluster.first.writes.insert(
                values_plan([(i, "x" * 10_000, i) for i in range(20)], definition), context()
            )
            await trio.to_thread.run_sync(found, cluster, *map(str, range(20)))
            plan = update(by_search(-1), ("n", call("op_+", BIGINT, N, literal(1, BIGINT))))
            assert (await cluster.first.writes.update(plan, context())).rowcount == 20

    trio.run(main)
    assert waited.call_count == 2 * waiting_nodes  # After 6 rows, and after 16.


def test_an_update_stops_reading_where_long_rows_follow_short_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LEDGER, "limit_bytes", 128 * limits.MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)
    monkeypatch.setattr(limits, "BULK_BATCH_BYTES_MAX", 16 * limits.KIB)
    definition, read, long_rows_read = table(shards=1), RowReader.read, []

    async def count_long_rows(*arguments, **options):
        rows = await read(*arguments, **options)
        long_rows_read.append(sum("x" * 10_000 in row for row in rows))
        return rows

    async def main() -> None:
        async with open_cluster(tmp_path, definition) as cluster:
            values = [(i, "x" * (10_000 if 40 <= i < 120 else 1), i) for i in range(200)]
            await cluster.first.writes.insert(values_plan(values, definition), context())
            seen = await trio.to_thread.run_sync(cluster.rows, ("_id", "_seq_no", "_primary_term"))
            columns = [pa.array(column) for column in zip(*sorted(seen, key=lambda row: row[1]), strict=True)]
            cluster.first.queries.batches = [pa.RecordBatch.from_arrays(columns, names=["c901", "c902", "c903"])]
            monkeypatch.setattr(RowReader, "read", count_long_rows)
            plan = update(by_search(-1), ("n", call("op_+", BIGINT, N, literal(1, BIGINT))))
            assert (await cluster.first.writes.update(plan, context())).rowcount == 200
            assert sorted(cluster.rows(("c1", "c2", "c3"))) == [(i, text, n + 1) for i, text, n in values]
            assert max(long_rows_read) <= 4
            assert cluster.first.engine.calls >= 80 // 7, "at most seven long rows in a round"

    trio.run(main)
