"""Reads scans through the full-text index: MATCH predicates, the top rows by score, and filters that an exact index can
answer.

It turns a scan of the plan into a function from a shard to its batches. That function is built once per scan, so query
strings are evaluated and checked once, however many shards there are. This keeps knowledge of text indexes out of
:mod:`sources`.

An exact index has one term per value, so it can answer ``=``, ``IN`` and ``LIKE 'abc%'``. It is used where the shard's
document frequencies show that few rows match. The filter is still applied to the rows it finds, so the index only
affects how much is read.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import pyarrow as pa

from cratepy.errors import BadRequest, CrateError
from cratepy.execution.engine.constants import compute_constants
from cratepy.functions.analysis.match_options import match_options
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.full_text import IndexedSource, MatchQuery, PrefixQuery, TermsQuery, TextQuery
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import MATCH_SOURCE_PREFIX, Scan, TextMatch
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import AccessPath, may_try, take_path
from cratepy.plan_analysis.bounds import compute_bounds
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.storage.operations import ColumnRange, SearchRequest
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow
from cratepy.types.data_types import TypeKind

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The largest k, in rows per shard, for which ORDER BY _score LIMIT k reads the top k from the full-text index. Above
#: it all matching rows are sorted.
BEST_ROWS_MAX: Final = 10_000
#: When a filter is combined with MATCH, this many top-scoring rows are tested one by one before all matches are read.
BEST_FILTERED_ROWS: Final = 320
#: A filter uses an exact index only in shards with at least this many rows. Scanning a smaller shard is faster.
INDEXED_SCAN_ROWS_MIN: Final = 4_096
#: Values of an IN list that are looked up in an exact index.
INDEXED_TERMS_MAX: Final = 1_024
#: Longer values are left out of an exact index. This is tantivy's limit for a term, less a margin.
INDEXED_TERM_BYTES_MAX: Final = 65_000

SCORE: Final = "_score"
#: Extra rows requested beyond the top k, so that most searches see the end of the ties in one attempt.
_TIES_EXPECTED: Final = 32
#: The index is used if it finds at most one row in this many. Otherwise a column scan is as fast.
_ROWS_PER_HIT_MIN: Final = 16


Read = Callable[["Shard"], list[pa.RecordBatch]]


@dataclass(frozen=True, slots=True)
class ScanReader:
    """Describes how to read one scan's rows from a shard.

    ``read`` returns a shard's batches. Column i of the scan is their column ``sources[i]``, or true in every row if
    that is None. ``best`` is the request that ``read`` makes, if it asks for the top k rows; ``Shard.search_top_k`` can
    answer it without Arrow.
    """

    read: Read
    sources: tuple[str | None, ...]
    top_k_request: SearchRequest | None = None
    #: Returns True if no text index is used for a shard, so that its blocks may be read directly.
    bypasses_index: Callable[[Shard], bool] = lambda shard: False
    #: The request that ``read`` makes, if the index only has to say which rows match. ``Shard.matches`` answers it and
    #: defers reading the rows.
    match_request: SearchRequest | None = None


def build_scan_reader(scan: Scan, context: StatementContext, ranges: Sequence[ColumnRange] = ()) -> ScanReader:
    """Build the reader for a scan.

    Raise BadRequest if a MATCH string is NULL, or the error from evaluating that string.
    """
    if scan.matches:
        return _build_match_reader(scan, context, tuple(ranges))
    sources = tuple(column.source for column in scan.columns)
    # A scan without columns still has rows. Read the cheapest column to count them.
    names = sources or ("_seq_no",)
    queries = _exact_index_queries(scan, context)

    def selective_in(shard: Shard) -> tuple[TextQuery, ...]:
        if not queries or (rows := shard.row_count()) < INDEXED_SCAN_ROWS_MIN:
            return ()
        selective = tuple(query for query in queries if shard.estimate_hits(query) * _ROWS_PER_HIT_MIN <= rows)
        take_path(AccessPath.TEXT_INDEX, context, unless="" if selective else "too many rows have the value")
        return selective

    def read(shard: Shard) -> list[pa.RecordBatch]:
        selective = selective_in(shard)
        if not selective:
            return shard.scan(names, ranges=ranges)
        return shard.search(
            SearchRequest(queries=selective, required=len(selective), sources=names, ranges=tuple(ranges), scored=())
        )

    return ScanReader(read, sources, bypasses_index=lambda shard: not selective_in(shard))


# --- MATCH -----------------------------------------------------------------------------------------------------------


def build_match_queries(scan: Scan, context: StatementContext) -> dict[str, MatchQuery]:
    """Return the query of each MATCH predicate of a scan, by the source of its flag. Raises BadRequest."""
    texts = compute_constants([match.text for match in scan.matches], context)
    if None in texts:
        raise BadRequest("cannot use NULL as query term in match predicate")
    return {
        match.source: _build_match_query(match, text, context) for match, text in zip(scan.matches, texts, strict=True)
    }


def _build_match_reader(scan: Scan, context: StatementContext, ranges: tuple[ColumnRange, ...]) -> ScanReader:
    """Build the reader for a scan that has MATCH predicates."""
    queries = build_match_queries(scan, context)
    wanted = None
    if scan.best is not None:
        (wanted,) = compute_constants([scan.best.count], context)
    if scan.any_of:
        return _build_any_of_reader(scan, queries, wanted, ranges)
    required = tuple(match.source for match in scan.matches if match.is_required)
    request, sources = _build_request(scan, queries, required, ranges)
    if scan.best is not None and scan.best.tests_filter:
        return ScanReader(_build_filtered_top_k_search(scan, request, sources, wanted, context), sources)
    best = None if scan.best is None or scan.best.with_ties else _top_k_request(scan, request, wanted)
    # The deferred path builds documents for a whole block, whereas ``search`` builds them only for matching rows.
    are_stored = not any(source.startswith((SCORE, MATCH_SOURCE_PREFIX, "_doc", "_raw")) for source in request.sources)
    matched = request if scan.best is None and required and are_stored else None
    return ScanReader(_build_search(scan, request, wanted), sources, best, match_request=matched)


def _build_match_query(match: TextMatch, text: str, context: StatementContext) -> MatchQuery:
    """Build the query for a MATCH, evaluating options and boosts given as parameters.

    Raise BadRequest for invalid ones.
    """
    columns, options = match.columns, match.options
    if match.late_options:
        values = compute_constants([value for _, value in match.late_options], context)
        for (name, _), value in zip(match.late_options, values, strict=True):
            if value is None:
                raise BadRequest(f"invalid value for option '{name}': null")
            options = (*options, (name, value))
        match_options(match.kind, options)
    if match.late_boosts:
        factors = [
            column.boost if boost is None else compute_constants([boost], context)[0]
            for column, boost in zip(columns, match.late_boosts, strict=True)
        ]
        # A NULL boost counts as no boost.
        columns = tuple(
            IndexedSource(column.source, 1.0 if factor is None else factor)
            for column, factor in zip(columns, factors, strict=True)
        )
    return MatchQuery(sources=columns, text=text, kind=match.kind, options=options)


def _build_request(
    scan: Scan, queries: Mapping[str, MatchQuery], required: Sequence[str], ranges: tuple[ColumnRange, ...]
) -> tuple[SearchRequest, tuple[str | None, ...]]:
    """Build the request for rows that match all ``required`` queries.

    Also return the name of each scan column in its result.
    """
    # Required queries come first, so the flag columns of the others are numbered by their new indexes.
    ordered = [*required, *(source for source in queries if source not in required)]
    places = {source: None if i < len(required) else f"{MATCH_SOURCE_PREFIX}{i}" for i, source in enumerate(ordered)}
    sources = tuple(places.get(column.source, column.source) for column in scan.columns)
    request = SearchRequest(
        queries=tuple(queries[source] for source in ordered),
        required=len(required),
        sources=tuple(source for source in sources if source is not None),
        ranges=ranges,
    )
    return request, sources


def _build_search(scan: Scan, request: SearchRequest, wanted: int | None) -> Read:
    """Return a function that searches a shard for all matching rows, or for the top ``wanted`` if the
    scan allows that.
    """
    best = _top_k_request(scan, request, wanted)
    if best is None or wanted is None or scan.best is None:
        return lambda shard: shard.search(request)
    if not scan.best.with_ties:
        return lambda shard: shard.search(best)
    return lambda shard: _search_with_ties(shard, best, wanted)


def _top_k_request(scan: Scan, request: SearchRequest, wanted: int | None) -> SearchRequest | None:
    """Return the request limited to the top ``wanted`` rows, or None if the scan needs all matching rows."""
    if scan.best is None or not request.required or wanted is None or not 0 < wanted <= BEST_ROWS_MAX:
        # A count of zero or less is left to the LIMIT operator, which validates it.
        return None
    # Ranges are omitted: if the index alone decides, the rows that statistics would skip do not match anyway.
    return SearchRequest(
        queries=request.queries, required=request.required, sources=request.sources, limit=wanted, scored=request.scored
    )


def _build_filtered_top_k_search(
    scan: Scan, request: SearchRequest, sources: Sequence[str | None], wanted: int | None, context: StatementContext
) -> Read:
    """Return a function that searches a shard for the top rows that also pass the scan's filter.

    It fetches more top rows than are wanted, and falls back to all matches if too few of them pass. This is only tried
    where many rows match, because the filter is evaluated row by row here.
    """
    attempt = BEST_FILTERED_ROWS if wanted is None else max(wanted * 16, _TIES_EXPECTED)
    condition = scan.filter
    if wanted is None or condition is None or not 0 < wanted <= attempt <= BEST_FILTERED_ROWS:
        return lambda shard: shard.search(request)
    best = replace(request, limit=attempt, ranges=())
    named = column_ids(condition)
    columns = [(c, source) for c, source in zip(scan.columns, sources, strict=True) if c.id in named]

    def passes(batch: pa.RecordBatch) -> int:
        values = []
        for column, source in columns:
            array, kind = pa.repeat(True, batch.num_rows) if source is None else batch.column(source), column.type
            wanted_type = arrow_type(kind)
            values.append(from_arrow(array if array.type == wanted_type else array.cast(wanted_type), kind))
        ids = [column.id for column, _ in columns]
        rows = (dict(zip(ids, row, strict=True)) for row in zip(*values, strict=True))
        return sum(evaluate_expression(condition, row, context) is True for row in rows)

    def read(shard: Shard) -> list[pa.RecordBatch]:
        if (
            min(shard.estimate_hits(query) for query in request.queries[: request.required])
            < attempt * _ROWS_PER_HIT_MIN
        ):
            return shard.search(request)
        batches = shard.search(best)
        if sum(batch.num_rows for batch in batches) < attempt:
            return batches
        try:
            is_enough = sum(map(passes, batches)) >= wanted
        except CrateError:
            is_enough = False  # The filter operator raises the error again if it needs that row.
        return batches if is_enough else shard.search(request)

    return read


def _build_any_of_reader(
    scan: Scan, queries: Mapping[str, MatchQuery], wanted: int | None, ranges: tuple[ColumnRange, ...]
) -> ScanReader:
    """Build the reader for an OR of MATCH predicates, which concatenates the results of one search for each.

    A row that an earlier search already found has all its match flags cleared, so the filter drops the duplicate.
    """
    parts: list[tuple[str, Read, tuple[str | None, ...]]] = []
    for source in scan.any_of:
        request, sources = _build_request(scan, queries, (source,), ranges)
        parts.append((source, _build_search(scan, request, wanted), sources))

    def read(shard: Shard) -> list[pa.RecordBatch]:
        found: list[pa.RecordBatch] = []
        for number, (_, search, sources) in enumerate(parts):
            for batch in search(shard):
                columns = [
                    pa.repeat(pa.scalar(True), batch.num_rows) if source is None else batch.column(source)
                    for source in sources
                ]
                names = [column.source for column in scan.columns]
                for earlier in scan.any_of[:number]:
                    repeated = columns[names.index(earlier)]
                    for alternative in scan.any_of:
                        place = names.index(alternative)
                        columns[place] = pc.and_not(columns[place], repeated)
                found.append(pa.RecordBatch.from_arrays(columns, names=names))
        return found

    return ScanReader(read, tuple(column.source for column in scan.columns))


def _search_with_ties(shard: Shard, best: SearchRequest, wanted: int) -> list[pa.RecordBatch]:
    """Return the top ``wanted`` rows, including all that tie with the last one.

    The statement's other sort keys break those ties.
    """
    asked = wanted + _TIES_EXPECTED
    while asked <= BEST_ROWS_MAX:
        batches = shard.search(replace(best, limit=asked))
        if sum(batch.num_rows for batch in batches) < asked:
            return batches
        scores = batches[0].column(batches[0].schema.get_field_index(SCORE))
        if scores[wanted - 1].as_py() > scores[asked - 1].as_py():
            return batches
        asked *= 8
    return shard.search(replace(best, limit=None))


# --- filters ---------------------------------------------------------------------------------------------------------


def _exact_index_queries(scan: Scan, context: StatementContext) -> list[TextQuery]:
    """Return index queries for the filter's conjuncts that limit a column with an exact index to values or a prefix.

    A query may find more rows than its conjunct accepts.
    """
    if not scan.exact_indexes or scan.filter is None or not may_try(AccessPath.TEXT_INDEX, context):
        return []
    by_source = dict(scan.exact_indexes)
    indexes = {
        c.id: by_source[c.source] for c in scan.columns if c.source in by_source and c.type.kind == TypeKind.TEXT
    }
    found: list[TextQuery] = []
    bounds = [compute_bounds(part, indexes, context) for part in restrictions_of(scan).parts]
    for key, domain in (item for bound in bounds for item in bound.domains.items()):
        values = () if domain.allows_null else domain.values or ()
        if 0 < len(values) <= INDEXED_TERMS_MAX and all(map(_is_term, values)):
            found.append(TermsQuery(source=indexes[key], values=tuple(sorted(values))))
        elif _is_term(domain.prefix):
            found.append(PrefixQuery(source=indexes[key], prefix=domain.prefix))
    return found


def _is_term(text: str) -> bool:
    """Return True if the string is neither empty nor too long to be looked up as a term of an exact index."""
    # The index holds only a prefix of longer strings, and the empty string is not a token.
    return 0 < len(text) * 4 <= INDEXED_TERM_BYTES_MAX // 2
