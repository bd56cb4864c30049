"""Tracks which operations the searches of a shard copy see, which they must see, and when the last search ran."""

from __future__ import annotations

import math

from cratepy import limits
from cratepy.runtime.clock import Clock


class SearchVisibility:
    """What searches see on one shard copy. A search must not see less than an earlier one saw on any copy."""

    __slots__ = ("_clock", "_index_used_at", "_searched_at", "refreshed_at", "required_seq_no", "seq_no")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: The last seq_no that is visible to searches here.
        self.seq_no = -1
        #: The last seq_no that searches on other copies, or before a restart, may have seen.
        self.required_seq_no = -1
        self._searched_at = clock.monotonic()
        self._index_used_at = -math.inf
        #: Searches see all operations that were applied before this time.
        self.refreshed_at = -math.inf

    @property
    def needs_refresh(self) -> bool:
        """Return True if the next search must refresh first, because an earlier one may have seen newer operations."""
        return self.required_seq_no > self.seq_no

    @property
    def was_searched_recently(self) -> bool:
        """Return True if the copy was searched or opened within ``SEARCH_IDLE_S``."""
        return self._clock.monotonic() - self._searched_at <= limits.SEARCH_IDLE_S

    @property
    def needs_text_index(self) -> bool:
        """Return True if a search within ``SEARCH_IDLE_S`` could not have read the write buffer."""
        return self._clock.monotonic() - self._index_used_at <= limits.SEARCH_IDLE_S

    def record_index_use(self) -> None:
        """Record a search that only text indexes can answer, such as one with scores."""
        self._index_used_at = self._clock.monotonic()

    def record_search(self) -> None:
        """Record the current time as that of the last search."""
        self._searched_at = self._clock.monotonic()
