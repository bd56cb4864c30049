"""Reads a sub-column for which a block has no chunk, from the texts or the shapes of its object column.

That is how all keys of a repeated object are read, and the rare or later declared keys of other objects. The key is
extracted once for each distinct text of the block, and kept in the node's cache. A row only looks up its text's code.

For example, if a block stores ``labels`` as a dictionary of ten texts, ``labels['job']`` takes ten extractions however
many rows there are. Start at ``key_column``.

A *shape* is an object's JSON with ``null`` in place of the values that have chunks. A *field* is a key that
``field_text`` reads as text. It is put together from the key's chunk and the values of other types in the shapes.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.field_texts import INNER_SEPARATOR, SEPARATOR, is_within_field
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.subcolumns import Subcolumn, split_path
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.chunks.statistics import BlockStatistics, value_bounds
from cratepy.storage.segment.json_members import format_json
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, rebuild_objects
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import TEXT, DataType, innermost
from cratepy.types.fixed_width import is_fixed_width, view_numbers

#: The overhead of a cache entry in addition to its buffers.
_ENTRY_BYTES: Final = 512
#: The time that extracting a key takes at least, and for each byte of the texts.
_EXTRACTION_NS: Final = 300_000
_EXTRACTION_BYTE_NS: Final = 8
#: The time for the text of a row's field if a chunk has its one value, and otherwise.
_FORMATTING_ROW_NS: Final = 100
_REBUILDING_ROW_NS: Final = 4_000
#: Statistics that rule out no range and give no bounds.
_UNKNOWN: Final = BlockStatistics(None, None, 1, 2)


class ObjectBlock(Protocol):
    """A block of a segment or of the write buffer. ``StoredBlock`` documents the methods."""

    @property
    def row_count(self) -> int: ...
    def has(self, source: str) -> bool: ...
    def chunk_metadata(self, source: str) -> ColumnChunk | None: ...
    def values(self, source: str, positions: np.ndarray | None) -> pa.Array: ...
    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]: ...
    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T: ...


@dataclass(frozen=True, slots=True)
class _ResolvedKey:
    """A key's values in one block."""

    #: The metadata that a stored chunk of these values would have.
    chunk: ColumnChunk
    #: The values in execution representation, and the index among them for each distinct text or else for each row.
    values: pa.Array
    by_text: np.ndarray
    is_by_row: bool


def key_metadata(block: ObjectBlock, subcolumn: Subcolumn) -> ColumnChunk | None:
    """Return the statistics of a sub-column, stored or not, or None if the block lacks the object column."""
    chunk = block.chunk_metadata(subcolumn.source)
    return _resolve(block, subcolumn).chunk if chunk is None and block.has(subcolumn.base) else chunk


def key_codes(block: ObjectBlock, subcolumn: Subcolumn, live: np.ndarray | None) -> tuple[Codes | None, int]:
    """Return the rows ``live`` (all if None) as dictionary codes, or None for other types, and their size in bytes."""
    resolved = _resolve(block, subcolumn)
    if resolved.chunk.encoding is not Encoding.DICTIONARY:
        return None, _ENTRY_BYTES
    numbers, values = _row_codes(block, subcolumn, resolved, live), resolved.values
    return Codes(numbers, len(values), values.type, values), numbers.nbytes + values.nbytes + _ENTRY_BYTES


def key_column(block: ObjectBlock, subcolumn: Subcolumn, live: np.ndarray | None) -> tuple[pa.Array, int]:
    """Return the rows ``live`` (all if None) in execution representation, and their size in bytes."""
    if not block.has(subcolumn.base):
        return pa.nulls(block.row_count if live is None else len(live), arrow_type(subcolumn.type)), _ENTRY_BYTES
    resolved = _resolve(block, subcolumn)
    array = take_rows(resolved.values, _row_codes(block, subcolumn, resolved, live))
    return array, array.get_total_buffer_size() + _ENTRY_BYTES


