"""Says by which columns the merged segments of a table are sorted."""

from __future__ import annotations

from cratepy.model.catalog.schema import TableDefinition


def find_sort_sources(definition: TableDefinition) -> tuple[str, ...]:
    """Return the storage names of the columns and sub-columns of the sort key, which defaults to the primary key."""
    columns = map(definition.column, definition.primary_key)
    return tuple(f"c{column.oid}" for column in columns if column is not None)
