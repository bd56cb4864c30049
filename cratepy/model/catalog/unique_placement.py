"""Decides whether the rows with equal keys of a unique index meet on one shard, whose primary can then refuse them.

Take a table that is ``CLUSTERED BY (shop)``. There are three cases:

- ``UNIQUE (shop, code)`` *follows the routing*: equal keys have the same shop, and therefore the same shard.
- ``UNIQUE (code)`` lacks the routing column, so it can be enforced only if the table has a single shard.
- If ``shop`` is a float or a generated column, its value does not decide the shard (``row_placement``). The keys of
  ``UNIQUE (shop, code)`` are then *scattered*. One shard is fastest, but writes can also check them on several.

The analyzer, the master and the write path all decide by these functions. The ``describe_`` ones word the messages.

The *routing columns* are those whose hash chooses a new row's shard: that of CLUSTERED BY, or else the primary key.
``list_routing_paths`` names them, and ``list_shard_columns`` is empty unless their values really decide the shard. A
column *has one text* if equal values are always written alike, which 0.0 and -0.0 are not. Ids, routing and partitions
go by that text. To *shrink* a table is to copy it to one shard.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import OperationOnInaccessibleRelation, UnsupportedFeature
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.row_placement import has_one_text, list_routing_paths, list_shard_columns
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.subcolumns import split_path

#: The most rows of a table that is copied to one shard for a new constraint. For a larger one, its owner decides.
SHRINK_ROWS_MAX: Final = 10_000_000


def can_enforce(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if equal keys meet on one shard of the table as it is now, or of each of its new partitions."""
    return follows_routing(table, index) or (table.shards == 1 and is_one_shard_enough(table, index))


