"""Runs a full-text search on a shard and returns the matching rows, scores and columns in the same form as a scan.

The index first determines the rows. Columns are then fetched for those rows only.

Start at ``search_segments``. A row must match the request's first ``required`` queries. The others can only add to its
score, or be read as a boolean column: ``_match_1`` says whether the row matches query 1. A *group* is the segments that
share one tantivy searcher, and a segment's *ordinal* is its index in the view.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.full_text import MatchQuery
from cratepy.storage.operations import SearchRequest
from cratepy.storage.segment.blocks import Layout, make_batch
from cratepy.storage.text.combining import EVERYTHING, NOTHING, Always, BuiltQuery, Combiner, apply_boost
from cratepy.storage.text.fetching import ColumnFetcher
from cratepy.storage.text.fields import text_fields
from cratepy.storage.text.hits import BestHit, Hits, matching_rows, scored_rows, top_k_rows
from cratepy.storage.text.matches import Matches
from cratepy.storage.text.queries import UNKNOWN_COST, QueryBuilder, is_self_contained
from cratepy.storage.text.row_search import GroupQueries, RowSearch
from cratepy.storage.text.top_k import SCORE
from cratepy.storage.text.view import SearchableGroup, TextView
from cratepy.support.records import dataclass

MATCH_PREFIX: Final = "_match_"


QueryBuilders = Sequence[tuple[SearchableGroup | None, QueryBuilder]]


def search_segments(
    view: TextView, builders: QueryBuilders, request: SearchRequest, layout: Layout
) -> list[pa.RecordBatch]:
    """Run a full-text search on the segments of ``view`` and return the requested columns as record batches.

    With a limit, the best-scoring rows come in one batch. Otherwise all result rows come in scan order, one batch per
    block. See :class:`~cratepy.storage.operations.SearchRequest`.
    """
    search = _Search(view, builders, request, layout)
    if request.limit is not None:
        batch = search.top_k_batch(request.limit)
        return [] if batch is None else [batch]
    return search.all()


def find_matches(view: TextView, builders: QueryBuilders, request: SearchRequest, layout: Layout) -> Matches:
    """Return the rows that match all required queries of the request, without scores or columns."""
    return _Search(view, builders, request, layout).matches()


def open_search(view: TextView, builders: QueryBuilders, request: SearchRequest, layout: Layout) -> RowSearch:
    """Build the request's queries for a caller that asks about rows of its own choice."""
    parts = _Search(view, builders, request, layout).list_queries()
    return RowSearch(view.segments, parts, layout, count_terms=partial(_count_terms, builders, request))


def _count_terms(builders: QueryBuilders, request: SearchRequest) -> float:
    """Return about how many terms the queries have, or infinity if one is costly to set up, as a pattern is."""
    count = 0
    for query in request.queries:
        if not isinstance(query, MatchQuery) or any(builder.cost(query) >= UNKNOWN_COST for _, builder in builders):
            return math.inf
        count += len(query.sources) * (query.text.count(" ") + 1)
    return count


def top_k_values(
    view: TextView, builders: QueryBuilders, request: SearchRequest, layout: Layout
) -> list[tuple[Any, ...]]:
    """Return the top ``request.limit`` rows as tuples of SQL values.

    For a few rows, Arrow would cost more than the search.
    """
    assert request.limit is not None
    return _Search(view, builders, request, layout).top_k_tuples(request.limit)


def query_builders(view: TextView, layout: Layout) -> QueryBuilders:
    """Return a query builder for each group of segments, and one for the segments without an index."""
    definition = layout.definition
    known = {field.source: field.analyzer for field in text_fields(definition)}
    builders: list[tuple[SearchableGroup | None, QueryBuilder]] = [
        (group, QueryBuilder(view, group, layout, {name: meta.analyzer for name, meta in group.fields.items()}, known))
        for group in view.groups
    ]
    if view.without_index or not builders:
        builders.append((None, QueryBuilder(view, None, layout, {}, known)))
    return builders


