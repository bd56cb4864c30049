"""Reads the scans that each shard's full-text index answers by itself.

Those are required MATCH predicates without scores, their top rows by score, and filters that an exact index can answer.
Other searches run in :mod:`searches`.

A scan of the plan becomes a function from a shard to its batches. That function is built once per scan, so query
strings are evaluated and checked once, however many shards there are. This keeps knowledge of text indexes out of
:mod:`sources`.

An exact index has one term per value, so it can answer ``=``, ``IN`` and ``LIKE 'abc%'``. It is used where the shard's
document frequencies show that few rows match. The filter is still applied to the rows it finds, so the index only
affects how much is read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import pyarrow as pa

from cratepy.errors import BadRequest
from cratepy.execution.engine.constants import compute_constants
from cratepy.functions.analysis.match_options import match_options
from cratepy.model.catalog.full_text import IndexedSource, MatchQuery, PrefixQuery, TermsQuery, TextQuery
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import NEAREST, Scan, TextMatch
from cratepy.model.settings.access_paths import AccessPath, may_try, take_path
from cratepy.plan_analysis.bounds import compute_bounds
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.storage.operations import ColumnRange, SearchRequest
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The largest k, in rows per shard, for which ORDER BY _score LIMIT k reads the top k from the full-text index. Above
#: it all matching rows are sorted.
BEST_ROWS_MAX: Final = 10_000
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


def needs_only_index(scan: Scan) -> bool:
    """Return True if a scan needs only the top rows of its texts, or only to know which rows match all of them."""
    if not scan.matches:
        return True
    if any(match.kind == NEAREST or not match.is_required for match in scan.matches):
        return False
    if scan.best is not None:
        return scan.filter is None
    # Blocks build the documents of all their rows, and not only of those that match.
    return not any(column.source in (SCORE, "_doc", "_raw") for column in scan.columns)


def build_scan_reader(scan: Scan, context: StatementContext, ranges: Sequence[ColumnRange] = ()) -> ScanReader:
    """Build the reader for a scan that :func:`needs_only_index`.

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
        return shard.list_candidates(
            SearchRequest(queries=selective, required=len(selective), sources=names, ranges=tuple(ranges), scored=())
        )

    return ScanReader(read, sources, bypasses_index=lambda shard: not selective_in(shard))


# --- MATCH -----------------------------------------------------------------------------------------------------------


def build_match_queries(scan: Scan, context: StatementContext) -> dict[str, MatchQuery]:
    """Return the query of each MATCH predicate of a scan, by the source of its flag. Raises BadRequest."""
    matches = [match for match in scan.matches if match.kind != NEAREST]
    texts = compute_constants([match.text for match in matches], context)
    if None in texts:
        raise BadRequest("cannot use NULL as query term in match predicate")
    return {match.source: _build_match_query(match, text, context) for match, text in zip(matches, texts, strict=True)}


def _build_match_reader(scan: Scan, context: StatementContext, ranges: tuple[ColumnRange, ...]) -> ScanReader:
    """Build the reader for a scan whose MATCH predicates are all required."""
    queries = build_match_queries(scan, context)
    wanted = None
    if scan.best is not None:
        (wanted,) = compute_constants([scan.best.count], context)
    sources = tuple(None if column.source in queries else column.source for column in scan.columns)
    request = SearchRequest(
        queries=tuple(queries.values()), required=len(queries), sources=tuple(filter(None, sources)), ranges=ranges
    )
    best = _top_k_request(scan, request, wanted)
    if best is not None and wanted is not None and scan.best is not None and scan.best.with_ties:
        return ScanReader(partial(_search_with_ties, best=best, wanted=wanted), sources)
    matched = request if scan.best is None else None
    return ScanReader(lambda shard: shard.search(best or request), sources, best, match_request=matched)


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
            IndexedSource(column.source, 1.0 if factor is None else factor, column.is_plain)
            for column, factor in zip(columns, factors, strict=True)
        )
    return MatchQuery(sources=columns, text=text, kind=match.kind, options=options)


def _top_k_request(scan: Scan, request: SearchRequest, wanted: int | None) -> SearchRequest | None:
    """Return the request limited to the top ``wanted`` rows, or None if the scan needs all matching rows."""
    if scan.best is None or wanted is None or not 0 < wanted <= BEST_ROWS_MAX:
        # A count of zero or less is left to the LIMIT operator, which validates it.
        return None
    # Ranges are omitted: if the index alone decides, the rows that statistics would skip do not match anyway.
    return SearchRequest(
        queries=request.queries, required=request.required, sources=request.sources, limit=wanted, scored=request.scored
    )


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
