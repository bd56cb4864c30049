"""Computes the routing values of stored rows, which determine their new shard when the number of shards changes."""

from __future__ import annotations

import pyarrow as pa

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.routing import key_array, routing_column
from cratepy.storage.segment.shredding import shred
from cratepy.types import lazy_compute as pc


def routing_texts(definition: TableDefinition, ids: pa.StringArray, rows: pa.RecordBatch) -> pa.StringArray:
    """Return each row's CLUSTERED BY value as a string, or its id if it has none."""
    part = routing_column(definition)
    if part is None or f"c{part.oid}" not in rows.schema.names:
        return ids
    array = rows.column(f"c{part.oid}")
    if part.subcolumn is not None:
        (array,) = shred(array, [part.subcolumn])
    return pc.coalesce(key_array(array, part.type), ids)