@dataclass(frozen=True, slots=True)
class _Group:
    """The request's queries as built for one group of segments. ``group`` is None for the segments without an index."""

    group: SearchableGroup | None
    ordinals: tuple[int, ...]
    built: tuple[BuiltQuery, ...]


class _Search:
    """The execution of one search request on one view."""

    def __init__(self, view: TextView, builders: QueryBuilders, request: SearchRequest, layout: Layout) -> None:
        self._segments = view.segments
        self._request = request
        self._layout = layout
        queries = request.queries
        matches = tuple(i for i, query in enumerate(queries) if isinstance(query, MatchQuery))
        self._scored = matches if request.scored is None else request.scored
        is_scored = request.limit is not None or SCORE in request.sources
        self._groups = [
            _Group(
                group,
                view.without_index if group is None else group.ordinals,
                tuple(builder.make(query, is_scored=is_scored) for query in queries),
            )
            for group, builder in builders
        ]
        self._fetcher = ColumnFetcher(view.segments, layout)

    def list_queries(self) -> list[GroupQueries]:
        parts = []
        for part in self._groups:
            required, (ranking, constant) = self._required_query(part)[0], self._score_query(part)
            parts.append(
                GroupQueries(
                    group=part.group,
                    ordinals=part.ordinals,
                    each=part.built,
                    required=required,
                    ranking=ranking,
                    constant=constant,
                )
            )
        return parts

    # --- top-k rows ---

    def top_k_batch(self, limit: int) -> pa.RecordBatch | None:
        """Return the ``limit`` best-scoring rows as one batch, or None if nothing matches."""
        hits = self._top_k_hits(limit)
        if not hits:
            return None
        sources = self._request.sources
        columns = []
        for source, values in zip(sources, self._values(hits), strict=True):
            if source == SCORE:
                columns.append(pa.array(values, pa.float32()))
            elif source.startswith(MATCH_PREFIX):
                columns.append(pa.array(values, pa.bool_()))
            else:
                columns.append(self._fetcher.as_column(source, values))
        return make_batch(columns, sources, len(hits))

    def top_k_tuples(self, limit: int) -> list[tuple[Any, ...]]:
        """Return the requested columns of the ``limit`` best-scoring rows as tuples, best first."""
        hits = self._top_k_hits(limit)
        return list(zip(*self._values(hits), strict=True)) if self._request.sources else [()] * len(hits)

    def _top_k_hits(self, limit: int) -> list[BestHit]:
        """Return the ``limit`` best hits over all segments as (negated score, segment ordinal, row), best first."""
        hits: list[BestHit] = []
        for part in self._groups:
            query, constant = self._score_query(part)
            if query is NOTHING:
                continue
            if part.group is None or isinstance(query, Always) or not self._request.required:
                hits.extend(self._top_k_of_all_rows(part, limit))
            else:
                found = top_k_rows(part.group, self._segments, query, limit)
                hits.extend(
                    [(_sum(score, -constant), ordinal, row) for score, ordinal, row in found] if constant else found
                )
        if len(self._groups) > 1 or not self._request.required:
            hits.sort()
        return hits[:limit]

    def _values(self, hits: Sequence[BestHit]) -> list[list[Any]]:
        """Return a list of SQL values for each requested source, with one value per hit."""
        cells = self._fetcher.cells([hit[1] for hit in hits], [hit[2] for hit in hits])
        columns: list[list[Any]] = []
        flags: dict[str, list[bool]] = {}
        for source in self._request.sources:
            if source == SCORE:
                columns.append([-hit[0] for hit in hits] if self._scored else [1.0] * len(hits))
            elif source.startswith(MATCH_PREFIX):
                if source not in flags:
                    flags[source] = self._flags_of(source, hits)
                columns.append(flags[source])
            else:
                columns.append(cells.values(source))
        return columns

    def _top_k_of_all_rows(self, part: _Group, limit: int) -> list[BestHit]:
        """Return the ``limit`` best hits of each segment in a group, by scoring every result row.

        The caller must sort the hits and cut them to the limit. Used when rows that match no query can be in the
        result.
        """
        hits: list[BestHit] = []
        for ordinal, found in self._result_rows(part, with_scores=True).items():
            assert found.scores is not None
            order = np.argsort(-found.scores, kind="stable")[:limit]
            scores, rows = (-found.scores[order]).tolist(), found.rows[order].tolist()
            hits.extend((score, ordinal, row) for score, row in zip(scores, rows, strict=True))
        return hits

    def _flags_of(self, source: str, hits: Sequence[BestHit]) -> list[bool]:
        """Return the value of a ``_match_<n>`` column for each hit."""
        places = np.array([hit[1] for hit in hits])
        all_rows: np.ndarray = np.array([hit[2] for hit in hits], dtype=np.int64)
        flags: np.ndarray = np.zeros(len(hits), dtype=bool)
        for part in self._groups:
            for ordinal, matching in self._matching(part, self._ordinal_of(source)).items():
                here = np.flatnonzero(places == ordinal)
                flags[here] = True if matching is None else np.isin(all_rows[here], matching)
        return flags.tolist()

    # --- all rows ----------------------------------------------------------------------------------------------------

    def matches(self) -> Matches:
        """Return the rows of all segments that match the required queries."""
        required = self._request.queries[: self._request.required]
        found = Matches(self._segments, required if all(map(is_self_contained, required)) else None)
        for part in self._groups:
            found.add(part.group, part.ordinals, self._required_query(part)[0])
        return found

    def all(self) -> list[pa.RecordBatch]:
        """Return all result rows in scan order, one batch per block."""
        request = self._request
        with_scores = SCORE in request.sources and bool(self._scored)
        found: dict[int, Hits] = {}
        flags: dict[str, dict[int, np.ndarray | None]] = {}
        for part in self._groups:
            found.update(self._result_rows(part, with_scores=with_scores))
        for source in request.sources:
            if source.startswith(MATCH_PREFIX) and source not in flags:
                flags[source] = {}
                for part in self._groups:
                    flags[source].update(self._matching(part, self._ordinal_of(source)))
        batches = []
        for ordinal in sorted(found):
            segment = self._segments[ordinal].segment
            hits = found[ordinal]
            bounds: list[int] = np.searchsorted(hits.rows, np.array(segment.starts)).tolist()
            for index in range(len(segment.blocks)):
                first, end = bounds[index], bounds[index + 1]
                if first == end or not segment.may_match(index, request.ranges, self._layout):
                    continue
                rows = hits.rows[first:end]
                columns = []
                for source in request.sources:
                    if source == SCORE:
                        columns.append(
                            pa.array(
                                np.ones(len(rows), dtype=np.float32) if hits.scores is None else hits.scores[first:end]
                            )
                        )
                    elif source in flags:
                        columns.append(_flags(flags[source], ordinal, rows))
                    else:
                        columns.append(self._fetcher.column(source, ordinal, index, rows))
                batches.append(make_batch(columns, request.sources, len(rows)))
        return batches

    def _result_rows(self, part: _Group, *, with_scores: bool) -> dict[int, Hits]:
        """Return the result rows of a group by segment ordinal, with scores if requested."""
        required, constant = self._required_query(part)
        if required is NOTHING:
            return {}
        group = part.group
        if not with_scores or group is None:
            if group is None or required is EVERYTHING:
                rows = self._live_rows(part.ordinals)
            else:
                rows = matching_rows(group, self._segments, required)
            if not with_scores:
                return {ordinal: Hits(found) for ordinal, found in rows.items()}
            return {
                ordinal: Hits(found, np.full(len(found), constant if self._scored else 1.0, dtype=np.float32))
                for ordinal, found in rows.items()
            }
        query, constant = self._score_query(part)
        scored = {} if isinstance(query, Always) else scored_rows(group, self._segments, query)
        if required is not EVERYTHING:
            return {ordinal: _add_to_scores(hits, constant) for ordinal, hits in scored.items()}
        result = {}
        for ordinal, alive in self._live_rows(part.ordinals).items():
            scores: np.ndarray = np.full(len(alive), constant if self._scored else 1.0, dtype=np.float32)
            if ordinal in scored:
                hits = scored[ordinal]
                scores[alive.searchsorted(hits.rows)] += hits.scores
            result[ordinal] = Hits(alive, scores)
        return result

    def _required_query(self, part: _Group) -> tuple[BuiltQuery, float]:
        """Return the conjunction of the required queries, and the constant score contributed by queries that match
        every row.
        """
        must = [built for built in part.built[: self._request.required] if built is not EVERYTHING]
        constant = float(sum(part.built[ordinal] is EVERYTHING for ordinal in self._scored))
        if any(built is NOTHING for built in must):
            return NOTHING, constant
        if not must:
            return EVERYTHING, constant
        return Combiner(part.group, self._segments).require_all(must), constant

    def _score_query(self, part: _Group) -> tuple[BuiltQuery, float]:
        """Return one query that enforces the required queries and sums the scored ones, and the constant to add to its
        scores.
        """
        count = self._request.required
        if count == 1 and len(part.built) == 1 and self._scored and not isinstance(part.built[0], Always):
            return part.built[0], 0.0
        required, constant = self._required_query(part)
        if required is NOTHING:
            return NOTHING, constant
        must, optional = list[BuiltQuery](), list[BuiltQuery]()
        for ordinal, built in enumerate(part.built):
            if isinstance(built, Always):
                continue
            if ordinal in self._scored:
                (must if ordinal < count else optional).append(built)
            elif ordinal < count:
                must.append(apply_boost(built, 0.0))
        combiner = Combiner(part.group, self._segments)
        if must:
            return combiner.require_all(must, optional), constant
        return combiner.require_some(optional) if optional else EVERYTHING, constant

    def _matching(self, part: _Group, ordinal: int) -> dict[int, np.ndarray | None]:
        """Return the rows that match query ``ordinal``, by segment.

        None means that all result rows of the segment match.
        """
        built = part.built[ordinal]
        if ordinal < self._request.required or built is EVERYTHING:
            return dict.fromkeys(part.ordinals)
        if built is NOTHING or part.group is None:
            return {}
        return dict(matching_rows(part.group, self._segments, built))

    def _live_rows(self, ordinals: Sequence[int]) -> dict[int, np.ndarray]:
        """Return the positions of the live rows by segment ordinal, omitting segments that have none."""
        result = {}
        for ordinal in ordinals:
            rows = self._segments[ordinal].live_positions()
            if len(rows):
                result[ordinal] = rows
        return result

    def _ordinal_of(self, source: str) -> int:
        """Return the index of the query that a MATCH column's source name refers to."""
        ordinal = int(source.removeprefix(MATCH_PREFIX))
        assert 0 <= ordinal < len(self._request.queries), f"there is no query {ordinal}"
        return ordinal


def _sum(score: float, constant: float) -> float:
    """Add two scores and round the result to float32."""
    return float(np.float32(score + constant))


def _add_to_scores(hits: Hits, constant: float) -> Hits:
    """Return the hits with ``constant`` added to their scores."""
    if not constant:
        return hits
    assert hits.scores is not None
    return Hits(hits.rows, hits.scores + np.float32(constant))


def _flags(found: Mapping[int, np.ndarray | None], ordinal: int, rows: np.ndarray) -> pa.Array:
    """Return a boolean array that says which of a segment's ``rows`` are among the matches in ``found``."""
    if ordinal not in found:
        return pa.array(np.zeros(len(rows), dtype=bool))
    matching = found[ordinal]
    if matching is None:
        return pa.array(np.ones(len(rows), dtype=bool))
    return pa.array(np.isin(rows, matching, assume_unique=True))
