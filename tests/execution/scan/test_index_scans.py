"""Scans over text indexes make the right requests and neither lose nor duplicate rows.

The shards are brute-force fakes.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pytest

from cratepy.errors import BadRequest
from cratepy.execution.scan.index_scans import build_scan_reader
from cratepy.execution.scan.sources import to_scan_schema
from cratepy.model.catalog.full_text import IndexedSource, MatchQuery, PrefixQuery, TermsQuery, TextQuery
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Call, Column, Expression, InList, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Scan, ScanColumn, TextMatch, TopKLimit
from cratepy.storage.operations import ColumnRange, SearchRequest
from cratepy.types.data_types import BIGINT, BOOLEAN, REAL, TEXT, array_of
from tests.named_limits import limits

Row = tuple[int, str]


class BruteShard:
    """A fake shard with rows of (id, text) in ``c1`` and ``c2``.

    The score is the word's frequency in the text, and ids break ties.
    """

    def __init__(self, *texts: str) -> None:
        self.rows: list[Row] = list(enumerate(texts))
        self.requests: list[SearchRequest | None] = []

    def scan(self, sources: Sequence[str], *, ranges: Sequence[ColumnRange] = ()) -> list[pa.RecordBatch]:
        self.requests.append(None)
        return [self._batch(self.rows, sources, ())]

    def row_count(self) -> int:
        return len(self.rows)

    def list_candidates(self, request: SearchRequest) -> list[pa.RecordBatch]:
        return self.search(request)

    def estimate_hits(self, query: TextQuery) -> int:
        return sum(_hits(query, text) > 0 for _, text in self.rows)

    def search(self, request: SearchRequest) -> list[pa.RecordBatch]:
        self.requests.append(request)
        found = [row for row in self.rows if all(_hits(q, row[1]) for q in request.queries[: request.required])]
        if request.limit is not None:
            found.sort(key=lambda row: (-_score(request.queries, row[1]), row[0]))
            found = found[: request.limit]
        return [self._batch(found, request.sources, request.queries)] if found else []

    def _batch(self, rows: list[Row], sources: Sequence[str], queries: Sequence[TextQuery]) -> pa.RecordBatch:
        arrays: dict[str, pa.Array] = {}
        for source in sources:
            if source == "_score":
                arrays[source] = pa.array([_score(queries, text) for _, text in rows], pa.float32())
            else:
                arrays[source] = pa.array([number if source == "c1" else text for number, text in rows])
        if not arrays:
            return pa.record_batch({"rows": pa.nulls(len(rows))}).select([])
        return pa.record_batch(arrays)


def _hits(query: TextQuery, text: str) -> int:
    match query:
        case MatchQuery():
            return text.split().count(query.text)
        case TermsQuery():
            return int(text in query.values)
        case PrefixQuery():
            return int(text.startswith(query.prefix))


def _score(queries: Sequence[TextQuery], text: str) -> float:
    scored = [query for query in queries if isinstance(query, MatchQuery)]
    return sum(float(_hits(query, text)) for query in scored) if scored else 1.0


ID, TITLE, SCORE = ScanColumn(1, "id", BIGINT, "c1"), ScanColumn(2, "t", TEXT, "c2"), ScanColumn(3, "s", REAL, "_score")
TITLE_COLUMN = Column(2, "t", TEXT)


def flag(number: int) -> ScanColumn:
    return ScanColumn(10 + number, f"m{number}", BOOLEAN, f"_match_{number}")


def word(number: int, text: str | Expression, *, is_required: bool = False) -> TextMatch:
    return TextMatch(
        source=f"_match_{number}",
        name="",
        columns=(IndexedSource("c2"),),
        text=Literal(text, TEXT) if isinstance(text, str) else text,
        kind="best_fields",
        is_required=is_required,
    )


def scan(*columns: ScanColumn, **fields: object) -> Scan:
    return Scan(table_uuid="u", table=RelationName("doc", "t"), columns=columns, **fields)  # type: ignore[arg-type]


def rows(query: Scan, shard: BruteShard, *parameters: object) -> list[tuple[object, ...]]:
    context = StatementContext(job_id="j", handler_id="n", user="crate", text="", now_ms=0, parameters=parameters)
    reader = build_scan_reader(query, context)
    found: list[tuple[object, ...]] = []
    for batch in reader.read(shard):  # type: ignore[arg-type]
        given = to_scan_schema(batch, query.columns, reader.sources)
        columns = [given.column(i).to_pylist() for i in range(given.num_columns)]
        found.extend(zip(*columns, strict=True) if columns else [()] * given.num_rows)
    return found


SHARD = ("a", "a b", "b b", "c", "a a b", "d")


def test_matching_rows_are_returned_with_their_score() -> None:
    query = scan(ID, SCORE, matches=(word(0, "a", is_required=True),))
    assert rows(query, BruteShard(*SHARD)) == [(0, 1.0), (1, 1.0), (4, 2.0)]


def test_a_required_match_is_always_true_and_needs_no_column() -> None:
    query = scan(flag(0), matches=(word(0, "a", is_required=True),))
    shard = BruteShard(*SHARD)
    assert rows(query, shard) == [(True,)] * 3
    assert shard.requests[0] is not None
    assert shard.requests[0].sources == ()


def test_the_query_string_may_be_a_parameter_but_not_null() -> None:
    query = scan(ID, matches=(word(0, Parameter(0, TEXT), is_required=True),))
    assert rows(query, BruteShard(*SHARD), "d") == [(5,)]
    with pytest.raises(BadRequest, match="cannot use NULL as query term in match predicate"):
        rows(query, BruteShard(*SHARD), None)


def test_a_top_k_scan_requests_only_k_rows() -> None:
    query = scan(ID, SCORE, matches=(word(0, "a", is_required=True),), best=TopKLimit(count=Parameter(0, BIGINT)))
    shard = BruteShard(*SHARD)
    assert rows(query, shard, 2) == [(4, 2.0), (0, 1.0)]
    assert [request.limit for request in shard.requests if request] == [2]
    for unusual in (None, 0, -1, limits.BEST_ROWS_MAX + 1):
        assert len(rows(query, shard, unusual)) == 3


def test_with_ties_returns_all_rows_that_score_like_the_last() -> None:
    texts = ["a a a"] * 3 + ["a a"] * 500 + ["a"] * 2_000
    query = scan(
        ID, SCORE, matches=(word(0, "a", is_required=True),), best=TopKLimit(count=Literal(5, BIGINT), with_ties=True)
    )
    found = rows(query, BruteShard(*texts))
    assert {number for number, _ in found} >= set(range(503))
    assert len(found) < 2_503
    assert len(rows(query, BruteShard(*["a"] * 20_000))) == 20_000
    assert len(rows(query, BruteShard(*["a"] * 20))) == 20


# --- filters that an exact index answers -----------------------------------------------------------------------------

LARGE = [f"t{i % 3}" for i in range(limits.INDEXED_SCAN_ROWS_MIN)] + ["rare", "rarest", "quite_rare"]


def eq(text: str | None) -> Expression:
    return Call("op_=", (TITLE_COLUMN, Literal(text, TEXT)), BOOLEAN)


def like(pattern: str) -> Expression:
    return Call("op_like", (TITLE_COLUMN, Literal(pattern, TEXT)), BOOLEAN)


def both(one: Expression, other: Expression) -> Expression:
    return Call("op_and", (one, other), BOOLEAN)


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (eq("rare"), ["rare"]),
        (
            InList(TITLE_COLUMN, (Literal("rare", TEXT), Literal("rarest", TEXT), Literal(None, TEXT))),
            ["rare", "rarest"],
        ),
        (Call("op_or", (eq("rare"), eq("rarest")), BOOLEAN), ["rare", "rarest"]),
        (Call("op_any_=", (TITLE_COLUMN, Literal(["rare"], array_of(TEXT))), BOOLEAN), ["rare"]),
        (like("rare%"), ["rare", "rarest"]),
        (like("quite\\_rare"), ["quite_rare"]),
        (both(eq("t1"), eq("rare")), ["rare"]),
        (both(Call("op_<", (Column(1, "id", BIGINT), Literal(0, BIGINT)), BOOLEAN), eq("rare")), ["rare"]),
    ],
)
def test_a_selective_filter_uses_the_exact_index(condition: Expression, expected: list[str]) -> None:
    shard = BruteShard(*LARGE)
    query = scan(TITLE, ID, filter=condition, exact_indexes=(("c2", "c9"),))
    found = {row[0] for row in rows(query, shard)}
    assert set(expected) <= found
    assert "t0" not in found
    assert shard.requests[0] is not None
    assert shard.requests[0].scored == ()


@pytest.mark.parametrize(
    "condition",
    [
        eq("t1"),
        eq(None),
        like("%are"),
        like(""),
        like("t%"),
        eq("x" * limits.INDEXED_TERM_BYTES_MAX),
        Call("op_or", (eq("rare"), like("rarest%")), BOOLEAN),
        Call("op_or", (eq("rare"), Call("op_isnull", (TITLE_COLUMN,), BOOLEAN)), BOOLEAN),
        Call("op_=", (TITLE_COLUMN, TITLE_COLUMN), BOOLEAN),
        InList(TITLE_COLUMN, tuple(Literal(str(i), TEXT) for i in range(limits.INDEXED_TERMS_MAX + 1))),
    ],
)
def test_unselective_or_unsupported_filters_scan_the_shard(condition: Expression) -> None:
    shard = BruteShard(*LARGE)
    assert len(rows(scan(TITLE, filter=condition, exact_indexes=(("c2", "c9"),)), shard)) == len(LARGE)
    assert shard.requests == [None]


def test_a_small_shard_is_scanned() -> None:
    shard = BruteShard(*SHARD)
    rows(scan(TITLE, filter=eq("d"), exact_indexes=(("c2", "c9"),)), shard)
    assert shard.requests == [None]
