"""Represents the rows that match a search, without scores or columns: their count and their positions in each block.

The index counts a hit in a few nanoseconds but lists one in a few hundred. Large results are therefore listed lazily,
only for the blocks that are requested.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import numpy as np

from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.failures import translating_errors
from cratepy.storage.text.hits import hit_count, matching_rows, rows_within
from cratepy.storage.text.queries import EVERYTHING, NOTHING, BuiltQuery
from cratepy.storage.text.view import SearchableGroup

if TYPE_CHECKING:
    from cratepy.storage.read.scanning import LiveBlock

#: Below this average number of hits per block, a query per block costs more than listing all hits.
_BLOCK_HITS_MIN: Final = 2_048
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.int64)


class Matches:
    """The rows of a fixed list of segments that match a search. Usable on any thread."""

    def __init__(self, segments: Sequence[LiveSegment]) -> None:
        self.segments = segments
        #: The number of matching live rows.
        self.count = 0
        self._ordinals = {id(live): ordinal for ordinal, live in enumerate(segments)}
        self._listed: dict[int, np.ndarray] = {}
        #: The segments whose hits are listed lazily, by ordinal: their group, its query, and whether most rows match.
        self._unlisted: dict[int, tuple[SearchableGroup, BuiltQuery, bool]] = {}
        self._whole: set[int] = set()

    def add(self, group: SearchableGroup | None, ordinals: Sequence[int], query: BuiltQuery) -> None:
        """Run the query on the segments ``ordinals``, record their matches and add their number to ``count``.

        If there are many matches, they are only counted now, and :meth:`positions` lists them later. ``group`` is None
        for segments without an index; all their live rows then match, unless the query is NOTHING.
        """
        if query is NOTHING:
            return
        if query is EVERYTHING or group is None:
            self._whole.update(ordinals)
            self.count += sum(self.segments[ordinal].live_count for ordinal in ordinals)
            return
        blocks = sum(len(self.segments[ordinal].segment.blocks) for ordinal in ordinals)
        count = hit_count(group, query)
        if group.honours_deletes and group.tie_bases and count >= _BLOCK_HITS_MIN * blocks:
            self._unlisted |= dict.fromkeys(ordinals, (group, query, 2 * count > group.documents))
        else:
            listed = matching_rows(group, self.segments, query, count)
            self._listed |= listed
            count = sum(map(len, listed.values()))
        self.count += count

    def positions(self, block: LiveBlock) -> np.ndarray | None:
        """Return the ascending positions of the matches among a block's live rows, or None for all of them.

        None is returned only if the query matches the whole segment without a search. Raises TextIndexFailed.
        """
        ordinal = self._ordinals[id(block.live)]
        if ordinal in self._whole:
            return None
        start, end = block.live.segment.starts[block.index : block.index + 2]
        if ordinal in self._unlisted:
            group, query, is_common = self._unlisted[ordinal]
            with translating_errors("the search failed"):
                return block.live_positions(rows_within(group, query, ordinal, start, end, is_common=is_common))
        rows = self._listed.get(ordinal, _NO_ROWS)
        return block.live_positions(rows[rows.searchsorted(start) : rows.searchsorted(end)] - start)
