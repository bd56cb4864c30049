"""Computes the routing values of stored rows, which determine their new shard when the number of shards changes."""

from __future__ import annotations

import pyarrow as pa

from cratepy.model import compute as pc
from cratepy.model.routing import key_array, routing_column
from cratepy.model.schema import TableDefinition
from cratepy.storage.stored_subcolumns import shred


def routing_texts(definition: TableDefinition, ids: pa.StringArray, rows: pa.RecordBatch) -> pa.StringArray:
    """Return each row's CLUSTERED BY value as a string, or its id if it has none."""
    part = routing_column(definition)
    if part is None or f"c{part.oid}" not in rows.schema.names:
        return ids
    array = rows.column(f"c{part.oid}")
    if part.subcolumn is not None:
        (array,) = shred(array, [part.subcolumn])
    return pc.coalesce(key_array(array, part.type), ids)
