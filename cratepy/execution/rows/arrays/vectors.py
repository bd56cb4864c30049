"""Represents the columns of a small batch as NumPy arrays, and converts them from and to Arrow.

A call of NumPy takes about a microsecond, and one of Arrow ten to twenty. Numbers, times and booleans are therefore
NumPy arrays. A column of any other type stays an Arrow array, and its rows are indexes into it, so that filters, sorts
and joins move only integers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import array_bytes, copied_bytes
from cratepy.execution.engine.kernels import encode_values
from cratepy.execution.rows.executor import VALUES_MAX, NeedsEngine
from cratepy.model.plan.plans import StatementContext
from cratepy.resources.work_budget import leave_event_loop
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.types.data_types import FLOAT_KINDS, INTEGER_KINDS, TIMESTAMP_KINDS, DataType, TypeKind
from cratepy.types.fixed_width import from_numpy, is_fixed_width, unpack_booleans, unpack_validity, view_numbers

#: The strings or lists of one column that the array executor copies or repeats. The engine accounts for larger ones.
ARRAY_EXECUTOR_BYTES_MAX: Final = 8 * limits.MIB
#: Kinds whose values are equal and ordered exactly as the integers that represent them.
WHOLE_KINDS: Final = INTEGER_KINDS | TIMESTAMP_KINDS | {TypeKind.DATE}
NUMBER_KINDS: Final = WHOLE_KINDS | FLOAT_KINDS
#: The NumPy type of each kind whose SQL values are the numbers of its vectors. A date is stored in another unit.
DTYPES: Final[dict[TypeKind, np.dtype]] = {
    TypeKind.BOOLEAN: np.dtype(bool),
    TypeKind.BYTE: np.dtype("i1"),
    TypeKind.SMALLINT: np.dtype("i2"),
    TypeKind.INTEGER: np.dtype("i4"),
    TypeKind.BIGINT: np.dtype("i8"),
    TypeKind.REAL: np.dtype("f4"),
    TypeKind.DOUBLE: np.dtype("f8"),
    **dict.fromkeys(TIMESTAMP_KINDS, np.dtype("i8")),
}
_BOOLEAN: Final = pa.bool_()
_STRING_VIEW: Final = pa.string_view()


class Vector(msgspec.Struct, frozen=True):
    """The values of one column. No array of a vector is ever changed."""

    #: The value of each row, or its index in ``dictionary``. A NULL has an arbitrary value, or an arbitrary index.
    values: np.ndarray
    #: A mask of the rows that are not NULL. It may be None if all are.
    is_valid: np.ndarray | None = None
    #: The values of a type that NumPy lacks. It is never empty, and may have repeated and unused values.
    dictionary: pa.Array | None = None
    #: True if the dictionary is strictly ascending, so that the indexes compare as the values do.
    is_ranked: bool = False
    #: The same rows in Arrow, if they came from there.
    array: pa.Array | None = None

    def take(self, rows: np.ndarray) -> Vector:
        is_valid = None if self.is_valid is None else self.is_valid.take(rows)
        return Vector(self.values.take(rows), is_valid, self.dictionary, self.is_ranked)

    def take_or_null(self, rows: np.ndarray, is_found: np.ndarray) -> Vector:
        """Return the values at ``rows``, and NULL where ``is_found`` is False. Those positions may be out of range."""
        if not len(self.values):
            return Vector(np.zeros(len(rows), self.values.dtype), np.zeros(len(rows), bool), self.dictionary)
        is_valid = is_found if self.is_valid is None else is_found & self.is_valid.take(rows, mode="clip")
        return Vector(self.values.take(rows, mode="clip"), is_valid, self.dictionary, self.is_ranked)

    def slice(self, rows: slice) -> Vector:
        is_valid = None if self.is_valid is None else self.is_valid[rows]
        return Vector(self.values[rows], is_valid, self.dictionary, self.is_ranked)

    def repeat(self, counts: int | np.ndarray) -> Vector:
        is_valid = None if self.is_valid is None else self.is_valid.repeat(counts)
        return Vector(self.values.repeat(counts), is_valid, self.dictionary, self.is_ranked)

    def only_where(self, mask: np.ndarray) -> Vector:
        """Return the vector with NULL in the rows that the mask does not select."""
        return Vector(self.values, both(self.is_valid, mask), self.dictionary, self.is_ranked)

    def valid_mask(self) -> np.ndarray:
        return np.ones(len(self.values), bool) if self.is_valid is None else self.is_valid

    def true_mask(self) -> np.ndarray:
        """Return a mask of the rows of a boolean vector that are neither false nor NULL."""
        return self.values if self.is_valid is None else self.values & self.is_valid


class Execution:
    """The state of one execution of a program."""

    __slots__ = ("_python_values", "context")

    def __init__(self, context: StatementContext) -> None:
        self.context = context
        self._python_values = 0

    def spend_in_python(self, values: int) -> None:
        """Count values that are about to be computed one by one. Raise NeedsEngine if there are too many."""
        self._python_values += values
        if self._python_values > limits.ARRAY_EXECUTOR_PYTHON_VALUES_MAX:
            raise NeedsEngine
        if self._python_values > VALUES_MAX:
            leave_event_loop()


class VectorBatch(msgspec.Struct, frozen=True):
    """The rows between two operators: a vector for each column id."""

    columns: dict[int, Vector]
    count: int
    execution: Execution

    def take(self, rows: np.ndarray) -> VectorBatch:
        return VectorBatch({key: column.take(rows) for key, column in self.columns.items()}, len(rows), self.execution)

    def select(self, mask: np.ndarray) -> VectorBatch:
        (rows,) = mask.nonzero()
        return self if len(rows) == self.count else self.take(rows)

    def narrow(self, ids: Iterable[int]) -> VectorBatch:
        """Return the batch with only these columns."""
        return VectorBatch({key: self.columns[key] for key in ids}, self.count, self.execution)


#: A compiled expression.
Compute = Callable[[VectorBatch], Vector]


def check_row_count(count: int) -> None:
    """Raise NeedsEngine if an operator that multiplies rows would produce too many."""
    if count > limits.ARRAY_EXECUTOR_ROWS_MAX:
        raise NeedsEngine
    if count > limits.ARRAY_EXECUTOR_INLINE_ROWS_MAX:
        leave_event_loop()


def check_bytes(size: int) -> None:
    """Raise NeedsEngine if strings or lists of this size are too large to be made without the engine's accounting."""
    if size > ARRAY_EXECUTOR_BYTES_MAX:
        raise NeedsEngine
    if size > limits.INLINE_WORK_NS:
        leave_event_loop()


