"""Rows of a file as columns of a table: what the parsers of all formats make, and what they share.

In: whole records, see ``csv_rows``, ``json_rows`` and ``parquet_rows``. Out: :class:`ParsedBlock`: target columns (arrays where a
fast parser succeeded, raw values where not), the rows that are no records or name unknown columns, and line numbers. Parsers run
on worker threads and know nothing of shards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import field
from typing import Any, Final, Literal

import pyarrow as pa

from cratepy import limits
from cratepy.errors import ColumnUnknown, CrateError, InvalidColumnName
from cratepy.model.arrow import stored_type
from cratepy.model.names import check_column_name
from cratepy.model.schema import SYSTEM_COLUMNS
from cratepy.model.types import DataType
from cratepy.records import dataclass

#: Kinds whose texts Arrow parses as CrateDB does; the others are converted value by value.
PARSED_KINDS: Final = frozenset(
    {"boolean", "byte", "smallint", "integer", "bigint", "double precision", "text"}
    | {"timestamp with time zone", "timestamp without time zone"}
)
#: What becomes of names that the table does not know: columns of it if it is dynamic, nothing if the statement lists the columns
#: to import, else errors.
UnknownNames = Literal["added", "ignored", "refused"]


@dataclass(slots=True)
class ParsedBlock:
    """Rows of a block; ``columns[i]`` belongs to ``targets[i]``; ``line_of`` gives the line of a row."""

    count: int
    targets: tuple[str, ...]
    columns: list[list[Any] | pa.Array]
    line_of: Callable[[int], int]
    errors: dict[int, CrateError] = field(default_factory=dict)
    #: Per target: rows that did not name it (JSON), so that they get its default.
    absent: dict[str, list[int]] = field(default_factory=dict)
    #: By column: why its values may be read as something else than they are.
    doubts: dict[str, str] = field(default_factory=dict)
    #: By row: the first column whose value could not be read.
    failed_columns: dict[int, str] = field(default_factory=dict)

    def place_of(self, row: int) -> str:
        """Of its error, for people."""
        return f"line {self.line_of(row)}" + (
            f", column {self.failed_columns[row]}" if row in self.failed_columns else ""
        )

    def describe_errors(self, uri: str, errors: Mapping[int, CrateError]) -> Iterator[tuple[str, int, str]]:
        """Yield the file, the line and a message for the first few of the rows that have these errors."""
        for row in sorted(errors)[: limits.FILE_WARNINGS_MAX]:
            yield uri, self.line_of(row), f"{self.place_of(row)}: {errors[row].message}"


def of_type(column: pa.ChunkedArray, data_type: DataType) -> pa.Array:
    """A parsed column as it is stored; or texts, which ``cells`` reads."""
    array = column.combine_chunks()
    if isinstance(array, pa.ChunkedArray):
        array = pa.concat_arrays(array.chunks) if array.num_chunks else pa.array([], type=array.type)
    if pa.types.is_timestamp(array.type):
        return array.cast(stored_type(data_type))
    return array


def check_new_columns(names: Sequence[str], *, unknown: UnknownNames) -> None:
    """Whether a row may add these columns. Raises ColumnUnknown, InvalidColumnName."""
    for name in names:
        if unknown == "refused":
            raise ColumnUnknown(f"Column {name} unknown")
        check_column_name(name)
        if name in SYSTEM_COLUMNS:
            raise InvalidColumnName(f'"{name}" conflicts with system column')
