"""Reads what a transaction's write does to the columns of foreign keys, for the checks at the end of its statement.

Only the primary knows both the old and the new version of each row, whichever statement has sent it.

An UPDATE that sets ``parent_id`` of the row 'a' from 1 to 2 gives the ids ['a'], the old values [1] and the new values
[2], each under the column's stored name. An insert has no old values, and a delete has no new ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from cratepy.storage.operations import KeyChanges, WriteBatch
from cratepy.storage.read.lookup import ShardState, get_rows
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.unique.row_values import as_block, open_row, read_array
from cratepy.types.arrow import from_arrow


def read_key_changes(
    batch: WriteBatch, accepted: Sequence[int] | None, state: ShardState, layout: Layout
) -> KeyChanges | None:
    """Return the old and new keys of the accepted rows, or None if no key changes. Call this before the write."""
    assert batch.key_columns is not None
    sources, all_ids = batch.key_columns.sources, list(batch.ids)
    positions = accepted
    if batch.kind == "index":  # Only the last version of a repeated id counts.
        rows = range(len(all_ids)) if accepted is None else accepted
        positions = list(dict(zip(_take(all_ids, accepted), rows, strict=True)).values())
    if not (ids := _take(all_ids, positions)):
        return None
    old: dict[str, list[Any]] = {}
    new: dict[str, list[Any]] = {}
    if batch.kind != "insert":
        absent = (None,) * len(sources)
        stored = [row or absent for row in get_rows(state, ids, sources, layout)]
        old = dict(zip(sources, map(list, zip(*stored, strict=True)), strict=True))
    if isinstance(batch.rows, pa.RecordBatch | TupleRow):
        new = {source: _take(_read_values(batch.rows, source, layout), positions) for source in sources}
    return None if old == new else KeyChanges(ids, old, new, batch.key_columns.state_version)


def _read_values(rows: pa.RecordBatch | TupleRow, source: str, layout: Layout) -> list[Any]:
    block = as_block(rows)
    if isinstance(rows, TupleRow):
        return [open_row(block, 0, layout)(source)]
    return from_arrow(read_array(block, range(rows.num_rows), layout, source), layout.type_of(source))


def _take(values: list[Any], positions: Sequence[int] | None) -> list[Any]:
    return values if positions is None else list(map(values.__getitem__, positions))