class KeyStatistics(Sequence[BlockStatistics]):
    """The statistics of a sub-column for each block of a segment. A block is read only when it is asked about."""

    def __init__(self, blocks: Sequence[ObjectBlock], subcolumn: Subcolumn) -> None:
        self._blocks, self._subcolumn = blocks, subcolumn
        self._known: list[BlockStatistics | None] = [None] * len(blocks)

    def __len__(self) -> int:
        return len(self._known)

    def __getitem__(self, index: Any) -> Any:
        if (known := self._known[index]) is None:
            block = self._blocks[index]
            try:
                chunk = key_metadata(block, self._subcolumn)
            except SegmentDamaged:
                chunk = None  # The scan then reads the block, and fails the shard copy.
            if chunk is None:
                return _UNKNOWN
            known = self._known[index] = BlockStatistics(
                chunk.minimum, chunk.maximum, chunk.null_count, block.row_count
            )
        return known


def _row_codes(block: ObjectBlock, subcolumn: Subcolumn, resolved: _ResolvedKey, live: np.ndarray | None) -> np.ndarray:
    """Return the index among the resolved values for each of the rows ``live``."""
    texts = None if resolved.is_by_row else _text_codes(block, subcolumn)
    if texts is None:
        return resolved.by_text if live is None else resolved.by_text[live]
    return resolved.by_text.take(texts.numbers if live is None else texts.numbers[live])


def _text_source(block: ObjectBlock, subcolumn: Subcolumn) -> str:
    """Return the name of the column whose JSON texts contain the values of a sub-column without a chunk."""
    shapes = subcolumn.base + SHAPES_SUFFIX
    # A key that was undeclared when the query was planned may have a chunk by now, and then the shapes lack its values.
    is_in_shapes = subcolumn.is_declared or not block.has(subcolumn_path(subcolumn.base, *subcolumn.path))
    return shapes if (is_in_shapes or subcolumn.is_field) and block.has(shapes) else subcolumn.base


def _text_codes(block: ObjectBlock, subcolumn: Subcolumn) -> Codes | None:
    """Return the distinct texts and each row's index among them, or None if they are stored without a dictionary."""
    source = _text_source(block, subcolumn)
    return block.cached((source, "texts"), lambda: block.codes(source, TEXT, None))


def _resolve(block: ObjectBlock, subcolumn: Subcolumn) -> _ResolvedKey:
    def make() -> tuple[_ResolvedKey, int]:
        resolved = _extract(block, subcolumn)
        return resolved, resolved.values.get_total_buffer_size() + resolved.by_text.nbytes + _ENTRY_BYTES

    # Scans from before and after a widening read the same key as different types.
    element = innermost(subcolumn.type)
    return block.cached((subcolumn.source, f"key {element.kind} {element.precision}"), make)


def list_shape_values(block: ObjectBlock, field: Subcolumn) -> pa.Array:
    """Return the distinct texts that a field has in the shapes of a block, which lack the values of its chunks."""

    def make() -> tuple[pa.Array, int]:
        values = _shred_texts(block, field, _text_codes(block, field)).drop_null().unique()
        return values, values.get_total_buffer_size() + _ENTRY_BYTES

    return block.cached((field.source, "in shapes"), make)


def _shred_texts(block: ObjectBlock, subcolumn: Subcolumn, texts: Codes | None) -> pa.Array:
    """Return a key's value in each distinct text of a block, or in each row if the texts have no dictionary."""
    if (stored := block.chunk_metadata(_text_source(block, subcolumn))) is not None:
        spend_bytes(_EXTRACTION_NS + _EXTRACTION_BYTE_NS * max(stored.size, stored.raw_size))
    if texts is None or texts.dictionary is None:
        (values,) = shred(block.values(_text_source(block, subcolumn), None), [subcolumn])
    else:
        distinct = texts.dictionary.cast(pa.string())
        if distinct.null_count:  # The dictionary may also have an empty string for NULL, which is not JSON.
            distinct = pc.if_else(pc.binary_length(distinct).cast(pa.bool_()), distinct, pa.scalar(None, pa.string()))
        (values,) = shred(distinct, [subcolumn], are_distinct=True)
    return values


