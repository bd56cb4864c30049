"""Computes the key that a row has in a unique index, and the hash of that key.

Equal keys have equal hashes, whether they come from one row or from arrays, and however their values are spelled, as
1.0 and 1.00 are. A row has no key if it fails the index's WHERE, or has a NULL that equals nothing. Segments store the
hashes, so a change to them needs a new ``_HASH_FORMAT``.

For ``UNIQUE (lower(email), team)``, the row ``('Ann@x', 7)`` has the key ``('ann@x', 7)``. Each value becomes a *word*
of 64 bits, the words are mixed by multiplying and shifting, and the upper 40 bits are the hash. ``hash_row`` does that
in Python and ``hash_rows`` in NumPy, and the two must agree exactly.

A *source* is the name under which a column is stored. A part's ``form`` says how its values are encoded: as integers,
floats, texts, or (ORDER_KEY) by Python code for each value. A ``Meter`` charges the time of expressions to the index's
``allowance``, and raises once that is used up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import BadRequest, CircuitBreaking, CrateError
from cratepy.functions.evaluate import prepare_expression
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.catalog.stored_compatibility import without_mark
from cratepy.model.catalog.stored_sql import print_bare_expression
from cratepy.model.catalog.unique_placement import repeats_primary_key
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import subexpressions
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.storage.index.allowances import Allowance, Meter, open_allowance
from cratepy.storage.index.array_keys import compute_array
from cratepy.storage.index.entries import EVALUATED_ROWS, VALUE_ERRORS
from cratepy.storage.index.keys import Form, encode_limit, to_sortable_array
from cratepy.storage.index.specs import IndexSpec, KeyPart, resolve_parts
from cratepy.storage.io.hashing import hash_array, hash_id
from cratepy.storage.segment.blocks import Layout
from cratepy.types.arrow import from_arrow
from cratepy.types.fixed_width import to_numpy, unpack_validity
from cratepy.types.ordering import equality_key
from cratepy.types.postgres_output import output_text
from cratepy.types.value_sizes import value_bytes

#: A hash leaves room for the position of its row in one integer, which sorts fastest.
HASH_BITS: Final = 40
SPARE_BITS: Final = 64 - HASH_BITS
#: These stand for the hash of a row that has no key, and of one on which an expression fails. Real hashes are larger.
NO_KEY: Final = 0
FAILED: Final = 1
_HASH_MIN: Final = 256
_HASH_FORMAT: Final = 1
#: The word of NULL is arbitrary (the fraction of the square root of 2). The multiplier is that of Fibonacci hashing.
_NULL_WORD: Final = 0x6A09E667F3BCC908
_MULTIPLIER: Final = 0x9E3779B97F4A7C15
_WORD_MASK: Final = 2**64 - 1
#: An error shows so many characters of each value.
SHOWN_VALUE_CHARS_MAX: Final = 1_024
#: Rough times in nanoseconds for hashing a value in an array and in Python, and for each byte of the latter.
_ARRAY_VALUE_NS: Final = 200
_PYTHON_VALUE_NS: Final = 3_000
_PYTHON_BYTE_NS: Final = 50

#: The values of a key, in a form that Python compares as SQL does.
Key = tuple[int | str | None, ...]
#: These return a column or sub-column by its source: its SQL value in one row, or its stored values in many.
ReadCell = Callable[[str], Any]
ReadArray = Callable[[str], pa.Array]


class _Value:
    """A part of a key, or the condition."""

    def __init__(self, part: KeyPart, allowance: Allowance | None) -> None:
        self.part, self._allowance = part, allowance
        nodes = subexpressions(part.expression or Column(0, part.source, part.type))
        self.columns = {node.id: node for node in nodes if isinstance(node, Column)}
        self._compute = None if part.expression is None else prepare_expression(part.expression)

    def read(self, read_cell: ReadCell) -> Any:
        if self._compute is None:
            return read_cell(self.part.source)
        row = {key: read_cell(column.name) for key, column in self.columns.items()}
        assert self._allowance is not None
        with Meter(self._allowance, row_bytes=sum(map(value_bytes, row.values()))) as meter:
            meter.begin_row()
            return self._compute(row, NO_STATEMENT)

    def normalize(self, value: Any) -> int | str | None:
        """Return a value in a form that is equal in Python whenever the values are equal in SQL."""
        form = self.part.form
        if value is None or form is Form.TEXT or form is Form.INTEGER:
            unchanged: int | str | None = value
            return unchanged
        if form is Form.FLOAT:
            return encode_limit(value, form, self.part.type, is_upper=False)[1]
        return equality_key(value, self.part.type)

    def read_words(self, read_array: ReadArray, count: int) -> tuple[np.ndarray, np.ndarray | None, list[int]]:
        """Return a word for each row, a mask of those that are not NULL unless all are, and the rows that fail."""
        part = self.part
        spend_work(_ARRAY_VALUE_NS * count)
        arrays = {key: read_array(column.name) for key, column in self.columns.items()}
        # A plain column has the id 0. ``compute_array`` returns None if it cannot compute the expression for arrays.
        array = arrays[0] if part.expression is None else compute_array(part.expression, arrays, count)
        if array is None or part.form is Form.ORDER_KEY:
            return self._compute_words(arrays, count)
        if part.form is Form.TEXT:
            return hash_array(array.fill_null("") if array.null_count else array), unpack_validity(array), []
        words, is_valid = to_numpy(to_sortable_array(array, part.form, part.type))
        return words.view(np.uint64), is_valid, []

    def _compute_words(self, stored: dict[int, pa.Array], count: int) -> tuple[np.ndarray, np.ndarray, list[int]]:
        """Do what :meth:`read_words` does, row by row in Python."""
        columns = self.columns
        arrays = [(stored[key], column.type) for key, column in columns.items()]
        size = sum(array.nbytes for array, _ in arrays)
        spend_work(_PYTHON_VALUE_NS * count + _PYTHON_BYTE_NS * size)
        compute, words, are_valid, failed = self._compute, list[int](), [], []
        allowance = self._allowance if compute else None
        for start in range(0, count, EVALUATED_ROWS):
            inputs = [from_arrow(array.slice(start, EVALUATED_ROWS), kind) for array, kind in arrays]
            with nullcontext() if allowance is None else Meter(allowance, row_bytes=size // count) as meter:
                # An expression without columns gets an empty tuple for each row.
                for cells in zip(*inputs, strict=True) if inputs else [()] * min(EVALUATED_ROWS, count - start):
                    if meter is not None:
                        meter.begin_row()
                        end_if_abandoned()
                    try:
                        value = compute(dict(zip(columns, cells, strict=True)), NO_STATEMENT) if compute else cells[0]
                        words.append(_to_word(self.normalize(value)))
                    except CircuitBreaking:
                        raise  # A lack of memory says nothing about the row.
                    except VALUE_ERRORS:
                        value = None
                        failed.append(len(words))
                        words.append(0)
                    are_valid.append(value is not None)
        return np.array(words, np.uint64), np.array(are_valid), failed


class UniqueKey(IndexSpec):
    """The key of a unique index. As a specification, it stands for the sorted index of the keys' hashes."""

    __slots__ = ("_condition", "_values", "index", "is_usable", "sources")

    def __init__(self, index: SortedIndexDefinition, layout: Layout) -> None:
        # The condition of a partial index is resolved as one more part, and is taken off the list again below.
        parts = resolve_parts((*index.keys, *filter(None, [index.condition])), layout, splits_arrays=False)
        allowance = open_allowance(layout.definition, index)
        variant = (_HASH_FORMAT, len(index.keys), index.nulls_are_equal)
        super().__init__(parts or (), variant=variant, allowance=allowance)
        self.index = index
        #: False if an expression no longer fits its columns. Every row then fails, so that none goes unchecked.
        self.is_usable = parts is not None
        values = [_Value(part, allowance) for part in self.parts]
        #: The columns and sub-columns that the key and its condition read.
        self.sources = {column.name for value in values for column in value.columns.values()}
        self._condition = values.pop() if values and index.condition else None
        self._values = values

    @property
    def has_failed(self) -> bool:
        return bool(self.index.failure) or super().has_failed

    def read(self, read_cell: ReadCell) -> Key | None:
        """Return the key of a row, or None if it has none. Raises a CrateError if an expression fails."""
        if not self.is_usable:
            raise BadRequest(f'The unique index "{self.index.name}" no longer fits its columns. Run REINDEX')
        if self._condition is not None and not self._condition.read(read_cell):
            return None
        key = tuple([value.normalize(value.read(read_cell)) for value in self._values])
        return None if None in key and not self.index.nulls_are_equal else key

    def hash_row(self, read_cell: ReadCell) -> int:
        """Return the hash of a row's key, or ``NO_KEY`` or ``FAILED``."""
        try:
            key = self.read(read_cell)
        except CircuitBreaking:
            raise
        except CrateError:
            return FAILED
        if key is None:
            return NO_KEY
        mixed = 0
        for value in key:
            mixed = (((mixed ^ (mixed >> 32)) + _to_word(value)) * _MULTIPLIER) & _WORD_MASK
        mixed = ((mixed ^ (mixed >> 32)) * _MULTIPLIER) & _WORD_MASK
        return max(mixed >> SPARE_BITS, _HASH_MIN)

    def hash_rows(self, read_array: ReadArray, count: int) -> np.ndarray:
        """Return what :meth:`hash_row` does for each of many rows (uint64)."""
        if not self.is_usable:
            return np.full(count, FAILED, np.uint64)
        mixed: np.ndarray = np.zeros(count, np.uint64)
        parts = [value.read_words(read_array, count) for value in self._values]
        for words, is_valid, _ in parts:
            mixed += words if is_valid is None else np.where(is_valid, words, np.uint64(_NULL_WORD))
            mixed *= np.uint64(_MULTIPLIER)
            mixed ^= mixed >> 32
        hashes: np.ndarray = np.maximum(mixed * np.uint64(_MULTIPLIER) >> SPARE_BITS, _HASH_MIN)
        if not self.index.nulls_are_equal:
            for _, is_valid, _ in parts:
                if is_valid is not None:
                    hashes[~is_valid] = NO_KEY
        hashes[[row for _, _, failed in parts for row in failed]] = FAILED
        if self._condition is not None:
            # A row whose condition is false or NULL has no key, even if its key's expression has failed.
            words, is_valid, failed = self._condition.read_words(read_array, count)
            is_excluded = words == 0 if is_valid is None else (words == 0) | ~is_valid
            hashes[is_excluded] = NO_KEY
            hashes[failed] = FAILED
        return hashes

    def describe(self, read_cell: ReadCell) -> str:
        """Return a row's key as PostgreSQL's errors show it, such as ``(person, team)=(1, 2)``."""
        cells = ((value.read(read_cell), value.part.type) for value in self._values)
        texts = ("null" if cell is None else output_text(cell, kind, None) for cell, kind in cells)
        return f"({_name_keys(self.index.keys)})=({', '.join(text[:SHOWN_VALUE_CHARS_MAX] for text in texts)})"


