"""Scans files for a query, using the parsers of COPY FROM and a table that exists only in the plan.

The first unreadable row fails the query, unless the option ``ignore_errors`` is set to skip such rows.

The planner has already chosen that table's columns and types. ``FileScan.chunks`` cuts the files into pieces, and
``parse_chunk`` turns each into an Arrow batch. *Path columns* come from a file's path, such as ``year=2024/``, and not
from its contents.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ColumnUnknown, CrateError
from cratepy.execution.batches import batch_of
from cratepy.execution.column_values import column_of_raw_values, column_of_values, to_storage_array
from cratepy.execution.engine.inputs import FileChunks, ParquetFiles
from cratepy.execution.engine.parquet import decoded_type
from cratepy.execution.external.files.chunks import open_parquet, open_source_file, read_chunks
from cratepy.execution.external.files.file_columns import csv_names, make_file_layout
from cratepy.execution.external.files.formats.csv_rows import CsvParseState, parse_csv
from cratepy.execution.external.files.formats.json_rows import make_json_parse_state, parse_json
from cratepy.execution.external.files.formats.parquet_rows import parse_parquet
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock
from cratepy.execution.external.files.line_rows import parse_lines
from cratepy.execution.external.files.log_records import parse_log_records
from cratepy.execution.external.files.options import CopyOptions, parse_copy_options
from cratepy.execution.external.files.path_columns import display_path, may_have_matches, read_folder_values
from cratepy.execution.external.files.sources import SourceFile, find_files
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.external.files.values.inferred_columns import fit_to_inferred_type
from cratepy.execution.external.files.values.log_times import read_time_fields, spell_time_numbers
from cratepy.execution.file_reports import FileReport
from cratepy.execution.scan.pruning import column_ranges
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.external import FileTable
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExternalScan, ScanColumn, output_columns
from cratepy.model.settings.access_paths import Declined
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_schema, arrow_type, stored_type
from cratepy.types.data_types import TEXT, DataType, TypeKind
from cratepy.types.input_casts import convert_raw

#: Rows of a Parquet file that a query takes at once.
FILE_BATCH_ROWS: Final = 65_536
#: The engine decodes Parquet files itself if there are at most this many.
DECODED_FILES_MAX: Final = 1_024
#: A deliberately low estimate of the size of a row, so that large files are assumed to have many rows.
_ROW_BYTES: Final = 8
_UPLOAD_HINT: Final = (
    " (to keep the value, upload into a new table with types.{name}=text; types.{name}={type} casts it instead)"
)
_TYPES_HINT: Final = " (say types => {{{name} = 'text'}} to keep the value)"
_SAMPLE_HINT: Final = " (columns and types were inferred from the first rows; say sample_size => -1 for all)"


class FileScan:
    """One scan of a set of files. Only one thread at a time may advance `chunks`, but `parse_chunk` is thread-safe."""

    def __init__(
        self,
        scan: ExternalScan,
        table: FileTable,
        context: StatementContext,
        outside: ExternalAccessPolicy,
        report: FileReport,
    ) -> None:
        self._report = report
        content = [column for column in table.columns if column.origin == "content"]
        self._path_columns = {column.source: column for column in table.columns if column.origin != "content"}
        self._scan, self._table, self._outside = scan, table, outside
        self._options = replace(
            parse_copy_options(table.options, None),
            missing_words=table.missing_words,
            bulk_rows=FILE_BATCH_ROWS,
            now_ms=context.now_ms,
            inferred_separators={c.source: c.decimal_separator for c in table.columns if c.decimal_separator},
            inferred_orders={c.source: c.date_order for c in table.columns if c.date_order},
        )
        self._layout = make_file_layout(content, checked=_find_checked_columns(table, self._options.format))
        self._strings = {column.source for column in table.columns if column.takes_strings_only}
        self._all = [column.source for column in content]
        self._wanted = [c.source for c in scan.columns if c.source not in self._path_columns] or self._all[:1]
        if self._options.ignore_errors:
            # Which rows are skipped must not depend on the columns that a query happens to use.
            self._wanted = self._all
        ranges = [
            column_range for column_range in column_ranges(scan, context) if column_range.source not in table.converted
        ]
        self._ranges = [column_range for column_range in ranges if column_range.source not in self._path_columns]
        self._path_ranges = [column_range for column_range in ranges if column_range.source in self._path_columns]
        self._csv = CsvParseState()

    def chunks(self) -> Iterator[tuple[SourceFile, Chunk]]:
        """Yield each chunk with its file, skipping files whose path columns cannot match the filter."""
        types = {source: column.type for source, column in self._path_columns.items()}
        wanted = None if self._options.reads_log_records else self._wanted
        for file in existing_files(self._table.uris, self._options, self._outside):
            if not may_have_matches(self._path_values(file), types, self._path_ranges):
                continue
            with prefix_errors_with_uri(file):
                for chunk in read_chunks(file, self._options, wanted, self._ranges):
                    for notice in chunk.header.notices if chunk.header else ():
                        if notice not in self._table.notices:
                            self._report.add_note(f"{file.uri}: {notice}")
                    yield file, chunk

    def _path_values(self, file: SourceFile) -> dict[str, str | None]:
        """Return the file's values of the path columns: its path, and the values in its folder names."""
        folders = read_folder_values(file, self._options)
        return {
            source: folders.get(source) if column.origin == "folder" else display_path(file)
            for source, column in self._path_columns.items()
        }

    def for_engine(self, *, is_scanned_once: bool, decoded_bytes_max: int) -> ParquetFiles | FileChunks | Declined:
        """Return local files in a form that the engine reads on its own threads.

        Parquet files that it can decode itself, up to ``decoded_bytes_max`` compressed bytes, are returned as such, and
        others as lazily parsed chunks.
        """
        if any("://" in uri.removeprefix("file://") for uri in self._table.uris):
            return Declined("a file is not local")
        files = existing_files(self._table.uris, self._options, self._outside)
        if not all(file.path for file in files):
            return Declined("a file is not local")
        if decoded := self._parquet_files(files, decoded_bytes_max):
            return decoded
        size = sum(file.size_bytes for file in files)
        if size <= limits.COPY_CHUNK_BYTES:
            return Declined("the files are small")
        if not is_scanned_once:
            return Declined("the query reads more than these files, or reads them more than once")
        rows = self._table.rows or size // _ROW_BYTES
        return FileChunks(
            lambda: (partial(self.parse_chunk, *found) for found in self.chunks()),
            max(rows, limits.SMALL_FRAGMENT_ROWS_MAX + 1),
        )

    def _parquet_files(self, files: Sequence[SourceFile], bytes_max: int) -> ParquetFiles | None:
        """Return the Parquet files for the engine to decode natively, or None if it cannot.

        It cannot if they are not Parquet or differ in schema, a wanted column needs conversion or comes from the path,
        errors are to be ignored, a file is listed twice, or a limit is exceeded. ``bytes_max`` limits the compressed
        size, because the engine's process grows by half of the bytes that it reads.
        """
        table = self._table
        if self._options.format != "parquet" or table.missing_words or set(self._wanted) & set(table.converted):
            return None
        if self._options.ignore_errors or any(column.source in self._path_columns for column in self._scan.columns):
            return None
        paths = tuple(file.path for file in files)
        if len(set(paths)) < len(paths) or len(paths) > DECODED_FILES_MAX:
            return None
        schemas, rows, size = set(), 0, 0
        for file in files:
            with prefix_errors_with_uri(file), open_source_file(file) as raw, open_parquet(file, raw) as parquet:
                schemas.add(_decoded_fields(parquet, self._wanted))
                rows, size = rows + parquet.metadata.num_rows, size + _compressed_bytes(parquet, self._wanted)
            if size > bytes_max:
                return None
        fields = schemas.pop()
        return None if schemas or fields is None else ParquetFiles(paths, pa.schema(fields), rows, self._ranges)

    def parse_chunk(self, file: SourceFile, chunk: Chunk) -> pa.RecordBatch:
        """Parse a chunk and return the scan's columns as a batch.

        Failed rows raise an error, or are skipped with ``ignore_errors``.
        """
        with prefix_errors_with_uri(file):
            parsed, has_cells = self._parse_raw(chunk), chunk.has_cells and not self._options.reads_log_records
            values = dict(zip(parsed.targets, parsed.columns, strict=True))
            parsed.targets, parsed.absent = tuple(name for name in self._wanted if name in values), {}
            parsed.columns = [
                self._replace_null_words(name, values[name], is_csv=file.format == "csv") for name in parsed.targets
            ]
            read_time_fields(parsed, self._layout, self._options)
            for index, column in enumerate(map(self._layout.column, parsed.targets)):
                if column.is_inferred:
                    fit_to_inferred_type(
                        parsed,
                        index,
                        column,
                        self._report.add_note,
                        is_csv=has_cells,
                        stringifies=column.name not in self._strings,
                    )
            convert_strings(parsed, self._layout, self._options, is_csv=has_cells, suggests_options=True)
            for subject, warning in parsed.warnings.items():
                # The warnings spell options as COPY does. A table function takes them as ``name => value``.
                self._report.add_note(warning.replace(" = ", " => "), subject)
            read = self._all if self._options.ignore_errors else [column.source for column in self._scan.columns]
            types = {c.source: c.type for c in self._table.columns} | {c.source: c.type for c in self._scan.columns}
            arrays = {name: _build_array(parsed, name, types[name]) for name in read if name not in self._path_columns}
            if not self._options.ignore_errors:
                raise_first_error(parsed, self._hint(parsed))
            path_values = self._path_values(file)
            columns = [
                _constant_array(path_values[c.source], c, parsed.count) if c.source in path_values else arrays[c.source]
                for c in self._scan.columns
            ]
            if parsed.errors:
                columns = self._skip_failed_rows(file, parsed, columns)
            return batch_of(arrow_schema(output_columns(self._scan)), columns, parsed.count - len(parsed.errors))

    def _skip_failed_rows(self, file: SourceFile, parsed: ParsedBlock, columns: list[pa.Array]) -> list[pa.Array]:
        """Report the rows that have errors, and return the columns without them."""
        self._report.add_skipped(len(parsed.errors), parsed.describe_errors(file.uri, parsed.errors))
        kept = pa.array(np.delete(np.arange(parsed.count), list(parsed.errors)))
        # Arrow cannot take from the string views of the engine.
        pairs = zip(columns, self._scan.columns, strict=True)
        return [to_storage_array(array, column.type).take(kept).cast(array.type) for array, column in pairs]

    def _hint(self, parsed: ParsedBlock) -> str:
        """Return a suffix for an error message that names the option that would read the first failed row, or ""."""
        if self._table.rows is None:
            return _SAMPLE_HINT
        source = parsed.failed_columns.get(min(parsed.errors, default=0))
        column = next((c for c in self._table.columns if c.source == source and c.is_inferred), None)
        if column is None:
            return ""
        if self._table.uris[0].startswith("upload://") and column.type == TEXT:
            return f" (types.{column.name}=text stores the value as text)"
        if self._table.uris[0].startswith("upload://"):
            return _UPLOAD_HINT.format(name=column.name, type=column.type.name)
        return _TYPES_HINT.format(name=quoted_name(column.name))

    def _parse_raw(self, chunk: Chunk) -> ParsedBlock:
        """Parse a chunk with the parser of its format."""
        layout = self._layout
        if self._options.reads_log_records:
            return parse_log_records(chunk, self._options)
        if chunk.line_format is not None:
            return parse_lines(chunk, self._options)
        if not isinstance(chunk.data, bytes):
            batch = spell_time_numbers(chunk.data, layout, self._options)
            return parse_parquet(batch, self._wanted, layout, chunk.first_line, unknown="ignored")
        if chunk.header is None:
            state = make_json_parse_state(self._all, layout, needs_absent=False)
            state.keeps_digits = not all(c.is_verified for c in self._table.columns if c.origin == "content")
            return parse_json(chunk, self._all, layout, state, unknown="refused")
        # An unnamed column that was empty in the sample must stay empty in later rows.
        names = [name if layout.find(name) or name in chunk.header.names else "" for name in csv_names(chunk)]
        wanted = self._wanted if set(names) & set(self._wanted) else self._all
        return parse_csv(chunk, names, wanted, layout, self._options, self._csv, unknown="refused")

    def _replace_null_words(self, name: str, values: Any, *, is_csv: bool) -> Any:
        """Replace the strings that mean NULL, such as ``n/a``, with NULL in one column's values.

        Do nothing unless the options have ``missing_words``. Those do not apply to text columns. In CSV the
        ``null_strings`` are then also replaced, in any column.
        """
        if not self._options.missing_words:
            return values
        words = self._options.null_strings if is_csv else ()
        words += () if self._layout.column(name).type.kind == TypeKind.TEXT else self._options.missing_words
        if isinstance(values, list):
            return [None if value in words else value for value in values]
        return (
            pc.if_else(pc.is_in(values, pa.array(words, pa.string())), None, values)
            if pa.types.is_string(values.type)
            else values
        )