def _extract(block: ObjectBlock, subcolumn: Subcolumn) -> _ResolvedKey:
    """Extract a key from each distinct text of a block, and describe its values."""
    texts = _text_codes(block, subcolumn)
    values = _shred_texts(block, subcolumn, texts)
    if subcolumn.is_field and (sources := list_field_chunks(block, subcolumn)):
        in_shapes = values if texts is None or texts.dictionary is None else values.take(texts.numbers)
        values, texts = _add_chunk_values(block, subcolumn, in_shapes, sources), None
    kind, nulls = values.type, values.null_count
    if nulls == len(values):
        chunk = ColumnChunk(Encoding.NULL, block.row_count, None, None)
        return _ResolvedKey(
            chunk, pa.nulls(1, arrow_type(subcolumn.type)), np.zeros(len(values), np.uint8), texts is None
        )
    if nulls and texts is not None:
        nulls = int(np.count_nonzero(values.is_null().to_numpy(zero_copy_only=False).take(texts.numbers)))
    encoding, by_text = Encoding.ARROW, np.arange(len(values))
    if kind == pa.string() or is_fixed_width(kind):
        # Floats are compared by their bits, which keeps -0.0 apart from 0.0.
        bits = values if kind == pa.string() else values.view(f"int{kind.bit_width}")
        encoded = bits.dictionary_encode(null_encoding="encode")
        encoding, by_text, values = Encoding.DICTIONARY, view_numbers(encoded.indices), encoded.dictionary.view(kind)
    count = len(values) - values.null_count
    chunk = ColumnChunk(encoding, nulls, *value_bounds(values), count=count, size=values.nbytes)
    by_text = by_text.astype(np.min_scalar_type(len(values) - 1))
    return _ResolvedKey(chunk, values.cast(arrow_type(subcolumn.type)), by_text, texts is None)


def list_field_chunks(block: ObjectBlock, field: Subcolumn) -> list[str]:
    """Return the sources of the chunks whose values were cut out of the shapes at or below a field's name."""
    if not block.has(field.base + SHAPES_SUFFIX):
        return []
    assert isinstance(block, StoredBlock), "only segments have shapes"
    sources = (source for source in block.schema.names if source.startswith(f"{field.base}["))
    return [source for source in sources if is_within_field(split_path(source)[1], field.path[0])]


def _add_chunk_values(block: ObjectBlock, field: Subcolumn, in_shapes: pa.Array, sources: Sequence[str]) -> pa.Array:
    """Return the text of a field for each row, given the text that the row's shape has."""
    spend_bytes(_FORMATTING_ROW_NS * block.row_count * len(sources))
    chunks = {source: block.values(source, None) for source in sources}
    typed, texts = chunks[sources[0]], in_shapes
    is_mixed = functools.reduce(pc.or_, [chunk.is_valid() for chunk in chunks.values()])
    if len(sources) == 1 and typed.type in (pa.string(), pa.int64(), pa.float64(), pa.bool_()):
        is_mixed = pc.and_(is_mixed, in_shapes.is_valid())
        if typed.type != pa.string():
            distinct = typed.dictionary_encode()
            typed = format_json(distinct.dictionary).take(distinct.indices)
        elif (np.frombuffer(typed.buffers()[2] or b"", np.uint8) == ord(SEPARATOR)).any():
            typed = pc.replace_substring(typed, SEPARATOR, INNER_SEPARATOR)
        texts = pc.coalesce(in_shapes, typed)
    # Arrays, objects and names with several values are put back into their shapes, without the other keys.
    rows = np.flatnonzero(is_mixed.to_numpy(zero_copy_only=False))
    if not len(rows):
        return texts
    spend_bytes(_REBUILDING_ROW_NS * len(rows))
    shapes = block.values(field.base + SHAPES_SUFFIX, rows)
    objects = rebuild_objects(shapes, {source: chunk.take(rows) for source, chunk in chunks.items()})
    return pc.replace_with_mask(texts, is_mixed, shred(objects, [field])[0])
