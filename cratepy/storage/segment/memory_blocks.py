"""Encodes a column in memory, so that the code that reads stored blocks can read it."""

from __future__ import annotations

import msgspec
import pyarrow as pa

from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.dictionary_arrays import listed_values
from cratepy.storage.chunks.encoding import encode
from cratepy.storage.chunks.sketches import build_sketch
from cratepy.storage.chunks.statistics import value_bounds
from cratepy.storage.io.hashing import checksum_of
from cratepy.storage.segment.blocks import ID, SYSTEM_TYPES
from cratepy.storage.segment.mapped_segments import MappedFile
from cratepy.storage.segment.stored_blocks import StoredBlock, StoredColumns


def encode_in_memory(column: pa.Field, array: pa.Array, cache: ColumnCache, key: object) -> StoredBlock:
    """Return a block in memory that stores this one column."""
    minimum, maximum = (None, None) if column.name == ID else value_bounds(listed_values(array))
    chunk, data = encode(array, minimum, maximum)
    sketch = b"" if column.name in SYSTEM_TYPES else build_sketch(array, chunk, data)
    # Readers take an immutable buffer for a mapped file, whose memory they do not count.
    stored = pa.py_buffer(bytearray(data))
    chunk = msgspec.structs.replace(chunk, size=len(data), checksum=checksum_of(stored), sketch=sketch)
    file = MappedFile(stored, path="a block in memory", checksum=chunk.checksum)
    columns = StoredColumns(file, pa.schema([column]), cache=cache, key=key, has_sound_texts=True)
    return StoredBlock(columns, 0, len(array), [chunk])
