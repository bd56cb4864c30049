"""Splits JSON objects into their shapes and the values of their sub-columns, and rebuilds the exact texts.

The *shape* of an object is its text with ``null`` in place of each value that a stored sub-column reproduces::

    {"n":3,"tag":null,"in":{"x":1e-9,"s":"a"}}   →   {"n":null,"tag":null,"in":{"x":1e-9,"s":null}}

A value is cut out only if writing it from its sub-column gives the very same characters, so rebuilding is exact by
construction. Anything else stays in the shape. Shapes are JSON themselves, and mean the same in every block.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.model.catalog.subcolumns import Subcolumn, split_path
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.derivation import Derivation, DerivedChunk, SourceBlock
from cratepy.storage.segment.dictionary_arrays import is_dictionary
from cratepy.storage.segment.encoding import ColumnChunk, Encoding
from cratepy.storage.segment.json_members import (
    NULL,
    Members,
    Path,
    cut_strings,
    find_members,
    format_json,
    scatter,
    string_buffers,
    view_strings,
)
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

#: The column of an object column's shapes has that column's name with this ending.
SHAPES_SUFFIX: Final = ".shape"
_SCALARS: Final = (BOOLEAN, BYTE, SMALLINT, INTEGER, BIGINT, TIMESTAMPTZ, REAL, DOUBLE, TEXT)
#: The storage types whose values can be cut out of a text, and the SQL type that reads each as its JSON value.
_CUT_TYPES: Final[Mapping[pa.DataType, DataType]] = {
    stored_type(one): one for scalar in _SCALARS for one in (scalar, array_of(scalar))
}
#: Arrow casts the plain JSON text of these types.
_CAST_TYPES: Final = frozenset({BOOLEAN, BYTE, SMALLINT, INTEGER, BIGINT, REAL, DOUBLE})
_WRAPPER: Final = tuple(pa.scalar(text, pa.string()) for text in ('{"v":', "}", ""))

#: The cell readers of an object's stored sub-columns by key, and the same for each nested object.
_Readers = tuple[dict[str, CellReader], dict[str, "_Readers"]]


def member_path(subcolumn: Subcolumn) -> Path:
    """Return the path of the JSON value that a sub-column is read from: its own, or that of its array of objects."""
    return subcolumn.path[: subcolumn.array_at]


def split_objects(texts: pa.Array, subcolumns: Sequence[Subcolumn]) -> tuple[pa.Array, list[pa.Array]]:
    """Return the shapes of the objects and an array for each sub-column, with the values that ``shred`` gives.

    The texts may be a dictionary array, and may be shapes that still have the values of these sub-columns.
    """
    if is_dictionary(texts):
        shapes, arrays = split_objects(texts.dictionary, subcolumns)
        return repeat_entries(shapes, texts.indices), [repeat_entries(array, texts.indices) for array in arrays]
    numbers = {path: number for number, path in enumerate(dict.fromkeys(map(member_path, subcolumns)))}
    members = find_members(texts, list(numbers))
    tokens, arrays = members.values(), []
    present = np.flatnonzero(_to_mask(pc.not_equal(tokens, NULL)))
    paths = members.paths[present].astype(np.min_scalar_type(len(numbers)))
    by_path = np.split(present[paths.argsort(kind="stable")], np.bincount(paths, minlength=len(numbers)).cumsum())
    is_cut: np.ndarray = np.zeros(len(tokens), bool)
    for subcolumn in subcolumns:
        own = by_path[numbers[member_path(subcolumn)]]
        values, is_cut[own] = _parse_values(tokens.take(from_numpy(own, pa.int64())), subcolumn)
        arrays.append(scatter(values, members.rows[own], len(texts)))
    return _cut_out(texts, members, np.flatnonzero(is_cut)), arrays


def _to_mask(flags: pa.Array) -> np.ndarray:
    return flags.to_numpy(zero_copy_only=False)


def _parse_values(tokens: pa.Array, subcolumn: Subcolumn) -> tuple[pa.Array, np.ndarray]:
    """Return a sub-column's value for each JSON text of its member, and a mask of the texts that it reproduces."""
    kind = stored_type(subcolumn.type)
    if not len(tokens):
        return pa.nulls(0, kind), np.zeros(0, bool)
    if (values := _cast_plain_values(tokens, subcolumn)) is not None:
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
        characters, starts, ends = np.frombuffer(data, np.uint8), offsets[:-1], offsets[1:] - 1
        is_plain = b"\\" not in data and (characters[starts] == ord('"')).all() and (characters[ends] == ord('"')).all()
        return cut_strings(data, starts + 1, ends) if is_plain else None
    try:
        return tokens.cast(stored_type(subcolumn.type)) if subcolumn.type in _CAST_TYPES else None
    except pa.ArrowInvalid:
        return None


def _cut_into_pieces(members: Members, chosen: np.ndarray) -> tuple[pa.Array, np.ndarray, np.ndarray]:
    """Cut the texts before and after each chosen value.

    Return the pieces, the index of each text's first piece followed by their number, and the index of each value.
    """
    rows, count = members.rows[chosen], len(members.offsets) - 1
    firsts = np.append(0, 2 * np.bincount(rows, minlength=count).cumsum()) + np.arange(count + 1)
    values = 2 * np.arange(len(chosen)) + rows + 1
    edges: np.ndarray = np.empty(firsts[-1] + 1, np.int32)
    edges[firsts], edges[values], edges[values + 1] = members.offsets, members.starts[chosen], members.ends[chosen]
    return view_strings(members.data, edges), firsts, values


