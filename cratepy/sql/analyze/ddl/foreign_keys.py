"""Records the foreign keys of CREATE TABLE and ALTER TABLE, so that migration tools find what they have declared.

A key checks nothing, so a wrong one never fails its statement. It is left out with a warning.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import CrateError, SQLParseError
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.foreign_keys import change_foreign_keys, list_foreign_keys
from cratepy.model.catalog.index_text import list_indexes
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.index_names import choose_name
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.parse.statement_tree import ColumnDef, ForeignKeyNode

#: The foreign keys of one table. They are in the cluster state.
TABLE_FOREIGN_KEYS_MAX: Final = 256


def with_foreign_keys(
    context: Context, table: TableDefinition, columns: Sequence[ColumnDef], others: Sequence[ForeignKeyNode] = ()
) -> TableDefinition:
    """Return the table with the keys that its new top-level columns declare, and with some others."""
    of_columns = (replace(key, columns=(c.name,)) for c in columns if not c.path for key in c.foreign_keys)
    for written in (*of_columns, *others):
        try:
            context.require("A foreign key")
            table = _add_key(table, _resolve(context, table, written), may_replace=not columns)
        except CrateError as error:
            context.catalog.note_tolerated(error)
            context.notices.append(WarningText(f"The foreign key is not recorded: {error.message}"))
    return table


def _resolve(context: Context, table: TableDefinition, written: ForeignKeyNode) -> ForeignKey:
    target = _find_target(context, table, written.target)
    if is_temporary(target.name.schema) and not is_temporary(table.name.schema):
        raise SQLParseError("a permanent table cannot refer to a temporary one")
    referenced = written.target_columns or target.primary_key
    if not referenced:
        raise SQLParseError(f"{target.name} has no primary key")
    if len(referenced) != len(written.columns):
        raise SQLParseError(
            f"it has {len(written.columns)} columns, but the key of {target.name} has {len(referenced)}"
        )
    return ForeignKey(
        name=written.name,
        columns=tuple(column_at(table, (name,)).name for name in written.columns),
        target=target.name,
        target_columns=tuple(column_at(target, (name,)).name for name in referenced),
        is_full_match=written.is_full_match,
        on_update=written.on_update,
        on_delete=written.on_delete,
        deferral=written.deferral,
    )


def _find_target(context: Context, table: TableDefinition, parts: tuple[str, ...]) -> TableDefinition:
    """Return the referenced table. That may be ``table`` itself, which the catalog does not have yet."""
    for name in context.catalog.candidates(parts):
        if name == table.name:
            return table
        if isinstance(found := context.catalog.find((name.schema, name.name)), TableDefinition):
            return found
    raise SQLParseError(f"there is no table {'.'.join(parts)}")


def _add_key(table: TableDefinition, key: ForeignKey, *, may_replace: bool) -> TableDefinition:
    """Add a key unless the table has an equal one, so that a migration which has failed halfway can add it again."""
    known = list_foreign_keys(table)
    if any(replace(key, name=key.name or other.name) == other for other in known):
        return table
    taken = {*(check.name for check in table.checks), *(index.name.name for index in list_indexes(table))}
    if key.name in taken or (not may_replace and any(other.name == key.name for other in known)):
        raise SQLParseError(f'the table has another constraint named "{key.name}"')
    if len(known) >= TABLE_FOREIGN_KEYS_MAX:
        raise SQLParseError(f"a table has at most {TABLE_FOREIGN_KEYS_MAX} foreign keys")
    taken.update(other.name for other in known)
    name = key.name or choose_name(table.name.name, "_".join(key.columns), "fkey", taken)
    table = change_foreign_keys(table, lambda other: None if other.name == name else other)
    first = column_at(table, key.columns[:1])
    return with_column(table, replace(first, foreign_keys=(*first.foreign_keys, replace(key, name=name))))
