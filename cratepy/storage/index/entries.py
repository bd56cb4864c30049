"""Reads the *entries* of an index from blocks of rows. An entry is a key and the position of its row.

A row has one entry, or one for each element of an array. An empty array counts as one NULL, so that the other parts of
the key still find its row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import prepare_expression
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import subexpressions
from cratepy.storage.buffer.buffered_segment import BufferedBlock
from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.head.head_segment import HeadBlock
from cratepy.storage.index.array_keys import compute_array
from cratepy.storage.index.keys import INDEX_TEXT_BYTES_MAX, Form, to_sortable_array
from cratepy.storage.index.specs import IndexSpec, KeyPart
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.segment.block_pieces import BlockPiece, split_block
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.object_keys import key_column
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.time_slice import TimeSlice
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, stored_type, to_arrow
from cratepy.types.data_types import DataType, TypeKind

IndexedBlock = StoredBlock | BufferedBlock | HeadBlock | TimeSlice

#: The rows whose values are Python objects at a time.
EVALUATED_ROWS: Final = 2_048
#: What a function or a conversion may raise because of a value.
VALUE_ERRORS: Final = (CrateError, ArithmeticError, LookupError, RecursionError, TypeError, ValueError)


class Entries(NamedTuple):
    """The position of each entry's row, and an array from ``to_sortable_array`` for each part of the keys."""

    positions: np.ndarray
    parts: list[pa.Array]
    #: The rows whose key could not be computed. Their entries have NULL instead.
    unknown: list[int]


def read_entries(
    blocks: Iterable[IndexedBlock], spec: IndexSpec, layout: Layout, check: Callable[[], None]
) -> Iterator[Entries]:
    """Yield the entries of adjacent blocks in batches, including those of deleted rows. ``check`` may raise."""
    first = 0
    for block in blocks:
        for piece in split_block(block) if isinstance(block, StoredBlock) else (block,):
            failed: list[int] = []
            arrays = [
                read_column(piece, part.source, layout)
                if part.expression is None
                else _evaluate(part.expression, piece, layout, failed, check)
                for part in spec.parts
            ]
            for rows, parts in _pair_with_rows(arrays, spec, failed):
                check()
                yield Entries(rows + first, parts, [row + first for row in failed])
                failed.clear()
            first += piece.row_count


def read_column(block: IndexedBlock | BlockPiece, source: str, layout: Layout) -> pa.Array:
    """Return all rows of a column or sub-column in the storage representation of its current type."""
    leaf = layout.subcolumns.get(source)
    if block.has(source):
        if isinstance(block, StoredBlock):
            array = expand(block.batch_with_dictionaries([source]).column(0))  # This leaves nothing in the caches.
        else:
            array = block.column(source) if isinstance(block, BufferedBlock) else block.values(source, None)
    elif leaf is None or not block.has(leaf.base):
        array = layout.fill_missing(source, block.row_count)
    elif isinstance(block, BlockPiece):
        array = shred(block.values(leaf.base, None), [leaf])[0]
    else:
        array = key_column(block, leaf, None)[0]
    wanted = stored_type(layout.type_of(source))
    return array if array.type == wanted else cast_stored_column(array, wanted)


def _evaluate(
    expression: Expression,
    block: IndexedBlock | BlockPiece,
    layout: Layout,
    failed: list[int],
    check: Callable[[], None],
) -> pa.Array:
    """Return the value of an expression for each row. A row on which it fails gets NULL, and is added to ``failed``."""
    columns = {node.id: node for node in subexpressions(expression) if isinstance(node, Column)}
    arrays = {key: read_column(block, column.name, layout) for key, column in columns.items()}
    if (whole := compute_array(expression, arrays, block.row_count)) is not None:
        return whole
    compute, is_text = prepare_expression(expression), expression.type.kind is TypeKind.TEXT
    results = []
    for start in range(0, block.row_count, EVALUATED_ROWS):
        check()
        inputs = [from_arrow(array.slice(start, EVALUATED_ROWS), columns[key].type) for key, array in arrays.items()]
        rows = range(start, min(start + EVALUATED_ROWS, block.row_count))
        values: list[Any] = []
        for row, *cells in zip(rows, *inputs, strict=True):
            try:
                value = compute(dict(zip(columns, cells, strict=True)), NO_STATEMENT)
            except VALUE_ERRORS:
                value = None
                failed.append(row)
            values.append(value[:INDEX_TEXT_BYTES_MAX] if is_text and value else value)
        try:
            results.append(to_arrow(values, expression.type, for_storage=True))
        except VALUE_ERRORS:
            results.append(pa.nulls(len(rows), stored_type(expression.type)))
            failed.extend(rows)
    return pa.concat_arrays(results)


def _pair_with_rows(
    arrays: list[pa.Array], spec: IndexSpec, failed: list[int]
) -> Iterator[tuple[np.ndarray, list[pa.Array]]]:
    """Yield the rows and the sortable values of a block's entries, for at most a full block of them at a time."""
    rows: np.ndarray = np.arange(len(arrays[0]), dtype=np.uint32)
    pairs = list(zip(arrays, spec.parts, strict=True))
    converted = [None if part.has_elements else _convert(array, part, rows, failed) for array, part in pairs]
    if not spec.has_elements:
        yield rows, converted
        return
    lists, part = next(pair for pair in pairs if pair[1].has_elements)
    rows, elements = _list_elements(lists, rows, part.type)
    for start in range(0, len(rows), limits.SEGMENT_BLOCK_ROWS):
        owners = rows[start : start + limits.SEGMENT_BLOCK_ROWS]
        values = _convert(elements.slice(start, len(owners)), part, owners, failed)
        yield owners, [values if array is None else array.take(owners) for array in converted]


def _list_elements(array: pa.Array, rows: np.ndarray, element: DataType) -> tuple[np.ndarray, pa.Array]:
    """Return the row of each innermost element, and the elements, with a NULL for each array that has none."""
    while array.type != stored_type(element):
        lengths = pc.list_value_length(array).fill_null(0).to_numpy()
        empty = rows[lengths == 0]
        rows = np.concatenate([rows.repeat(lengths), empty])
        array = pa.concat_arrays([array.flatten(), pa.nulls(len(empty), array.type.value_type)])
    return rows, array


def _convert(array: pa.Array, part: KeyPart, rows: np.ndarray, failed: list[int]) -> pa.Array:
    """Return the sortable form of values. The rows near one that has none, such as a huge JSON number, have failed."""
    if part.form is not Form.ORDER_KEY:
        return to_sortable_array(array, part.form, part.type)
    results = []
    for start in range(0, len(array), EVALUATED_ROWS):
        values = array.slice(start, EVALUATED_ROWS)
        try:
            results.append(to_sortable_array(values, part.form, part.type))
        except VALUE_ERRORS:
            results.append(pa.nulls(len(values), pa.binary()))
            failed.extend(rows[start : start + len(values)].tolist())
    return pa.concat_arrays(results)
