"""Reads the *entries* of an index from blocks of rows. An entry is a key and the position of its row.

A row has one entry, or one for each element of an array or lexeme of a ``tsvector``. An empty array counts as one NULL,
so that the other parts of the key still find its row.

For an index of ``(owner, tags)``, the rows ``(7, ['a', 'b'])`` and ``(8, [])`` give the entries (7, 'a') and (7, 'b')
of row 0, and (8, NULL) of row 1. Each of the two columns is a *part* of the key. A part that is an expression is
computed for whole arrays if ``array_keys`` can do that, and otherwise row by row, within limits on time and size.

A *source* is the name under which a column is stored, and a *leaf* is a key of an object that can be read as a
sub-column. A ``Meter`` charges the time of expressions to the index's ``allowance``, and raises once that is used up.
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
from cratepy.resources import bulk
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.storage.buffer.buffered_segment import BufferedBlock
from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.head.head_segment import HeadBlock
from cratepy.storage.index.allowances import TOO_LARGE, Meter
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
from cratepy.types.text_vectors import list_lexemes
from cratepy.types.value_sizes import value_bytes

IndexedBlock = StoredBlock | BufferedBlock | HeadBlock | TimeSlice

#: The rows whose values are Python objects at a time.
EVALUATED_ROWS: Final = 2_048
#: The computed values of a row may take this many bytes, plus a multiple of what they are computed from. Unusual rows
#: may together exceed that by ``bulk.run_bytes()``.
INDEX_ROW_BYTES: Final = 1_024
INDEX_GROWTH_MAX: Final = 16
#: What a function or a conversion may raise because of a value.
VALUE_ERRORS: Final = (CrateError, ArithmeticError, LookupError, RecursionError, TypeError, ValueError)


class Entries(NamedTuple):
    """The position of each entry's row, and an array from ``to_sortable_array`` for each part of the keys."""

    positions: np.ndarray
    parts: list[pa.Array]
    #: The rows whose key could not be computed. Their entries have NULL instead.
    unknown: list[int]


class _Room:
    """The bytes that computed values may still take beyond what their rows are allowed."""

    def __init__(self) -> None:
        self.left_bytes = bulk.run_bytes()


def read_entries(
    blocks: Iterable[IndexedBlock], spec: IndexSpec, layout: Layout, check: Callable[[], None]
) -> Iterator[Entries]:
    """Yield the entries of adjacent blocks in batches, including those of deleted rows. ``check`` may raise."""
    # ``first`` is the position of the next batch's first row among the rows of all blocks.
    first, room = 0, _Room()
    for block in blocks:
        for piece in split_block(block) if isinstance(block, StoredBlock) else (block,):
            for arrays, failed in _read_parts(piece, spec, layout, room):
                for rows, parts in _pair_with_rows(arrays, spec, failed):
                    check()
                    yield Entries(rows + first, parts, [row + first for row in failed])
                    failed.clear()  # Each failed row is reported once.
                first += len(arrays[0])


def read_column(block: IndexedBlock | BlockPiece, source: str, layout: Layout) -> pa.Array:
    """Return all rows of a column or sub-column in the storage representation of its current type."""
    leaf = layout.subcolumns.get(source)
    if block.has(source):
        if isinstance(block, StoredBlock):
            array = expand(block.batch_with_dictionaries([source]).column(0))  # This leaves nothing in the caches.
        else:
            array = block.column(source) if isinstance(block, BufferedBlock) else block.values(source, None)
    elif leaf is None or not block.has(leaf.base):
        array = layout.fill_missing(source, block.row_count)  # The block is older than the column.
    elif isinstance(block, BlockPiece):
        # The block has the object but not this sub-column, so the key is extracted from the object.
        array = shred(block.values(leaf.base, None), [leaf])[0]
    else:
        array = key_column(block, leaf, None)[0]
    wanted = stored_type(layout.type_of(source))
    return array if array.type == wanted else cast_stored_column(array, wanted)


