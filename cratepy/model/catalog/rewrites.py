"""Derives the definitions that a rewrite works with. A rewrite is a resize that also changes columns or the key."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.inferred_types import may_reference
from cratepy.model.catalog.schema import NEW_COLUMN_IDS, ColumnDefinition, TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.unique_placement import is_implied_by_key
from cratepy.types.data_types import TEXT

#: The column in which a mirror keeps the id that each row has in the source, if the rewrite moves rows. The feed names
#: a deleted row only by that id. The column is dropped when the mirror replaces the table.
ORIGIN_COLUMN: Final = ColumnDefinition(oid=NEW_COLUMN_IDS - 1, name="_origin", type=TEXT, index="off")
#: The storage name of that column.
ORIGIN: Final = f"c{ORIGIN_COLUMN.oid}"


def apply_rewrite(table: TableDefinition) -> TableDefinition:
    """Return the definition that a table will have after its running rewrite.

    It includes the columns and keys that writers have added since the rewrite began.
    """
    assert table.rewrite is not None
    target = table.rewrite.target
    used = {column.oid for column in table.rewrite.used_columns}
    current = {column.oid: column for column in table.columns if column.oid not in used}
    kept = (current.get(column.oid, column) for column in target.columns)
    added = (column for column in table.columns if column.oid >= target.next_column_oid)
    return replace(
        table,
        columns=(*kept, *added),
        primary_key=target.primary_key,
        primary_key_name=target.primary_key_name,
        clustered_by=target.clustered_by,
        sort_key=target.sort_key,
        partitioned_by=target.partitioned_by,
        checks=target.checks,
        required_parts=target.required_parts,
        part_defaults=target.part_defaults,
        indexes=target.indexes,
        sorted_indexes=target.sorted_indexes,
        analyzers=target.analyzers,
    )


def build_mirror_schema(table: TableDefinition) -> TableDefinition:
    """Return the definition whose columns the mirrors of a table store while the table is resized or rewritten."""
    if table.rewrite is None:
        return table
    changed = apply_rewrite(table)
    return replace(changed, columns=(*changed.columns, ORIGIN_COLUMN)) if table.rewrite.moves_rows else changed


def list_endangered_indexes(table: TableDefinition) -> list[SortedIndexDefinition]:
    """Return the unique indexes whose keys a running rewrite may change. An UPDATE of the key may set any column."""
    if table.rewrite is None:
        return []
    used = [column.name for column in table.rewrite.used_columns]

    def reads_used_column(index: SortedIndexDefinition) -> bool:
        return any(may_reference(key.sql, name) for key in (*index.keys, index.condition) if key for name in used)

    indexes = (index for index in table.unique_indexes if not is_implied_by_key(table, index))
    new = table.rewrite.new_indexes
    return [index for index in indexes if table.rewrite.moves_rows or index.number in new or reads_used_column(index)]


def find_disturbed_column(table: TableDefinition) -> str | None:
    """Return the name of a column that has changed in a way that invalidates the table's running rewrite, or None."""
    assert table.rewrite is not None
    disturbed = [column.name for column in table.rewrite.used_columns if column not in table.columns]
    names = [column.name for column in apply_rewrite(table).columns]
    if len(set(names)) < len(names):
        disturbed += [name for name in names if names.count(name) > 1]
    return next(iter(disturbed), None)
