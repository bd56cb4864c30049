"""Holds the parameter rows of a bulk request in columnar form.

Callers can use them as a sequence of rows or access the columns directly. Sessions produce the parameters and the write
path consumes them; without this shared type, each would transpose a thousand rows twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, overload

import numpy as np
import pyarrow as pa

from cratepy import limits

#: The values of one parameter: SQL values, a NumPy array (int64, float64 or bool, without NULLs) or Arrow strings.
type ParameterColumn = Sequence[Any] | np.ndarray | pa.StringArray


class ObjectTexts(Sequence[Any]):
    """A parameter column of objects and NULLs that are kept as the client's JSON texts, and decoded on first use."""

    __slots__ = ("_values", "decode", "rounds_fractions", "texts")

    def __init__(
        self, texts: list[bytes], decode: Callable[[Sequence[bytes]], list[Any]], *, rounds_fractions: bool = False
    ) -> None:
        self.texts = texts
        #: Decodes some of the texts. Raises CrateError.
        self.decode = decode
        #: True if ``decode`` is known to return a float for every fraction in the texts, and never a Decimal.
        self.rounds_fractions = rounds_fractions
        self._values: list[Any] | None = None

    def __len__(self) -> int:
        return len(self.texts)

    def __getitem__(self, index: int | slice) -> Any:
        return self.values[index]

    def __iter__(self) -> Iterator[Any]:
        return iter(self.values)

    @property
    def values(self) -> list[Any]:
        """Return the decoded values. The result is cached."""
        if self._values is None:
            self._values = self.decode(self.texts)
        return self._values


class ParameterColumns(Sequence[tuple[Any, ...]]):
    """An immutable sequence of ``count`` parameter rows that is stored by column. Row tuples are built on first use."""

    __slots__ = ("_count", "_rows", "columns", "source_bytes")

    def __init__(self, columns: Sequence[ParameterColumn], count: int, *, source_bytes: int = 0) -> None:
        assert set(map(len, columns)) <= {count}
        self.columns = columns
        #: The size of the request that the rows came in, or 0 if it is not known.
        self.source_bytes = source_bytes
        self._count = count
        self._rows: list[tuple[Any, ...]] | None = None

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, index: int) -> tuple[Any, ...]: ...
    @overload
    def __getitem__(self, index: slice) -> list[tuple[Any, ...]]: ...
    def __getitem__(self, index: int | slice) -> tuple[Any, ...] | list[tuple[Any, ...]]:
        return self.rows[index]

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return iter(self.rows)

    @property
    def rows(self) -> list[tuple[Any, ...]]:
        """Return the parameters as one tuple for each row. The result is cached."""
        if self._rows is None:
            lists = [values_of_column(column) for column in self.columns]
            self._rows = list(zip(*lists, strict=True)) if lists else [()] * self._count
        return self._rows

    @property
    def has_many_texts(self) -> bool:
        """Return True if the objects that are still JSON texts are too large to decode on the event loop."""
        objects = [column for column in self.columns if isinstance(column, ObjectTexts)]
        return sum(sum(map(len, column.texts)) for column in objects) > limits.HTTP_INLINE_BODY_BYTES

    def decode_objects(self) -> None:
        """Decode the objects that are still JSON texts. Raises CrateError."""
        self.columns = [column.values if isinstance(column, ObjectTexts) else column for column in self.columns]


def columns_of_rows(rows: Sequence[Sequence[Any]]) -> list[ParameterColumn]:
    """Transpose parameter rows into columns. The shortest row determines the number of columns."""
    if isinstance(rows, ParameterColumns):
        return list(rows.columns)
    return [[row[i] for row in rows] for i in range(min(map(len, rows)))]


def concat_column_chunks(chunks: Sequence[ParameterColumn]) -> ParameterColumn:
    """Concatenate the chunks of one parameter column.

    The result is a NumPy array if some chunks are, all of one dtype, and the others have no NULL. It is an Arrow
    array if some chunk is an Arrow string array, `ObjectTexts` if all chunks are, and otherwise a list.
    """
    if len(chunks) == 1:
        return chunks[0]
    if len(objects := [part for part in chunks if isinstance(part, ObjectTexts)]) == len(chunks):
        return _concat_objects(objects)
    dtypes = {part.dtype for part in chunks if isinstance(part, np.ndarray)}
    if len(dtypes) == 1 and not any(None in part for part in chunks if not isinstance(part, np.ndarray)):
        (dtype,) = dtypes
        return np.concatenate([np.asarray(part, dtype=dtype) for part in chunks])
    if any(isinstance(part, pa.StringArray) for part in chunks):
        # The other chunks hold only strings and NULLs too.
        return pa.concat_arrays(
            [part if isinstance(part, pa.Array) else pa.array(part, pa.string()) for part in chunks]
        )
    return [value for part in chunks for value in values_of_column(part)]


def concat_parameters(requests: Sequence[ParameterColumns]) -> ParameterColumns:
    """Concatenate the rows of several requests. Unlike `concat_column_chunks`, this changes the type of no value."""
    columns: list[ParameterColumn] = []
    for parts in zip(*(request.columns for request in requests), strict=True):
        first: Any = parts[0]
        if all(isinstance(part, np.ndarray) and part.dtype == first.dtype for part in parts):
            columns.append(np.concatenate(parts))
        elif all(isinstance(part, ObjectTexts) for part in parts):
            columns.append(_concat_objects(parts))
        else:
            columns.append(list(chain.from_iterable(map(values_of_column, parts))))
    return ParameterColumns(columns, sum(map(len, requests)))


def _concat_objects(parts: Sequence[Any]) -> ObjectTexts:
    """Concatenate `ObjectTexts` that came by the same protocol."""
    texts = list(chain.from_iterable(part.texts for part in parts))
    return ObjectTexts(texts, parts[0].decode, rounds_fractions=parts[0].rounds_fractions)


def values_of_column(column: ParameterColumn) -> Sequence[Any]:
    """Return a parameter column as a sequence of SQL values."""
    if type(column) is tuple:
        return column
    if isinstance(column, pa.Array):
        values: list[Any] = column.to_pylist()
        return values
    return column.tolist() if isinstance(column, np.ndarray) else column
