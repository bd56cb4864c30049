"""Combines the parts of a search by AND, OR and boosts. A part is a tantivy query, listed hits or a constant.

tantivy cannot be given a list of rows. So if any part is listed, the others are listed too and NumPy combines them.

*Listed hits* are rows and scores that were computed outside tantivy, by segment. If one part lists the rows 1 and 4,
and another matches 4 and 6, their AND is the row 4 with the sum of its two scores.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import tantivy

from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.hits import Hits, ListedHits, scored_rows
from cratepy.storage.text.view import SearchableGroup

_MUST: Final = tantivy.Occur.Must
_SHOULD: Final = tantivy.Occur.Should


class Always(enum.Enum):
    """A query that matches all rows or none, and so needs no index."""

    EVERYTHING = enum.auto()
    NOTHING = enum.auto()


EVERYTHING: Final = Always.EVERYTHING
NOTHING: Final = Always.NOTHING
#: A tantivy query, :class:`ListedHits` or an :class:`Always` value.
BuiltQuery = Any


class Combiner(NamedTuple):
    """Combines queries for one group of segments. ``group`` is None if those have no index."""

    group: SearchableGroup | None
    segments: Sequence[LiveSegment]

    def take_best(self, parts: Sequence[BuiltQuery], tie_breaker: float = 0.0) -> BuiltQuery:
        """Return a query that matches any of the parts, scoring the best one plus ``tie_breaker`` times the others."""
        if EVERYTHING in parts:
            return EVERYTHING
        parts = [part for part in parts if part is not NOTHING]
        if len(parts) <= 1:
            return parts[0] if parts else NOTHING
        if ListedHits in map(type, parts):
            return self._merge(parts, (), minimum=1, tie_breaker=tie_breaker)
        return tantivy.Query.disjunction_max_query(parts, tie_breaker)

    def require_some(self, parts: Sequence[BuiltQuery], minimum: int = 1) -> BuiltQuery:
        """Return a query that matches at least so many parts, and adds their scores. No part may be a constant."""
        if len(parts) == 1:
            return parts[0]
        if ListedHits in map(type, parts):
            return self._merge(parts, (), minimum=minimum, tie_breaker=1.0)
        # tantivy takes a faster path if no minimum is given.
        return tantivy.Query.boolean_query([(_SHOULD, part) for part in parts], minimum if minimum > 1 else None)

    def require_all(self, parts: Sequence[BuiltQuery], optional: Sequence[BuiltQuery] = ()) -> BuiltQuery:
        """Return a query that matches all parts, and adds all scores, also optional ones. No part may be a constant."""
        if len(parts) == 1 and not optional:
            return parts[0]
        if ListedHits in map(type, (*parts, *optional)):
            return self._merge(parts, optional, minimum=len(parts), tie_breaker=1.0)
        return tantivy.Query.boolean_query([(_MUST, part) for part in parts] + [(_SHOULD, part) for part in optional])

    def _merge(
        self, parts: Sequence[BuiltQuery], optional: Sequence[BuiltQuery], *, minimum: int, tie_breaker: float
    ) -> ListedHits:
        """List the rows that match at least ``minimum`` of the parts. The optional ones only add to their scores."""
        listed = [self._list(part) for part in (*parts, *optional)]
        merged = {}
        for ordinal in sorted({ordinal for found in listed for ordinal in found}):
            # These are the hits of each part in this segment, by the part's index. The optional parts come last.
            here = {number: found[ordinal] for number, found in enumerate(listed) if ordinal in found}
            rows = np.concatenate([hits.rows for hits in here.values()])
            # Sorting puts the hits of each row together, and ``reduceat`` then aggregates each such group.
            order = rows.argsort(kind="stable")
            firsts = np.flatnonzero(np.diff(rows[order], prepend=-1))
            scores = np.concatenate([np.asarray(hits.scores) for hits in here.values()])[order]
            sizes = [len(hits.rows) for hits in here.values()]
            # A hit counts towards the minimum (1) unless its part is optional (0).
            counted: np.ndarray = np.repeat([int(number < len(parts)) for number in here], sizes)
            best, total = np.maximum.reduceat(scores, firsts), np.add.reduceat(scores, firsts)
            matched_parts = np.add.reduceat(counted[order], firsts)
            kept = np.flatnonzero(matched_parts >= minimum)
            if len(kept):
                combined = best + tie_breaker * (total - best)
                merged[ordinal] = Hits(rows[order[firsts[kept]]], combined[kept])
        return ListedHits(merged)

    def _list(self, part: BuiltQuery) -> dict[int, Hits]:
        if isinstance(part, ListedHits):
            return part.by_segment
        assert self.group is not None, "only an index has tantivy queries"
        return scored_rows(self.group, self.segments, part)


def apply_boost(built: BuiltQuery, boost: float) -> BuiltQuery:
    """Multiply the scores of a query."""
    if isinstance(built, Always) or boost == 1.0:
        return built
    if isinstance(built, ListedHits):
        listed = built.by_segment.items()
        return ListedHits({ordinal: Hits(hits.rows, np.asarray(hits.scores) * boost) for ordinal, hits in listed})
    return tantivy.Query.boost_query(built, boost) if boost else tantivy.Query.const_score_query(built, 0.0)
