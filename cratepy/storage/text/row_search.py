"""Answers questions about which rows of a shard match some queries, and how well, without reading a column.

A scan with MATCH asks which of the rows that have passed its other filters are hits. There are three ways to answer,
and the cheapest is chosen: *look up* each of a few rows in the index, search only ranges that *cover* the rows, or
*list* all hits and intersect them with the rows. A segment's *ordinal* is its index in the shard's list.

Rows are numbered through the stored rows of all segments: after a segment of 100 rows, row 7 of the next one has the
number 107. Sets of rows are bitmaps of these numbers. All answers are those of one refresh.

tantivy cannot search among a given set of rows. Filter columns in its index would make every write slower and cover
only comparisons, and marking the rejected rows as deleted would make each search write files.

A *group* is the segments that one tantivy searcher covers, and a *part* is the queries as built for one group. A built
query is tantivy's own, a list of hits that is known already (``ListedHits``), or a constant (``EVERYTHING`` or
``NOTHING``). A *required* query is one that every row of the result must match. The others only add to scores.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.text.combining import EVERYTHING, NOTHING, Always, BuiltQuery
from cratepy.storage.text.failures import translating_errors
from cratepy.storage.text.fetching import ColumnFetcher
from cratepy.storage.text.hits import (
    Hits,
    ListedHits,
    count_cover_cost,
    hit_count,
    look_up_rows,
    matching_rows,
    scored_rows,
)
from cratepy.storage.text.matches import Matches
from cratepy.storage.text.view import SearchableGroup
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.storage.read.scanning import LiveBlock

#: Up to this many hits are listed whichever rows are asked about.
FEW_HITS: Final = 512
#: Looking up one term for one row costs as much as listing this many hits.
_LOOKUP_HITS: Final = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupQueries:
    """The queries as built for the segments of one searcher. ``group`` is None for the segments without an index."""

    group: SearchableGroup | None
    ordinals: tuple[int, ...]
    each: tuple[BuiltQuery, ...]
    #: The conjunction of the required queries.
    required: BuiltQuery
    #: Enforces the required queries, and sums the scores of all. ``constant`` is to be added to its scores.
    ranking: BuiltQuery
    constant: float


class ScoredRows(NamedTuple):
    """The ascending numbers of some rows, and the score of each."""

    numbers: np.ndarray
    scores: np.ndarray


NO_SCORED_ROWS: Final = ScoredRows(np.empty(0, np.int64), np.empty(0, np.float32))


class RowSearch:
    """The queries of one scan on the text indexes of one shard. Its methods raise TextIndexFailed."""

    def __init__(
        self,
        segments: Sequence[LiveSegment],
        parts: Sequence[GroupQueries],
        layout: Layout,
        *,
        count_terms: Callable[[], float],
    ) -> None:
        self._count_terms = count_terms
        self._segments = segments
        self._parts = parts
        self._fetcher = ColumnFetcher(segments, layout)
        self._starts = [0, *accumulate(live.segment.rows for live in segments)]
        self._ordinals = {id(live): ordinal for ordinal, live in enumerate(segments)}
        #: The stored rows, including deleted ones.
        self.row_count = self._starts[-1]
        #: The number of hits of a built query, and all its hits once they were listed, by the query's identity.
        self._counts: dict[int, int] = {}
        self._listed: dict[int, BitMap] = {}

    def match_all(self) -> Matches:
        """Return all rows of the searched segments, so that a scan can list the blocks of the same refresh."""
        matches = Matches(self._segments, None)
        matches.add(None, range(len(self._segments)), EVERYTHING)
        return matches

    def find_start(self, block: LiveBlock) -> int:
        """Return the number of a block's first stored row."""
        return self._starts[self._ordinals[id(block.live)]] + block.live.segment.starts[block.index]

    def count_required(self) -> int:
        """Return about how many rows match all required queries."""
        total = 0
        for part in self._parts:
            if part.required is EVERYTHING:
                total += len(self._list_stored(part))
            elif part.required is not NOTHING and part.group is not None:
                total += self._count(part.group, part.required)
        return total

    def select(self, among: BitMap, query_index: int | None = None) -> BitMap:
        """Return those of some live rows that match one query, or else all required ones."""
        found = BitMap()
        for part in self._parts:
            query = part.required if query_index is None else part.each[query_index]
            if query is EVERYTHING:
                found |= self._list_stored(part)
            elif query is not NOTHING and part.group is not None and among:
                found |= self._list_hits(part.group, query, among)
        return found & among

    def score(self, among: BitMap) -> ScoredRows:
        """Return the scores of those of some live rows that match all required queries. Other hits may be added."""
        found: dict[int, Hits] = {}
        for part in self._parts:
            hits: dict[int, Hits] = {}
            if isinstance(part.ranking, ListedHits):
                hits = part.ranking.by_segment
            elif part.group is not None and not isinstance(part.ranking, Always):
                hits = self._score_hits(part.group, part.ranking, among)
            if part.required is EVERYTHING:
                # Every row qualifies, so one that no query has scored gets a zero.
                by_segment = self._split(among)
                hits = {ordinal: _pad_with_zeros(hits.get(ordinal), by_segment[ordinal]) for ordinal in part.ordinals}
            for ordinal, of_segment in hits.items():
                assert of_segment.scores is not None
                found[ordinal] = Hits(of_segment.rows, of_segment.scores + np.float32(part.constant))
        return self._join(found)

    def find_best(self, count: int) -> ScoredRows | None:
        """Return up to ``count`` hits with the highest scores. Of equal ones, the earlier rows come first.

        A hit matches all required queries, or any query if none is required. Return None if the index cannot rank the
        rows by itself.
        """
        parts = [part for part in self._parts if part.ranking is not NOTHING]
        if not parts:
            return NO_SCORED_ROWS
        group, query = parts[0].group, parts[0].ranking
        # tantivy's best hits are the answer only if one searcher computes the whole score and skips deleted rows.
        if len(parts) > 1 or parts[0].constant or isinstance(query, Always) or not (group and group.honours_deletes):
            return None
        with translating_errors("the search failed"):
            return self._join(scored_rows(group, self._segments, query, min(count, group.documents)))

    def estimate_cost(self, among: BitMap) -> float:
        """Return the most that :meth:`score` costs for these rows, as a number of listed hits."""
        return min(self._count_lookup_cost(among), self._count_cover_cost(among))

    def _count_lookup_cost(self, among: BitMap) -> float:
        return _LOOKUP_HITS * len(among) * self._count_terms()

    def _count_cover_cost(self, among: BitMap) -> float:
        pairs = zip(self._split(among), self._segments, strict=True)
        return sum(count_cover_cost(rows, live.segment.rows) for rows, live in pairs if len(rows))

    def read_documents(self, source: str, block: LiveBlock, positions: np.ndarray) -> pa.Array:
        """Return ``_doc`` or ``_raw`` of some rows, which the block would build for all. Raises ShardFailed."""
        start = block.live.segment.starts[block.index]
        rows: np.ndarray = block.stored_positions(positions).astype(np.int64) + start
        try:
            return self._fetcher.column(source, self._ordinals[id(block.live)], block.index, rows)
        except SegmentDamaged as error:
            raise block.fail_as_corrupt(error) from error

    def _list_hits(self, group: SearchableGroup, query: BuiltQuery, among: BitMap) -> BitMap:
        """Return at least those of a query's hits that are among some rows."""
        if id(query) in self._listed:
            return self._listed[id(query)]
        count, found = self._count(group, query), BitMap()
        with translating_errors("the search failed"):
            if self._should_look_up(query, among, hits=count):
                by_segment = {key: hits.rows for key, hits in look_up_rows(group, query, self._split(among)).items()}
            else:
                by_segment = matching_rows(group, self._segments, query, count, self._split_if_few(among, count))
        for ordinal, rows in by_segment.items():
            found |= to_bitmap(rows + self._starts[ordinal])
        # These are all hits of the query, so they also answer later questions about other rows.
        if len(found) == count:
            self._listed[id(query)] = found
        return found

    def _score_hits(self, group: SearchableGroup, query: BuiltQuery, among: BitMap) -> dict[int, Hits]:
        count = self._count(group, query)
        with translating_errors("the search failed"):
            if self._should_look_up(query, among, hits=count):
                return look_up_rows(group, query, self._split(among))
            return scored_rows(group, self._segments, query, count, self._split_if_few(among, count))

    def _should_look_up(self, query: BuiltQuery, among: BitMap, *, hits: int) -> bool:
        """Return True if looking up each row costs less than both listing the hits and covering the rows."""
        if hits <= max(FEW_HITS, _LOOKUP_HITS * len(among)) or isinstance(query, ListedHits):
            return False
        return self._count_lookup_cost(among) < min(hits, self._count_cover_cost(among))

    def _count(self, group: SearchableGroup, query: BuiltQuery) -> int:
        if id(query) not in self._counts:
            with translating_errors("the search failed"):
                self._counts[id(query)] = hit_count(group, query)
        return self._counts[id(query)]

    def _list_stored(self, part: GroupQueries) -> BitMap:
        rows = BitMap()
        for ordinal in part.ordinals:
            rows.add_range(self._starts[ordinal], self._starts[ordinal + 1])
        return rows

    def _split(self, rows: BitMap) -> list[np.ndarray]:
        """Return the rows of each segment, counted from its start."""
        numbers = to_numbers(rows)
        bounds = pairwise(np.asarray(numbers.searchsorted(self._starts)).tolist())
        return [numbers[first:end] - start for start, (first, end) in zip(self._starts, bounds, strict=False)]

    def _split_if_few(self, rows: BitMap, hits: int) -> list[np.ndarray] | None:
        """Split rows by segment, or return None if a search among them cannot be much cheaper than one of all rows."""
        is_few = hits > FEW_HITS and len(rows) <= min(8 * hits, self.row_count // 3)
        return self._split(rows) if is_few else None

    def _join(self, found: Mapping[int, Hits]) -> ScoredRows:
        if not found:
            return NO_SCORED_ROWS
        ordered = sorted(found.items())
        numbers = np.concatenate([hits.rows + self._starts[ordinal] for ordinal, hits in ordered])
        return ScoredRows(numbers, np.concatenate([hits.scores for _, hits in ordered if hits.scores is not None]))


def to_bitmap(numbers: np.ndarray) -> BitMap:
    return BitMap(array("I", numbers.astype(np.uint32).tobytes()), optimize=False)


def to_numbers(rows: BitMap) -> np.ndarray:
    return np.frombuffer(rows.to_array(), np.uint32).astype(np.int64)


def look_up_scores(scored: ScoredRows, numbers: np.ndarray) -> np.ndarray:
    """Return the score of each of some rows, or 0 for one that has none."""
    if not len(scored.numbers):
        return np.zeros(len(numbers), np.float32)
    indexes = np.minimum(scored.numbers.searchsorted(numbers), len(scored.numbers) - 1)
    return np.where(scored.numbers[indexes] == numbers, scored.scores[indexes], np.float32(0))


def _pad_with_zeros(hits: Hits | None, rows: np.ndarray) -> Hits:
    scored = NO_SCORED_ROWS if hits is None or hits.scores is None else ScoredRows(hits.rows, hits.scores)
    return Hits(rows, look_up_scores(scored, rows))
