"""Parses the table setting ``refresh.every``, which says how often a materialized view is refreshed."""

from __future__ import annotations

from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.retention import parse_period_ms
from cratepy.model.catalog.schema import TableDefinition

REFRESH_EVERY: Final = "refresh.every"
NEVER: Final = "never"
#: The default time between the refreshes of a rollup. One without changes is refreshed this often at most.
ROLLUP_REFRESH_MS: Final = 60_000


def refresh_interval_ms(table: TableDefinition) -> int | None:
    """Return the time between the scheduled refreshes of a materialized view, or None if it has no schedule.

    Only an incremental view has a schedule by default.

    Raises SQLParseError if the setting is invalid, or if it is set on a table that is not a materialized view.
    """
    value = table.settings.get(REFRESH_EVERY)
    if value is None or not table.is_relation:
        return None if table.rollup is None else ROLLUP_REFRESH_MS
    if table.materialized is None:
        raise SQLParseError(f'"{REFRESH_EVERY}" is a setting of materialized views, and {table.name} is a table')
    return None if str(value).lower() == NEVER else parse_period_ms(table, REFRESH_EVERY)