def _join_pieces(pieces: Sequence[pa.Array], order: np.ndarray, firsts: np.ndarray, like: pa.Array) -> pa.Array:
    """Return texts of the pieces in the given order, each from one of ``firsts`` on, with the NULLs of ``like``."""
    _, offsets, data = pa.concat_arrays(pieces).take(from_numpy(order, pa.int32())).buffers()
    validity = like.is_valid().buffers()[1] if like.null_count else None
    edges = np.frombuffer(offsets, np.int32, len(order) + 1)[firsts]
    return pa.Array.from_buffers(pa.string(), len(like), [validity, pa.py_buffer(edges), data])


def _cut_out(texts: pa.Array, members: Members, chosen: np.ndarray) -> pa.Array:
    """Return the texts with ``null`` in place of the chosen values."""
    pieces, firsts, values = _cut_into_pieces(members, chosen)
    order: np.ndarray = np.arange(len(pieces), dtype=np.int32)
    order[values] = len(pieces)
    return _join_pieces([pieces, pa.repeat(NULL, 1)], order, firsts, texts)


def rebuild_objects(shapes: pa.Array, subcolumns: Mapping[str, pa.Array]) -> pa.Array:
    """Return the texts of objects from their shapes (plain or a dictionary array) and their sub-columns by source."""
    if shapes.null_count == len(shapes):
        return pa.nulls(len(shapes), pa.string())
    columns = {split_path(source)[1]: array for source, array in subcolumns.items() if array.type in _CUT_TYPES}
    encoded, count = shapes if is_dictionary(shapes) else shapes.dictionary_encode(), len(shapes)
    members = find_members(encoded.dictionary, list(columns))
    chosen = np.flatnonzero(_to_mask(pc.equal(members.values(), NULL)))
    pieces, firsts, values = _cut_into_pieces(members, chosen)
    # A piece of a shape is the same for all rows. A value is at its row's position among the texts of its sub-column.
    bases, is_value = np.arange(len(pieces), dtype=np.int32), np.zeros(len(pieces), bool)
    used, numbers = np.unique(members.paths[chosen], return_inverse=True)
    bases[values], is_value[values] = len(pieces) + count * numbers, True
    codes = view_numbers(encoded.indices.fill_null(0) if encoded.null_count else encoded.indices)
    rows = np.arange(count, dtype=np.int32)
    if len(encoded.dictionary) == 1 and not shapes.null_count:
        order, row_firsts = (bases + np.outer(rows, is_value)).ravel(), np.arange(count + 1) * len(pieces)
    else:
        lengths = np.diff(firsts)[codes] * _to_mask(shapes.is_valid())
        row_firsts = np.append(0, lengths.cumsum())
        own = np.repeat(firsts[codes] - row_firsts[:-1], lengths) + np.arange(row_firsts[-1])
        order = bases[own] + np.repeat(rows, lengths) * is_value[own]
    arrays = list(columns.values())
    return _join_pieces([pieces, *(format_json(arrays[number]) for number in used)], order, row_firsts, shapes)


# --- chunks ----------------------------------------------------------------------------------------------------------


def derive_objects(batch: pa.RecordBatch) -> dict[str, DerivedChunk]:
    """Return the chunk of each object column that the batch has as shapes and sub-columns, by column name."""
    return {
        name.removesuffix(SHAPES_SUFFIX): (ColumnChunk(Encoding.OBJECT, batch.column(name).null_count, None, None), b"")
        for name in batch.schema.names
        if name.endswith(SHAPES_SUFFIX)
    }


def stored_subcolumns(block: SourceBlock, source: str) -> list[str]:
    """Return the sources of the sub-columns of an object column for which the block has a chunk."""
    return [name for name in block.schema.names if name.startswith(f"{source}[")]


def read_texts(block: SourceBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return a stored column of strings at ``positions`` (all if None), as a dictionary array if it has one."""
    if positions is not None:
        return block.values(source, positions)
    return block.batch_with_dictionaries([source]).column(0)


def _rebuild_rows(block: SourceBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    subcolumns = {name: block.values(name, positions) for name in stored_subcolumns(block, source)}
    return rebuild_objects(read_texts(block, source + SHAPES_SUFFIX, positions), subcolumns)


def _make_reader(block: SourceBlock, source: str, _data_type: DataType) -> CellReader:
    """Return a cell reader that decodes an object's shape and fills in its values, without making its text."""
    read_shape, decode = block.lasting_reader(source + SHAPES_SUFFIX, TEXT), msgspec.json.decode
    root: _Readers = ({}, {})
    for name in stored_subcolumns(block, source):
        if (kind := _CUT_TYPES.get(block.schema.field(name).type)) is not None:
            *parents, key = split_path(name)[1]
            readers = functools.reduce(lambda above, parent: above[1].setdefault(parent, ({}, {})), parents, root)
            readers[0][key] = block.lasting_reader(name, kind)

    def read(row: int) -> Any:
        shape = read_shape(row)
        return None if shape is None else _fill_in(decode(shape), root, row)

    return read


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
    values=_rebuild_rows,
    reader=_make_reader,
    inputs=lambda block, source: [source + SHAPES_SUFFIX, *stored_subcolumns(block, source)],
)
