"""Splits JSON objects into their shapes and the values of their sub-columns, and rebuilds the exact texts.

The *shape* of an object is its text with ``null`` in place of each value that a stored sub-column reproduces::

    {"n":3,"tag":null,"in":{"x":1e-9,"s":"a"}}   →   {"n":null,"tag":null,"in":{"x":1e-9,"s":null}}

A value is cut out only if writing it from its sub-column gives the very same characters, so rebuilding is exact by
construction. Anything else stays in the shape. Shapes are JSON themselves, and mean the same in every block.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.subcolumns import Subcolumn, split_path
from cratepy.storage.chunks.derivation import Derivation, DerivedChunk, SourceBlock, SourceColumns
from cratepy.storage.chunks.dictionary_arrays import expanded_bytes, is_dictionary
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.json_members import NULL, Members, Path, find_members, format_json, scatter, string_buffers
from cratepy.storage.segment.shredding import repeat_entries, shred
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    DOUBLE,
    INTEGER,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMPTZ,
    DataType,
    array_of,
)
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.types.string_arrays import cut_strings

#: The column of an object column's shapes has that column's name with this ending.
SHAPES_SUFFIX: Final = ".shape"
_SCALARS: Final = (BYTE, SMALLINT, INTEGER, BIGINT, TIMESTAMPTZ, REAL, DOUBLE, TEXT)
#: The storage types whose values can be cut out of a text, and the SQL type that reads each as its JSON value. Arrays
#: of booleans are left out, because their text is so much larger that it could exceed what a block can hold.
_CUT_TYPES: Final[Mapping[pa.DataType, DataType]] = {
    stored_type(data_type): data_type for data_type in (BOOLEAN, *_SCALARS, *map(array_of, _SCALARS))
}
#: Arrow casts the plain JSON text of these types.
_CAST_TYPES: Final = frozenset({BOOLEAN, BYTE, SMALLINT, INTEGER, BIGINT, REAL, DOUBLE})
#: The memory of a cell reader, in addition to the unpacked chunk that it holds.
_READER_BYTES: Final = 2_048
_ZERO: Final = pa.scalar(0, pa.int32())
_WRAPPER: Final = tuple(pa.scalar(text, pa.string()) for text in ('{"v":', "}", ""))

#: The cell readers of an object's stored sub-columns by key, and the same for each nested object.
_Readers = tuple[dict[str, CellReader], dict[str, "_Readers"]]


def member_path(subcolumn: Subcolumn) -> Path:
    """Return the path of the JSON value that a sub-column is read from: its own, or that of its array of objects."""
    return subcolumn.path[: subcolumn.array_at]


def split_objects(texts: pa.Array, subcolumns: Sequence[Subcolumn]) -> tuple[pa.Array, list[pa.Array]]:
    """Return the shapes of the objects and an array for each sub-column, with the values that ``shred`` gives.

    The texts may be shapes that still have the values of these sub-columns. The texts and the results may be dictionary
    arrays.
    """
    if is_dictionary(texts):
        shapes, arrays = split_objects(texts.dictionary, subcolumns)
        shapes = shapes.take(texts.indices) if is_dictionary(shapes) else repeat_entries(shapes, texts.indices)
        return shapes, [repeat_entries(array, texts.indices) for array in arrays]
    numbers = {path: number for number, path in enumerate(dict.fromkeys(map(member_path, subcolumns)))}
    members = find_members(texts)
    # Most rows differ only in their values, so the keys are read from the distinct texts without any values.
    outlines = _cut_out(texts, members, members.value_pieces).dictionary_encode()
    distinct = find_members(outlines.dictionary, list(numbers))
    codes = view_numbers(outlines.indices.fill_null(_ZERO) if outlines.null_count else outlines.indices)
    shifts = distinct.first_values[codes] - members.first_values[:-1]
    paths = (distinct.paths + 1).astype(np.min_scalar_type(len(numbers)))
    paths = paths[np.repeat(shifts, np.diff(members.first_values)) + np.arange(len(members.rows))]
    _, *by_path = np.split(paths.argsort(kind="stable"), np.bincount(paths, minlength=len(numbers) + 1).cumsum())
    is_cut: np.ndarray = np.zeros(len(paths), bool)
    arrays = []
    for subcolumn in subcolumns:
        member_indexes = by_path[numbers[member_path(subcolumn)]]
        tokens = members.values(member_indexes)
        if (is_null := _to_mask(pc.equal(tokens, NULL))).any():
            is_cut[member_indexes[is_null]], member_indexes = True, member_indexes[~is_null]
            tokens = members.values(member_indexes)
        values, is_cut[member_indexes] = _parse_values(tokens, subcolumn)
        arrays.append(scatter(values, members.rows[member_indexes], len(texts)))
    return outlines if is_cut.all() else _cut_out(texts, members, members.value_pieces[is_cut]), arrays


def _to_mask(flags: pa.Array) -> np.ndarray:
    return flags.to_numpy(zero_copy_only=False)


def _parse_values(tokens: pa.Array, subcolumn: Subcolumn) -> tuple[pa.Array, np.ndarray]:
    """Return a sub-column's value for each JSON text of its member, and a mask of the texts that it reproduces."""
    kind = stored_type(subcolumn.type)
    if not len(tokens):
        return pa.nulls(0, kind), np.zeros(0, bool)
    if (values := _cast_plain_values(tokens, subcolumn)) is not None:
        if subcolumn.type == TEXT:
            return values, np.ones(len(tokens), bool)  # Each text is the value between quotes.
        if (is_same := _to_mask(pc.equal(format_json(values), tokens))).all():
            return values, is_same
    is_inside = subcolumn.array_at is not None
    path = ("v", *subcolumn.path[len(member_path(subcolumn)) :])
    wrapped = msgspec.structs.replace(subcolumn, path=path, array_at=1 if is_inside else None)
    (values,) = shred(pc.binary_join_element_wise(_WRAPPER[0], tokens, *_WRAPPER[1:]), [wrapped])
    if is_inside or kind not in _CUT_TYPES:
        return values, np.zeros(len(tokens), bool)
    return values, _to_mask(pc.equal(format_json(values), tokens))


