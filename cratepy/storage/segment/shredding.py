"""Extracts ("shreds") the sub-columns of object columns from their JSON text into separate segment columns.

Start at ``shred``. For the sub-column ``o['a']``, it turns the texts ``{"a":1}`` and ``{"b":2}`` into [1, NULL].

Each extracted array equals what the subscript operator returns row by row. Arrow's JSON reader parses a whole block at
once (0.3 µs per row and sub-column, without the GIL). If a value does not have its declared type, the block is decoded
in Python instead, as are wide, sparse objects.

A block need not store a sub-column, because scans extract it on demand (:mod:`cratepy.storage.segment.object_keys`).
See docs/architecture/storage.md#objects. IGNORED objects and arrays of arrays of objects have no sub-columns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.field_texts import extract_field_texts, read_field_text
from cratepy.functions.exact_values import EXACT_INTEGER_MAX
from cratepy.functions.stored_keys import find_stored_value, read_stored_value
from cratepy.model.catalog.subcolumns import Subcolumn, is_subcolumn_source
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, is_dictionary
from cratepy.storage.segment.json_members import find_flat_strings, scatter
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type, to_arrow
from cratepy.types.data_types import TEXT, DataType, TypeKind, innermost
from cratepy.types.fixed_width import from_numpy
from cratepy.types.temporal import MICROS

if TYPE_CHECKING:
    from cratepy.storage.rows.cells import CellReader

#: The type kinds that Arrow's JSON reader parses exactly like the subscript operator, and the Arrow type to parse each
#: as.
_PARSED: Final[dict[TypeKind, pa.DataType]] = {
    TypeKind.BOOLEAN: pa.bool_(),
    TypeKind.BYTE: pa.int64(),
    TypeKind.SMALLINT: pa.int64(),
    TypeKind.INTEGER: pa.int64(),
    TypeKind.BIGINT: pa.int64(),
    TypeKind.REAL: pa.float64(),
    TypeKind.DOUBLE: pa.float64(),
    TypeKind.TEXT: pa.string(),
    TypeKind.IP: pa.string(),
    TypeKind.UUID: pa.string(),
    TypeKind.TIMESTAMPTZ: pa.int64(),
    TypeKind.TIMESTAMP: pa.int64(),
}
_ARROW_ERRORS: Final = (pa.ArrowInvalid, pa.ArrowTypeError, pa.ArrowNotImplementedError, pa.ArrowKeyError, ValueError)
#: Above this many sub-columns Arrow's reader may be slower, as it takes 0.1 µs per row and sub-column even for absent
#: ones.
_WIDE: Final = 64
#: Objects with a smaller fraction of their sub-columns present are decoded in Python, whose cost is per present value.
_SPARSE: Final = 0.2
#: The number of rows of a block that are sampled to measure that fraction.
_SAMPLE_ROWS: Final = 16
#: In a block of this many rows, with at most this share of distinct texts, each text is parsed once. Tags and labels
#: repeat, and finding the repetitions takes a thirtieth of the time of parsing.
_DISTINCT_ROWS_MIN: Final = 64
_DISTINCT_SHARE_MAX: Final = 0.75
#: Matches a JSON integer that a double may not represent exactly.
_LONG_INTEGER: Final = r"[:,\[]\s*-?\d{16,}\s*[,\]}]"
#: The key under which each object is wrapped for Arrow's reader.
_ROOT: Final = "v"


# --- segments --------------------------------------------------------------------------------------------------------


def with_subcolumn_fields(schema: pa.Schema, subcolumns: Mapping[str, Subcolumn]) -> pa.Schema:
    """Return a segment schema with a field for each sub-column of its object columns, placed before the
    system columns.
    """
    names = set(schema.names)
    fields = [
        pa.field(subcolumn.source, stored_type(subcolumn.type))
        for subcolumn in subcolumns.values()
        if subcolumn.base in names
    ]
    if not fields:
        return schema
    user_fields = [field for field in schema if not field.name.startswith("_") and not is_subcolumn_source(field.name)]
    return pa.schema([*user_fields, *fields, *(field for field in schema if field.name.startswith("_"))])


def shred_batches(
    batches: Iterable[pa.RecordBatch], schema: pa.Schema, subcolumns: Mapping[str, Subcolumn]
) -> Iterator[pa.RecordBatch]:
    """Yield the batches with any missing sub-columns of ``schema`` added, for writing them to a segment.

    Repeated objects and their strings are dictionary arrays, so that the writer need not hash them again.
    """
    wanted = [subcolumns[name] for name in schema.names if is_subcolumn_source(name)]
    for batch in batches:
        yield with_subcolumns(batch, wanted, as_dictionaries=True) if wanted else batch


def with_subcolumns(
    batch: pa.RecordBatch, wanted: Sequence[Subcolumn], *, as_dictionaries: bool = False
) -> pa.RecordBatch:
    """Return the batch with the ``wanted`` sub-columns added, keeping the system columns last."""
    missing: dict[str, list[Subcolumn]] = {}
    present = {field.name: field.type for field in batch.schema}
    for subcolumn in wanted:
        if subcolumn.base in present and present.get(subcolumn.source) != stored_type(subcolumn.type):
            missing.setdefault(subcolumn.base, []).append(subcolumn)
    if not missing:
        return batch
    columns = dict(zip(batch.schema.names, batch.columns, strict=True))
    system = {name: columns.pop(name) for name in list(columns) if name.startswith("_")}
    for base, subcolumns in missing.items():
        repeated = _encode_if_repeated(columns[base]) if as_dictionaries else None
        if repeated is None:
            arrays = (_shred_each if as_dictionaries else shred)(columns[base], subcolumns)
        else:
            columns[base] = repeated
            arrays = [repeat_entries(array, repeated.indices) for array in _shred_each(repeated.dictionary, subcolumns)]
        columns.update(zip((subcolumn.source for subcolumn in subcolumns), arrays, strict=True))
    columns.update(system)
    return pa.RecordBatch.from_arrays(list(columns.values()), names=list(columns))


def subcolumn_reader(subcolumn: Subcolumn, whole: CellReader) -> CellReader:
    """Return a cell reader that extracts a sub-column from the object that ``whole`` reads."""

    def read(row: int) -> Any:
        return _extract_value(whole(row), subcolumn)

    return read


# --- shredding -------------------------------------------------------------------------------------------------------


def shred(objects: pa.Array, subcolumns: Sequence[Subcolumn], *, are_distinct: bool = False) -> list[pa.Array]:
    """Extract one array per sub-column from a stored object column (JSON strings, or lists of them for an array of
    objects). The strings may be a dictionary array. With ``are_distinct``, no time is spent on finding repetitions.
    """
    if not subcolumns:
        return []
    repeated = None if are_distinct else _encode_if_repeated(objects)
    if repeated is None:
        return _shred_each(objects, subcolumns)
    return [array.take(repeated.indices) for array in _shred_each(repeated.dictionary, subcolumns)]


def _encode_if_repeated(objects: pa.Array) -> pa.DictionaryArray | None:
    """Return JSON strings as a dictionary array if so many of them repeat that this saves time, and otherwise None."""
    if is_dictionary(objects):
        return drop_unused_values(objects)  # A stored dictionary may have an empty string for NULL.
    count = len(objects) - objects.null_count
    if count < _DISTINCT_ROWS_MIN or not pa.types.is_string(objects.type):
        return None
    encoded = objects.dictionary_encode()
    return encoded if len(encoded.dictionary) <= count * _DISTINCT_SHARE_MAX else None


def repeat_entries(values: pa.Array, indices: pa.Array) -> pa.Array:
    """Return the values at ``indices``, as a dictionary array if they are strings."""
    if not pa.types.is_string(values.type) or values.null_count == len(values):
        return values.take(indices)
    encoded = values.dictionary_encode()
    return pa.DictionaryArray.from_arrays(encoded.indices.take(indices), encoded.dictionary, safe=False)


def _shred_each(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> list[pa.Array]:
    """Extract the sub-columns from every object, with the fastest implementation that is exact for them."""
    if objects.null_count == len(objects):
        return [pa.nulls(len(objects), stored_type(subcolumn.type)) for subcolumn in subcolumns]
    if any(subcolumn.is_field for subcolumn in subcolumns):
        typed = iter(shred(objects, [leaf for leaf in subcolumns if not leaf.is_field], are_distinct=True))
        return [extract_field_texts(objects, leaf.path[0]) if leaf.is_field else next(typed) for leaf in subcolumns]
    first = subcolumns[0]
    if len(subcolumns) == 1 and first.type == TEXT and len(first.path) == 1:
        return [_search_strings(objects, first)]
    return _parse_each(objects, subcolumns)


def _search_strings(objects: pa.Array, subcolumn: Subcolumn) -> pa.Array:
    """Extract the string under a top-level key, such as a label, and parse only the objects that need it."""
    strings, unsettled = find_flat_strings(objects, subcolumn.path[0])
    if not len(unsettled):
        return strings
    (parsed,) = _parse_each(objects.take(from_numpy(unsettled, pa.int64())), [subcolumn])
    return pc.coalesce(strings, scatter(parsed, unsettled, len(objects)))


def _parse_each(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> list[pa.Array]:
    if len(subcolumns) > _WIDE and pa.types.is_string(objects.type) and _is_sparse(objects, subcolumns):
        return _shred_sparse(objects, subcolumns)
    if all(_is_arrow_parsable(subcolumn.type) for subcolumn in subcolumns):
        try:
            return _shred_with_arrow(objects, subcolumns)
        except _ARROW_ERRORS:
            pass  # Some value does not have its declared type, so decode each in Python.
    return _shred_with_python(objects, subcolumns)


def _is_arrow_parsable(data_type: DataType) -> bool:
    """Return True if Arrow's JSON reader can parse this type with the same result as the subscript operator."""
    leaf = innermost(data_type)
    return leaf.kind in _PARSED and leaf.length is None and (leaf is data_type or not leaf.has_micros)


