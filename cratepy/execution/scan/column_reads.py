"""Reads the newest versions of many whole rows from this node's primaries, as Arrow columns.

An UPDATE of many rows uses this instead of reading each row as a tuple. It changes them in *rounds* of a bounded size.
``shard_keys`` has a number for each id that names its shard, also within a partition, and a *copy* is this node's
instance of a shard.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
import pyarrow as pa

from cratepy.errors import PartitionUnknown
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.cluster.state import ClusterState
from cratepy.resources import bulk
from cratepy.storage.read.read_budget import ReadBudget
from cratepy.storage.rows.ids import IdArray, are_all_rows
from cratepy.storage.shard import Shard
from cratepy.types.value_sizes import ELEMENT_BYTES

#: Returns a shard's primary if it is on this node and takes writes, with its term.
FindPrimary = Callable[[ClusterState, TableDefinition, int], tuple[Shard | None, int]]


def read_local_columns(
    state: ClusterState,
    find_primary: FindPrimary,
    definition: TableDefinition,
    ids: Sequence[str],
    shard_keys: Sequence[int],
) -> tuple[np.ndarray, pa.RecordBatch] | None:
    """Return the ascending indexes of the ids that have a row, and those rows as ``Shard.get_columns`` gives them.

    They may not be durable yet. Return None if ``RowReader.read`` has to read them: a primary is elsewhere, or the rows
    are scattered, or too large for one round of an update. Call this on a worker thread.
    """
    # Give up early if even a small fixed size for each value would exceed a round.
    if len(ids) * len(definition.columns) * ELEMENT_BYTES > bulk.round_bytes_max():
        return None
    keys = np.asarray(shard_keys)
    copies: dict[int, Shard] = {}
    for key in sorted(set(shard_keys)):
        try:
            copy, _ = find_primary(state, *resolve_shard_key(state, definition, key))
        except PartitionUnknown:
            return None
        if copy is None:
            return None
        copies[key] = copy
    wanted, budget = IdArray.of(ids), ReadBudget(bulk.round_bytes_max())
    indexes, batches = [], []
    for key, copy in copies.items():
        of_shard = np.flatnonzero(keys == key)
        if (found := copy.get_columns(wanted.take(of_shard), definition, budget)) is None:
            return None
        # `found` has the indexes among this shard's ids that have a row, and those rows.
        indexes.append(of_shard[found[0]])
        batches.append(found[1])
    # Restore the order of the ids. `are_all_rows` is True if the rows have it already.
    unordered = np.concatenate(indexes)
    order = np.argsort(unordered)
    rows = pa.concat_batches(batches) if len(batches) > 1 else batches[0]
    return unordered[order], rows if are_all_rows(order, len(order)) else rows.take(pa.array(order))