def _cast_plain_values(tokens: pa.Array, subcolumn: Subcolumn) -> pa.Array | None:
    """Return the values of JSON texts on the assumption that each is a plain scalar of the type, or return None."""
    if subcolumn.type == TEXT:
        data, offsets = string_buffers(tokens)
        characters, starts = np.frombuffer(data, np.uint8), offsets[:-1]
        ends: np.ndarray = offsets[1:] - 1
        is_plain = b"\\" not in data and (characters[starts] == ord('"')).all() and (characters[ends] == ord('"')).all()
        return cut_strings(data, starts + 1, ends) if is_plain else None
    try:
        return tokens.cast(stored_type(subcolumn.type)) if subcolumn.type in _CAST_TYPES else None
    except pa.ArrowInvalid:
        return None


def _join_pieces(pieces: Sequence[pa.Array], order: np.ndarray, firsts: np.ndarray, like: pa.Array) -> pa.Array:
    """Return texts of the pieces in the given order, each from one of ``firsts`` on, with the NULLs of ``like``."""
    _, offsets, data = (
        pa.concat_arrays(pieces).take(from_numpy(order.astype(np.int32, copy=False), pa.int32())).buffers()
    )
    validity = like.is_valid().buffers()[1] if like.null_count else None
    edges = np.frombuffer(offsets, np.int32, len(order) + 1)[firsts]
    return pa.Array.from_buffers(pa.string(), len(like), [validity, pa.py_buffer(edges), data])


def _cut_out(texts: pa.Array, members: Members, chosen: np.ndarray) -> pa.Array:
    """Return the texts with ``null`` in place of the chosen pieces."""
    order: np.ndarray = np.arange(len(members.pieces), dtype=np.int32)
    order[chosen] = len(order)
    return _join_pieces([members.pieces, pa.repeat(NULL, 1)], order, members.first_pieces, texts)


def rebuild_objects(shapes: pa.Array, subcolumns: Mapping[str, pa.Array]) -> pa.Array:
    """Return the texts of objects from their shapes (plain or a dictionary array) and their sub-columns by source."""
    if shapes.null_count == len(shapes):
        return pa.nulls(len(shapes), pa.string())
    columns = {split_path(source)[1]: array for source, array in subcolumns.items() if array.type in _CUT_TYPES}
    encoded, count = shapes if is_dictionary(shapes) else shapes.dictionary_encode(), len(shapes)
    members = find_members(encoded.dictionary, list(columns))
    chosen = np.flatnonzero(members.paths >= 0)
    chosen = chosen[_to_mask(pc.equal(members.values(chosen), NULL))]
    pieces, firsts, values = members.pieces, members.first_pieces, members.value_pieces[chosen]
    # A piece of a shape is the same for all rows. A value is at its row's position among the texts of its sub-column.
    bases: np.ndarray = np.arange(len(pieces), dtype=np.int32)
    is_value: np.ndarray = np.zeros(len(pieces), bool)
    used, numbers = np.unique(members.paths[chosen], return_inverse=True)
    bases[values], is_value[values] = len(pieces) + count * numbers, True
    codes = view_numbers(encoded.indices.fill_null(_ZERO) if encoded.null_count else encoded.indices)
    rows: np.ndarray = np.arange(count, dtype=np.int32)
    row_firsts: np.ndarray
    if len(encoded.dictionary) == 1 and not shapes.null_count:
        order, row_firsts = (bases + np.outer(rows, is_value)).ravel(), np.arange(count + 1) * len(pieces)
    else:
        lengths = np.diff(firsts)[codes] * _to_mask(shapes.is_valid())
        row_firsts = np.append(0, lengths.cumsum())
        part_indexes = np.repeat(firsts[codes] - row_firsts[:-1], lengths) + np.arange(row_firsts[-1])
        order = bases[part_indexes] + np.repeat(rows, lengths) * is_value[part_indexes]
    arrays = list(columns.values())
    return _join_pieces([pieces, *(format_json(arrays[number]) for number in used)], order, row_firsts, shapes)