def _read_parts(
    block: IndexedBlock | BlockPiece, spec: IndexSpec, layout: Layout, room: _Room
) -> Iterator[tuple[list[pa.Array], list[int]]]:
    """Yield the values of each part for successive rows of a block, and those among these rows that have failed."""
    # By the number of each part: those that are available as arrays, and those that Python has to compute.
    whole: dict[int, pa.Array] = {}
    computed: dict[int, _ComputedPart] = {}
    for number, part in enumerate(spec.parts):
        if part.expression is None:
            whole[number] = read_column(block, part.source, layout)
            continue
        columns = {node.id: node for node in subexpressions(part.expression) if isinstance(node, Column)}
        arrays = {key: read_column(block, column.name, layout) for key, column in columns.items()}
        if (array := compute_array(part.expression, arrays, block.row_count)) is not None:
            whole[number] = array
        else:
            # An index keeps only the beginning of a text. A text that is split into lexemes has to stay whole.
            is_cut = part.type.kind is TypeKind.TEXT and not part.has_lexemes
            computed[number] = _ComputedPart(part.expression, columns, arrays, is_cut=is_cut)
    if not computed:
        yield list(whole.values()), []
        return
    assert spec.allowance is not None
    row_bytes = sum(part.input_bytes for part in computed.values()) // max(block.row_count, 1)
    for start in range(0, block.row_count, EVALUATED_ROWS):
        end = min(start + EVALUATED_ROWS, block.row_count)
        inputs = zip(*(part.read_rows(start, end) for part in computed.values()), strict=True)
        # Large values fill a batch early, and the next batch continues with the same iterator.
        while start < end:
            with Meter(spec.allowance, row_bytes=row_bytes) as meter:
                rows, failed = _compute_rows(inputs, list(computed.values()), meter, room, row_bytes=row_bytes)
            values = {number: array.slice(start, len(rows)) for number, array in whole.items()}
            for (number, computed_part), column in zip(computed.items(), zip(*rows, strict=True), strict=True):
                values[number] = computed_part.encode(list(column), failed)
            yield [values[number] for number in range(len(values))], failed
            start += len(rows)


class _ComputedPart:
    """A part of a key that Python computes row by row, with the columns of one block."""

    def __init__(
        self, expression: Expression, columns: dict[int, Column], arrays: dict[int, pa.Array], *, is_cut: bool
    ) -> None:
        self._type, self._compute = expression.type, prepare_expression(expression)
        self._columns, self._arrays, self._is_cut = columns, arrays, is_cut
        self.input_bytes: int = sum(array.nbytes for array in arrays.values())

    def read_rows(self, start: int, end: int) -> Iterator[dict[int, Any]]:
        inputs = [from_arrow(array[start:end], self._columns[key].type) for key, array in self._arrays.items()]
        # The range supplies the rows of an expression that reads no column.
        for _, *cells in zip(range(start, end), *inputs, strict=True):
            yield dict(zip(self._columns, cells, strict=True))

    def compute(self, row: dict[int, Any]) -> Any:
        value = self._compute(row, NO_STATEMENT)
        return _cut_texts(value) if self._is_cut else value

    def encode(self, values: list[Any], failed: list[int]) -> pa.Array:
        """Return computed values as an array. If any does not fit the type, all their rows are added to ``failed``."""
        try:
            return to_arrow(values, self._type, for_storage=True)
        except VALUE_ERRORS:
            failed.extend(range(len(values)))
            return pa.nulls(len(values), stored_type(self._type))


def _compute_rows(
    inputs: Iterator[tuple[dict[int, Any], ...]],
    parts: list[_ComputedPart],
    meter: Meter,
    room: _Room,
    *,
    row_bytes: int,
) -> tuple[list[list[Any]], list[int]]:
    """Compute the next rows until they fill a batch. A value that fails becomes NULL, and its row is listed."""
    rows: list[list[Any]] = []
    failed, size = [], 0
    batch_bytes, run_bytes = bulk.batch_bytes(), bulk.run_bytes()
    allowed_bytes = INDEX_ROW_BYTES * len(parts) + INDEX_GROWTH_MAX * row_bytes
    for cells in inputs:
        meter.begin_row()
        end_if_abandoned()
        # Each row adds its share, and unused shares are saved up to ``run_bytes``.
        room.left_bytes = min(room.left_bytes, run_bytes) + allowed_bytes
        values = []
        for part, row in zip(parts, cells, strict=True):
            try:
                value = part.compute(row)
                added = value_bytes(value)
            except VALUE_ERRORS:
                value, added = None, 0
                failed.append(len(rows))
            values.append(value)
            size += added
            room.left_bytes -= added
            if room.left_bytes < 0:
                meter.give_up(TOO_LARGE)
        rows.append(values)
        if size >= batch_bytes:
            break
    return rows, failed


def _cut_texts(value: Any) -> Any:
    """Return a text, or an array of texts, without the characters that no index keeps."""
    if isinstance(value, list):
        return list(map(_cut_texts, value))
    return value[:INDEX_TEXT_BYTES_MAX] if isinstance(value, str) else value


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
    # At most one part has elements. The values of the other parts are repeated for each element of their row.
    lists, part = next(pair for pair in pairs if pair[1].has_elements)
    rows, elements = _list_elements(list_lexemes(lists) if part.has_lexemes else lists, rows, part.type)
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
    """Return the sortable form of values. If one has none, such as a huge JSON number, its whole batch fails."""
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