def _shred_with_arrow(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> list[pa.Array]:
    """Extract sub-columns with Arrow's JSON reader.

    Raises one of ``_ARROW_ERRORS`` if a value does not have its declared type.
    """
    if pa.types.is_list(objects.type):
        inner = [_within_element(subcolumn, 0) for subcolumn in subcolumns]
        return _map_elements(objects, lambda texts: _shred_with_arrow(texts, inner))
    root = _parse_objects(objects, _Shape(subcolumns).arrow_type)
    arrays = [_to_stored(_extract_field(root, subcolumn), subcolumn.type) for subcolumn in subcolumns]
    if any(map(_has_large_doubles, arrays)) and pc.any(pc.match_substring_regex(objects, _LONG_INTEGER)).as_py():
        raise ValueError("the reader may have rounded an integer")
    return arrays


def _to_stored(parsed: pa.Array, data_type: DataType) -> pa.Array:
    """Convert parsed JSON values to their storage type. Raises one of ``_ARROW_ERRORS`` if that is not exact."""
    if not data_type.has_micros:
        return parsed if parsed.type == (wanted := stored_type(data_type)) else parsed.cast(wanted)
    millis = parsed.fill_null(0).to_numpy()
    if np.abs(millis).max() >= EXACT_INTEGER_MAX // MICROS.per_millisecond:
        raise ValueError("a double does not hold the microseconds")
    whole = np.floor(millis)
    fraction = np.rint((millis - whole) * MICROS.per_millisecond)
    micros = whole.astype(np.int64) * MICROS.per_millisecond + fraction.astype(np.int64)
    return pa.array(micros, MICROS.arrow, mask=parsed.is_null().to_numpy(zero_copy_only=False))


def _has_large_doubles(array: pa.Array) -> bool:
    """Return True if the array or its nested lists hold a double too large to be an exact integer."""
    while pa.types.is_list(array.type):
        array = array.flatten()
    return array.type == pa.float64() and (pc.max(pc.abs(array)).as_py() or 0) >= EXACT_INTEGER_MAX


def _map_elements(lists: pa.Array, parts_of: Callable[[pa.Array], list[pa.Array]]) -> list[pa.Array]:
    """Apply ``parts_of`` to the flattened elements of ``lists``, and regroup each resulting array into
    the same lists.
    """
    first, last = lists.offsets[0].as_py(), lists.offsets[-1].as_py()
    offsets = pc.subtract(lists.offsets, first)
    mask = lists.is_null() if lists.null_count else None
    return [pa.ListArray.from_arrays(offsets, p, mask=mask) for p in parts_of(lists.values.slice(first, last - first))]


def _within_element(subcolumn: Subcolumn, keys: int) -> Subcolumn:
    """Return the sub-column as seen from one element of its array, with the first ``keys`` keys removed
    from its path.
    """
    assert subcolumn.type.element is not None
    return msgspec.structs.replace(subcolumn, path=subcolumn.path[keys:], type=subcolumn.type.element, array_at=None)


class _Shape:
    """The nested object structure that contains some sub-columns, used to build the schema for Arrow's JSON reader."""

    def __init__(self, subcolumns: Sequence[Subcolumn]) -> None:
        self._parts: dict[str, _Shape] = {}
        self._leaf: pa.DataType | None = None
        self._is_array = False
        for subcolumn in subcolumns:
            shape = self
            for depth, key in enumerate(subcolumn.path, 1):
                shape = shape._parts.setdefault(key, _Shape(()))
                shape._is_array = shape._is_array or depth == subcolumn.array_at
            assert subcolumn.array_at != 0
            shape._leaf = _parse_type(
                subcolumn.type if subcolumn.array_at is None else _within_element(subcolumn, 0).type
            )

    @property
    def arrow_type(self) -> pa.DataType:
        if self._leaf is not None:
            return self._leaf
        parts = pa.struct([pa.field(key, part.arrow_type) for key, part in self._parts.items()])
        return pa.list_(parts) if self._is_array else parts


def _parse_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type that JSON values of this SQL type are parsed as."""
    if data_type.element is not None:
        return pa.list_(_parse_type(data_type.element))
    return pa.float64() if data_type.has_micros else _PARSED[data_type.kind]


def _parse_objects(texts: pa.Array, shape: pa.DataType) -> pa.Array:
    """Parse JSON strings into structs of type ``shape``, ignoring all other keys."""
    texts = pc.fill_null(texts, "null") if texts.null_count else texts
    lines = pc.binary_join_element_wise(f'{{"{_ROOT}":', texts, "}\n", "")
    assert lines.null_count == 0
    _, offsets, data = lines.buffers()
    edges = np.frombuffer(offsets, dtype=np.int32)[lines.offset : lines.offset + len(lines) + 1]
    first, last = int(edges[0]), int(edges[-1])
    import pyarrow.json as pajson  # only tables with objects need it

    table = pajson.read_json(
        pa.BufferReader(data.slice(first, last - first)),
        read_options=pajson.ReadOptions(use_threads=False, block_size=last - first + 1),
        parse_options=pajson.ParseOptions(
            explicit_schema=pa.schema([pa.field(_ROOT, shape)]), unexpected_field_behavior="ignore"
        ),
    )
    if table.num_rows != len(texts):
        raise ValueError("not one object a line")
    column = table.column(_ROOT).combine_chunks()
    return column.chunk(0) if isinstance(column, pa.ChunkedArray) else column


def _extract_field(array: pa.Array, subcolumn: Subcolumn) -> pa.Array:
    """Extract a sub-column from parsed structs. It is NULL where an enclosing object is NULL."""
    if subcolumn.array_at is None:
        return pc.struct_field(array, list(subcolumn.path)) if subcolumn.path else array
    lists = pc.struct_field(array, list(subcolumn.path[: subcolumn.array_at]))
    inner = _within_element(subcolumn, subcolumn.array_at)
    return _map_elements(lists, lambda structs: [_extract_field(structs, inner)])[0]


def _shred_with_python(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> list[pa.Array]:
    """Extract sub-columns by decoding each JSON string in Python. Handles values of any type."""
    decode = msgspec.json.decode
    values: list[Any]
    if pa.types.is_list(objects.type):
        values = [
            None if texts is None else [None if text is None else decode(text) for text in texts]
            for texts in objects.to_pylist()
        ]
    else:
        values = [None if text is None else decode(text) for text in objects.to_pylist()]
    return [
        to_arrow([_extract_value(value, subcolumn) for value in values], subcolumn.type, for_storage=True)
        for subcolumn in subcolumns
    ]


def _is_sparse(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> bool:
    """Return True if a sample of the rows shows that few of the sub-columns are present."""
    sample = objects.take(pa.array(np.linspace(0, len(objects) - 1, _SAMPLE_ROWS, dtype=np.int64)))
    present = sum(len(part) - part.null_count for part in _shred_sparse(sample, subcolumns))
    return bool(present < _SPARSE * len(sample) * len(subcolumns))


def _shred_sparse(objects: pa.Array, subcolumns: Sequence[Subcolumn]) -> list[pa.Array]:
    """Extract sub-columns of wide, sparse objects in Python, at a cost per present value rather than per row and
    sub-column.
    """
    tree: dict[str, Any] = {}
    for index, subcolumn in enumerate(subcolumns):
        node, depth = tree, len(subcolumn.path) if subcolumn.array_at is None else subcolumn.array_at
        for key in subcolumn.path[: depth - 1]:
            node = node.setdefault(key, {})
        # Each entry has an output index and, inside an array of objects, the rest of the path.
        below = msgspec.structs.replace(subcolumn, path=subcolumn.path[depth:])
        node.setdefault(subcolumn.path[depth - 1], []).append((index, below))
    rows: list[list[int]] = [[] for _ in subcolumns]
    values: list[list[Any]] = [[] for _ in subcolumns]

    def note(part: dict[str, Any], node: dict[str, Any], row: int) -> None:
        for key, value in part.items():
            wanted = node.get(key)
            if wanted is None or value is None:
                continue
            if type(wanted) is dict:
                if type(value) is dict:
                    note(value, wanted, row)
                continue
            for index, below in wanted:
                rows[index].append(row)
                values[index].append(value if not below.path else find_stored_value(value, below.path, 0))

    decode = msgspec.json.decode
    for row, text in enumerate(objects.to_pylist()):
        if text is not None:
            note(decode(text), tree, row)
    return [_scatter(values[i], rows[i], len(objects), subcolumn.type) for i, subcolumn in enumerate(subcolumns)]


def _scatter(values: list[Any], rows: list[int], count: int, data_type: DataType) -> pa.Array:
    """Return an array of ``count`` rows with ``values`` at ``rows`` and NULL elsewhere."""
    if not values:
        return pa.nulls(count, stored_type(data_type))
    array = to_arrow([read_stored_value(value, data_type) for value in values], data_type, for_storage=True)
    return scatter(array, np.array(rows), count)


def _extract_value(value: Any, subcolumn: Subcolumn) -> Any:
    """Return a sub-column's value from a decoded object, or NULL if the object has a value of another type there."""
    if subcolumn.is_field:
        return read_field_text(value, subcolumn.path[0])
    return read_stored_value(find_stored_value(value, subcolumn.path, subcolumn.array_at), subcolumn.type)
