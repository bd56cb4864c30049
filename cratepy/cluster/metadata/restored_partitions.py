"""Decides whether a partition of a snapshot can become a partition of an existing table.

The partition's files are used as they are. Their columns are stored under oids, their rows were placed by the key and
the routing of the table in the snapshot, and their full-text indexes were built by its analyzers. The existing table
has to give all of that the same meaning. It may have grown: by columns, by keys of objects, and by wider types.

For example, a partition still fits after ``ADD COLUMN note text``, but not if the new column is generated. A column's
*missing value* is what it shows for rows that are older than the column. None means NULL, and ``b""`` means that a
rewrite has stored a value in each of those rows. Start at ``check_partition_fits``.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from cratepy.errors import RestoreIncompatible
from cratepy.model.catalog.foreign_keys import list_enforced_keys
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION
from cratepy.model.catalog.inferred_types import is_inferred_at, is_widening, may_reference
from cratepy.model.catalog.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.catalog.unique_placement import is_implied_by_key
from cratepy.model.cluster.routing import clustered_position, routing_column
from cratepy.storage.text.fields import TextField, text_fields
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DataType, TypeKind


def check_partition_fits(saved: TableDefinition, existing: TableDefinition, *, is_same_table: bool) -> None:
    """Raise RestoreIncompatible unless rows of the ``saved`` table are valid rows of the ``existing`` one.

    ``is_same_table`` says that the snapshot was made of the existing table. An oid then means the same column in both
    definitions, even if the column has been renamed or dropped since.
    """
    difference = next(_find_differences(saved, existing, is_same_table=is_same_table), None)
    if difference is not None:
        raise RestoreIncompatible(
            f"Relation '{existing.name}' does not match its definition in the snapshot: {difference}. Restore the "
            "table under another name (table_rename_replacement) and copy the rows"
        )


def adopt_missing_values(saved: TableDefinition, existing: TableDefinition, *, is_empty: bool) -> TableDefinition:
    """Return the existing table with those missing values of the ``saved`` one that change none of its own rows.

    A table that was created again, from SHOW CREATE TABLE for example, has the defaults but not the missing values.
    """
    saved_columns = {column.oid: column for column in saved.columns}

    def adopt(column: ColumnDefinition) -> ColumnDefinition:
        before = saved_columns.get(column.oid)
        if before is None or not before.missing_value or stored_type(before.type) != stored_type(column.type):
            return column
        may_adopt = is_empty or _may_gain_missing_value(column, before)
        return msgspec.structs.replace(column, missing_value=before.missing_value) if may_adopt else column

    return msgspec.structs.replace(existing, columns=tuple(map(adopt, existing.columns)))


def _keeps_older_rows(before: ColumnDefinition, column: ColumnDefinition) -> bool:
    """Return True if the saved rows that are older than the column ``before`` have the right value in ``column``."""
    if (before.missing_value or None) == (column.missing_value or None) or before.missing_value == b"":
        return True
    return _may_gain_missing_value(before, column)


def _may_gain_missing_value(column: ColumnDefinition, other: ColumnDefinition) -> bool:
    """Return True if a column has no missing value, and may be read with that of the ``other`` one.

    It has to be NOT NULL or have the same default. As a rule, its rows then lack it only if an earlier version added
    it, which should have given them the default.
    """
    has_same_default = column.default_sql is not None and column.default_sql == other.default_sql
    return column.missing_value is None and (not column.is_nullable or has_same_default)


def _find_differences(saved: TableDefinition, existing: TableDefinition, *, is_same_table: bool) -> Iterator[str]:
    """Yield each reason why rows of the ``saved`` table may not be valid in the ``existing`` table."""
    if not is_same_table:
        yield from _find_column_differences(saved, existing)
        yield from _find_routing_differences(saved, existing)
        yield from _find_index_differences(saved, existing)
    saved_columns = {column.oid: column for column in saved.columns}
    for column in existing.columns:
        before = saved_columns.get(column.oid)
        if before is None and (column.generated_sql is not None or column.identity is not None):
            yield f"the rows have no value of generated column '{column.name}'"
        if before is not None and not _can_read_as(column.type, before.type, before, ()):
            yield f"column '{column.name}' has another type"
        if before is None and column.missing_value == b"":
            yield f"the rows have no value of column '{column.name}', which a rewrite has filled"
        if before is not None and not _keeps_older_rows(before, column):
            yield f"column '{column.name}' has another value for the rows that are older than it"
        # Earlier versions left NULL in the table's old rows even if they added a NOT NULL column.
        may_be_null = not (is_same_table or column.missing_value) if before is None else before.is_nullable
        if may_be_null and not column.is_nullable:
            yield f"the rows may violate NOT NULL of column '{column.name}'"
    old_columns = [column for column in existing.columns if column.oid in saved_columns]
    # Renaming a column changes the text of a constraint, which can then be recognized by its name only.
    has_new_names = any(column.name != saved_columns[column.oid].name for column in old_columns)
    held_checks = [check for check in saved.checks if check.is_validated]
    for check in existing.checks:
        if not check.is_validated and all(running.constraint != check.name for running in existing.unverified):
            continue
        is_known = any(old.name == check.name if has_new_names else old.sql == check.sql for old in held_checks)
        if not is_known and any(may_reference(check.sql, column.name) for column in old_columns):
            yield f"the rows may violate constraint '{check.name}'"
    for key in list_enforced_keys(existing):
        yield f"the rows may violate foreign key '{key.name}'"
    held = [_describe_uniqueness(index) for index in saved.unique_indexes if not index.may_have_duplicates]
    for index in existing.unique_indexes:
        if not (_describe_uniqueness(index) in held or is_implied_by_key(existing, index) or index.may_have_duplicates):
            yield f"the rows may violate unique constraint '{index.name}'"


def _describe_uniqueness(index: SortedIndexDefinition) -> tuple[object, ...]:
    """Return what a unique index compares, without the names of the index and of its columns."""
    return index.nulls_are_equal, *(key and (key.source, key.expression) for key in (index.condition, *index.keys))


def _find_column_differences(saved: TableDefinition, existing: TableDefinition) -> Iterator[str]:
    """Yield each mismatch between the columns of the two tables in name, oid, generation expression or required
    sub-columns.
    """
    for column in saved.columns:
        current = existing.column(column.name)
        if current is None:
            yield f"column '{column.name}' is missing"
        elif current.oid != column.oid:
            yield f"column '{column.name}' was defined at another position"
        elif current.generated_sql != column.generated_sql:
            yield f"column '{column.name}' is generated by another expression"
    for column in existing.columns:
        # The files still hold the values of columns that were dropped before the snapshot.
        if saved.column(column.name) is None and column.oid < saved.next_column_oid:
            yield f"column '{column.name}' is at the position of a dropped column or of an index"
    for path in existing.required_parts:
        if path not in saved.required_parts and saved.column(split_path(path)[0]) is not None:
            yield f"the rows may violate NOT NULL of column {path}"
    for part in existing.part_defaults:
        if part.is_generated and part not in saved.part_defaults:
            yield f"the rows have no value of generated column {part.path}"


def _find_routing_differences(saved: TableDefinition, existing: TableDefinition) -> Iterator[str]:
    """Yield each difference between the two tables in partition columns, primary key or routing column."""
    if saved.partitioned_by != existing.partitioned_by:
        yield "it is partitioned by other columns"
    if saved.primary_key != existing.primary_key:
        yield "it has another primary key"
    if _describe_routing(saved) != _describe_routing(existing):
        yield "it is clustered by another column"


def _describe_routing(definition: TableDefinition) -> tuple[str | None, int | None]:
    """Return the table's routing column and its position in a composite ``_id``, or (None, None) if it has none."""
    column = routing_column(definition)
    return (None, None) if column is None else (column.source, clustered_position(definition))


