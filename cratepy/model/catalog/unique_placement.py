"""Decides whether the rows with equal keys of a unique index meet on one shard, whose primary can then refuse them."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.subcolumns import get_key_column, split_path
from cratepy.types.data_types import NUMERIC, TypeKind

#: The most rows of a table that is copied to one shard for a new constraint. For a larger one, its owner decides.
SHRINK_ROWS_MAX: Final = 10_000_000
#: Rows are routed by the text of a value, and equal values of these kinds can have different texts, as 0.0 and -0.0 do.
_AMBIGUOUS_KINDS: Final = (TypeKind.REAL, TypeKind.DOUBLE, TypeKind.ARRAY, TypeKind.JSONB, TypeKind.COMPOSITE)


def can_enforce(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if equal keys meet on one shard of the table as it is now."""
    return follows_routing(table, index) or (table.shards == 1 and not table.partitioned_by)


def follows_routing(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if the keys of an index decide a row's partition and shard, however many shards there are."""
    return is_implied_by_key(table, index) or (
        _is_routed_by_values(table, index) and not _list_missing_columns(table, index)
    )


def is_implied_by_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index has the whole primary key among its keys, so that it holds without any check."""
    return bool(table.primary_key) and {*table.primary_key, *table.partitioned_by} <= set(
        list_key_columns(table, index)
    )


def repeats_primary_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if two rows conflict in an index exactly when they have the same primary key."""
    return index.condition is None and len(index.keys) == len(table.primary_key) and is_implied_by_key(table, index)


def find_single_shard_index(table: TableDefinition) -> SortedIndexDefinition | None:
    """Return a unique index that holds only while the table has one shard, or None."""
    return next((index for index in table.unique_indexes if not follows_routing(table, index)), None)


def check_enforceable(table: TableDefinition) -> None:
    """Raise UnsupportedFeature if a table's new definition would put equal keys of a unique index on two shards."""
    resized = table if table.running_resize is None else replace(table, shards=table.running_resize.shards)
    for index in filter(table.is_verified, table.unique_indexes):
        if not (can_enforce(table, index) and can_enforce(resized, index)):
            raise UnsupportedFeature(
                f'The unique constraint "{index.name}" of {table.name} could not be enforced after this change, '
                "because equal values could be on different shards. Drop the constraint first"
            )


def check_shrinkable(table: TableDefinition, index: SortedIndexDefinition, *, rows: int) -> None:
    """Raise UnsupportedFeature if a table has too many rows to be copied to one shard for an index."""
    if rows > SHRINK_ROWS_MAX:
        raise UnsupportedFeature(
            f'UNIQUE "{index.name}" needs one shard, and {table.name} is not shrunk automatically because it has '
            f"more than {SHRINK_ROWS_MAX} rows. {describe_remedies(table, index)}"
        )


def describe_remedies(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return the two ways to make equal keys of an index meet, as a sentence of an error."""
    if _is_routed_by_values(table, index):
        routed = f"include ({', '.join(_list_missing_columns(table, index))}) in the constraint"
    else:
        routed = "create the table CLUSTERED BY an integer or text column of the constraint that is NOT NULL"
        if table.partitioned_by:
            routed += f" and include ({', '.join(table.partitioned_by)})"
    if table.partitioned_by:
        return f"Either {routed}, or use a table with one shard and no partitions"
    name = format_identifier(table.name.schema, table.name.name)
    single = f"ALTER TABLE {name} SET (number_of_shards = 1)" if table.oid else "CLUSTERED INTO 1 SHARDS"
    return f"Either {routed}, or give the table one shard: {single}"


def describe_single_shard(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return the notice for a table that gets one shard for the sake of an index."""
    return f'table "{table.name}" gets one shard, so that the unique constraint "{index.name}" can be enforced'


def list_key_columns(table: TableDefinition, index: SortedIndexDefinition) -> list[str]:
    """Return the paths of the columns and sub-columns that are keys of an index. Expressions are left out."""
    names = {f"c{column.oid}": column.name for column in table.columns}
    sources = (split_path(key.source) for key in index.keys if key.source)
    return [subcolumn_path(names[base], *keys) for base, keys in sources]


def _list_routing_columns(table: TableDefinition) -> tuple[str, ...]:
    """Return the columns that decide a row's shard. There are none if rows are routed by a random ``_id``."""
    return table.primary_key if table.clustered_by is None else (table.clustered_by,)


def _list_missing_columns(table: TableDefinition, index: SortedIndexDefinition) -> list[str]:
    """Return the routing and partition columns that are not keys of an index."""
    keys = list_key_columns(table, index)
    return [path for path in dict.fromkeys((*_list_routing_columns(table), *table.partitioned_by)) if path not in keys]


def _is_routed_by_values(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if rows are on one shard whenever the index would take their routing values for equal."""
    routing = _list_routing_columns(table)
    required = {
        *table.primary_key,
        *table.required_parts,
        *(column.name for column in table.columns if not column.is_nullable),
    }
    if not routing or (index.nulls_are_equal and not required.issuperset(routing)):
        return False  # A row with a NULL is routed by its random id.
    types = (get_key_column(table, path).type for path in (*routing, *table.partitioned_by))
    return all(kind.kind not in _AMBIGUOUS_KINDS and kind != NUMERIC for kind in types)
