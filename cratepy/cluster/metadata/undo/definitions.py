"""Compares two definitions of a table, and takes their difference back in a later one.

Only the fields that are listed here can be restored. A change of any other counts as destructive, so a new field is
safe until somebody lists it.

Restoring is a three-way merge of the definitions *before* and *after* a change with the *current* one. If a transaction
has added the check A, and another session has since added B, the undo removes A and keeps B. If both have changed the
same thing, it raises VersionConflict. `recording` compares, and `rollback` restores.

Columns are identified by their *oids*, which survive a rename. ``WHOLE`` stands for the whole table in place of such an
oid. An *inverse* (``ChangedTable``) holds the parts of the two definitions that differ. An *entry* is one constraint,
index or default in a list of a definition. There, ``indexes`` are the full-text indexes, ``sorted_indexes`` those of
CREATE INDEX and UNIQUE, and *parts* the sub-columns of objects.

The file has three parts: the functions that classify a change, ``describe_change`` and ``omit_own_entries``, which make
its inverse, and ``restore_definition``, which applies that.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import VersionConflict
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.inferred_types import may_reference
from cratepy.model.catalog.schema import ColumnDefinition, ForeignKey, TableDefinition, column_paths
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.dependencies import list_expressions
from cratepy.model.cluster.undo_logs import WHOLE, ChangedTable
from cratepy.types.data_types import TypeKind

#: The fields that follow from others, or describe work in progress. An undo leaves them as they are.
_IGNORED_FIELDS: Final = frozenset(
    {"version", "next_column_oid", "ordinals", "analyzers", "unverified", "resize", "growth", "has_named_shards"}
)
#: The fields with lists whose entries are restored one by one, each with the function that identifies an entry.
_LISTS: Final[Mapping[str, Callable[[Any], object]]] = {
    "checks": lambda check: check.name,
    "indexes": lambda index: index.oid,
    "sorted_indexes": lambda index: index.number,
    "part_defaults": lambda part: part.path,
    "required_parts": lambda path: path,
}
#: The field of a column that lists its foreign keys. They are restored one by one too, and identified by their names.
_KEYS: Final = "foreign_keys"
#: The name of one of these lists, and what identifies an entry in it.
Entry = tuple[str, object]
#: The fields that are restored as a whole.
_PLAIN_FIELDS: Final = ("comment", "primary_key_name")
#: The fields that may differ only because they name a column that has been renamed.
_NAMING_FIELDS: Final = ("primary_key", "clustered_by", "partitioned_by", "sort_key")
#: The fields of a column that do not restrict its values.
_COLUMN_LABELS: Final = frozenset({"name", "default_sql", "comment", "is_varchar", "has_written_precision"})
#: The fields of a column that decide which values it may have.
_COLUMN_RULES: Final = frozenset({"is_nullable", "type", "generated_sql", "generated_shown", "identity"})


def list_differences(before: msgspec.Struct, after: msgspec.Struct) -> set[str]:
    """Return the names of the fields in which two structs of one class differ."""
    pairs = ((name, getattr(before, name), getattr(after, name)) for name in before.__struct_fields__)
    return {name for name, old, new in pairs if old is not new and old != new}


def find_destroyed_columns(before: TableDefinition, after: TableDefinition) -> list[int]:
    """Return the oids of the columns whose former values or definitions cannot be restored, or WHOLE for the table."""
    restorable = {"columns", *_IGNORED_FIELDS, *_LISTS, *_PLAIN_FIELDS}
    if list_renamed_columns(before, after):
        restorable.update(_NAMING_FIELDS)
    new = {column.oid: column for column in after.columns}
    destroyed = [old.oid for old in before.columns if old.oid not in new or not _is_restorable(old, new[old.oid])]
    has_lost_text_index = not {index.oid for index in before.indexes} <= {index.oid for index in after.indexes}
    # A full-text index that is gone cannot be restored. If columns were destroyed too, its loss is put down to them.
    if not list_differences(before, after) <= restorable or (has_lost_text_index and not destroyed):
        return [WHOLE]
    return destroyed


def _is_restorable(before: ColumnDefinition, after: ColumnDefinition) -> bool:
    """Return True if a column can get its former definition back without a change of its stored values."""
    # The only change of a type that leaves the stored values alone is that of a text's length, as in varchar(n).
    is_same_text = before.type.kind == TypeKind.TEXT and replace(before.type, length=after.type.length) == after.type
    if before.type != after.type and not is_same_text:
        return False
    return list_differences(before, after) <= {_KEYS, *_COLUMN_LABELS, *_COLUMN_RULES}


def list_renamed_columns(before: TableDefinition, after: TableDefinition) -> list[int]:
    names = {column.oid: column.name for column in before.columns}
    return [column.oid for column in after.columns if names.get(column.oid, column.name) != column.name]


def list_added_columns(before: TableDefinition, after: TableDefinition) -> list[int]:
    known = {column.oid for column in before.columns}
    return [column.oid for column in after.columns if column.oid not in known]


def is_loosened(before: TableDefinition, after: TableDefinition) -> bool:
    """Return True if the new definition may accept a row that the former one would refuse."""
    new = {column.oid: column for column in after.columns}
    for old in before.columns:
        changed = list_differences(old, new[old.oid]) & _COLUMN_RULES if old.oid in new else set()
        # Of the changes to a column's rules, only SET NOT NULL is known to be stricter.
        if changed - {"is_nullable"} or (changed and not old.is_nullable):
            return True
    return (
        has_lost_key(before, after)
        or not {check.sql for check in before.checks} <= {check.sql for check in after.checks}
        or not set(before.required_parts) <= set(after.required_parts)
        or not set(before.part_defaults) <= set(after.part_defaults)
    )


def has_lost_key(before: TableDefinition, after: TableDefinition) -> bool:
    """Return True if a change has removed a unique key or an enforced foreign key.

    Unlike other constraints, these are checked by the primaries of the shards, and not by the statement that writes.
    """
    numbers = {index.number for index in after.unique_indexes}
    if any(index.number not in numbers for index in before.unique_indexes):
        return True
    return bool(list_loosened_keys(before, after))


def list_loosened_keys(before: TableDefinition, after: TableDefinition) -> list[ForeignKey]:
    """Return the enforced foreign keys that a change has dropped, or has stopped enforcing."""
    kept = [(key.columns, key.target, key.target_columns) for key in list_foreign_keys(after) if key.is_enforced]
    enforced = (key for key in list_foreign_keys(before) if key.is_enforced)
    return [key for key in enforced if (key.columns, key.target, key.target_columns) not in kept]


def describe_change(before: TableDefinition, after: TableDefinition) -> ChangedTable | None:
    """Return the inverse of a change that destroys nothing, or None if there is nothing to restore."""
    before, after = _without_progress(before), _without_progress(after)
    if list_differences(before, after) <= _IGNORED_FIELDS:
        return None
    same_columns = {column.oid for column in after.columns if column in before.columns}
    same_lists = {name: () for name in _LISTS if getattr(before, name) == getattr(after, name)}

    def trim(table: TableDefinition) -> TableDefinition:
        """Leave out what the change has not touched, to keep the inverse small."""
        columns = tuple(column for column in table.columns if column.oid not in same_columns)
        return replace(table, columns=columns, ordinals=(), analyzers=(), materialized=None, rewrite=None, **same_lists)

    # The undo brings these expressions back, so the columns that they name must still exist then.
    texts = set(list_texts(before)) - set(list_texts(after))
    needed = (column for column in after.columns if any(may_reference(text, column.name) for text in texts))
    return ChangedTable(before=trim(before), after=trim(after), needed_columns=tuple(needed))


def _without_progress(table: TableDefinition) -> TableDefinition:
    """Return a definition in which all indexes count as built, so that the end of a build is no difference."""
    return replace(table, sorted_indexes=tuple(map(_as_built, table.sorted_indexes)))


def _as_built(index: SortedIndexDefinition) -> SortedIndexDefinition:
    return replace(index, is_ready=True)


def list_texts(table: TableDefinition) -> Iterator[str]:
    """Yield the texts in a definition that may name columns: expressions, keys and lists of names.

    A key ends in a comment with its index or constraint, as in ``"a" /*3*/``, so that equal keys remain distinct.
    """
    yield from (text for _, text in list_expressions(table) if text)
    for index in table.sorted_indexes:
        yield from (f"{key.sql} /*{index.number}*/" for key in (*index.columns, index.condition) if key is not None)
    yield from (" ".join(index.columns) for index in table.indexes)
    yield from (f"{' '.join(key.columns)} /*{key.name}*/" for key in list_foreign_keys(table))
    yield from table.required_parts


def omit_own_entries(change: ChangedTable, added: set[Entry], new_columns: Collection[int]) -> ChangedTable:
    """Return an inverse that does not restore the constraints and indexes which the undo of earlier steps removes.

    Suppose that a transaction has added a check and dropped it again. Restoring the check is needless, and would fail
    if its column is gone by now.

    Call this for the changes of one table in their order. ``added`` has the entries that the earlier changes have
    added, and is updated for the next call. ``new_columns`` has the oids of the columns that the undo removes.
    """
    before, old, new = change.before, _list_entries(change.before), _list_entries(change.after)
    lists = {
        name: tuple(entry for entry in getattr(before, name) if (name, identify(entry)) not in added)
        for name, identify in _LISTS.items()
    }
    before = replace(before, **lists).change_foreign_keys(lambda key: None if (_KEYS, key.name) in added else key)
    # If an entry from before the transaction has vanished, the new entries may be that one under another name. They
    # then do not count as added.
    is_rename = bool(old - new - added)
    added -= old - new
    if not is_rename:
        added |= new - old
    needed = (column for column in change.needed_columns if column.oid not in new_columns)
    return replace(change, before=before, needed_columns=tuple(needed))


def _list_entries(table: TableDefinition) -> set[Entry]:
    entries = {(name, identify(entry)) for name, identify in _LISTS.items() for entry in getattr(table, name)}
    return entries | {(_KEYS, key.name) for key in list_foreign_keys(table)}


def restore_definition(current: TableDefinition, change: ChangedTable) -> TableDefinition:
    """Return a table's definition without an earlier change, but with all later ones.

    Raises VersionConflict if a later change has touched the same things, or depends on them.
    """
    before, after = change.before, change.after
    for needed in change.needed_columns:
        column = current.column(needed.name)
        if column is None or column.oid != needed.oid or column.type.kind != needed.type.kind:
            raise VersionConflict(f'the column "{needed.name}" has changed since')
    fields = {
        name: _restore_value(getattr(current, name), getattr(before, name), getattr(after, name))
        for name in (*_PLAIN_FIELDS, *_NAMING_FIELDS)
    }
    for name, identify in _LISTS.items():
        fields[name] = _restore_list(getattr(current, name), getattr(before, name), getattr(after, name), identify)
    restored = replace(current, columns=tuple(_restore_columns(current, before, after)), **fields)
    _check_names(current, restored)
    return replace(restored, ordinals=_follow_ordinals(current, restored))


def _restore_value(current: Any, before: Any, after: Any) -> Any:
    """Return the former value if the change is still in effect. Raise VersionConflict if a later one replaced it."""
    if before in (after, current):
        return current  # The change has not touched this value, or somebody has taken it back already.
    if current != after:
        raise VersionConflict("a later statement has changed the same thing")
    return before


def _restore_list(
    current: tuple[Any, ...], before: tuple[Any, ...], after: tuple[Any, ...], identify: Callable[[Any], object]
) -> tuple[Any, ...]:
    """Restore the entries of a list that differ between two of its versions."""
    if current == after:
        return before
    entries, old, new = ({identify(entry): entry for entry in version} for version in (current, before, after))
    for key in new.keys() - old.keys():
        # The change has added this entry. It is removed even if it has been validated or built since, but not if an
        # index of another name has its number now.
        if key in entries and getattr(entries[key], "name", "") == getattr(new[key], "name", ""):
            del entries[key]
        elif key in entries:
            raise VersionConflict("a later statement has changed the same index")
    # The entries that the change has altered or dropped get their former values. None stands for a missing entry.
    for key, entry in old.items():
        if key in new and key not in entries:
            continue  # It has been dropped since.
        if (restored := _restore_value(entries.get(key), entry, new.get(key))) is not None:
            entries[key] = restored
    return tuple(entries.values())


def _restore_columns(
    current: TableDefinition, before: TableDefinition, after: TableDefinition
) -> Iterator[ColumnDefinition]:
    """Yield the current columns without those that the change has added, and with what it has altered restored."""
    old, new = ({column.oid: column for column in table.columns} for table in (before, after))
    for column in current.columns:
        if column.oid not in new:
            yield column  # The inverse lists only the columns that the change has touched.
        elif column.oid in old:  # Otherwise the change has added the column, which is therefore left out.
            former, changed = old[column.oid], new[column.oid]
            fields = {
                name: _restore_value(getattr(column, name), getattr(former, name), getattr(changed, name))
                for name in sorted(list_differences(former, changed) - {_KEYS})
            }
            keys = _restore_list(column.foreign_keys, former.foreign_keys, changed.foreign_keys, lambda key: key.name)
            yield replace(column, foreign_keys=keys, **fields)


def _check_names(current: TableDefinition, restored: TableDefinition) -> None:
    """Raise VersionConflict if a restored definition has a name twice, or still uses the name of a former column."""
    names = [column.name for column in restored.columns]
    if not names or len(set(names)) < len(names):
        raise VersionConflict("a later statement has added or dropped a column")
    indexes = [index.name for index in restored.sorted_indexes]
    if len(set(indexes)) < len(indexes):
        raise VersionConflict("a later index has the same name")
    for name in (column.name for column in current.columns if column.name not in names):
        if _uses_column(restored, name):
            raise VersionConflict(f'a later constraint, index or column uses the column "{name}"')


def _uses_column(table: TableDefinition, name: str) -> bool:
    """Return True if a key, an index, a constraint or a stored expression of the table names the column."""
    paths: Collection[str] = (
        *table.primary_key,
        *table.partitioned_by,
        *(table.sort_key or ()),
        *table.required_parts,
        *filter(None, [table.clustered_by]),
        *(path for index in table.indexes for path in index.columns),
        *(column for key in list_foreign_keys(table) for column in key.columns),
    )
    texts = [check.sql for check in table.checks]
    texts += [column.generated_sql for column in table.columns if column.generated_sql]
    texts += [part.sql for part in table.part_defaults]
    texts += [key.sql for index in table.sorted_indexes for key in (*index.columns, index.condition) if key]
    # Stored SQL has the names of columns in double quotes.
    quoted = '"{}"'.format(name.replace('"', '""'))
    return any(split_path(path)[0] == name for path in paths) or any(quoted in text for text in texts)


def _follow_ordinals(current: TableDefinition, restored: TableDefinition) -> tuple[str, ...]:
    """Return the order of a table's columns and sub-columns under their restored names.

    ``ordinals`` lists their paths in the order that clients see. It is empty if that is the order of ``column_paths``.
    """
    if not current.ordinals:
        return ()
    kept = {column.oid for column in restored.columns}
    paths = column_paths(restored.columns)
    former_paths = column_paths(tuple(column for column in current.columns if column.oid in kept))
    new_paths = dict(zip(former_paths, paths, strict=True))
    order = [new_paths[path] for path in current.ordinals if path in new_paths]
    return () if order == paths else tuple(order)