def _decoded_fields(parquet: Any, wanted: Sequence[str]) -> tuple[tuple[str, pa.DataType], ...] | None:
    """Return the names and Arrow types of the wanted columns for the engine, or None if it cannot
    decode one of them.
    """
    schema = parquet.schema_arrow
    plain = {leaf.path for leaf in parquet.schema if leaf.physical_type != "INT96"}
    if any(name not in plain or schema.names.count(name) != 1 for name in wanted):
        return None
    fields = tuple((name, decoded_type(schema.field(name).type)) for name in wanted)
    return None if any(kind is None for _, kind in fields) else fields


def _compressed_bytes(parquet: Any, wanted: Sequence[str]) -> int:
    """Return the compressed size of the wanted columns of a Parquet file."""
    places = [index for index, leaf in enumerate(parquet.schema) if leaf.path in wanted]
    groups = map(parquet.metadata.row_group, range(parquet.metadata.num_row_groups))
    return sum(group.column(index).total_compressed_size for group in groups for index in places)


def _build_array(parsed: ParsedBlock, name: str, data_type: DataType) -> pa.Array:
    """Return a parsed column as an array of the given type (NULLs if it is missing), adding conversion errors to
    ``parsed``.
    """
    if name not in parsed.targets:
        return pa.nulls(parsed.count, arrow_type(data_type))
    values: Any = parsed.columns[parsed.targets.index(name)]
    if isinstance(values, list) or values.type != stored_type(data_type):
        errors: dict[int, CrateError] = {}
        values = column_of_raw_values(values, data_type, errors)
        parsed.errors = errors | parsed.errors
        parsed.failed_columns = dict.fromkeys(errors, name) | parsed.failed_columns
    return values.cast(arrow_type(data_type))


