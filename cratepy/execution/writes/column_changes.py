"""Detects that a column was dropped or renamed while a statement that uses it is writing.

A plan names the columns that it writes and reads the others by oid. Rows are always written with the newest definition
of the table, in which such a name may be missing or belong to another column. The statement has to fail then.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from cratepy.errors import VersionConflict
from cratepy.execution.writes.layout import TableLayout
from cratepy.execution.writes.row_expressions import columns_of
from cratepy.model.relations import Item
from cratepy.model.schema import ColumnDefinition


def find_column_conflict(
    planned: tuple[ColumnDefinition, ...],
    layout: TableLayout,
    *,
    computed: Collection[Item],
    targets: Iterable[str] = (),
    defaults: Iterable[Item] = (),
) -> VersionConflict | None:
    """Return the error of a statement that was compiled for the ``planned`` columns, or None if it can go on.

    The statement writes ``targets`` and the columns that ``computed`` items are named after, and it reads the columns
    in the expressions of those items. The default of a dropped column is no conflict: it is simply not applied.
    """
    if planned is layout.columns:
        return None
    read = columns_of(computed)
    written = _base_names((*targets, *(item.name for item in computed)))
    defaulted = _base_names(item.name for item in defaults)
    for column in planned:
        current = layout.by_oid.get(column.oid)
        if current is None:
            if column.name in written or column.oid in read:
                return column_conflict(column.name, "was dropped")
        elif current.name != column.name and (column.name in written or column.name in defaulted):
            return column_conflict(column.name, "was renamed")
    return None


def column_conflict(name: str, change: str) -> VersionConflict:
    """Return the error for a column that another statement has changed; ``change`` is the verb phrase."""
    return VersionConflict(f'Column "{name}" {change} while the statement was running')


def _base_names(paths: Iterable[str]) -> set[str]:
    """Return the columns that paths such as ``o['a']`` may name. A column's own name may contain brackets."""
    return {name for path in paths for name in (path, path.partition("[")[0])}
