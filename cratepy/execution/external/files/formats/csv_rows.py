"""Parses chunks of CSV files into table columns.

The fast path parses a whole chunk with Arrow's CSV reader, using the column types. If a row is rejected, the chunk is
parsed again as strings, and finally record by record, so that errors have line numbers.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa
import pyarrow.csv as pacsv

from cratepy.errors import BadCopyFileFormat, CrateError
from cratepy.execution.external.files.encodings import (
    decode_leniently,
    has_only_valid_characters,
    invalid_character_error,
)
from cratepy.execution.external.files.formats.csv_header import Header, unknown_name_error
from cratepy.execution.external.files.formats.csv_nulls import mark_nulls
from cratepy.execution.external.files.formats.csv_records import has_no_value, offset_after_lines, parse_records
from cratepy.execution.external.files.formats.parsed_block import (
    PARSED_KINDS,
    Chunk,
    ParsedBlock,
    UnknownNames,
    may_be_misread,
)
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.temporal import MICROS

_TRUE: Final = ["true", "t", "TRUE", "True"]
_FALSE: Final = ["false", "f", "FALSE", "False"]
#: The modes tried with Arrow's reader, best first: typed columns; timestamps as strings, for those with an offset and
#: for milliseconds, which CrateDB writes; all columns as strings.
_MODES: Final = ("plain", "stamps", "texts")


@dataclass(slots=True)
class CsvParseState:
    """Remembers the first of the ``_MODES`` that is worth trying on the next chunk."""

    mode: str = "plain"


@dataclass(frozen=True, slots=True)
class _Columns:
    """The columns of a CSV file: the names of all of them, and the indexes of those to import."""

    names: tuple[str, ...]
    targets: tuple[int, ...]

    @property
    def unnamed(self) -> tuple[int, ...]:
        """Return the indexes of the columns that have no name in the header."""
        return tuple(index for index, name in enumerate(self.names) if not name)


def parse_csv(
    chunk: Chunk,
    names: Sequence[str],
    wanted: Sequence[str],
    layout: TableLayout,
    options: CopyOptions,
    state: CsvParseState,
    *,
    unknown: UnknownNames,
) -> ParsedBlock:
    """Parse a chunk of CSV records into a `ParsedBlock`, in which bad records have errors.

    ``names`` are the file's columns and ``wanted`` are those to import. Wanted columns that the table lacks are read as
    strings. A name that is neither wanted nor in the table fails every row, unless ``unknown`` is "ignored". ``state``
    remembers the parsing mode for later chunks.
    """
    if options.unquoted_empty_as_null:
        assert isinstance(chunk.data, bytes)
        assert chunk.header is not None
        chunk = replace(chunk, data=mark_nulls(chunk.data, chunk.header.delimiter, is_single_column=len(names) == 1))
    assert chunk.header is not None
    columns = _Columns(tuple(names), tuple(index for index, name in enumerate(names) if name in wanted))
    known = {*layout.position_by_name, *wanted}
    new = None if unknown == "ignored" else next((name for name in names if name and name not in known), None)
    table = None
    if new is None and chunk.is_regular:
        for mode in _MODES[_MODES.index(state.mode) :]:
            table = _parse_with_arrow(chunk.data, columns, chunk.header.delimiter, layout, options, mode=mode)
            if table is not None:
                # Unusual values in one chunk are no reason to parse all later chunks as strings.
                state.mode = state.mode if mode == "texts" else mode
                break
    if table is None or _has_blank_or_misaligned_rows(table, columns, chunk):
        return _parse_by_record(chunk, columns, chunk.header, new, layout, options)
    targets = tuple(names[index] for index in columns.targets)
    parsed = [table.column(str(index)).combine_chunks() for index in columns.targets]
    return ParsedBlock(table.num_rows, targets, parsed, _LazyLines(chunk, chunk.header.delimiter))


def _parse_with_arrow(
    data: bytes, columns: _Columns, delimiter: str, layout: TableLayout, options: CopyOptions, *, mode: str
) -> pa.Table | None:
    """Parse the target and unnamed columns with Arrow's CSV reader. Return None if a record does not fit the types of
    ``mode``.

    The columns of the resulting table are named by their indexes.
    """
    types = {str(index): pa.string() for index in columns.unnamed}
    for index in columns.targets:
        name = columns.names[index]
        data_type = TEXT if (column := layout.find(name)) is None else column.type
        if (
            data_type.kind not in PARSED_KINDS
            or mode == "texts"
            or data_type.precision not in (None, MICROS.digits)  # Arrow would not round.
            or (mode == "stamps" and data_type.is_timestamp)
            # Arrow would read a time without an offset as UTC.
            or (options.zone is not None and data_type.kind == TypeKind.TIMESTAMPTZ)
            # Arrow would read 1.200 as a fraction.
            or (options.separator_of(name) == "," and data_type.is_numeric)
            # Arrow reads 01067 as 1067, and rounds long numbers.
            or (data_type.is_numeric and layout.column(name).is_inferred)
        ):
            types[str(index)] = pa.string()
        else:
            types[str(index)] = stored_type(data_type)
    try:
        table = pacsv.read_csv(
            pa.BufferReader(data),
            read_options=pacsv.ReadOptions(
                column_names=[str(index) for index in range(len(columns.names))], use_threads=False
            ),
            parse_options=pacsv.ParseOptions(delimiter=delimiter, newlines_in_values=b'"' in data),
            convert_options=pacsv.ConvertOptions(
                column_types=types,
                include_columns=list(types),
                null_values=[*options.null_strings, *options.missing_words],
                strings_can_be_null=bool(options.null_strings) and not options.missing_words,
                quoted_strings_can_be_null=bool(options.null_strings),
                true_values=_TRUE,
                false_values=_FALSE,
            ),
        )
    except pa.ArrowInvalid:
        return None
    return None if may_be_misread(table, data) else table


def _has_blank_or_misaligned_rows(table: pa.Table, columns: _Columns, chunk: Chunk) -> bool:
    """Return True if a row has a value in an unnamed column, or consists only of delimiters and spaces.

    Such a chunk must be parsed record by record.
    """
    if any(
        pc.any(pc.fill_null(pc.not_equal(table.column(str(index)), ""), False)).as_py() for index in columns.unnamed
    ):
        return True
    blank = None
    for index in columns.targets:
        column = table.column(str(index))
        is_empty = pc.is_null(column)
        if pa.types.is_string(column.type):
            is_empty = pc.or_(is_empty, pc.fill_null(pc.equal(column, ""), False))
        blank = is_empty if blank is None else pc.and_(blank, is_empty)
        if not pc.any(blank).as_py():
            return False
    # Columns that are not read may have values.
    assert chunk.header is not None
    line = rf"(^|[\r\n])[ \t\x{ord(chunk.header.delimiter):02x}]+[\r\n]"
    return blank is not None and pc.match_substring_regex(pa.scalar(chunk.data), line).as_py()


def _parse_by_record(
    chunk: Chunk, columns: _Columns, header: Header, new: str | None, layout: TableLayout, options: CopyOptions
) -> ParsedBlock:
    """Parse a chunk record by record, with an error for each bad record.

    A record with too many non-blank values fails, and one with too few gets NULL in its last columns. ``new`` is a
    header name that the table lacks; if it is set, every record fails.
    """
    assert isinstance(chunk.data, bytes)
    names = columns.names
    values: list[list[Any] | pa.Array] = [[] for _ in columns.targets]
    errors: dict[int, CrateError] = {}
    lines: list[int] = []
    text = decode_leniently(chunk.data)
    is_all_text = has_only_valid_characters(text)
    no_text: CrateError | None = None
    no_column = None if new is None else unknown_name_error(new, header, layout.position_by_name)
    for record in parse_records(text, header.delimiter, chunk.first_line, is_regular=chunk.is_regular):
        cells, error = record.cells, record.error or no_column
        if record.is_blank and not options.unquoted_empty_as_null:
            continue
        if len(cells) > len(names) and not has_no_value(cells[len(names) :]):
            error = BadCopyFileFormat(f"Number of values exceeds number of keys in csv file at line {record.line}")
        elif error is None and (misplaced := _unnamed_value(cells, columns)):
            error = BadCopyFileFormat(f"`{misplaced}` stands where the header, line {header.line}, has no name")
        elif error is None and not is_all_text and not has_only_valid_characters("".join(cells)):
            if no_text is None:
                start = offset_after_lines(chunk.data, record.line - chunk.first_line)
                no_text = invalid_character_error(decode_leniently(chunk.data[start:]), record.line, chunk.encoding)
            error = no_text
        if error is not None:
            errors[len(lines)] = error
        for column, index in zip(values, columns.targets, strict=True):
            value = cells[index] if index < len(cells) and error is None else None
            column.append(None if value in options.null_strings else value)
        lines.append(record.line)
    return ParsedBlock(len(lines), tuple(names[p] for p in columns.targets), values, lines.__getitem__, errors)


def _unnamed_value(cells: Sequence[str], columns: _Columns) -> str | None:
    """Return the first non-blank cell in a column that has no name in the header, or None."""
    return next((cells[p] for p in columns.unnamed if p < len(cells) and cells[p].strip()), None)


class _LazyLines:
    """Maps rows to line numbers. The lines are counted only on first use, which happens when a row has failed."""

    def __init__(self, chunk: Chunk, delimiter: str) -> None:
        self._chunk = chunk
        self._delimiter = delimiter
        self._lines: list[int] | None = None

    def __call__(self, row: int) -> int:
        if self._lines is None:
            text = decode_leniently(self._chunk.data)
            found = parse_records(text, self._delimiter, self._chunk.first_line, is_regular=True)
            self._lines = [record.line for record in found]
        return self._lines[row]
