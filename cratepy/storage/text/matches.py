"""Represents the rows that match a search, without scores or columns: their count and their positions in each block.

The index counts a hit in a few nanoseconds but lists one in a few hundred. Large results are therefore listed lazily,
only for the blocks that are requested. A segment never changes, so each block's hits are then kept in the column cache:
a dashboard that repeats its search lists only those of new blocks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from cratepy.model.catalog.full_text import TextQuery
from cratepy.storage.buffer.buffered_segment import LiveRange, SearchableSegment
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.combining import EVERYTHING, NOTHING, BuiltQuery
from cratepy.storage.text.failures import translating_errors
from cratepy.storage.text.hits import ListedHits, hit_count, matching_rows, rows_within
from cratepy.storage.text.queries import has_pattern
from cratepy.storage.text.view import SearchableGroup

if TYPE_CHECKING:
    from cratepy.storage.read.scanning import LiveBlock

#: Below this average number of hits per block, a query per block costs more than listing all hits.
_BLOCK_HITS_MIN: Final = 2_048
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.int64)
#: Fewer hits are listed again in about the time that looking up their blocks in the cache would take.
_CACHED_HITS_MIN: Final = 256
#: The memory of a cache entry, apart from its positions and the text of its queries.
_ENTRY_BYTES: Final = 512

#: Returns the matching rows of a segment from a start to an end, relative to the start. Deleted rows may be included.
_ListRows = Callable[[int, int, int], np.ndarray]


class Matches:
    """The rows of a fixed list of segments that match a search. Usable on any thread."""

    def __init__(self, segments: Sequence[LiveSegment], queries: tuple[TextQuery, ...] | None) -> None:
        """``queries`` identify the search in the cache. They are None if their meaning can change."""
        self._stored = segments
        self.segments: Sequence[SearchableSegment] = segments
        #: The mask of the matches among the live rows of each range of the buffer, by the id of the range.
        self._masks: dict[int, np.ndarray] = {}
        #: The number of matching live rows.
        self.count = 0
        #: True if these segments were recently searched for the same, so that the cache is likely to pay.
        self.is_repeated = False
        self._key = None if queries is None else msgspec.msgpack.encode(queries)
        self._has_pattern = any(map(has_pattern, queries or ()))
        self._ordinals = {id(live): ordinal for ordinal, live in enumerate(segments)}
        #: For each segment that may have matches, by ordinal: how to list them, or None if all its rows match.
        self._listers: dict[int, _ListRows | None] = {}

    def add(self, group: SearchableGroup | None, ordinals: Sequence[int], query: BuiltQuery) -> None:
        """Run the query on the segments ``ordinals``, and add the number of their matches to ``count``.

        The matches are usually only counted now, and :meth:`positions` lists them later. ``group`` is None for segments
        without an index; all their live rows then match, unless the query is NOTHING.
        """
        if query is NOTHING:
            return
        if query is EVERYTHING or group is None:
            self._listers |= dict.fromkeys(ordinals)
            self.count += sum(self.segments[ordinal].live_count for ordinal in ordinals)
            return
        blocks = sum(len(self.segments[ordinal].segment.blocks) for ordinal in ordinals)
        count = self._count_hits(group, query)
        is_divisible = not self._has_pattern and not isinstance(query, ListedHits)
        if group.honours_deletes and group.tie_bases and count >= _BLOCK_HITS_MIN * blocks and is_divisible:
            lister: _ListRows = partial(rows_within, group, query, is_common=2 * count > group.documents)
        else:
            list_all = cache(partial(matching_rows, group, self._stored, query, count))
            lister = partial(_pick_rows, list_all)
            if not group.honours_deletes or count < _CACHED_HITS_MIN:
                ordinals, count = list(list_all()), sum(map(len, list_all().values()))
        self._listers |= dict.fromkeys(ordinals, lister)
        self.count += count

    def add_range(self, live: LiveRange, mask: np.ndarray) -> None:
        """Add the next range of the write buffer, with a mask of its matching rows that may include deleted ones."""
        self.segments = (*self.segments, live)
        self._masks[id(live)] = mask = np.delete(mask, np.asarray(live.deletes.to_array())) if live.deletes else mask
        self.count += int(np.count_nonzero(mask))

    def _count_hits(self, group: SearchableGroup, query: BuiltQuery) -> int:
        """Return the number of hits. Counting those of a common word takes longer than finding its newest rows."""
        if (key := self._key) is None:
            return hit_count(group, query)
        self.is_repeated = group.hit_counts.peek(key) is not None
        return group.hit_counts.get_or_build(key, lambda: (hit_count(group, query), 1 + len(key) // _ENTRY_BYTES))

    def positions(self, block: LiveBlock) -> np.ndarray | None:
        """Return the ascending positions of the matches among a block's live rows, or None for all of them.

        None is returned only if the query matches the whole segment without a search. Raises TextIndexFailed.
        """
        if (mask := self._masks.get(id(block.live))) is not None:
            return mask.nonzero()[0].astype(np.uint16)
        ordinal, key = self._ordinals[id(block.live)], self._key
        if ordinal not in self._listers:
            return np.empty(0, np.uint16)
        if (lister := self._listers[ordinal]) is None:
            return None

        def list_positions() -> tuple[np.ndarray, int]:
            with translating_errors("the search failed"):
                found = block.live_positions(lister(ordinal, *block.live.segment.starts[block.index : block.index + 2]))
            found.flags.writeable = False
            return found, found.nbytes + len(key or b"") + _ENTRY_BYTES

        if key is None or self.count < _CACHED_HITS_MIN:
            return list_positions()[0]
        return block.compute_cached("_seq_no", ("matches", key), list_positions)


def _pick_rows(list_all: Callable[[], dict[int, np.ndarray]], ordinal: int, start: int, end: int) -> np.ndarray:
    """Return a segment's matches from ``start`` to ``end``, relative to the start, from those of all segments."""
    rows = list_all().get(ordinal, _NO_ROWS)
    return rows[rows.searchsorted(start) : rows.searchsorted(end)] - start
