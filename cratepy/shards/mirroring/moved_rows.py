"""Looks up rows in a mirror whose rewrite gives them other ids, by the ids that they have in the source.

Such a mirror stores each row's source id, its *origin*, in a column of its own. Call these functions on worker threads.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from cratepy.errors import DuplicateKey
from cratepy.model.catalog.rewrites import ORIGIN
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.storage.operations import ColumnRange
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.blocks import ID
from cratepy.storage.segment.shredding import shred
from cratepy.storage.shard import Shard
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import format_for_message


def find_ids_by_origin(copy: Shard, origins: Sequence[str]) -> list[str]:
    """Refresh a mirror's shard, and return the ids of its rows that have one of these ids in the source."""
    copy.refresh()
    wanted, found = pa.array(origins, pa.string()), list[str]()
    for block in copy.blocks((ColumnRange(ORIGIN, min(origins), max(origins), values=frozenset(origins)),)):
        rows = pc.indices_nonzero(pc.is_in(block.batch((ORIGIN,)).column(0).cast(pa.string()), wanted))
        if len(rows):
            found += block.batch((ID,)).column(0).cast(pa.string()).take(rows).to_pylist()
    return found


def find_duplicate(copy: Shard, page: pa.RecordBatch) -> int | None:
    """Return the position of a row whose new id belongs to another row of the page or of the shard, or None."""
    ids = IdArray(page.column(ID))
    if copy.are_all_new(ids):
        return None
    seen: set[str] = set()
    rows = zip(ids.texts, page.column(ORIGIN).to_pylist(), copy.get(ids.texts, (ORIGIN,)), strict=True)
    for position, (row_id, origin, stored) in enumerate(rows):
        if row_id in seen or (stored is not None and stored[0] != origin):
            return position
        seen.add(row_id)
    return None


def duplicate_key_error(definition: TableDefinition, row: pa.RecordBatch) -> DuplicateKey:
    """Return the error for a row whose primary key another row has too, with the values of that key."""
    values = []
    for name in definition.primary_key:
        part = get_key_column(definition, name)
        array = row.column(f"c{part.oid}")
        values += from_arrow(array if part.subcolumn is None else shred(array, [part.subcolumn])[0], part.type)
    return DuplicateKey(
        f'could not create primary key "{primary_key_name(definition)}": Key ({", ".join(definition.primary_key)})='
        f"({', '.join(map(format_for_message, values))}) is duplicated"
    )
