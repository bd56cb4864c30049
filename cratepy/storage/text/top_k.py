"""Implements the fast path for the most common search: the top k rows of one MATCH, in a shard with a single view.

:mod:`cratepy.execution.scan.searches.top_k` chooses where such a search runs, and merges the hits of the shards. Other
requests go through :mod:`cratepy.storage.text.searching`, which would give the same results. A :class:`ShortSearch` may
run on any thread.

This path avoids temporary objects and extra calls. After a search has read a megabyte of postings the CPU caches are
cold, and the first use of each Python object or function takes ten times as long as usual.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from cratepy.storage.operations import SearchRequest
from cratepy.storage.segment.blocks import Layout, column_reader
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.text.combining import Always, BuiltQuery
from cratepy.storage.text.failures import translating_errors
from cratepy.storage.text.hits import ListedHits
from cratepy.storage.text.queries import QueryBuilder
from cratepy.storage.text.view import SearchableGroup

SCORE: Final = "_score"
#: A score and the row's tantivy document address.
Hit = tuple[float, Any]
#: Fails the shard copy on corruption and returns the error to raise.
CorruptionHandler = Callable[[SegmentDamaged], Exception]
#: The sources that are not read from a single column.
_NO_COLUMNS: Final = frozenset({"_docid", "_doc", "_raw", "_match_0"})


def top_k_query(
    makers: Sequence[tuple[SearchableGroup | None, QueryBuilder]], request: SearchRequest
) -> tuple[SearchableGroup, BuiltQuery] | None:
    """Return the segment group and the tantivy query if the request qualifies for the top-k fast path.

    That needs a single required query, default scoring, one searcher that covers all segments and skips deleted rows,
    and no requested column in ``_NO_COLUMNS``. Otherwise, or if tantivy does not run the query, return None.
    """
    if len(makers) != 1 or request.required != 1 or len(request.queries) != 1 or request.scored is not None:
        return None
    group, maker = makers[0]
    if group is None or not group.honours_deletes or not _NO_COLUMNS.isdisjoint(request.sources):
        return None
    query = maker.make(request.queries[0])
    return None if isinstance(query, (Always, ListedHits)) else (group, query)


def top_k_hits(group: SearchableGroup, query: BuiltQuery, limit: int) -> list[Hit]:
    """Return the ``limit`` best hits, best first."""
    # tantivy allocates for the full limit even if there are fewer documents, and a huge limit aborts the process.
    limit = min(limit, group.documents)
    if limit < 1:
        return []
    hits: list[Hit] = group.searcher.search(query, limit, False).hits
    return hits


def read_hit_values(
    group: SearchableGroup,
    segments: Sequence[LiveSegment],
    hits: Sequence[Hit],
    sources: Sequence[str],
    layout: Layout,
) -> list[tuple[Any, ...]]:
    """Return a tuple of the requested SQL values for each hit."""
    ordinals = group.ordinals
    if len(ordinals) == 1:
        locate = segments[ordinals[0]].segment.locate
        cells = [locate(address.doc) for _, address in hits]
    else:
        cells = [segments[ordinals[address.segment_ord]].segment.locate(address.doc) for _, address in hits]
    columns: list[list[Any]] = []
    for source in sources:
        if source == SCORE:
            columns.append([score for score, _ in hits])
            continue
        source = "_id" if source == "_uid" else source
        values = [(block.readers.get(source) or column_reader(block, source, layout))(row) for block, row in cells]
        columns.append(layout.widen(source, values))
    return list(zip(*columns, strict=True)) if columns else [()] * len(hits)


class ShortSearch:
    """A prepared top-k search that takes microseconds.

    It reads a fixed snapshot of the shard, so later changes do not affect it.
    """

    __slots__ = ("_damaged", "_group", "_layout", "_query", "_request", "_segments", "cost")

    def __init__(
        self,
        group: SearchableGroup,
        query: BuiltQuery,
        segments: Sequence[LiveSegment],
        request: SearchRequest,
        layout: Layout,
        cost: int,
        damaged: CorruptionHandler,
    ) -> None:
        self._group = group
        self._query = query
        self._segments = segments
        self._request = request
        self._layout = layout
        #: The estimated number of postings that the search reads.
        self.cost = cost
        self._damaged = damaged

    def hits(self) -> list[Hit]:
        """Run the search and return the top (score, address) hits, to pass to :meth:`rows`. Raises TextIndexFailed."""
        assert self._request.limit is not None
        with translating_errors("the search failed"):
            return top_k_hits(self._group, self._query, self._request.limit)

    def rows(self, hits: Sequence[Hit]) -> list[tuple[Any, ...]]:
        """Return the requested columns of the given hits as tuples. Raises ShardFailed."""
        try:
            return read_hit_values(self._group, self._segments, hits, self._request.sources, self._layout)
        except SegmentDamaged as error:
            raise self._damaged(error) from error
