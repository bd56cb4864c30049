"""The routing texts of rows at rest: what tells their shard when the number of shards has changed since they were placed."""

from __future__ import annotations

import pyarrow as pa

from cratepy.model import compute as pc
from cratepy.model.routing import key_array, routing_column
from cratepy.model.schema import TableDefinition
from cratepy.storage.stored_subcolumns import shred


def routing_texts(definition: TableDefinition, ids: pa.StringArray, rows: pa.RecordBatch) -> pa.StringArray:
    """Per row the text of its CLUSTERED BY value, or its id if there is none."""
    part = routing_column(definition)
    if part is None or f"c{part.oid}" not in rows.schema.names:
        return ids
    array = rows.column(f"c{part.oid}")
    if part.leaf is not None:
        (array,) = shred(array, [part.leaf])
    return pc.coalesce(key_array(array, part.type), ids)
