"""Turns a draft into its net changes, and encodes those for the commit table.

A row that was inserted and then updated twice is one change, and one that was inserted and deleted is none.

A *draft* is what one transaction has written on one shard. The *commit table* keeps the changes of a commit, so that a
new primary can apply them again. A row's *base* is the committed version that the draft replaces. A ``TupleRow`` is a
single row as Python values, instead of an Arrow batch.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.drafts.draft import BaseVersion, Draft
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.rows.tuple_rows import TupleBlock, TupleRow, decode_tuple_row
from cratepy.storage.segment.blocks import SYSTEM_TYPES, VERSION, Layout
from cratepy.support.decoders import make_msgpack_decoder

_SCHEMAS: Final = SchemaCache()


@dataclass(frozen=True, slots=True, kw_only=True)
class DraftChanges:
    """The rows that a commit writes to one shard, and the ids that it deletes there."""

    ids: Sequence[str]
    rows: pa.RecordBatch | TupleRow | None
    versions: Sequence[int]
    deleted_ids: Sequence[str]
    #: A change applies only to this version of its row, which makes it safe to repeat a commit.
    bases: Mapping[str, BaseVersion]
    #: The ids whose committed rows were deleted, and that were then inserted again. Only waiting statements care.
    reinserted_ids: Sequence[str] = ()

    @property
    def record_count(self) -> int:
        """The number of records in the translog, each of which either writes or deletes rows."""
        return bool(self.ids) + bool(self.deleted_ids)


class _EncodedChanges(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of `DraftChanges`. New fields go to the end, with defaults."""

    ids: list[str]
    versions: list[int]
    deleted_ids: list[str]
    #: The versions for ``ids``, and then for ``deleted_ids``.
    bases: list[BaseVersion]
    schema: bytes = b""
    #: An Arrow IPC message, or the values of one row.
    rows: bytes = b""
    is_tuple: bool = False


_DECODER: Final = make_msgpack_decoder(_EncodedChanges)


def collect_changes(draft: Draft, layout: Layout) -> DraftChanges:
    """Return the net changes of a draft that takes no more writes."""
    buffer = draft.buffer
    # The buffer has a negative row number for an id whose last write was a delete.
    deleted_ids = [row_id for row_id in draft.replaced_ids if buffer.rows_by_id[row_id] < 0]
    id_of = {row: row_id for row_id, row in buffer.rows_by_id.items() if row >= 0}
    live = sorted(id_of)
    rows: pa.RecordBatch | TupleRow | None = None
    versions: list[int] = []
    if live:
        block, position = buffer.locate(live[0])
        if len(live) == 1 and isinstance(block, TupleBlock):
            rows = TupleRow(block.schema, block.rows[position])
            # ``version_info`` returns the sequence number, the primary term and the version.
            versions = [buffer.version_info(live[0])[2]]
        else:
            fields = [field for field in layout.stored_schema(buffer.schemas()) if field.name not in SYSTEM_TYPES]
            rows = buffer.take(np.array(live), pa.schema(fields))
            versions = buffer.read_numbers(VERSION, np.array(live)).tolist()
    ids = list(map(id_of.__getitem__, live))
    return DraftChanges(
        ids=ids,
        rows=rows,
        versions=versions,
        deleted_ids=deleted_ids,
        bases=draft.bases,
        reinserted_ids=draft.list_reinserted(),
    )


def encode_changes(changes: DraftChanges) -> bytes:
    """Serialize changes for the commit table."""
    rows = changes.rows
    encoded = _EncodedChanges(
        ids=list(changes.ids),
        versions=list(changes.versions),
        deleted_ids=list(changes.deleted_ids),
        # Unlike a call of map, a loop lets the event loop have the interpreter's lock in between.
        bases=[changes.bases[row_id] for ids in (changes.ids, changes.deleted_ids) for row_id in ids],
        schema=b"" if rows is None else _SCHEMAS.encode(rows.schema),
        rows=b"" if rows is None else bytes(rows.serialize()),
        is_tuple=isinstance(rows, TupleRow),
    )
    return msgspec.msgpack.encode(encoded)


def decode_changes(data: bytes) -> DraftChanges:
    """Deserialize the result of :func:`encode_changes`."""
    encoded = _DECODER.decode(data)
    rows = None
    if encoded.is_tuple:
        rows = decode_tuple_row(encoded.rows, _SCHEMAS.decode(encoded.schema))
    elif encoded.ids:
        rows = pa.ipc.read_record_batch(pa.py_buffer(encoded.rows), _SCHEMAS.decode(encoded.schema))
    bases = dict(zip(encoded.ids + encoded.deleted_ids, encoded.bases, strict=True))
    return DraftChanges(
        ids=encoded.ids, rows=rows, versions=encoded.versions, deleted_ids=encoded.deleted_ids, bases=bases
    )
