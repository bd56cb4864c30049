"""Holds the rows of many blocks in little memory, so that they can be taken out in another order.

The names and labels of series repeat from block to block, even if each block has a series only once. Strings and
integers are therefore collected into one dictionary for each column, and a row keeps only its narrow code.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources import bulk
from cratepy.storage.chunks.dictionary_arrays import concatenate, is_dictionary, listed_values
from cratepy.storage.segment.blocks import ID, SEQ_NO
from cratepy.types.fixed_width import from_numpy, is_fixed_width

#: The dictionaries are extended this often while a run's memory fills. Each time, their values are hashed again.
_FOLDS_PER_RUN: Final = 4
#: Longer strings are taken for documents, which rarely repeat, unless they come with a dictionary.
_LABEL_BYTES_MAX: Final = 2 * limits.KIB
#: A column of integers gets a dictionary only if its values occur this often on average.
_REPEATS_MIN: Final = 4


class GatheredRows:
    """Collects batches with the same columns. Their strings and floats may be dictionary arrays."""

    def __init__(self) -> None:
        self._columns: dict[str, _GatheredColumn] = {}
        self.row_count = 0
        self._folded_bytes = 0

    @property
    def names(self) -> Sequence[str]:
        return list(self._columns)

    @property
    def held_bytes(self) -> int:
        """Return the memory that the rows take."""
        return sum(column.held_bytes for column in self._columns.values())

    def add(self, batch: pa.RecordBatch) -> None:
        """Append a batch. No batch may be added once rows have been read."""
        if not self._columns:
            self._columns = {name: _GatheredColumn(may_repeat=name not in (ID, SEQ_NO)) for name in batch.schema.names}
        for name, column in self._columns.items():
            column.add(batch.column(name))
        self.row_count += batch.num_rows
        if self.held_bytes - self._folded_bytes >= bulk.run_bytes() // _FOLDS_PER_RUN:
            for column in self._columns.values():
                column.fold()
            self._folded_bytes = self.held_bytes

    def column(self, name: str) -> pa.Array:
        """Return all rows of a column, as a plain array or a dictionary array of any type."""
        return self._columns[name].join()

    def take(self, positions: np.ndarray) -> pa.RecordBatch:
        """Return the rows at ``positions``. Strings and floats may be dictionary arrays."""
        wanted = from_numpy(positions.astype(np.int64), pa.int64())
        return pa.RecordBatch.from_arrays([_take(self.column(name), wanted) for name in self._columns], self.names)


class _GatheredColumn:
    """The rows of one column: first those that have codes in its dictionary, and then those added since."""

    def __init__(self, *, may_repeat: bool) -> None:
        self._may_repeat = may_repeat
        self._dictionary: pa.Array | None = None
        self._codes: list[pa.Array] = []
        self._added: list[pa.Array] = []
        self._joined: pa.Array | None = None
        self.held_bytes = 0

    def add(self, array: pa.Array) -> None:
        assert self._joined is None
        self._added.append(array)
        self.held_bytes += array.nbytes

    def fold(self) -> None:
        """Replace the added arrays by codes, if they are strings, or integers that repeat often enough."""
        if not self._added or not self._may_repeat:
            return
        kind = listed_values(self._added[0]).type
        if kind != pa.string() and (not is_fixed_width(kind) or pa.types.is_floating(kind)):
            return
        known = [] if self._dictionary is None else [self._dictionary]
        is_plain = not known and not any(map(is_dictionary, self._added))
        if is_plain and self.held_bytes > _LABEL_BYTES_MAX * sum(map(len, self._added)):
            return
        # Values are numbered as they first occur, so the known ones keep their codes.
        encoded = pa.concat_arrays([*known, *map(listed_values, self._added)]).dictionary_encode()
        count = len(encoded.dictionary)
        if not known and kind != pa.string() and count * _REPEATS_MIN > sum(map(len, self._added)):
            self._may_repeat = False
            return
        narrowed, first = encoded.indices.cast(_code_type(count)), sum(map(len, known))
        for array in self._added:
            codes = narrowed.slice(first, len(listed_values(array)))
            # A slice is copied, because it would keep the codes of the known values alive.
            self._codes.append(codes.take(array.indices) if is_dictionary(array) else pa.concat_arrays([codes]))
            first += len(codes)
        self._dictionary, self._added = encoded.dictionary, []
        self.held_bytes = self._dictionary.nbytes + sum(codes.nbytes for codes in self._codes)

    def join(self) -> pa.Array:
        """Return all rows as one array, and release the parts."""
        if self._joined is None:
            if self._dictionary is None:
                self._joined = concatenate(self._added)
            else:
                self.fold()
                kind = _code_type(len(self._dictionary))
                codes = pa.concat_arrays([part.cast(kind) for part in self._codes])
                self._joined = pa.DictionaryArray.from_arrays(codes, self._dictionary, safe=False)
            self._added, self._codes, self.held_bytes = [], [], self._joined.nbytes
        return self._joined


def _code_type(count: int) -> pa.DataType:
    """Return the narrowest type for the codes of a dictionary of so many values."""
    return pa.int8() if count <= 2**7 else pa.int16() if count <= 2**15 else pa.int32()


def _take(array: pa.Array, positions: pa.Array) -> pa.Array:
    """Return some rows of an array. Strings and floats get a dictionary of their own values, as they first occur."""
    if not is_dictionary(array):
        return array.take(positions)
    codes, values = array.indices.take(positions), array.dictionary
    if codes.null_count == len(codes) or not (values.type == pa.string() or pa.types.is_floating(values.type)):
        return values.take(codes)
    encoded = codes.dictionary_encode()
    return pa.DictionaryArray.from_arrays(encoded.indices, values.take(encoded.dictionary), safe=False)
