"""Runs a tantivy query and returns the matching rows: all of them, with or without scores, or the top k.

tantivy returns hits only as Python tuples, at 0.2 to 0.4 µs each. If most rows match a query, the non-matching rows are
fetched instead. tantivy takes no set of rows to search among, but it does take ranges of ``TIE_FIELD``, so a few wanted
rows are *covered* with ranges.

A *group* is the segments that share one tantivy searcher, and an *ordinal* is a segment's index in ``segments``. So
``matching_rows`` returns ``{2: [0, 7]}`` if rows 0 and 7 of the third segment match.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import orjson
import tantivy
from pyroaring import BitMap

from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.formats import TIE_FIELD
from cratepy.storage.text.view import SearchableGroup
from cratepy.support.records import dataclass

_ASCENDING: Final = tantivy.Order.Asc
#: A range reads ``TIE_FIELD`` of its whole segment, and this many rows of that cost as much as listing one hit.
SCANNED_ROWS_PER_HIT: Final = 400
#: Setting up a range costs as much as listing this many hits.
_RANGE_HITS: Final = 24


@dataclass(frozen=True, slots=True)
class Hits:
    """The matching rows of one segment in ascending order, with their scores (float32) if requested."""

    rows: np.ndarray
    scores: np.ndarray | None = None


@dataclass(frozen=True, slots=True)
class ListedHits:
    """Stands in for a query that tantivy cannot run. It has the scored live rows of each segment that has any."""

    by_segment: dict[int, Hits]

    @property
    def count(self) -> int:
        return sum(len(hits.rows) for hits in self.by_segment.values())

    def keep_best(self, count: int) -> dict[int, Hits]:
        """Return so many hits with the highest scores. Of equal ones, the earlier rows are kept."""
        if count >= self.count:
            return dict(self.by_segment)
        scores = {ordinal: np.asarray(hits.scores) for ordinal, hits in sorted(self.by_segment.items())}
        best, found = np.sort(np.argsort(-np.concatenate(list(scores.values())), kind="stable")[:count]), {}
        for ordinal, here in scores.items():
            if len(kept := best[(best >= 0) & (best < len(here))]):
                found[ordinal] = Hits(self.by_segment[ordinal].rows[kept], here[kept])
            best -= len(here)
        return found


#: (negated score, segment ordinal, row), so that the best hit sorts first.
BestHit = tuple[float, int, int]


def hit_count(group: SearchableGroup, query: Any) -> int:
    """Return the number of matching documents, in a hundredth of the time of listing them.

    Deleted rows count unless the group's searcher skips them (``honours_deletes``).
    """
    return query.count if isinstance(query, ListedHits) else int(group.searcher.search(query, limit=1).count)


def matching_rows(
    group: SearchableGroup,
    segments: Sequence[LiveSegment],
    query: Any,
    count: int | None = None,
    wanted: Sequence[np.ndarray] | None = None,
) -> dict[int, np.ndarray]:
    """Return the matching live rows by segment ordinal, omitting segments without any.

    Pass ``count`` if :func:`hit_count` is known. ``wanted`` has rows of each segment, and lets others be left out.
    """
    count = hit_count(group, query) if count is None else count
    if not count:
        return {}
    if isinstance(query, ListedHits):
        return {ordinal: hits.rows for ordinal, hits in query.by_segment.items()}
    documents = group.documents
    listed = min(count, documents - count) if group.honours_deletes else count
    if (covered := _cover(group, query, wanted, hits=count, budget=listed)) is not None:
        return _drop_deleted(group, segments, _hit_rows(group, covered, count))
    if count * 2 <= documents or not group.honours_deletes:
        return _drop_deleted(group, segments, _hit_rows(group, query, count))
    others: dict[int, np.ndarray] = {}
    if count < documents:
        rest = tantivy.Query.boolean_query(
            [(tantivy.Occur.Must, tantivy.Query.all_query()), (tantivy.Occur.MustNot, query)]
        )
        others = _hit_rows(group, rest, documents - count)
    found = {}
    for ordinal in group.ordinals:
        live = segments[ordinal]
        is_hit: np.ndarray = np.ones(live.segment.rows, dtype=bool)
        if live.deletes is not None:
            is_hit[_array(live.deletes)] = False
        if ordinal in others:
            is_hit[others[ordinal]] = False
        rows = np.flatnonzero(is_hit)
        if len(rows):
            found[ordinal] = rows
    return found


def rows_within(
    group: SearchableGroup, query: Any, ordinal: int, start: int, end: int, *, is_common: bool
) -> np.ndarray:
    """Return the matching rows of a segment in [start, end), relative to ``start``.

    Deleted rows may be included. The group must have ``tie_bases``, the first value of each segment's consecutive row
    numbers in ``TIE_FIELD``. ``is_common`` says that most rows match, so it is faster to fetch the others and invert
    them.
    """
    segment_index = group.ordinals.index(ordinal)
    first = group.tie_bases[segment_index] + start
    run = tantivy.Query.range_query(group.schema, TIE_FIELD, tantivy.FieldType.Integer, first, first + end - start - 1)
    wanted = tantivy.Query.boolean_query(
        [(tantivy.Occur.Must, run), (tantivy.Occur.MustNot if is_common else tantivy.Occur.Must, query)]
    )
    if group.has_distinct_ties:
        found: np.ndarray = _tie_values(group, wanted, end - start) - first
    else:
        found = _hit_rows(group, wanted, max(1, hit_count(group, wanted))).get(ordinal, np.empty(0, np.int64)) - start
    return np.delete(np.arange(end - start), found) if is_common else found


def scored_rows(
    group: SearchableGroup,
    segments: Sequence[LiveSegment],
    query: Any,
    count: int | None = None,
    wanted: Sequence[np.ndarray] | None = None,
) -> dict[int, Hits]:
    """Return the matching live rows and their scores by segment ordinal, omitting segments without any.

    With a ``count``, only that many of the best hits are returned. ``wanted`` is as in :func:`matching_rows`, and needs
    the count of all hits.
    """
    count = hit_count(group, query) if count is None else count
    if not count:
        return {}
    if isinstance(query, ListedHits):
        return query.keep_best(count)
    query = _cover(group, query, wanted, hits=count, budget=count) or query
    hits = group.searcher.search(query, limit=count, count=False).hits
    scores = np.fromiter((hit[0] for hit in hits), dtype=np.float32, count=len(hits))
    segment_indexes, rows = _hit_addresses(group, hits)
    found = {}
    for segment_index, ordinal in enumerate(group.ordinals):
        here = np.flatnonzero(segment_indexes == segment_index) if len(group.ordinals) > 1 else np.arange(len(rows))
        here = here[np.argsort(rows[here], kind="stable")]
        live = segments[ordinal]
        if not group.honours_deletes and live.deletes is not None:
            here = here[~np.isin(rows[here], _array(live.deletes))]
        if len(here):
            found[ordinal] = Hits(rows[here], scores[here])
    return found


def top_k_rows(group: SearchableGroup, segments: Sequence[LiveSegment], query: Any, limit: int) -> list[BestHit]:
    """Return the ``limit`` best-scoring live rows as (negated score, segment ordinal, row), best first."""
    if isinstance(query, ListedHits):
        return sorted(
            (-score, ordinal, row)
            for ordinal, found in query.keep_best(limit).items()
            for score, row in zip(np.asarray(found.scores).tolist(), found.rows.tolist(), strict=True)
        )
    documents = group.documents
    dead = 0 if group.honours_deletes else sum(segments[ordinal].deleted for ordinal in group.ordinals)
    # tantivy allocates for the full limit even if there are fewer documents, and a huge limit aborts the process.
    asked = min(limit + dead, documents)
    if asked < 1:
        return []
    hits = group.searcher.search(query, limit=asked, count=False).hits
    ordinals = group.ordinals
    best = [(-score, ordinals[address.segment_ord], address.doc) for score, address in hits]
    if not group.honours_deletes:
        best = [hit for hit in best if not segments[hit[1]].is_dead(hit[2])][:limit]
    return best


def look_up_rows(group: SearchableGroup, query: Any, wanted: Sequence[np.ndarray]) -> dict[int, Hits]:
    """Return those of some live rows of each segment that match, with their scores.

    tantivy sets up the query anew for each row, but the size of the segment does not matter.
    """
    found = {}
    for segment_index, ordinal in enumerate(group.ordinals):
        scores = {}
        for row in wanted[ordinal].tolist():
            try:
                explanation = query.explain(group.searcher, tantivy.DocAddress(segment_index, row))
            except ValueError as error:
                if "does not match" not in str(error):
                    raise
            else:
                scores[row] = orjson.loads(explanation.to_json())["value"]
        if scores:
            found[ordinal] = Hits(np.array(list(scores), np.int64), np.array(list(scores.values()), np.float32))
    return found


def count_cover_cost(rows: np.ndarray, segment_rows: int, hit_share: float = 1.0) -> float:
    """Return the cost of listing the hits in ranges that cover some rows of a segment, as a number of hits."""
    range_cost = _count_range_cost(segment_rows)
    return range_cost + float(np.minimum(np.diff(rows) * hit_share, range_cost).sum())


def _count_range_cost(segment_rows: int) -> float:
    return _RANGE_HITS + segment_rows / SCANNED_ROWS_PER_HIT


def _cover(group: SearchableGroup, query: Any, wanted: Sequence[np.ndarray] | None, *, hits: int, budget: int) -> Any:
    """Return a query with the same scores that skips the large gaps between the wanted rows.

    Return None if that is not clearly cheaper than listing ``budget`` hits.
    """
    if wanted is None or not group.tie_bases:
        return None
    hit_share, cost, ranges = hits / group.documents, 0.0, list[tuple[int, int]]()
    for ordinal, base, segment_rows in zip(group.ordinals, group.tie_bases, group.rows, strict=True):
        ties: np.ndarray = wanted[ordinal] + base
        if len(ties):
            cost += count_cover_cost(ties, segment_rows, hit_share)
            gaps = np.flatnonzero(np.diff(ties) * hit_share > _count_range_cost(segment_rows))
            ranges += zip([int(ties[0]), *ties[gaps + 1].tolist()], [*ties[gaps].tolist(), int(ties[-1])], strict=True)
    if cost > 0.75 * budget:
        return None
    make, occur = tantivy.Query, tantivy.Occur
    within = [
        (occur.Should, make.range_query(group.schema, TIE_FIELD, tantivy.FieldType.Integer, *ends)) for ends in ranges
    ]
    return make.boolean_query(
        [(occur.Must, query), (occur.Must, make.const_score_query(make.boolean_query(within), 0.0))]
    )


def _hit_rows(group: SearchableGroup, query: Any, count: int) -> dict[int, np.ndarray]:
    """Return the ascending rows of up to ``count`` hits by segment ordinal, omitting segments without any.

    Deleted rows are included unless the group's searcher skips them (``honours_deletes``).
    """
    if group.has_distinct_ties:
        values = _tie_values(group, query, count)
        found: dict[int, np.ndarray] = {}
        for base, rows, ordinal in zip(group.tie_bases, group.rows, group.ordinals, strict=True):
            first, end = int(values.searchsorted(base)), int(values.searchsorted(base + rows))
            if end > first:
                found[ordinal] = values[first:end] - base
        return found
    hits = group.searcher.search(query, limit=count, count=False).hits
    segment_indexes, documents = _hit_addresses(group, hits)
    found = {}
    for segment_index, ordinal in enumerate(group.ordinals):
        here = documents[segment_indexes == segment_index]
        if len(here):
            found[ordinal] = np.sort(here)
    return found


def _tie_values(group: SearchableGroup, query: Any, limit: int) -> np.ndarray:
    """Return the ``TIE_FIELD`` values of up to ``limit`` hits, in ascending order."""
    hits = group.searcher.search(query, limit=limit, count=False, order_by_field=TIE_FIELD, order=_ASCENDING).hits
    return np.array([hit[0] for hit in hits], dtype=np.int64)


def _hit_addresses(group: SearchableGroup, hits: Sequence[tuple[Any, Any]]) -> tuple[np.ndarray, np.ndarray]:
    """Return each hit's segment index within the group and its row number, as two arrays."""
    rows: np.ndarray = np.fromiter((hit[1].doc for hit in hits), dtype=np.int64, count=len(hits))
    if len(group.ordinals) == 1:
        return np.zeros(len(hits), dtype=np.int64), rows
    return np.fromiter((hit[1].segment_ord for hit in hits), dtype=np.int64, count=len(hits)), rows


def _drop_deleted(
    group: SearchableGroup, segments: Sequence[LiveSegment], found: dict[int, np.ndarray]
) -> dict[int, np.ndarray]:
    """Remove deleted rows from the row positions per segment, unless the searcher already skips them."""
    if group.honours_deletes:
        return found
    kept = {}
    for ordinal, rows in found.items():
        deletes = segments[ordinal].deletes
        alive = rows if deletes is None else rows[~np.isin(rows, _array(deletes))]
        if len(alive):
            kept[ordinal] = alive
    return kept


def _array(rows: BitMap) -> np.ndarray:
    """Return the row positions in a bitmap as a NumPy array."""
    return np.array(rows, dtype=np.int64)