# --- chunks ----------------------------------------------------------------------------------------------------------


def derive_objects(batch: pa.RecordBatch) -> dict[str, DerivedChunk]:
    """Return the chunk of each object column that the batch has as shapes and sub-columns, by column name."""
    chunks, names = {}, batch.schema.names
    for base in (name.removesuffix(SHAPES_SUFFIX) for name in names if name.endswith(SHAPES_SUFFIX)):
        shapes = batch.column(base + SHAPES_SUFFIX)
        size = expanded_bytes(shapes) + sum(
            expanded_bytes(batch.column(name)) for name in names if name.startswith(f"{base}[")
        )
        chunks[base] = ColumnChunk(Encoding.OBJECT, shapes.null_count, None, None, count=size), b""
    return chunks


def stored_subcolumns(block: SourceColumns, source: str) -> list[str]:
    """Return the sources of the sub-columns of an object column for which the block has a chunk."""
    return [name for name in block.schema.names if name.startswith(f"{source}[")]


def read_texts(block: SourceColumns, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return a stored column of strings at ``positions`` (all if None), as a dictionary array if it has one."""
    if positions is not None:
        return block.values(source, positions)
    return block.batch_with_dictionaries([source]).column(0)


def rebuild_rows(block: SourceColumns, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return the texts of a split object column at ``positions`` (all if None)."""
    subcolumns = {name: block.values(name, positions) for name in stored_subcolumns(block, source)}
    return rebuild_objects(read_texts(block, source + SHAPES_SUFFIX, positions), subcolumns)


def _make_reader(block: SourceBlock, source: str, _data_type: DataType) -> CellReader:
    """Return a cell reader that decodes an object's shape and fills in its values, without making its text."""
    read_shape, decode = block.lasting_reader(source + SHAPES_SUFFIX, TEXT), msgspec.json.decode
    names = stored_subcolumns(block, source)
    # A block keeps few readers, and finding each of the others in the cache takes ten times as long as using it.
    kept = _arrange_readers(block, names, block.lasting_reader) if len(names) <= limits.BLOCK_READERS_MAX else None

    def make_all() -> tuple[_Readers, int]:
        size = sum(map(block.cached_bytes, names)) + _READER_BYTES * len(names)
        return _arrange_readers(block, names, block.reader), size

    def read(row: int) -> Any:
        if (shape := read_shape(row)) is None:
            return None
        return _fill_in(decode(shape), kept or block.cached((source, "readers"), make_all), row)

    return read


def _arrange_readers(block: SourceBlock, names: Sequence[str], make: Callable[[str, DataType], CellReader]) -> _Readers:
    """Make the cell readers of those sub-columns whose values are cut out, and arrange them by their paths."""
    root: _Readers = ({}, {})
    for name in names:
        if (kind := _CUT_TYPES.get(block.schema.field(name).type)) is not None:
            *parents, key = split_path(name)[1]
            readers = functools.reduce(lambda above, parent: above[1].setdefault(parent, ({}, {})), parents, root)
            readers[0][key] = make(name, kind)
    return root


def _fill_in(shape: dict[str, Any], readers: _Readers, row: int) -> dict[str, Any]:
    """Replace the nulls of a decoded shape by the values of their sub-columns, and return it."""
    values, objects = readers
    for key, value in shape.items():
        if value is None:
            if key in values:
                shape[key] = values[key](row)
        elif key in objects and type(value) is dict:
            _fill_in(value, objects[key], row)
    return shape


SPLIT_OBJECTS: Final = Derivation(
    values=rebuild_rows,
    reader=_make_reader,
    inputs=lambda block, source: [source + SHAPES_SUFFIX, *stored_subcolumns(block, source)],
)
