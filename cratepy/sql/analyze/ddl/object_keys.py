"""Analyzes dropping and renaming the keys of object columns.

Stored objects name their keys, so all rows are rewritten.

A *path* is a column's name followed by keys: ``DROP COLUMN o['a']`` has the path ``("o", "a")``. The plan holds a
``KeyChange`` for the rows, and the new definition, from which ``_change_key`` has removed every mention of the key.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.key_rules import is_within, list_generated
from cratepy.model.catalog.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.model.catalog.sort_keys import change_sort_key
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.plans import RewritePlan
from cratepy.model.plan.row_conversions import KeyChange, RowConversion
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.analyze.ddl.index_keys import rename_in_indexes
from cratepy.sql.analyze.ddl.rewrites import plan_rewrite
from cratepy.sql.analyze.expression.stored_expressions import referenced_paths
from cratepy.types.data_types import DataType, Field, array_of


def drop_keys(
    context: Context, table: TableDefinition, target: TableDefinition, paths: Sequence[tuple[str, ...]]
) -> RewritePlan:
    """Return the plan that drops existing keys.

    ``target`` is the table without the columns that are dropped with them.
    """
    changes = []
    for path in sorted(paths, key=len, reverse=True):
        if target.column(path[0]) is not None:
            _check_not_in_keys(target, path)
            changes.append(KeyChange(oid=column_at(target, path[:1]).oid, keys=path[1:]))
            target = _change_key(target, path, None)
    return _plan(context, table, target, changes)


def rename_key(context: Context, table: TableDefinition, path: tuple[str, ...], new_name: str) -> RewritePlan:
    """Return the plan that gives an existing key a name that its object does not have yet."""
    change = KeyChange(oid=column_at(table, path[:1]).oid, keys=path[1:], new_name=new_name)
    target = replace(_change_key(table, path, new_name), sorted_indexes=rename_in_indexes(table, path, new_name))
    return _plan(context, table, target, [change])


def _plan(context: Context, table: TableDefinition, target: TableDefinition, changes: list[KeyChange]) -> RewritePlan:
    """Return the plan that applies the changes to the objects of all rows."""
    used = (change.oid for change in changes)
    return plan_rewrite(context, table, target, RowConversion(key_changes=tuple(changes)), used=used)


def _check_not_in_keys(table: TableDefinition, path: tuple[str, ...]) -> None:
    """Raise UnsupportedFeature if the table's keys or named indexes need the key at ``path``, or one below it."""
    uses = [
        *((name, "part of the PRIMARY KEY") for name in table.primary_key),
        (table.clustered_by or "", "used in 'CLUSTERED BY'"),
        *((name, "part of the 'PARTITIONED BY' columns") for name in table.partitioned_by),
        *((name, f"part of INDEX: {ix.name}") for ix in table.indexes for name in ix.columns if name != ix.name),
    ]
    for name, use in uses:
        if _to_path(name)[: len(path)] == path:
            raise UnsupportedFeature(f"Dropping column: {subcolumn_path(*path)} which is {use} is not allowed")


def _reads_only(sql: str, path: tuple[str, ...]) -> bool:
    """Return True if an expression reads the key at ``path``, or keys within it, and nothing else."""
    return {read[: len(path)] for read in referenced_paths(sql)} == {path}


def _change_key(table: TableDefinition, path: tuple[str, ...], new_name: str | None) -> TableDefinition:
    """Return the definition with the key at ``path`` renamed everywhere or, without a new name, removed."""
    if new_name is None:
        table = replace(table, checks=tuple(check for check in table.checks if not _reads_only(check.sql, path)))
    expressions = [(f"CHECK CONSTRAINT: {check.name}", check.sql) for check in table.checks]
    for generated, sql in list_generated(table).items():
        if new_name is not None or not is_within(generated, subcolumn_path(*path)):
            expressions.append((f"generated column `{generated}`", sql))
    column = column_at(table, path[:1])
    if column.generated_sql or column.default_sql:
        raise UnsupportedFeature(f"The keys of {column.name} cannot be changed: an expression computes its values")
    for place, sql in expressions:
        # An expression that reads a whole object also reads the keys in it.
        if any(read[: len(path)] == path[: len(read)] for read in referenced_paths(sql)):
            verb = "Dropping" if new_name is None else "Renaming"
            raise UnsupportedFeature(f"{verb} column: {subcolumn_path(*path)} which is used in {place} is not allowed")

    def move(other: tuple[str, ...]) -> list[tuple[str, ...]]:
        """Return what a path becomes, as a list of one path, or an empty list if it is dropped."""
        if other[: len(path)] != path:
            return [other]
        return [] if new_name is None else [(*path[:-1], new_name, *other[len(path) :])]

    def move_names(names: Sequence[str]) -> tuple[str, ...]:
        return tuple(subcolumn_path(*moved) for name in names for moved in move(_to_path(name)))

    def move_keys(all_keys: tuple[Keys, ...]) -> tuple[Keys, ...]:
        return tuple(moved[1:] for keys in all_keys for moved in move((column.name, *keys)))

    changed: ColumnDefinition = replace(
        column,
        type=_change_field(column.type, path[1:], new_name),
        inferred_keys=move_keys(column.inferred_keys),
        large_integers=move_keys(column.large_integers),
    )
    return replace(
        with_column(table, changed),
        primary_key=move_names(table.primary_key),
        clustered_by=None if table.clustered_by is None else move_names((table.clustered_by,))[0],
        sort_key=change_sort_key(table, move_names),
        partitioned_by=move_names(table.partitioned_by),
        required_parts=move_names(table.required_parts),
        part_defaults=tuple(
            replace(part, path=moved) for part in table.part_defaults for moved in move_names((part.path,))
        ),
        indexes=tuple(
            replace(index, name=moved, columns=move_names(index.columns))
            for index in table.indexes
            for moved in move_names((index.name,))
        ),
        ordinals=move_names(table.ordinals),
    )


def _change_field(kind: DataType, keys: Keys, new_name: str | None) -> DataType:
    """Return the type of an object, or an array of them, with the field at ``keys`` renamed or removed."""
    if kind.element is not None:
        return array_of(_change_field(kind.element, keys, new_name))
    fields = []
    for field in kind.fields:
        if field.name != keys[0]:
            fields.append(field)
        elif len(keys) > 1:
            fields.append(Field(field.name, _change_field(field.type, keys[1:], new_name)))
        elif new_name is not None:
            fields.append(Field(new_name, field.type))
    return replace(kind, fields=tuple(fields))


def _to_path(name: str) -> tuple[str, ...]:
    """Split a name such as ``o['a']`` into the column's name followed by the keys."""
    base, keys = split_path(name)
    return (base, *keys)
