"""Decides how each block of a segment stores its object columns: as texts, or as shapes and sub-columns.

Repeated objects are stored as a dictionary of texts, which writing never parses. Varying objects are split
(:mod:`cratepy.storage.segment.object_shapes`). See docs/architecture/storage.md#objects.

Splitting turns ``{"ms":12}`` and ``{"ms":31}`` into the *shape* ``{"ms":null}`` and a sub-column with 12 and 31.

The dictionary of texts needs 2 rows for each distinct text if all values are strings, and otherwise 64. A block with
fewer than 128 objects keeps its texts too, because chunks would cost more than they save. So do the labels of a segment
that is not merged yet, which may only turn out to repeat once they are sorted.

The 32 most frequent keys get a chunk, and so do all that one row in eight has. The writer cuts out a value only if
printing it gives the same characters again, so rebuilding the text cannot fail. Any other value, such as ``1`` in a key
that has been widened to double, stays in the shape. A shape means the same in every block, so a merge moves shapes and
sub-columns like any other columns. Dates, numerics, timestamps with microseconds and keys in arrays of objects are
never cut out, and so are stored twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.subcolumns import Subcolumn, is_subcolumn_source
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, expand, is_dictionary, listed_values
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.json_members import find_members
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, member_path, rebuild_objects, split_objects
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers

#: A block with fewer objects in a column stores their texts, because chunks for their keys would cost more.
SPLIT_OBJECTS_MIN: Final = 128
#: An object is repeated if a block has this many rows for each distinct text. A string is found in a text by a quick
#: search, and any other value has to be parsed, so objects with such keys need more repetitions.
_ROWS_PER_LABEL_SET_MIN: Final = 2
_ROWS_PER_TEXT_MIN: Final = 64
#: A key gets a chunk if one row in this many has it, or if it is among this many most frequent keys. A chunk costs time
#: for every row of its block, and any other key only for the rows that have it.
_ROWS_PER_VALUE_MAX: Final = 8
_FREQUENT_KEYS: Final = 32
_SAMPLE_ROWS: Final = 2_048


def arrange_objects(
    batch: pa.RecordBatch, schema: pa.Schema, layout: Layout, *, is_merged: bool
) -> tuple[pa.RecordBatch, pa.Schema]:
    """Return the batch with its objects in the form in which a block stores them, and the block's own columns.

    Those are the shapes and sub-columns that the segment's ``schema`` lacks. The batch has each object column either
    as texts, or as shapes and sub-columns.
    """
    if not layout.object_subcolumns:
        return batch, pa.schema([])
    columns, shared = dict(zip(batch.schema.names, batch.columns, strict=True)), set(schema.names)
    for base, subcolumns in layout.object_subcolumns.items():
        are_labels = all(subcolumn.type == TEXT for subcolumn in subcolumns)
        rows_per_text = _ROWS_PER_LABEL_SET_MIN if are_labels else _ROWS_PER_TEXT_MIN
        if base + SHAPES_SUFFIX in columns:
            _join_if_repeated(columns, base, shared, rows_per_text)
        elif base in columns and len(columns[base]) - columns[base].null_count >= SPLIT_OBJECTS_MIN:
            texts = columns[base]
            encoded = drop_unused_values(texts) if is_dictionary(texts) else texts.dictionary_encode()
            if len(encoded.dictionary) * rows_per_text <= len(texts) - texts.null_count:
                columns[base] = encoded
                continue
            if are_labels and not is_merged and len(layout.sort_sources) > 1:
                # With many series, a label set repeats only once a merge has brought the rows of its series together.
                continue
            texts = encoded if 2 * len(encoded.dictionary) <= len(texts) else expand(texts)
            chosen = choose_subcolumns(subcolumns, _sample_shares(listed_values(texts), subcolumns), shared)
            columns[base + SHAPES_SUFFIX], arrays = split_objects(texts, chosen)
            columns.update(zip((subcolumn.source for subcolumn in chosen), arrays, strict=True))
            del columns[base]
    block_fields = [
        pa.field(name, listed_values(array).type)
        for name, array in columns.items()
        if name.endswith(SHAPES_SUFFIX)
        or (is_subcolumn_source(name) and name not in shared and array.null_count < len(array))
    ]
    return pa.RecordBatch.from_arrays(list(columns.values()), names=list(columns)), pa.schema(block_fields)


def choose_subcolumns(
    subcolumns: Sequence[Subcolumn], shares: Mapping[str, float], required: set[str]
) -> list[Subcolumn]:
    """Return the sub-columns that get a chunk, given the share of the rows that have each, by source."""
    frequent = {source for source, share in Counter(shares).most_common(_FREQUENT_KEYS) if share}
    wanted = frequent | required | {source for source, share in shares.items() if share * _ROWS_PER_VALUE_MAX >= 1}
    return [subcolumn for subcolumn in subcolumns if subcolumn.source in wanted]


def _sample_shares(texts: pa.Array, subcolumns: Sequence[Subcolumn]) -> dict[str, float]:
    """Estimate the share of the objects that have each sub-column. Few sub-columns are all taken to be present."""
    if len(subcolumns) <= _FREQUENT_KEYS:
        return {subcolumn.source: 1 for subcolumn in subcolumns}
    if len(texts) > _SAMPLE_ROWS:
        # A fixed stride could fall in step with rows that arrive in turn.
        rows = np.random.default_rng(0).integers(len(texts), size=_SAMPLE_ROWS)
        texts = texts.take(from_numpy(rows, pa.int64()))
    paths = list(dict.fromkeys(map(member_path, subcolumns)))
    found = find_members(texts, paths).paths
    counts = dict(zip(paths, np.bincount(found[found >= 0], minlength=len(paths)).tolist(), strict=True))
    return {
        subcolumn.source: counts[member_path(subcolumn)] / max(len(texts) - texts.null_count, 1)
        for subcolumn in subcolumns
    }


def _join_if_repeated(columns: dict[str, pa.Array], base: str, shared: set[str], rows_per_text: int) -> None:
    """Replace shapes and sub-columns by a dictionary of texts if the objects come in long runs, as after sorting."""
    shapes = columns[base + SHAPES_SUFFIX]
    parts = {name: array for name, array in columns.items() if name.startswith(f"{base}[")}
    is_first: np.ndarray = np.zeros(len(shapes), bool)
    is_first[0] = True
    for array in (*parts.values(), shapes):
        is_first[1:] |= find_changes(array)
        if np.count_nonzero(is_first) * rows_per_text > len(shapes) - shapes.null_count:
            return
    firsts = from_numpy(np.flatnonzero(is_first), pa.int64())
    values = {name: expand(array.take(firsts)) for name, array in parts.items()}
    texts = rebuild_objects(expand(shapes.take(firsts)), values).dictionary_encode()
    columns[base] = texts.take(from_numpy(np.cumsum(is_first) - 1, pa.int64()))
    for name in (parts.keys() - shared) | {base + SHAPES_SUFFIX}:
        del columns[name]


def find_changes(array: pa.Array) -> np.ndarray:
    """Return, for each row but the first, whether its value may differ from that of the row before it."""
    array = array.indices if is_dictionary(array) else array
    differs: np.ndarray
    if is_fixed_width(array.type):
        bits: np.ndarray = view_numbers(array).view(f"i{array.type.byte_width}")
        differs = bits[1:] != bits[:-1]
    elif pa.types.is_list(array.type):
        differs = np.ones(len(array), bool)[1:]
    else:
        compared = pc.not_equal(array[1:], array[:-1]).fill_null(pa.scalar(False, pa.bool_()))
        differs = compared.to_numpy(zero_copy_only=False)
    if not array.null_count:
        return differs
    is_valid = array.is_valid().to_numpy(zero_copy_only=False)
    changes: np.ndarray = (differs & is_valid[1:]) | (is_valid[1:] != is_valid[:-1])
    return changes
