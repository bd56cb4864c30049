"""Derives ``_id`` from the key columns of a block, so that the block need not store it.

With the primary key ``n``, the row with n = 7 has the id ``"7"``. The chunk of ``_id`` then records only the *recipe*:
the key columns and their types. ``derive_ids`` uses it only if it gives exactly the ids of the block.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.schema import DIGESTS_SEGMENT_FORMAT, OLDEST_SEGMENT_FORMAT
from cratepy.model.cluster.routing import composite_id, key_text
from cratepy.storage.chunks.derivation import Derivation, DerivedChunk, SourceBlock
from cratepy.storage.chunks.dictionary_arrays import expand, is_dictionary
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.io.integer_strings import parse_canonical_integers
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.blocks import ID, SEQ_NO, Layout
from cratepy.storage.segment.generated_ids import encode_counters
from cratepy.storage.segment.key_recipes import (
    KeyPart,
    KeyRecipe,
    format_recipe,
    has_key_columns,
    make_ids,
    parse_recipe,
)
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import (
    BIGINT,
    BYTE,
    INTEGER,
    SMALLINT,
    TEXT,
    TIMESTAMPTZ,
    TIMESTAMPTZ_MICROS,
    DataType,
    TypeKind,
)
from cratepy.types.fixed_width import view_numbers

#: The SQL type for reading the column that a SAME chunk refers to, by storage type.
_SAME_TYPES: Final[dict[pa.DataType, DataType]] = {
    pa.int8(): BYTE,
    pa.int16(): SMALLINT,
    pa.int32(): INTEGER,
    pa.int64(): BIGINT,
    **{data_type.unit.arrow: data_type for data_type in (TIMESTAMPTZ, TIMESTAMPTZ_MICROS)},
    pa.string(): TEXT,
}


# --- writing ---------------------------------------------------------------------------------------------------------


def derive_ids(batch: pa.RecordBatch, schema: pa.Schema, layout: Layout) -> dict[str, DerivedChunk]:
    """Return the chunk of ``_id`` if the batch lacks its ids or other columns determine them, otherwise nothing."""
    is_oldest, recipe = layout.segment_format == OLDEST_SEGMENT_FORMAT, layout.key_recipe
    if not recipe:
        if is_oldest:
            return {}
        ids, seq_nos = expand(batch.column(ID)), expand(batch.column(SEQ_NO))
        counters = encode_counters(ids, seq_nos, allows_digests=layout.segment_format >= DIGESTS_SEGMENT_FORMAT)
        return {} if counters is None else {ID: counters}
    if not can_derive_ids(schema, layout):
        return {}
    columns = [batch.column(part.source) for part in recipe]
    if ID in batch.schema.names and not _gives_ids(recipe, columns, expand(batch.column(ID))):
        return {}
    if is_oldest:
        return {ID: (ColumnChunk(Encoding.SAME, 0, None, None, source=recipe[0].source), b"")}
    # A step of 1 tells lookups that the block is sorted by its key, so that they can use binary search.
    step = int(_is_ascending(recipe, columns))
    return {ID: (ColumnChunk(Encoding.PRIMARY_KEY, 0, None, None, step=step, source=format_recipe(recipe)), b"")}


def can_derive_ids(schema: pa.Schema, layout: Layout) -> bool:
    """Return True if a new segment with this schema can record the table's recipe instead of ids."""
    recipe = layout.key_recipe
    if not recipe or not has_key_columns(schema, recipe):
        return False
    if layout.segment_format != OLDEST_SEGMENT_FORMAT:
        return all(part.is_specified for part in recipe)
    (part, *others) = recipe
    is_plain = part.is_ordered and schema.field(part.source).type in _SAME_TYPES
    return is_plain and not others and part.source not in layout.subcolumns


def _gives_ids(recipe: KeyRecipe, columns: Sequence[pa.Array], ids: pa.Array) -> bool:
    """Return True if the recipe makes exactly these ids from the key columns."""
    if any(column.null_count for column in columns):
        return False
    if len(recipe) == 1 and recipe[0].is_number and recipe[0].kind != TypeKind.DATE:
        # Parsing is several times faster than formatting.
        numbers = parse_canonical_integers(ids)
        return numbers is not None and bool((numbers == view_numbers(expand(columns[0]))).all())
    return bool(make_ids(recipe, columns).equals(ids))


def _is_ascending(recipe: KeyRecipe, columns: Sequence[pa.Array]) -> bool:
    """Return True if the rows are sorted by the key columns, in the order of the recipe."""
    if not all(part.is_ordered for part in recipe):
        return False
    is_tied: np.ndarray = np.ones(len(columns[0]) - 1, dtype=bool)
    for column in columns:
        rises, falls = _compare_neighbours(column)
        if (is_tied & falls).any():
            return False
        is_tied &= ~rises
    return True


def _compare_neighbours(column: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return two masks: where the next value is greater, and where it is less."""
    if column.type == pa.string():
        before, after = column.slice(0, len(column) - 1), column.slice(1)
        rises, falls = pc.less(before, after), pc.greater(before, after)
        return rises.to_numpy(zero_copy_only=False), falls.to_numpy(zero_copy_only=False)
    if is_dictionary(column):
        numbers = view_numbers(pc.rank(column.dictionary, tiebreaker="dense")).take(view_numbers(column.indices))
    else:
        numbers = view_numbers(column)
    return numbers[:-1] < numbers[1:], numbers[:-1] > numbers[1:]


# --- reading ---------------------------------------------------------------------------------------------------------


def read_recipe(chunk: ColumnChunk, schema: pa.Schema) -> KeyRecipe:
    """Return the recipe of an ``_id`` chunk, which is empty if the ids are not derived from key columns."""
    if chunk.encoding is Encoding.SAME:
        return (KeyPart.of(chunk.source, _SAME_TYPES[schema.field(chunk.source).type]),)
    return parse_recipe(chunk.source) if chunk.encoding is Encoding.PRIMARY_KEY else ()


def _recipe_of(block: SourceBlock, source: str) -> KeyRecipe:
    chunk = block.chunk_metadata(source)
    assert chunk is not None
    return read_recipe(chunk, block.schema)


def _key_sources(block: SourceBlock, source: str) -> Sequence[str]:
    return [part.source for part in _recipe_of(block, source)]


def _only_text_key(block: SourceBlock, source: str) -> str | None:
    (part, *others) = _recipe_of(block, source)
    return part.source if part.kind == TypeKind.TEXT and not others else None


def _read_ids(block: SourceBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    recipe = _recipe_of(block, source)
    return make_ids(recipe, [block.values(part.source, positions) for part in recipe])


def _id_reader(block: SourceBlock, source: str, _data_type: DataType) -> CellReader:
    readers = [_text_reader(block, part) for part in _recipe_of(block, source)]
    if len(readers) == 1:
        return readers[0]
    return lambda row: composite_id([read(row) for read in readers], None)


def _text_reader(block: SourceBlock, part: KeyPart) -> CellReader:
    """Return a cell reader for the values of a key column as they appear in ids."""
    data_type = part.type
    read = block.lasting_reader(part.source, data_type)
    if part.kind == TypeKind.TEXT:
        return read
    return (lambda row: str(read(row))) if part.is_number else lambda row: key_text(read(row), data_type)


IDS_FROM_KEY: Final = Derivation(values=_read_ids, reader=_id_reader, inputs=_key_sources, equal_column=_only_text_key)