def both(left: np.ndarray | None, right: np.ndarray | None) -> np.ndarray | None:
    """Return the intersection of two masks, of which None selects all rows."""
    return right if left is None else left if right is None else left & right


def from_array(array: pa.Array) -> Vector:
    """Return an Arrow array in execution representation as a vector."""
    kind, count, is_valid = array.type, len(array), unpack_validity(array)
    if is_fixed_width(kind):
        numbers = view_numbers(array)
        return Vector(numbers if is_valid is None else np.where(is_valid, numbers, 0), is_valid, array=array)
    if kind == _BOOLEAN:
        return Vector(unpack_booleans(array), is_valid, array=array)
    return Vector(np.arange(count), is_valid, array if count else pa.nulls(1, kind), array=array)


def from_value(value: Any, data_type: DataType) -> Vector:
    """Return a vector with one row that has this SQL value."""
    if (dtype := DTYPES.get(data_type.kind)) is None:
        return from_array(encode_values([value], data_type))
    return Vector(np.zeros(1, dtype), np.zeros(1, bool)) if value is None else Vector(np.array([value], dtype))


def to_array(vector: Vector, kind: pa.DataType) -> pa.Array:
    """Return a vector as an Arrow array of its type. Raise NeedsEngine if it repeats values that are too large."""
    values, is_valid, dictionary = vector.values, vector.is_valid, vector.dictionary
    if vector.array is not None:
        return vector.array
    if is_valid is not None:
        valid_count = np.count_nonzero(is_valid)
        if valid_count == len(is_valid):
            is_valid = None
        elif not valid_count:
            return pa.nulls(len(values), kind)
    if dictionary is None:
        if values.dtype.kind != "b":
            assert values.itemsize == kind.byte_width, (values.dtype, kind)
            return from_numpy(np.ascontiguousarray(values), kind, is_valid)
        bits = [
            None if flags is None else pa.py_buffer(np.packbits(flags, bitorder="little"))
            for flags in (is_valid, values)
        ]
        return pa.Array.from_buffers(kind, len(values), bits)
    if is_valid is None and len(values) == len(dictionary) == 1:
        return dictionary
    if is_valid is not None:
        values = np.where(is_valid, values, len(dictionary))
        dictionary = pa.concat_arrays([dictionary, pa.nulls(1, dictionary.type)])
    if dictionary.get_total_buffer_size() * len(values) > limits.INLINE_WORK_NS:
        check_bytes(_count_repeated_bytes(dictionary, values))
    return take_rows(dictionary, values)