def is_one_shard_enough(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index holds once the table, or each of its partitions, has one shard."""
    return not table.partitioned_by or (has_routing_columns(table, index) and follows_partitions(table))


def follows_routing(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if the keys of an index decide a row's partition and shard, however many shards there are."""
    return has_routing_columns(table, index) and bool(list_shard_columns(table)) and follows_partitions(table)


def has_routing_columns(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if the keys of an index include the routing and partition columns.

    A table accepts such an index whatever its number of shards. If they do not decide the shard, one is faster.
    """
    return bool(list_routing_paths(table)) and not (_list_missing_columns(table, index) or _routes_nulls(table, index))


def list_scattered_indexes(table: TableDefinition) -> list[SortedIndexDefinition]:
    """Return the unique indexes whose equal keys may be on several shards, which every write therefore has to ask.

    A partitioned table with one shard is not exempt, because its older partitions may have more. An index that is not
    ready is still being built, and writes do not check it yet.
    """
    if table.shards == 1 and not table.partitioned_by:
        return []
    return [index for index in table.unique_indexes if index.is_ready and may_scatter(table, index)]


def may_scatter(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index is best served by one shard, but can also be checked across several."""
    return has_routing_columns(table, index) and not follows_routing(table, index)


def is_implied_by_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if rows with equal keys in an index have the same id, so that it holds without any check."""
    return has_primary_key(table, index) and all(has_one_text(table, path) for path in table.primary_key)


def has_primary_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index has the whole primary key among its keys."""
    return bool(table.primary_key) and set(table.primary_key) <= set(list_key_columns(table, index))


def repeats_primary_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if two rows conflict in an index exactly when they have the same primary key."""
    return has_only_primary_key(table, index) and is_implied_by_key(table, index)


def has_only_primary_key(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index compares the columns of the primary key, and nothing else, in all rows."""
    return index.condition is None and len(index.keys) == len(table.primary_key) and has_primary_key(table, index)


def find_single_shard_index(table: TableDefinition) -> SortedIndexDefinition | None:
    """Return a unique index whose equal keys meet only while the table has one shard, or None."""
    # An index that even a single shard would not help is no reason to keep one.
    indexes = (index for index in table.unique_indexes if not lacks_remedy(table, index))
    return next((index for index in indexes if not follows_routing(table, index)), None)


def check_may_have_shards(table: TableDefinition) -> None:
    """Raise OperationOnInaccessibleRelation if a unique index needs one shard in a table or in its partitions."""
    index = next((index for index in table.unique_indexes if not has_routing_columns(table, index)), None)
    if index is not None:
        raise OperationOnInaccessibleRelation(
            f'The number of shards of "{table.name}" cannot be changed: the unique constraint "{index.name}" needs one '
            "shard. Drop it, or replace it with one that includes the routing columns"
        )


def check_enforceable(table: TableDefinition, *, before: TableDefinition | None = None) -> None:
    """Raise UnsupportedFeature if a table's new definition would put equal keys of a unique index on two shards.

    An index does not prevent a change if its keys could already scatter in the definition ``before``, or if it has the
    primary key. Writes check such an index on all shards if need be.
    """
    # While a resize runs, the index has to hold with both the present and the future number of shards.
    resized = table if table.running_resize is None else replace(table, shards=table.running_resize.shards)
    scattered_before: list[int] = []
    if before is not None:
        scattered_before = [index.number for index in before.unique_indexes if may_scatter(before, index)]
    # An index is not verified while it is being added, and older rows may still violate it.
    for index in filter(table.is_verified, table.unique_indexes):
        stays_scattered = index.number in scattered_before and has_routing_columns(table, index)
        if stays_scattered or has_primary_key(table, index):
            continue
        if not (can_enforce(table, index) and can_enforce(resized, index)):
            raise UnsupportedFeature(
                f'The unique constraint "{index.name}" of {table.name} could not be enforced after this change, '
                "because equal values could be on different shards. Drop the constraint first"
            )


def lacks_remedy(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True for an index that includes a primary key with a float by which the table is partitioned.

    0.0 and -0.0 are two partitions, so that no number of shards makes equal keys meet.
    """
    return has_primary_key(table, index) and not follows_partitions(table)


def is_too_large_to_shrink(rows: int) -> bool:
    return rows > SHRINK_ROWS_MAX


def check_shrinkable(table: TableDefinition, index: SortedIndexDefinition, *, rows: int) -> None:
    """Raise UnsupportedFeature if a table has too many rows to be copied to one shard for an index."""
    if is_too_large_to_shrink(rows):
        raise UnsupportedFeature(
            f'UNIQUE "{index.name}" needs one shard, and {table.name} is not shrunk automatically because it has '
            f"more than {SHRINK_ROWS_MAX} rows. {describe_remedies(table, index)}"
        )


def describe_remedies(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return the two ways to make equal keys of an index meet, as a sentence of an error."""
    # The first remedy is to make the keys decide the shard. Adding columns is advised only where that would suffice.
    missing = _list_missing_columns(table, index)
    if missing and list_shard_columns(table) and follows_partitions(table) and not _routes_nulls(table, index):
        routed = f"include ({', '.join(missing)}) in the constraint"
    else:
        routed = (
            "create the table CLUSTERED BY an integer or text column of the constraint that is NOT NULL and not "
            "generated"
        )
        if table.partitioned_by:
            routed += f" and include ({', '.join(table.partitioned_by)})"
    if table.partitioned_by and is_one_shard_enough(table, index):
        return f"Either {routed}, or give each partition one shard"
    if table.partitioned_by:
        return f"Either {routed}, or use a table with one shard and no partitions"
    name = format_identifier(table.name.schema, table.name.name)
    # A table without an oid is still being created, so its CREATE TABLE can be changed.
    single = f"ALTER TABLE {name} SET (number_of_shards = 1)" if table.oid else "CLUSTERED INTO 1 SHARDS"
    return f"Either {routed}, or give the table one shard: {single}"


def describe_scattering(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return the warning for a table that keeps its shards although they do not bring equal keys together."""
    return (
        f'each write of "{table.name}" has to check "{index.name}" on several shards, which is slow. Its routing value '
        "can change, or has equal forms such as 0 and -0, and so does not decide a shard"
    )


def describe_single_shard(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return the notice for a table that gets one shard for the sake of an index."""
    shard = "one shard in each partition" if table.partitioned_by else "one shard"
    notice = f'table "{table.name}" gets {shard}, so that the unique constraint "{index.name}" can be enforced'
    if has_routing_columns(table, index):
        notice += ". Its routing value can change, or has equal forms such as 0 and -0, and so does not decide a shard"
    return notice


def list_key_columns(table: TableDefinition, index: SortedIndexDefinition) -> list[str]:
    """Return the paths of the columns and sub-columns that are keys of an index. Expressions are left out."""
    # A key's source is its name in storage: "c5['a']" is the key a of the column with the oid 5.
    names = {f"c{column.oid}": column.name for column in table.columns}
    sources = (split_path(key.source) for key in index.keys if key.source)
    return [subcolumn_path(names[base], *keys) for base, keys in sources]


def _list_missing_columns(table: TableDefinition, index: SortedIndexDefinition) -> list[str]:
    """Return the routing and partition columns that are not keys of an index."""
    keys = list_key_columns(table, index)
    return [path for path in dict.fromkeys((*list_routing_paths(table), *table.partitioned_by)) if path not in keys]


def _routes_nulls(table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index has NULLS NOT DISTINCT, and a routing column may be NULL.

    A row with such a NULL is routed by its random id, so two rows with equal keys can be on different shards.
    """
    required = {
        *table.primary_key,
        *table.required_parts,
        *(column.name for column in table.columns if not column.is_nullable),
    }
    return index.nulls_are_equal and not required.issuperset(list_routing_paths(table))


def follows_partitions(table: TableDefinition) -> bool:
    """Return True if rows with equal values in the partition columns are in one partition."""
    return all(has_one_text(table, path) for path in table.partitioned_by)
