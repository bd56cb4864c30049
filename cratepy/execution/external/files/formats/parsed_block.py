"""Defines `ParsedBlock`, the output of the CSV, JSON and Parquet parsers, and the helpers that they share.

A parsed block has the target columns (Arrow arrays where a fast parser succeeded, raw values otherwise), errors for
rows that are malformed or name unknown columns, and line numbers. Parsers run on worker threads and know nothing about
shards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import field
from typing import Any, Final, Literal

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ColumnUnknown, CrateError, InvalidColumnName
from cratepy.execution.external.files.encodings import Encoding
from cratepy.execution.external.files.formats.csv_header import Header
from cratepy.execution.external.files.formats.line_records import LineFormat
from cratepy.model.catalog.names import check_column_name
from cratepy.model.catalog.schema import SYSTEM_COLUMNS
from cratepy.support.records import dataclass
from cratepy.types.data_types import INTEGER_KINDS, TIMESTAMP_KINDS, TypeKind
from cratepy.types.fixed_width import view_numbers

#: The type kinds that Arrow's readers parse as a cast does, apart from what `may_be_misread` finds.
PARSED_KINDS: Final = INTEGER_KINDS | TIMESTAMP_KINDS | {TypeKind.BOOLEAN, TypeKind.DOUBLE, TypeKind.TEXT}
#: The treatment of column names that the table does not have: added if the table is dynamic, ignored if the statement
#: lists the columns to import, and otherwise refused.
UnknownNames = Literal["added", "ignored", "refused"]


@dataclass(frozen=True, slots=True)
class Chunk:
    """Whole records of a file: the lines starting at ``first_line`` (counted from 1), or a batch of a Parquet file."""

    data: bytes | pa.RecordBatch
    first_line: int
    #: The offset in the file, in bytes on disk, up to which the file has been read.
    bytes_done: int
    encoding: Encoding = Encoding()
    #: Set for CSV files only.
    header: Header | None = None
    #: True if the quoting is regular, so that any CSV parser reads the chunk correctly. See ``csv_records.py``.
    is_regular: bool = True
    #: For JSON that was rewritten with one row on each line: the line of the file in which each row begins.
    row_lines: Sequence[int] | None = None
    #: For such JSON, the error message of each malformed row, keyed by row index.
    faults: Mapping[int, str] = field(default_factory=dict)
    #: Set for files of plain lines only.
    line_format: LineFormat | None = None
    #: For lines that are log records: the last line before the chunk that has a time.
    record_before: str = ""

    @property
    def has_cells(self) -> bool:
        """Return True if the values of the file are strings that have no types of their own, as in CSV."""
        return self.header is not None or self.line_format is not None

    def line_of(self, index: int) -> int:
        """Return the line number in the file for the zero-based line ``index`` of a JSON chunk."""
        return self.first_line + index if self.row_lines is None else self.row_lines[index]


@dataclass(slots=True)
class ParsedBlock:
    """The parsed rows of one chunk.

    ``columns[i]`` has the values for ``targets[i]``, and ``line_of`` maps a row to its line.
    """

    count: int
    targets: tuple[str, ...]
    columns: list[list[Any] | pa.Array]
    line_of: Callable[[int], int]
    errors: dict[int, CrateError] = field(default_factory=dict)
    #: For each target column, the JSON rows that omit it and therefore get its default.
    absent: dict[str, list[int]] = field(default_factory=dict)
    #: Warnings that values may have been misinterpreted, by column, or by a subject that begins with a dot.
    warnings: dict[str, str] = field(default_factory=dict)
    #: For each failed row, the first column whose value could not be read.
    failed_columns: dict[int, str] = field(default_factory=dict)

    def error_location(self, row: int) -> str:
        """Return the location of a row's error for messages: "line N", followed by the column if it is known."""
        return f"line {self.line_of(row)}" + (
            f", column {self.failed_columns[row]}" if row in self.failed_columns else ""
        )

    def describe_errors(self, uri: str, errors: Mapping[int, CrateError]) -> Iterator[tuple[str, int, str]]:
        """Yield the file, the line and a message for the first few of the rows that have these errors."""
        for row in sorted(errors)[: limits.FILE_WARNINGS_MAX]:
            yield uri, self.line_of(row), f"{self.error_location(row)}: {errors[row].message}"


def may_be_misread(table: pa.Table, data: bytes) -> bool:
    """Return True if an Arrow reader may have turned a number of ``data`` into infinity, or wrapped one around."""
    chunks = [chunk for column in table.columns for chunk in column.chunks]
    if any(np.isinf(view_numbers(chunk)).any() for chunk in chunks if chunk.type == pa.float64()):
        return True
    has_negatives = any(view_numbers(chunk).min(initial=0) < 0 for chunk in chunks if pa.types.is_integer(chunk.type))
    return has_negatives and any(letter in data and b"0" + letter in data for letter in (b"x", b"X"))


def check_new_columns(names: Sequence[str], *, unknown: UnknownNames) -> None:
    """Raise ColumnUnknown or InvalidColumnName unless a row may add columns with these names."""
    for name in names:
        if unknown == "refused":
            raise ColumnUnknown(f"Column {name} unknown")
        check_column_name(name)
        if name in SYSTEM_COLUMNS:
            raise InvalidColumnName(f'"{name}" conflicts with system column')
