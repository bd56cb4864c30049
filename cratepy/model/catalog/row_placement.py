"""Says whether the values of a row decide its shard, so that rows with equal values are on one shard.

A new row is routed by the text of its routing value (:mod:`cratepy.model.cluster.routing`), and stays there. Whatever
concludes a row's shard from a value, such as a join, a filter or a unique index, has to ask :func:`list_shard_columns`,
because that conclusion is wrong in two cases:

- Equal values can have different texts, as 0.0 and -0.0 do.
- An UPDATE can change the value. With ``CLUSTERED BY (folded)`` and ``folded AS lower(email)``, a row stays on the
  shard of its first address.

A *path* names a column or a sub-column, such as ``o['a']``.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn, get_key_column, split_path
from cratepy.types.data_types import FLOAT_KINDS, TypeKind

#: The kinds whose equal values can have different texts. Numerics and padded strings are stored in a normal form.
_AMBIGUOUS_KINDS: Final = FLOAT_KINDS | {TypeKind.FLOAT_VECTOR, TypeKind.ARRAY, TypeKind.JSONB, TypeKind.COMPOSITE}


def list_shard_columns(table: TableDefinition) -> list[KeyColumn]:
    """Return the columns whose values decide a row's shard within its partition, or an empty list if none do.

    The result says nothing about a row that has a NULL in such a column, which is routed by its random id.
    """
    paths = list_routing_paths(table)
    if can_routing_value_change(table) or not all(has_one_text(table, path) for path in paths):
        return []
    return [get_key_column(table, path) for path in paths]


def list_routing_paths(table: TableDefinition) -> tuple[str, ...]:
    """Return the columns by which a new row is routed. There are none if rows are routed by a random ``_id``."""
    return table.primary_key if table.clustered_by is None else (table.clustered_by,)


def list_placing_paths(table: TableDefinition) -> tuple[str, ...]:
    """Return the columns that decide a row's id, partition and shard. A row has to move if one of them changes."""
    # A routing value that can change in place does not move its row, and so is left out.
    is_fixed = table.clustered_by is not None and not can_routing_value_change(table)
    routing = list_routing_paths(table) if is_fixed else ()
    return tuple(dict.fromkeys((*table.primary_key, *table.partitioned_by, *routing)))


def can_routing_value_change(table: TableDefinition) -> bool:
    """Return True if an UPDATE can change the CLUSTERED BY value of a row, which may therefore be on any shard.

    An update that assigns that value, or changes the primary key or a partition column, fails or moves the row.
    Two changes happen without an assignment, and leave the row where it is. A generated column is computed again. And a
    sub-column gets its default or generated value when its object, which was NULL, is set.
    """
    path = table.clustered_by
    if path is None or path in table.primary_key:
        return False
    # For a sub-column, this is the object column that contains it.
    column = table.column(path) or table.column(split_path(path)[0])
    if column is not None and column.generated_sql is not None:
        return True
    # "required_parts" lists the NOT NULL sub-columns, and "part_defaults" those that have a default or are generated.
    return path not in table.required_parts and any(part.path == path for part in table.part_defaults)


def has_one_text(table: TableDefinition, path: str) -> bool:
    """Return True if equal values of a column always give the same id, routing value and partition."""
    return get_key_column(table, path).type.kind not in _AMBIGUOUS_KINDS
