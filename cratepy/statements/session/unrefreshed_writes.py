"""Provides read-your-writes: remembers the tables that were written, so that the next query refreshes them first.

Only tables that set their own ``refresh_interval`` need this. Writers pay nothing for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from cratepy import limits


class UnrefreshedWrites:
    """The tables with writes that queries may not see yet."""

    def __init__(self) -> None:
        #: For each written table's uuid, the partitions (or the table itself) that have been refreshed since the write.
        self.tables: dict[str, set[str]] = {}

    def add(self, table_uuid: str) -> None:
        """Remember that a table was written and needs a refresh before it is read.

        Earlier refreshes of it no longer count. The oldest entry is forgotten if there are too many.
        """
        # Use a new set, so that a refresh already in progress does not count for this write.
        self.tables.pop(table_uuid, None)
        self.tables[table_uuid] = set()
        if len(self.tables) > limits.SESSION_WRITTEN_TABLES_MAX:
            del self.tables[next(iter(self.tables))]

    def find_needed_refreshes(self, scanned: Iterable[tuple[str, str]]) -> Iterator[tuple[set[str], str]]:
        """Yield those of a statement's scanned tables and partitions that must be refreshed before it runs.

        Each comes as (set to record the refresh in, uuid).
        """
        for table, uuid in scanned if self.tables else ():
            refreshed = self.tables.get(table)
            if refreshed is not None and uuid not in refreshed:
                yield refreshed, uuid
