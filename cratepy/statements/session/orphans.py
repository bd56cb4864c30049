"""Searches a table for *orphans*: rows whose foreign key refers to no row of the parent.

The search is an anti-join in one pinned view, which shows each commit whole. Two commits on different shards can still
be seen out of order, such as the delete of a parent without the earlier delete of its child. A row therefore counts as
an orphan only if two later views have the same version of it without a parent. It has then existed all the time, also
when the middle view lacked its parent.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from cratepy import limits
from cratepy.errors import ForeignKeyViolation, VersionConflict
from cratepy.model.catalog.key_targets import format_child_value
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.storage.index.unique_keys import SHOWN_VALUE_CHARS_MAX

#: The rows that one search returns. If writers have made that many look like orphans, it is repeated.
CANDIDATES_MAX: Final = 100
#: The later views in which a candidate must be an orphan too. The module's docstring says why one is not enough.
_CONFIRMATIONS: Final = 2

#: Runs a query in a new view of its tables, and returns its rows.
Query = Callable[[str], Awaitable[Sequence[Sequence[Any]]]]


async def check_no_orphans(query: Query, child: TableDefinition, key: ForeignKey, parent: TableDefinition) -> None:
    """Raise ForeignKeyViolation if a row of the table ``child`` lacks its parent."""
    search = _format_search(child, key, parent)
    for _ in range(limits.ROUTING_RETRIES_MAX):
        candidates = await query(f"{search} LIMIT {CANDIDATES_MAX}")
        orphans = {tuple(row) for row in candidates}
        for _ in range(_CONFIRMATIONS):
            if orphans:
                ids = ", ".join(sorted(quote_literal(row[0]) for row in orphans))
                orphans.intersection_update(map(tuple, await query(f"{search} AND child._id IN ({ids})")))
        if orphans:
            _, _, *values = min(orphans, key=lambda row: row[0])
            raise _describe_violation(child.name, key, values)
        if len(candidates) < CANDIDATES_MAX:
            return
    raise VersionConflict(f'Writers kept changing the rows that were checked against foreign key "{key.name}"')


def _format_search(child: TableDefinition, key: ForeignKey, parent: TableDefinition) -> str:
    """Return the query for the id, the version and the key's values of each orphan. It ends with its conditions."""
    columns = [f"child.{quoted_name(name)}" for name in key.columns]
    # With MATCH FULL, a key that is partly NULL has to have a parent too, and cannot.
    refers = (" OR " if key.is_full_match else " AND ").join(f"{column} IS NOT NULL" for column in columns)
    pairs = zip(key.columns, key.target_columns, strict=True)
    matches = " AND ".join(_format_match(child, name, parent, target_name) for name, target_name in pairs)
    return (
        f"SELECT child._id, child._seq_no, {', '.join(f'{column}::text' for column in columns)} "
        f"FROM {quoted_name(child.name.schema, child.name.name)} AS child WHERE ({refers}) AND NOT EXISTS "
        f"(SELECT 1 FROM {quoted_name(key.target.schema, key.target.name)} AS parent WHERE {matches})"
    )


def _format_match(child: TableDefinition, name: str, parent: TableDefinition, target_name: str) -> str:
    """Return the condition that a column of the child equals the one that it refers to."""
    column, target = child.column(name), parent.column(target_name)
    if column is None or target is None:
        raise VersionConflict("A column of the foreign key has been renamed or dropped meanwhile")
    value = format_child_value(f"child.{quoted_name(name)}", column.type, target.type)
    return f"parent.{quoted_name(target_name)} = {value}"


def _describe_violation(child: RelationName, key: ForeignKey, values: Sequence[str | None]) -> ForeignKeyViolation:
    if None in values:
        detail = "MATCH FULL does not allow mixing of null and nonnull key values."
    else:
        shown = ", ".join(str(value)[:SHOWN_VALUE_CHARS_MAX] for value in values)
        detail = f'Key ({", ".join(key.columns)})=({shown}) is not present in table "{key.target.name}".'
    error = ForeignKeyViolation(
        f'insert or update on table "{child.name}" violates foreign key constraint "{key.name}"',
        subject=key.name,
        detail=detail,
    )
    error.table = child.schema, child.name
    return error
