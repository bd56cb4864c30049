"""Computes the ids and shards of rows, which is the last step of completing them.

The id is the primary key as a string, such as ``'42'``, or a generated id. The hash of the *routing value*, which is
the CLUSTERED BY column or else the id, chooses the shard (:mod:`cratepy.model.cluster.routing`). A *shard key* is one
integer that identifies both a partition and a shard in it. A *leaf* is a sub-column used as a key, such as ``o['id']``.

A block of rows goes through ``set_ids`` and, in a partitioned table, ``assign_partition_shards``. The single-row path
gets the same results from ``make_row_id_function`` and ``make_row_router``.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import PartitionedRows, RowBlock
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.model.catalog.unique_placement import list_scattered_indexes
from cratepy.model.cluster.partitions import NO_SHARD, PartitionValues, make_shard_key, partitions_of
from cratepy.model.cluster.routing import (
    composite_id,
    composite_ids,
    composite_integer_id,
    key_array,
    key_text,
    routing_hashes,
    shard_router,
    shards_of,
    shards_of_hashes,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.segment.shredding import shred
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import INTEGER, DataType
from cratepy.types.fixed_width import is_constant, view_numbers

#: Generates the given number of new row ids.
TakeIds = Callable[[int], list[str]]


def make_row_id_function(layout: TableLayout) -> Callable[[Sequence[Any]], str] | None:
    """Return a function that computes one row's id from its primary key, or None if the table has no key.

    The key must not contain NULL.
    """
    places, types = list(layout.key_positions), list(layout.key_types)
    if not places:
        return None
    if len(places) == 1:
        (place,), write = places, _make_key_writer(types[0])
        return lambda row: write(row[place])
    parts = list(zip(places, map(_make_key_writer, types), strict=True))
    # A composite id starts with the CLUSTERED BY column.
    parts.insert(0, parts.pop(layout.clustered_position or 0))
    if all(write is str for _, write in parts):
        read = operator.itemgetter(*(place for place, _ in parts))
        return lambda row: composite_integer_id(read(row))
    return lambda row: composite_id([write(row[place]) for place, write in parts], None)


def _make_key_writer(data_type: DataType) -> Callable[[Any], str]:
    """Return `key_text` for the values of one type."""
    return str if data_type.is_integer or data_type.is_timestamp else partial(key_text, data_type=data_type)


def supports_single_row_routing(layout: TableLayout) -> bool:
    """Return True if single rows can be sent straight to the shard that `make_row_router` gives.

    They cannot if a sub-column routes or partitions rows, or if other shards have to be asked for a unique key.
    """
    has_plain_columns = layout.routing_leaf is None and all(part.subcolumn is None for part in layout.partitioned_by)
    return has_plain_columns and not list_scattered_indexes(layout.definition)


def make_row_router(layout: TableLayout) -> Callable[[ClusterState, str, TupleRow], int]:
    """Return a function that computes one row's shard key, or NO_SHARD if the row's partition does not exist yet."""
    places = {column.oid: place for place, column in enumerate(layout.columns)}
    routing = None if layout.routing is None else places[layout.routing]
    write_routing = str if routing is None else _make_key_writer(layout.columns[routing].type)
    if not layout.partitioned_by:
        if routing is None:
            return lambda _state, row_id, _row: layout.shard_of(row_id)
        return lambda _state, row_id, row: layout.shard_of(
            row_id if (value := row.values[routing]) is None else write_routing(value)
        )
    wanted = [(places[part.oid], _make_key_writer(part.type)) for part in layout.partitioned_by]
    # Consecutive rows usually share a partition, so the last lookup is cached: the version of the cluster state, the
    # partition values, the key of the partition's shard 0, and its router.
    last: tuple[int, list[str | None], int, Callable[[str], int]] = -1, [], NO_SHARD, layout.shard_of

    def place(state: ClusterState, row_id: str, row: TupleRow) -> int:
        nonlocal last
        given = row.values
        values = [None if given[at] is None else write(given[at]) for at, write in wanted]
        version, known_values, first_key, route = last
        if state.version != version or values != known_values:
            if (uuid := partitions_of(state, layout.definition.uuid).by_values.get(tuple(values))) is None:
                return NO_SHARD
            partition = state.tables[uuid].definition
            first_key, route = make_shard_key(partition.oid, 0), shard_router(partition)
            last = state.version, values, first_key, route
        return first_key + route(row_id if routing is None or given[routing] is None else write_routing(given[routing]))

    return place


def share_partition(layout: TableLayout, rows: TupleRows) -> bool:
    """Return True if all rows certainly belong to one partition, or if the table has none."""
    places = (layout.position_by_name[layout.by_oid[part.oid].name] for part in layout.partitioned_by)
    columns = (set(map(operator.itemgetter(place), rows.values)) for place in places)
    # Equal values of other types may have different texts, as 0.0 and -0.0 do.
    return all(len(values) == 1 and type(values.pop()) in (int, str) for values in columns)


def set_ids(block: RowBlock, take_ids: TakeIds) -> None:
    """Compute the ids of a block's rows, and their shards or, for a partitioned table, their partition values.

    The results are stored in the block. Without a primary key, the ids come from ``take_ids`` unless the block already
    has some.
    """
    layout, errors = block.layout, block.errors
    is_big = block.series is None and block.count >= limits.WRITE_ARRAY_IDS_ROWS
    if block.series is not None:
        assert layout.series_key is not None
        block.ids = SeriesIds(block.series_rows(), layout.series_key)
    elif not layout.key:
        block.ids = block.ids or take_ids(block.count)
    else:
        arrays = [
            _key_string_array(key_column(block, oid, leaf), data_type, block.count)
            for oid, leaf, data_type in zip(layout.key, layout.key_leaves, layout.key_types, strict=True)
        ]
        if is_big:
            ids = arrays[0] if len(arrays) == 1 else composite_ids(arrays, layout.clustered_position)
            block.ids = IdArray(ids, recipe=layout.key_recipe)
        elif len(arrays) == 1:
            block.ids = arrays[0].to_pylist()
        else:
            parts = zip(*(array.to_pylist() for array in arrays), strict=True)
            block.ids = [composite_id(row, layout.clustered_position) for row in parts]
    if is_big:
        block.ids = IdArray.of(block.ids)
    hashes = block.routing_hashes
    if layout.partitioned_by:
        if hashes is None and layout.definition.shards > 1:
            hashes = _hash_routing_values(block)
        block.partitioned = group_by_partition(block, hashes)
    elif layout.definition.shards == 1:
        block.shards = np.zeros(block.count, dtype=np.int64)
    elif hashes is None:
        block.shards = shards_of(_routing_values(block), layout.definition)
    else:
        block.shards = shards_of_hashes(hashes, layout.definition)
    assert len(block.ids) == block.count or errors


def _hash_routing_values(block: RowBlock) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return the hash of each row's routing value. Series that are grouped by target have few distinct values."""
    if block.series is None or (placement := block.layout.placement) is None:
        return routing_hashes(_routing_values(block))
    places = block.columns[placement.oid].dictionary_encode()
    return routing_hashes(key_array(places.dictionary, INTEGER)).take(view_numbers(places.indices))


