"""Remembers how far ahead of a node's clock the log records of each table are dated.

The ids of a request depend on the layout that applies to its records' time, and a retry must get the same ids. If a
sender in Tokyo passes its local time off as UTC, a new layout may therefore only apply from nine hours ahead.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.catalog.names import RelationName

#: This covers every time zone. Later times are ignored, or one record could postpone a table's new layouts for years.
FUTURE_RECORD_LEAD_S_MAX: Final = 86_400
#: The tables that a node remembers. It forgets the one that it has not heard of for the longest time.
FUTURE_RECORD_TABLES_MAX: Final = 1_000


class FutureRecords:
    """The latest future time for which this node has made ids, for each table."""

    def __init__(self) -> None:
        self._latest_s: dict[str, int] = {}

    def add(self, table: RelationName, time_s: int, now_s: int) -> None:
        """Note the time of a request's latest record."""
        if not now_s < time_s <= now_s + FUTURE_RECORD_LEAD_S_MAX:
            return
        name = str(table)
        self._latest_s[name] = max(time_s, self._latest_s.pop(name, 0))
        if len(self._latest_s) > FUTURE_RECORD_TABLES_MAX:
            del self._latest_s[next(iter(self._latest_s))]

    def list_latest(self, now_s: int) -> dict[str, int]:
        """Return the times that still lie ahead, by the full name of their table."""
        last_s = now_s + FUTURE_RECORD_LEAD_S_MAX
        return {name: time_s for name, time_s in self._latest_s.items() if now_s < time_s <= last_s}