def _find_index_differences(saved: TableDefinition, existing: TableDefinition) -> Iterator[str]:
    """Yield a reason if the snapshot's full-text indexes are not those that the existing table needs for its rows."""
    sources = {f"c{column.oid}" for column in saved.columns}
    built = set(_list_fields(saved))
    # An index of new columns alone has no entry for any of the rows.
    needed = {
        field
        for field in _list_fields(existing)
        if int(field.source[1:]) < saved.next_column_oid or any(column.source in sources for column in field.columns)
    }
    if built != needed:
        yield "it has other full-text indexes or analyzers"


def _list_fields(table: TableDefinition) -> tuple[TextField, ...]:
    """Return the table's text fields in one version, because a restored shard adopts that of its table by itself."""
    return text_fields(table.with_analyzer_version([index.oid for index in table.text_indexes], FIRST_ANALYZER_VERSION))


def _can_read_as(current: DataType, saved: DataType, column: ColumnDefinition, keys: Keys) -> bool:
    """Return True if every value of the ``saved`` type, at ``keys`` of the saved column, can be read as ``current``."""
    if current == saved or saved.kind == TypeKind.UNDEFINED:
        return True
    if is_widening(saved, current):
        return is_inferred_at(column, keys) and keys not in column.large_integers
    if current.element is not None and saved.element is not None and current.kind == saved.kind == TypeKind.ARRAY:
        return _can_read_as(current.element, saved.element, column, keys)
    if current.kind == saved.kind == TypeKind.OBJECT and current.policy == saved.policy:
        fields = {field.name: field.type for field in current.fields}
        return all(
            field.name in fields and _can_read_as(fields[field.name], field.type, column, (*keys, field.name))
            for field in saved.fields
        )
    is_longer = current.length is None or (saved.length is not None and saved.length <= current.length)
    return (
        saved.kind == TypeKind.TEXT and is_longer and msgspec.structs.replace(saved, length=current.length) == current
    )