def _routing_values(block: RowBlock) -> Sequence[str] | pa.StringArray:
    """Return the routing value of each row: the CLUSTERED BY value as a string, or the id if there is none."""
    oid = block.layout.routing
    leaf = block.layout.routing_leaf
    array = None if oid is None else key_column(block, oid, leaf)
    if oid is None or array is None:
        return block.ids.array if isinstance(block.ids, IdArray) else block.ids
    data_type = block.layout.by_oid[oid].type if leaf is None else leaf.type
    if not array.null_count and isinstance(block.ids, IdArray | SeriesIds):
        return key_array(array, data_type)
    texts: list[str] = key_array(array, data_type).to_pylist()
    if not array.null_count:
        return texts
    return [row_id if text is None else text for text, row_id in zip(texts, block.ids, strict=True)]


def group_by_partition(block: RowBlock, hashes: np.ndarray[Any, np.dtype[np.int64]] | None) -> PartitionedRows:
    """Group a block's valid rows by their partition values.

    Failed rows are ignored, so that they create no partition.
    """
    layout, count = block.layout, block.count
    good = block.good_rows()
    rows: np.ndarray[Any, np.dtype[np.int64]] = np.arange(count) if good is None else good
    # Each partition column splits the groups further. Valid row i has the values ``values[found[i]]`` so far.
    found: np.ndarray[Any, np.dtype[np.int64]] = np.zeros(len(rows), dtype=np.int64)
    values: list[PartitionValues] = [()]
    for part in layout.partitioned_by:
        array = key_column(block, part.oid, part.subcolumn)
        if array is None:
            values = [(*known, None) for known in values]
            continue
        if is_constant(array):
            (text,) = _key_strings_or_nulls(array[:1], part.type)
            values = [(*known, text) for known in values]
            continue
        encoded = (array if good is None else array.take(pa.array(good))).dictionary_encode("encode")
        texts = _key_strings_or_nulls(encoded.dictionary, part.type)
        if len(texts) == 1:
            values = [(*known, texts[0]) for known in values]
            continue
        # Number each combination of values that occurs.
        pairs = found * len(texts) + encoded.indices.to_numpy(zero_copy_only=False).astype(np.int64)
        occurring, found = np.unique(pairs, return_inverse=True)
        values = [(*values[pair // len(texts)], texts[pair % len(texts)]) for pair in occurring.tolist()]
    codes: np.ndarray[Any, np.dtype[np.int64]] = np.zeros(count, dtype=np.int64)
    codes[rows] = found
    return PartitionedRows(values=values if len(rows) else [], codes=codes, hashes=hashes)


def _key_strings_or_nulls(array: pa.Array, data_type: DataType) -> list[str | None]:
    """Return each key value as the string used in row ids, or None for NULL."""
    return [None if value is None else key_text(value, data_type) for value in from_arrow(array, data_type)]


def assign_partition_shards(block: RowBlock, state: ClusterState) -> list[PartitionValues]:
    """Set the shard key of each row of a partitioned table, and return the missing partitions that valid rows need."""
    partitioned = block.partitioned
    if partitioned is None or not partitioned.values:
        return []
    known = partitions_of(state, block.layout.definition.uuid).by_values
    found = [known.get(values) for values in partitioned.values]
    # Rows whose partition does not exist get the shard key NO_SHARD.
    definitions = [None if uuid is None else state.tables[uuid].definition for uuid in found]
    layouts = [
        (NO_SHARD, 1, 1)
        if partition is None
        else (make_shard_key(partition.oid, 0), partition.routing_shards, partition.routing_shards // partition.shards)
        for partition in definitions
    ]
    first, routing_shards, factors = layouts[0] if len(layouts) == 1 else np.array(layouts)[partitioned.codes].T
    if all(partition is None or partition.shards == 1 for partition in definitions):
        block.shards = np.full(block.count, first, dtype=np.int64)
    else:
        hashes = _hash_routing_values(block) if partitioned.hashes is None else partitioned.hashes
        block.shards = first + hashes % routing_shards // factors
    if None not in found:
        return []
    good = block.good_rows()
    needed = np.unique(partitioned.codes if good is None else partitioned.codes[good])
    return [partitioned.values[code] for code in needed.tolist() if found[code] is None]


def _key_string_array(array: pa.Array | None, data_type: Any, count: int) -> pa.StringArray:
    """Convert a key column to an Arrow array of key strings, with "" for NULL (in rows that have failed)."""
    if array is None:
        return pa.array([""] * count, pa.string())
    texts = key_array(array, data_type)
    return texts if not texts.null_count else pc.fill_null(texts, "")


def key_column(block: RowBlock, oid: int, leaf: Subcolumn | None) -> pa.Array | None:
    """Return the block's array for a key column, or for its sub-column ``leaf``.

    Return None if the block lacks the column.
    """
    array = block.columns.get(oid)
    if array is None or leaf is None:
        return array
    known = block.key_values.get((oid, leaf.path))
    if known is None or known[0] is not array:
        known = block.key_values[oid, leaf.path] = array, shred(array, [leaf])[0]
    return known[1]
