"""Reads the columns of a merge's source blocks, decoding them as little as possible.

Dictionaries stay dictionary arrays, and objects that are stored as shapes and sub-columns stay in that form, so that a
merge neither hashes every row's value nor rebuilds and parses JSON.

A *shape* is an object's JSON with ``null`` in place of the values that are stored in sub-columns: ``{"host":"a"}`` is
the shape ``{"host":null}`` and the value ``a``. ``carried_schema`` chooses the columns, and ``read_columns`` reads
them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import pyarrow as pa

from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.rows.missing_values import fill_missing, stored_field
from cratepy.storage.segment.block_pieces import BlockPiece
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, read_texts, split_objects, stored_subcolumns
from cratepy.storage.segment.object_storage import choose_subcolumns
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.arrow import stored_type


def carried_schema(blocks: Sequence[StoredBlock], schema: pa.Schema, layout: Layout) -> pa.Schema:
    """Return the columns that a merge reads from the blocks in order to write a segment with ``schema``.

    An object column that most rows have as shapes is replaced by its shapes and its frequent sub-columns.
    """
    fields, shared = {field.name: field for field in schema}, set(schema.names)
    for base, subcolumns in layout.object_subcolumns.items():
        split = [block for block in blocks if block.has(base + SHAPES_SUFFIX)]
        rows = sum(block.row_count for block in split)
        if base not in fields or 2 * rows <= sum(block.row_count for block in blocks):
            continue
        value_counts = Counter[str]()
        for block in split:
            value_counts.update(
                {
                    subcolumn: block.row_count - _null_count(block, subcolumn)
                    for subcolumn in stored_subcolumns(block, base)
                }
            )
        chosen = choose_subcolumns(subcolumns, {source: count / rows for source, count in value_counts.items()}, shared)
        del fields[base]
        fields[base + SHAPES_SUFFIX] = pa.field(base + SHAPES_SUFFIX, pa.string())
        fields.update(
            {subcolumn.source: pa.field(subcolumn.source, stored_type(subcolumn.type)) for subcolumn in chosen}
        )
    return pa.schema(list(fields.values()))


def _null_count(block: StoredBlock, source: str) -> int:
    chunk = block.chunk_metadata(source)
    return block.row_count if chunk is None else chunk.null_count


def read_columns(block: StoredBlock | BlockPiece, schema: pa.Schema, layout: Layout) -> pa.RecordBatch:
    """Return all rows of a block with the columns and types of ``schema``, some of them as dictionary arrays.

    The schema may be that of a segment, a part of it, or a result of :func:`carried_schema`. A column that the block
    lacks gets its missing value, and a sub-column is extracted from its object.
    """
    leaves: dict[str, list[Subcolumn]] = {}
    for leaf in filter(None, map(layout.subcolumns.get, schema.names)):
        leaves.setdefault(leaf.base, []).append(leaf)
    columns: dict[str, pa.Array] = {}
    for name in schema.names:
        if name.endswith(SHAPES_SUFFIX):
            base = name.removesuffix(SHAPES_SUFFIX)
            columns |= _read_split(block, base, leaves.pop(base, []), layout)
    for base, subcolumns in leaves.items():
        if lacking := [
            subcolumn
            for subcolumn in subcolumns
            if not _has_column(block, subcolumn.source, stored_type(subcolumn.type))
        ]:
            arrays = shred(_read_objects(block, base, layout), lacking)
            columns.update(zip((subcolumn.source for subcolumn in lacking), arrays, strict=True))
    rest = [field for field in schema if field.name not in columns]
    if same := [field.name for field in rest if _has_column(block, field.name, field.type)]:
        columns.update(zip(same, block.batch_with_dictionaries(same).columns, strict=True))
    for field in rest:
        if field.name not in columns:
            old = block.column(field.name)
            columns[field.name] = (
                fill_missing(field, block.row_count) if old is None else cast_stored_column(old, field.type)
            )
    return pa.RecordBatch.from_arrays([columns[name] for name in schema.names], names=schema.names)


def _has_column(block: StoredBlock | BlockPiece, source: str, kind: pa.DataType) -> bool:
    return block.has(source) and block.schema.field(source).type == kind


def _read_objects(block: StoredBlock | BlockPiece, base: str, layout: Layout) -> pa.Array:
    """Return the texts of an object column, which may be a dictionary array, or its missing value for each row."""
    if block.has(base):
        return read_texts(block, base, None)
    column = next(candidate for candidate in layout.definition.columns if f"c{candidate.oid}" == base)
    return fill_missing(stored_field(column), block.row_count)


def _read_split(
    block: StoredBlock | BlockPiece, base: str, wanted: Sequence[Subcolumn], layout: Layout
) -> dict[str, pa.Array]:
    """Return the shapes of an object column and exactly the ``wanted`` sub-columns, by name."""
    name, types = base + SHAPES_SUFFIX, {subcolumn.source: stored_type(subcolumn.type) for subcolumn in wanted}
    stored = stored_subcolumns(block, base)
    if block.has(name) and all(types.get(source) == block.schema.field(source).type for source in stored):
        columns = dict(zip([name, *stored], block.batch_with_dictionaries([name, *stored]).columns, strict=True))
    else:
        # Start from whole objects: the block has no shapes, or a sub-column that is unwanted or has another type.
        columns = {name: _read_objects(block, base, layout)}
    if lacking := [subcolumn for subcolumn in wanted if subcolumn.source not in columns]:
        columns[name], arrays = split_objects(columns[name], lacking)
        columns.update(zip((subcolumn.source for subcolumn in lacking), arrays, strict=True))
    return columns
