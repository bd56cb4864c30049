"""Derives ``_id`` from the key columns of a block, so that the block need not store it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.io.integer_strings import parse_canonical_integers
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.derivation import Derivation, DerivedChunk, SourceBlock
from cratepy.storage.segment.dictionary_arrays import expand
from cratepy.storage.segment.encoding import ColumnChunk, Encoding
from cratepy.types.data_types import BIGINT, BYTE, INTEGER, SMALLINT, TEXT, TIMESTAMPTZ, TIMESTAMPTZ_MICROS, DataType

#: The SQL type for reading a key column that ``_id`` is derived from, by storage type.
_KEY_TYPES: Final[dict[pa.DataType, DataType]] = {
    pa.int8(): BYTE,
    pa.int16(): SMALLINT,
    pa.int32(): INTEGER,
    pa.int64(): BIGINT,
    **{one.unit.arrow: one for one in (TIMESTAMPTZ, TIMESTAMPTZ_MICROS)},
    pa.string(): TEXT,
}


def derive_ids(batch: pa.RecordBatch, schema: pa.Schema, layout: Layout) -> dict[str, DerivedChunk]:
    """Return the chunk of ``_id`` if the batch lacks its ids or they equal its key as text, otherwise nothing."""
    key = layout.key_source
    if key is None or key not in schema.names:
        return {}
    if ID in batch.schema.names and not is_text_of(expand(batch.column(ID)), expand(batch.column(key))):
        return {}
    return {ID: (ColumnChunk(Encoding.SAME, 0, None, None, source=key), b"")}


def is_text_of(texts: pa.Array, key: pa.Array) -> bool:
    """Return True if ``texts`` equals the values of the ``key`` column converted to strings."""
    if key.null_count or texts.null_count:
        return False
    if pa.types.is_timestamp(key.type):
        key = key.view(pa.int64())
    if pa.types.is_integer(key.type):
        numbers = parse_canonical_integers(texts)
        return numbers is not None and bool((numbers == key.to_numpy()).all())
    return bool(key.type == pa.string() and key.equals(texts))


def _key_of(block: SourceBlock, source: str) -> str:
    chunk = block.chunk_metadata(source)
    assert chunk is not None
    return chunk.source


def _key_inputs(block: SourceBlock, source: str) -> Sequence[str]:
    return (_key_of(block, source),)


def _text_key(block: SourceBlock, source: str) -> str | None:
    key = _key_of(block, source)
    return key if block.schema.field(key).type == pa.string() else None


def _key_texts(block: SourceBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    key = block.values(_key_of(block, source), positions)
    return (key.view(pa.int64()) if pa.types.is_timestamp(key.type) else key).cast(pa.string())


def _key_text_reader(block: SourceBlock, source: str, _data_type: DataType) -> CellReader:
    key = _key_of(block, source)
    data_type = _KEY_TYPES[block.schema.field(key).type]
    read = block.lasting_reader(key, data_type)
    return read if data_type is TEXT else lambda row: str(read(row))


KEY_AS_TEXT: Final = Derivation(values=_key_texts, reader=_key_text_reader, inputs=_key_inputs, equal_column=_text_key)
