"""Remembers tables that were written, so that the next search refreshes them first. Writers pay nothing for it."""

from __future__ import annotations

from collections.abc import Iterator

from cratepy import limits
from cratepy.model.plan import Plan
from cratepy.model.searched_tables import searched_tables


class UnseenWrites:
    """See the module."""

    def __init__(self) -> None:
        #: By uuid, each with those of its partitions (or itself) that were refreshed since.
        self.tables: dict[str, set[str]] = {}

    def add(self, table_uuid: str) -> None:
        # A new set: a refresh that is under way does not count for this write.
        self.tables[table_uuid] = set()
        if len(self.tables) > limits.SESSION_WRITTEN_TABLES_MAX:
            del self.tables[next(iter(self.tables))]

    def searched_by(self, plan: Plan) -> Iterator[tuple[set[str], str]]:
        """The uuids to refresh for the plan, each with the set to add it to when that is done."""
        for table, uuid in searched_tables(plan):
            refreshed = self.tables.get(table)
            if refreshed is not None and uuid not in refreshed:
                yield refreshed, uuid