def _constant_array(text: str | None, column: ScanColumn, count: int) -> pa.Array:
    """Return an array that repeats a value from a file's path ``count`` times.

    Raises ConversionError if the type cannot hold it.
    """
    value = column_of_values([convert_raw(text, column.type)], column.type)
    return value.take(np.zeros(count, np.int32)).cast(arrow_type(column.type))


def _find_checked_columns(table: FileTable, format: str | None) -> set[str]:
    """Return the columns whose values must be checked, because an implicit cast to the column's type
    might change one.
    """
    # Any text column takes JSON values in their JSON form, which a cast does not do.
    columns = [column for column in table.columns if column.is_inferred or column.type == TEXT]
    if format == "parquet":
        return {column.source for column in columns if column.source in table.converted}
    return {column.source for column in columns if format == "json" or not column.is_verified}


def existing_files(uris: Sequence[str], options: CopyOptions, outside: ExternalAccessPolicy) -> list[SourceFile]:
    """Return the files that the URIs match, raising the first error if one cannot be found or read."""
    files = find_files(uris, options, outside)
    for file in files:
        if file.error is not None:
            raise file.error
    return files


def raise_first_error(parsed: ParsedBlock, hint: str = "") -> None:
    """Raise the error of the first failed row of a block, if any, prefixed with its location.

    ``hint`` is appended if the error concerns a column's type or an unknown column.
    """
    if parsed.errors:
        row = min(parsed.errors)
        error = parsed.errors[row]
        is_of_types = row in parsed.failed_columns or isinstance(error, ColumnUnknown)
        raise error.with_message(f"{parsed.error_location(row)}: {error.message}{hint if is_of_types else ''}")


@contextlib.contextmanager
def prefix_errors_with_uri(file: SourceFile) -> Iterator[None]:
    """Prefix the message of any CrateError raised in the block with the file's URI."""
    try:
        yield
    except CrateError as error:
        raise error.with_message(f"{file.uri}: {error.message}") from error