def _count_repeated_bytes(dictionary: pa.Array, rows: np.ndarray) -> int:
    """Return an upper bound on the size of the given rows, or 0 if no value occurs twice among them."""
    repeats = int(np.bincount(rows).max())
    if repeats == 1:
        return 0
    return (
        copied_bytes(take_rows(dictionary, rows))
        if dictionary.type == _STRING_VIEW
        else array_bytes(dictionary) * repeats
    )


def flatten_strings(array: pa.Array) -> pa.Array:
    """Copy string views into the form that Arrow's functions accept. Return any other array as it is."""
    if array.type != _STRING_VIEW:
        return array
    check_bytes(copied_bytes(array))
    return array.cast(pa.large_string())


def concatenate(vectors: Sequence[Vector]) -> Vector:
    """Return the rows of vectors of one type, one after the other."""
    vectors = _share_dictionary(vectors)
    has_nulls = any(vector.is_valid is not None for vector in vectors)
    is_valid = np.concatenate([vector.valid_mask() for vector in vectors]) if has_nulls else None
    return Vector(
        np.concatenate([vector.values for vector in vectors]), is_valid, vectors[0].dictionary, vectors[0].is_ranked
    )


def choose(mask: np.ndarray, selected: Vector, other: Vector) -> Vector:
    """Return the values of ``selected`` in the rows of the mask, and those of ``other`` elsewhere."""
    selected, other = _share_dictionary((selected, other))
    is_valid = None
    if selected.is_valid is not None or other.is_valid is not None:
        is_valid = np.where(mask, selected.valid_mask(), other.valid_mask())
    return Vector(np.where(mask, selected.values, other.values), is_valid, selected.dictionary, selected.is_ranked)


def _share_dictionary(vectors: Sequence[Vector]) -> Sequence[Vector]:
    """Return vectors of one type as indexes into the same dictionary, if they have dictionaries."""
    dictionaries = {id(vector.dictionary): vector.dictionary for vector in vectors if vector.dictionary is not None}
    if len(dictionaries) < 2:
        return vectors
    if pa.types.is_list(vectors[0].dictionary.type):  # type: ignore[union-attr]
        check_bytes(sum(map(array_bytes, dictionaries.values())))
    starts, shared = {}, pa.concat_arrays(list(dictionaries.values()))
    start = 0
    for key, dictionary in dictionaries.items():
        starts[key], start = start, start + len(dictionary)
    return [Vector(vector.values + starts[id(vector.dictionary)], vector.is_valid, shared) for vector in vectors]