def list_unique_keys(layout: Layout) -> Sequence[UniqueKey]:
    """Return the keys that a write has to check."""
    # The class and, below, the function serve only as distinct keys in the layout's cache.
    found: Sequence[UniqueKey] | None = layout.index_specs.get(UniqueKey)
    if found is None:
        found = layout.index_specs[UniqueKey] = tuple(key for key in list_hashed_keys(layout) if key.index.is_ready)
    return found


def list_hashed_keys(layout: Layout) -> Sequence[UniqueKey]:
    """Return the keys whose hashes a segment stores, which include those that writes do not check yet."""
    found: Sequence[UniqueKey] | None = layout.index_specs.get(list_hashed_keys)
    if found is None:
        table = layout.definition
        indexes = (index for index in table.unique_indexes if not repeats_primary_key(table, index))
        found = layout.index_specs[list_hashed_keys] = tuple(UniqueKey(index, layout) for index in indexes)
    return found


def _name_keys(keys: Iterable[IndexKey]) -> str:
    printed = (print_bare_expression(without_mark(key.sql)) for key in keys)
    return ", ".join(text if name else f"({text})" for text, name in printed)


def _to_word(value: int | str | None) -> int:
    if isinstance(value, str):
        return hash_id(value)
    return _NULL_WORD if value is None else value & _WORD_MASK
