"""Applies ALTER TYPE … RENAME TO. Columns and other objects hold copies of a type, and all of them get the new name."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import DuplicateObject, ObjectInUse, TypeUnknown
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey
from cratepy.model.cluster.commands import RenameType
from cratepy.model.cluster.dependencies import list_expressions
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.plan.expressions import Expression
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.data_types import NamedType, innermost

_decode_expression: Final = make_msgpack_decoder(Expression).decode


def rename_type(state: ClusterState, command: RenameType) -> ClusterState:
    """Return the state with the type renamed. Raise ObjectInUse if something that uses it cannot follow."""
    schema = command.name.schema
    oids = {
        kind.named.name: kind.named.oid for kind in state.user_types() if kind.named and kind.named.schema == schema
    }
    # The command is a repetition, and its work is done.
    if oids.get(command.new_name) == command.oid:
        return state
    if command.new_name in oids:
        raise DuplicateObject(f'type "{command.new_name}" already exists')
    if oids.get(command.name.name) != command.oid:
        raise TypeUnknown(f'type "{command.name}" does not exist')
    tables = (entry.definition for entry in skip_partitions(state.tables))
    changed = [new for old in tables if (new := _rename_in_table(old, command)) != old]
    objects = (_rename_within(known, command) if known.types else known for known in state.objects.values())
    # The type's own entry among the catalog objects also gets the new name, and with it a new key.
    old_key, name = f"type {quoted_name(schema, command.name.name)}", replace(command.name, name=command.new_name)
    renamed = (replace(known, name=name) if known.key == old_key else known for known in objects)
    return replace(with_definitions(state, changed), objects={known.key: known for known in renamed})


def _rename_in_table(table: TableDefinition, command: RenameType) -> TableDefinition:
    """Rename the type of a table's columns and indexes, and in a default such as ``'low'::level``."""
    old, new = (quoted_name(command.name.schema, name) for name in (command.name.name, command.new_name))
    # This matches a cast to the type at the end of a default, where only "[", "]" and ")" may follow, as in
    # ``'{low}'::level[]``.
    cast = re.compile(rf"::{re.escape(old)}(?=[][)]*$)")
    columns = tuple(
        replace(column, default_sql=cast.sub(lambda _: f"::{new}", column.default_sql))
        if column.default_sql
        else column
        for column in table.columns
    )
    columns = tuple(_rename_within(column, command) if innermost(column.type).named else column for column in columns)
    indexes = _rename_within(table.sorted_indexes, command)
    changed = replace(table, columns=columns, sorted_indexes=indexes)
    texts = [text for _, text in list_expressions(changed)]
    texts += [key.sql for index in table.sorted_indexes for key in (*index.keys, index.condition) if key is not None]
    # The table is not named, because the user may not be allowed to see it.
    if any(old in text for text in texts):
        raise ObjectInUse(f"Cannot rename type {old}: an expression of a table or of an index names it")
    if changed != table and (table.rewrite is not None or table.subscription):
        raise ObjectInUse(f"Cannot rename type {old}: a table that uses it is subscribed or is being rewritten")
    return changed


def _rename_within(value: Any, command: RenameType) -> Any:
    """Return a definition, or any part of one, with the new name in each copy of the type.

    The limits on the nesting of types and expressions bound the recursion.
    """
    if isinstance(value, NamedType) and value.oid == command.oid:
        return replace(value, name=command.new_name)
    if isinstance(value, IndexKey) and value.expression:
        # An expression with the old name would no longer fit its column, and a unique index would refuse all writes.
        with suppress(msgspec.MsgspecError):  # One that this version cannot read waits for REINDEX anyway.
            before = _decode_expression(value.expression)
            if (after := _rename_within(before, command)) is not before:
                value = replace(value, expression=msgspec.msgpack.encode(after))
    if type(value) is tuple:
        return tuple(_rename_within(item, command) for item in value)
    if not isinstance(value, msgspec.Struct):
        return value
    changes = {}
    for name in value.__struct_fields__:
        if part := getattr(value, name):
            renamed = _rename_within(part, command)
            if renamed != part:
                changes[name] = renamed
    return replace(value, **changes) if changes else value
