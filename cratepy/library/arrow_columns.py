"""Rewrites Arrow columns in the plain types that a node reads, and refuses those whose meaning would be lost.

``simplify_batch`` runs on the client before an insert. A categorical column of strings becomes plain strings, while a
pandas Period is refused, because it would arrive as a bare integer. Views and dictionaries are expanded because a large
batch is sent in slices, and each slice would otherwise carry the values of the whole column.
"""

from __future__ import annotations

import json
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.library.exceptions import DataError

NANOSECONDS_CUT: Final = 'The nanoseconds of column "{}" are cut off'
_PLAIN_TYPES: Final = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
_LIST_TYPES: Final = (pa.ListType, pa.LargeListType, pa.FixedSizeListType, pa.ListViewType, pa.LargeListViewType)


def simplify_batch(batch: pa.RecordBatch, warnings: list[str]) -> pa.RecordBatch:
    """Return the batch with the same values in plain types. Raises DataError for a column that has no such type."""
    columns = []
    for field, array in zip(batch.schema, batch.columns, strict=True):
        try:
            columns.append(_simplify(array, field))
        except (pa.ArrowException, ValueError) as error:
            raise DataError(str(error), field.name) from None
        if not pa.types.is_timestamp(columns[-1].type) and _has_nanoseconds(columns[-1]):  # The node warns of those.
            warnings.append(NANOSECONDS_CUT.format(field.name))
    return pa.record_batch(columns, names=batch.schema.names)


def _simplify(array: pa.Array, field: pa.Field | None = None) -> pa.Array:
    """Simplify an array. Its field names an extension type that this process has not registered."""
    kind, metadata = array.type, (None if field is None else field.metadata) or {}
    if isinstance(kind, pa.BaseExtensionType):
        return _simplify_extension(array.storage, kind.extension_name, kind)
    if name := metadata.get(b"ARROW:extension:name"):
        return _simplify_extension(array, name.decode(), metadata.get(b"ARROW:extension:metadata", b""))
    if pa.types.is_dictionary(kind):
        return _simplify(array.dictionary).take(array.indices)
    if pa.types.is_run_end_encoded(kind):
        return _simplify(pc.run_end_decode(array))
    if pa.types.is_struct(kind) and kind.num_fields:
        fields = list(map(_simplify, array.flatten(), kind))
        return pa.StructArray.from_arrays(fields, [part.name for part in kind], mask=array.is_null())
    if isinstance(kind, pa.MapType):
        entries = _simplify(array.cast(pa.large_list(pa.struct([kind.key_field, kind.item_field]))))
        keys, items = entries.values.flatten()
        return pa.MapArray.from_arrays(entries.offsets.cast(pa.int32()), keys, items, mask=array.is_null())
    if isinstance(kind, _LIST_TYPES):
        offsets = np.concatenate([[0], pc.list_value_length(array).fill_null(0).to_numpy()]).cumsum()
        elements = _simplify(array.flatten(), kind.value_field)
        return pa.LargeListArray.from_arrays(offsets, elements, mask=array.is_null())
    if pa.types.is_union(kind):
        raise ValueError("no type holds the values of a union")
    return array.cast(_PLAIN_TYPES[kind]) if kind in _PLAIN_TYPES else array


def _simplify_extension(storage: pa.Array, name: str, details: Any) -> pa.Array:
    """Simplify the values of an extension type. ``details`` is that type or, if it is not registered, its metadata."""
    storage = _simplify(storage)
    match name:
        case "arrow.json":
            return pa.ExtensionArray.from_storage(pa.json_(storage.type), storage)
        case "arrow.uuid":
            return pa.ExtensionArray.from_storage(pa.uuid(), storage)
        case "arrow.bool8":
            return storage.cast(pa.bool_())
        case "arrow.fixed_shape_tensor":
            return _nest_tensors(storage, details)
        case "pandas.interval":
            closed = json.loads(details).get("closed") if isinstance(details, bytes) else details.closed
            fields = [*storage.flatten(), pa.repeat(closed, len(storage))]
            return pa.StructArray.from_arrays(fields, ["left", "right", "closed"], mask=storage.is_null())
        case "pandas.period":
            raise ValueError("no type holds a Period. Convert it with to_timestamp() or astype(str)")
        case _ if pa.types.is_integer(storage.type):
            raise ValueError(f"the meaning of the integers of the extension type {name} is unknown. Cast the column")
        case _:
            return storage


def _nest_tensors(lists: pa.Array, kind: pa.FixedShapeTensorType) -> pa.Array:
    """Convert tensors, which are stored as flat lists, to nested lists of their shape."""
    if 0 in kind.shape or (kind.permutation and kind.permutation != sorted(kind.permutation)):
        raise ValueError("a tensor has to be in row-major order and not empty")
    values, offsets = lists.values, lists.offsets.to_numpy()
    for size in reversed(kind.shape[1:]):
        values, offsets = pa.LargeListArray.from_arrays(np.arange(0, len(values) + 1, size), values), offsets // size
    return pa.LargeListArray.from_arrays(offsets, values, mask=lists.is_null())


def _has_nanoseconds(array: pa.Array) -> bool:
    """Return True if a simplified array has, at any depth, a time with a fraction of a microsecond."""
    kind = array.type
    if pa.types.is_struct(kind):
        return any(map(_has_nanoseconds, array.flatten()))
    if pa.types.is_large_list(kind) or pa.types.is_map(kind):
        return _has_nanoseconds(array.values)
    if pa.types.is_interval(kind) and len(valid := array.drop_null()):
        # An interval takes two 64-bit words, of which the second has the nanoseconds.
        pairs: Any = np.frombuffer(valid.buffers()[1], np.int64, 2 * len(valid), 16 * valid.offset)
        return bool((pairs[1::2] % 1000).any())
    return getattr(kind, "unit", None) == "ns" and bool((array.view(pa.int64()).drop_null().to_numpy() % 1000).any())
