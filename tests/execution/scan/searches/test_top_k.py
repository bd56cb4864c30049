"""Top-k searches without the engine: which queries qualify, and that the result is sorted by score."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pytest
import trio

from cratepy.errors import ShardFailed
from cratepy.execution.scan.searches.top_k import TopKSearch, as_top_k_plan, create_top_k_search
from cratepy.model.catalog.full_text import IndexedSource
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, Parameter, SortKey
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item, Limit, Project, Relation, Scan, ScanColumn, Sort, TextMatch, TopKLimit
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.workers import Workers
from cratepy.storage.operations import SearchRequest
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, BOOLEAN, REAL, TEXT
from tests.fake_clock import FakeClock

TITLE, SCORE = Column(1, "title", TEXT), Column(2, "_score", REAL)
TEN = Literal(10, BIGINT)


class Shard:
    """A fake shard that returns its top rows in the order it holds them."""

    def __init__(self, *rows: tuple[str, float]) -> None:
        self.rows = rows

    def search(self, request: SearchRequest) -> list[pa.RecordBatch]:
        rows = self.rows[: request.limit]
        if not rows:
            return []
        arrays = {
            "c1": pa.array([title for title, _ in rows], arrow_type(TEXT)),
            "_score": pa.array([score for _, score in rows], pa.float32()),
            "_match_1": pa.array([True for _ in rows]),
        }
        return [pa.record_batch({source: arrays[source] for source in request.sources})]

    def search_top_k(self, request: SearchRequest) -> list[tuple[Any, ...]]:
        values = [
            dict(zip(batch.schema.names, row, strict=True)) for batch in self.search(request) for row in _rows(batch)
        ]
        return [tuple(row[source] for source in request.sources) for row in values]


def _rows(batch: pa.RecordBatch) -> list[tuple[Any, ...]]:
    return list(zip(*(column.to_pylist() for column in batch.columns), strict=True))


def scan(*, with_ties: bool = False) -> Scan:
    match = TextMatch(
        source="_match_0",
        name="",
        columns=(IndexedSource("c1"),),
        text=Literal("x", TEXT),
        kind="best_fields",
        is_required=True,
    )
    return Scan(
        table_uuid="u",
        table=RelationName("doc", "t"),
        columns=(ScanColumn(1, "title", TEXT, "c1"), ScanColumn(2, "_score", REAL, "_score")),
        matches=(match,),
        best=TopKLimit(count=TEN, with_ties=with_ties),
    )


def query(count: Expression = TEN, offset: Expression | None = None, source: Scan | None = None) -> Limit:
    return Limit(Sort(scan() if source is None else source, (SortKey(SCORE, is_descending=True),)), count, offset)


class LateClock(FakeClock):
    """A clock that advances by one second every time it is read."""

    def monotonic(self) -> float:
        self.advance(1)
        return super().monotonic()


def create_search(
    relation: Relation, *shards: Shard, parameters: tuple[object, ...] = (), clock: Clock | None = None
) -> TopKSearch | None:
    plan = as_top_k_plan(relation)
    assert plan is not None
    context = StatementContext(job_id="j", handler_id="n", user="crate", text="", now_ms=0, parameters=parameters)
    return create_top_k_search(plan, shards, context, FakeClock() if clock is None else clock)


def rows(relation: Relation, *shards: Shard, parameters: tuple[object, ...] = ()) -> list[tuple[object, ...]] | None:
    search = create_search(relation, *shards, parameters=parameters)
    if search is None:
        return None
    search.read_sequentially()
    assert not search.unread_shards
    return search.merge_rows()


def titles(relation: Relation, *shards: Shard, parameters: tuple[object, ...] = ()) -> list[object]:
    found = rows(relation, *shards, parameters=parameters)
    assert found is not None
    return [row[0] for row in found]


SHARDS = (Shard(("a", 3.0), ("b", 1.0)), Shard(("c", 2.0), ("d", 0.5)), Shard())


@pytest.mark.parametrize(
    ("count", "offset", "expected"),
    [(10, None, "acbd"), (2, None, "ac"), (2, 1, "cb"), (0, None, ""), (5, 9, ""), (1, None, "a")],
)
def test_rows_of_all_shards_are_merged_by_score(count: int, offset: int | None, expected: str) -> None:
    skipped = None if offset is None else Literal(offset, BIGINT)
    assert titles(query(Literal(count, BIGINT), skipped), *SHARDS) == list(expected)


def test_limit_and_offset_may_be_parameters() -> None:
    relation = query(Parameter(0, BIGINT), Parameter(1, BIGINT))
    assert titles(relation, *SHARDS, parameters=(2, 1)) == ["c", "b"]
    assert titles(relation, *SHARDS, parameters=(2, None)) == ["a", "c"]


def test_rows_that_are_not_in_order_are_sorted() -> None:
    assert titles(query(), Shard(("a", 1.0), ("b", 2.0))) == ["b", "a"]


def test_a_projection_picks_columns() -> None:
    relation = Project(query(), (Item(3, "s", SCORE), Item(1, "title", TITLE), Item(4, "again", TITLE)))
    assert rows(relation, *SHARDS)[:1] == [(3.0, "a", "a")]  # type: ignore[index]


@pytest.mark.parametrize(
    "relation",
    [
        Project(query(), (Item(3, "upper", Call("upper", (TITLE,), TEXT)),)),
        query(source=scan(with_ties=True)),
        Limit(Sort(scan(), (SortKey(SCORE, is_descending=True), SortKey(TITLE))), TEN),
        Sort(scan(), (SortKey(SCORE, is_descending=True),)),
        scan(),
    ],
)
def test_queries_with_expressions_or_other_sort_keys_are_left_to_the_engine(relation: Relation) -> None:
    assert as_top_k_plan(relation) is None


def test_an_or_of_matches_is_left_to_its_filter() -> None:
    flags = (ScanColumn(5, "m0", BOOLEAN, "_match_0"), ScanColumn(6, "m1", BOOLEAN, "_match_1"))
    condition = Call("op_or", (Column(5, "m0", BOOLEAN), Column(6, "m1", BOOLEAN)), BOOLEAN)
    plain = scan()
    source = Scan(
        table_uuid="u",
        table=plain.table,
        columns=(*plain.columns, *flags),
        filter=condition,
        any_of=("_match_0", "_match_1"),
        best=plain.best,
        matches=tuple(
            TextMatch(source=f"_match_{i}", name="", columns=(), text=Literal("x", TEXT), kind="best_fields")
            for i in range(2)
        ),
    )
    assert as_top_k_plan(query(source=source)) is None


@pytest.mark.parametrize("count", [-1, None, 300])
def test_invalid_or_large_limits_are_left_to_the_engine(count: int | None) -> None:
    assert rows(query(Parameter(0, BIGINT)), *SHARDS, parameters=(count,)) is None


def test_a_slow_search_reads_its_shards_in_parallel_with_the_same_result() -> None:
    expected = rows(query(), *SHARDS, *SHARDS)

    async def run() -> list[tuple[object, ...]]:
        search = create_search(query(), *SHARDS, *SHARDS, clock=LateClock())
        assert search is not None
        search.read_sequentially()
        assert len(search.unread_shards) == 5
        return await search.finish(Workers(compute_threads=2))

    assert trio.run(run) == expected


def test_a_failing_shard_fails_the_parallel_search() -> None:
    class Broken(Shard):
        def search_top_k(self, request: SearchRequest) -> list[tuple[Any, ...]]:
            raise ShardFailed("it is broken")

    async def run() -> None:
        search = create_search(query(), SHARDS[0], Broken(), SHARDS[1], clock=LateClock())
        assert search is not None
        search.read_sequentially()
        await search.finish(Workers(compute_threads=2))

    with pytest.raises(ShardFailed, match="it is broken"):
        trio.run(run)
