"""Infers the format, header, columns and types of files. This blocks, so call it on a worker thread."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, ColumnUnknown, CrateError, SQLParseError
from cratepy.execution.external.files.chunks import open_parquet, open_source_file, read_beginning, read_chunks
from cratepy.execution.external.files.detection import (
    LINES_NOTICE,
    choose_line_options,
    detect_format,
    doubt_header,
    may_be_lines,
)
from cratepy.execution.external.files.file_columns import csv_names, parse_csv_strings
from cratepy.execution.external.files.formats.csv_dialect import DOUBTFUL_HEADER
from cratepy.execution.external.files.formats.csv_header import Header, number_repeated_names
from cratepy.execution.external.files.formats.json_rows import decode_json_lines
from cratepy.execution.external.files.formats.long_numbers import Digits, has_long_fractions
from cratepy.execution.external.files.formats.parquet_rows import column_type
from cratepy.execution.external.files.formats.parquet_values import (
    ParquetValueStats,
    counts_nanoseconds,
    warn_of_nanoseconds,
)
from cratepy.execution.external.files.formats.parsed_block import Chunk
from cratepy.execution.external.files.line_rows import parse_lines
from cratepy.execution.external.files.log_patterns import TIME_TYPE, list_columns
from cratepy.execution.external.files.log_records import RECORD_COLUMNS
from cratepy.execution.external.files.options import CopyOptions, parse_copy_options
from cratepy.execution.external.files.path_columns import infer_folder_types
from cratepy.execution.external.files.record_detection import choose_record_options
from cratepy.execution.external.files.scans import existing_files, prefix_errors_with_uri, raise_first_error
from cratepy.execution.external.files.sources import SourceFile
from cratepy.execution.external.files.values.json_types import (
    finalize_type,
    group_by_key,
    infer_type,
    merge_types,
    needs_digits,
    widen_for,
)
from cratepy.execution.external.files.values.log_times import check_time_options
from cratepy.execution.external.files.values.text_types import InferredType, StringColumnInference
from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.catalog.schema import SYSTEM_COLUMNS, Keys, SettingValue
from cratepy.model.catalog.source_keys import replace_dots
from cratepy.model.plan.external import FileCall, FileColumn, FileTable
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.types.data_types import DOUBLE, TEXT, UNDEFINED, DataType, TypeKind, innermost

_LINES_HINT: Final = " (say format => 'lines' if the file is not CSV)"


def infer_file_table(call: FileCall, outside: ExternalAccessPolicy) -> FileTable:
    """Sample the files of a table function call and return their format, columns and types.

    A file that was only guessed to be CSV is read as lines if it is malformed and its header is doubtful. Raises
    CrateErrors that name the file and the line.
    """
    given = dict(call.options)
    options: dict[str, SettingValue] = {"empty_string_as_null": True, "auto_detect": True, **given}
    if parse_copy_options(given, None).reads_log_records:
        return _describe_log_records(call, options, outside)
    notices = _choose_format(call, options, outside)
    survey = _SchemaSurvey(options, call.sample_rows, notices=notices)
    files = existing_files(call.uris, parse_copy_options(options, None), outside)
    is_guessed_csv = options["format"] == "csv" and "format" not in given and may_be_lines(files[0], given)
    try:
        for file in files:
            with prefix_errors_with_uri(file):
                survey.sample_file(file)
    except BadCopyFileFormat as error:
        if not is_guessed_csv or file is not files[0]:
            raise
        if not any(notice.endswith(DOUBTFUL_HEADER) for notice in survey.notices):
            is_of_row = error.message.startswith(f"{file.uri}: line ")
            raise error.with_message(error.message + _LINES_HINT * is_of_row) from error
        table = infer_file_table(replace(call, options=(*call.options, ("format", "lines"))), outside)
        return replace(table, notices=(LINES_NOTICE, *table.notices))
    table = _make_table(call, options, files, survey)
    # A header is certain if the statement, or the table of an upload, has its names.
    if is_guessed_csv and survey.first_header is not None and not (call.types or call.inferred_types):
        has_only_text = all(column.type == TEXT for column in table.columns if column.origin == "content")
        if doubt := doubt_header(survey.first_header, has_only_text=has_only_text):
            return replace(table, notices=(doubt, *table.notices))
    return table


def _describe_log_records(call: FileCall, options: dict[str, SettingValue], outside: ExternalAccessPolicy) -> FileTable:
    """Return the format of files that are read as log records, and the columns that all such files have."""
    if call.types or call.inferred_types:
        raise SQLParseError("The option types does not apply to log records, whose columns are fixed")
    given = parse_copy_options(dict(call.options), None)
    files = existing_files(call.uris, given, outside)
    with prefix_errors_with_uri(first := next((file for file in files if file.size_bytes), files[0])):
        options |= choose_record_options(first, given)
    columns = [FileColumn(name, name, kind, is_verified=True) for name, kind in RECORD_COLUMNS.items()]
    columns += _path_columns(files, given, call, RECORD_COLUMNS)
    return FileTable(uris=call.uris, options=options, columns=tuple(columns), converted=tuple(RECORD_COLUMNS))


def _make_table(
    call: FileCall, options: dict[str, SettingValue], files: Sequence[SourceFile], survey: _SchemaSurvey
) -> FileTable:
    """Return the columns and types of files that have been sampled."""
    checked, file = parse_copy_options(options, None), files[-1]
    if survey.needs_digits():
        # Counting the digits of every number in JSON is slow, and few files have a number that needs it.
        survey = _SchemaSurvey(options, call.sample_rows, notices=survey.notices, counts_digits=True)
        for file in files:
            with prefix_errors_with_uri(file):
                survey.sample_file(file)
    decisions = survey.decide()
    if not decisions:
        raise BadCopyFileFormat(f"{file.uri} is empty: it has no columns")
    names = _sql_names(list(decisions), normalizes=call.normalizes_names)
    of_paths = tuple(_path_columns(files, checked, call, {*names, *decisions}))
    if unknown := {field.name for field in call.types + call.inferred_types} - {*names, *(c.name for c in of_paths)}:
        raise ColumnUnknown(f"Column {min(unknown)} of types is unknown; {file.uri} has {', '.join(names)}")
    given, earlier = ({field.name: field.type for field in types} for types in (call.types, call.inferred_types))
    sql_names, fixed = dict(zip(decisions, names, strict=True)), dict(survey.fixed_types)
    if (time_field := _find_time_field(checked, sql_names)) is not None:
        options["time_field"], fixed[time_field] = time_field, TIME_TYPE
    given = {sql_names[source]: kind for source, kind in fixed.items() if sql_names[source] not in earlier} | given
    columns = tuple(
        survey.make_column(name, source, decision, given=given.get(name), earlier=earlier.get(name))
        for name, (source, decision) in zip(names, decisions.items(), strict=True)
    )
    check_time_options(checked, {column.source: column.type for column in columns}, time_field)
    # The warning is irrelevant if the statement has itself chosen between text and another type.
    doubts = (
        f"column {column.name} {decision.warning}"
        for column, decision in zip(columns, decisions.values(), strict=True)
        if decision.warning and (column.type != TEXT if decision.type != TEXT else column.type == TEXT)
        if column.name not in given or decision.type != TEXT
    )
    # JSON has its own null, so no string is treated as NULL in a column of an inferred type.
    nullable = (c for c in columns if c.type.kind != TypeKind.TEXT and (survey.has_cells or not c.is_inferred))
    typed = (survey.texts[c.source] for c in nullable if c.source in survey.texts)
    return FileTable(
        uris=call.uris,
        options=options,
        columns=columns + of_paths,
        missing_words=tuple(sorted({word for column in typed for word in column.missing_words})),
        notices=(*dict.fromkeys(survey.notices), *doubts),
        rows=None if survey.is_partial else survey.rows,
        converted=tuple(c.source for c in columns if survey.stored_types.get(c.source) != {c.type}),
    )


class _SchemaSurvey:
    """Accumulates the columns and types seen in the files sampled so far."""

    def __init__(
        self,
        options: dict[str, SettingValue],
        rows_max: int | None,
        *,
        notices: Sequence[str] = (),
        counts_digits: bool = False,
    ) -> None:
        self._digits: dict[Keys, Digits] | None = {} if counts_digits else None
        self._has_long_fractions = False
        self._options = options
        self._rows_max = rows_max
        self._types: dict[str, DataType] = {}
        self._unnamed: set[str] = set()
        #: For each Parquet column: its Arrow types in the order of the files, and statistics of its values.
        self._arrow_types: dict[str, dict[pa.DataType, None]] = {}
        self._seen: dict[str, ParquetValueStats] = {}
        self._first_uri = ""
        self.first_header: Header | None = None
        self.texts: dict[str, StringColumnInference] = {}
        self.stored_types: dict[str, set[DataType]] = {}
        self.notices = list(notices)
        self.rows = 0
        self.is_partial = False
        self.has_cells = options["format"] in ("csv", "lines")
        #: The types that the format gives to columns, whatever their values are.
        self.fixed_types: dict[str, DataType] = {}
        if options["format"] == "lines":
            checked = parse_copy_options(options, None)
            for name, kind in list_columns(checked.pattern, keeps_unmatched=checked.needs_message).items():
                self._merge_type(name, TEXT)
                if kind is not None or name == checked.time_field:
                    self.fixed_types[name] = kind or TIME_TYPE

    def sample_file(self, file: SourceFile) -> None:
        """Add the schema and a sample of the rows of one file to the survey.

        A CSV or JSON file is skipped entirely if earlier files have already filled the sample.
        """
        trio.from_thread.check_cancelled()
        if file.format == "parquet":
            with open_source_file(file) as raw, open_parquet(file, raw) as parquet:
                is_in_sample = self._rows_max is None or self.rows < self._rows_max
                self.rows += parquet.metadata.num_rows
                schema = parquet.schema_arrow
            fields = dict(zip(number_repeated_names(schema.names), schema.types, strict=True))
            for name, arrow_type in fields.items():
                self._merge_type(name, UNDEFINED)
                self._arrow_types.setdefault(name, {})[arrow_type] = None
                self._seen.setdefault(name, ParquetValueStats(narrows_decimals=self._rows_max is None))
            self._sample_parquet_values(file, fields)
            if is_in_sample and (times := {name for name, kind in fields.items() if counts_nanoseconds(kind)}):
                self._look_for_nanoseconds(file, times)
        elif self.fixed_types and len(self.fixed_types) == len(self._types):
            self.is_partial = True  # No type depends on the rows, so they are not even counted.
        elif not self.is_partial:
            with contextlib.closing(read_chunks(file, parse_copy_options(self._options, None))) as chunks:
                for chunk in chunks:
                    trio.from_thread.check_cancelled()
                    self._collect_notices(file, chunk)
                    wanted = None if self._rows_max is None else self._rows_max - self.rows
                    if chunk.line_format is not None:
                        self.rows += self._sample_lines(chunk, wanted)
                    elif chunk.header is not None:
                        self.rows += self._sample_csv(chunk, wanted)
                    else:
                        self.rows += self._sample_json(chunk, wanted)
                    self.is_partial = self._rows_max is not None and self.rows >= self._rows_max
                    if self.is_partial:
                        break

    def _sample_parquet_values(self, file: SourceFile, fields: Mapping[str, pa.DataType]) -> None:
        """Read a sample of those columns of a Parquet file whose types depend on their values."""
        names = {name for name, arrow_type in fields.items() if self._seen[name].depends_on_values(arrow_type)}
        if not names:
            return
        with contextlib.closing(read_chunks(file, parse_copy_options(self._options, None), names)) as chunks:
            for chunk in chunks:
                trio.from_thread.check_cancelled()
                assert isinstance(chunk.data, pa.RecordBatch)
                for name in names:
                    self._seen[name].observe(chunk.data.column(name))
                is_enough = self._rows_max is not None and chunk.first_line + len(chunk.data) > self._rows_max
                if is_enough or not any(self._seen[name].depends_on_values(fields[name]) for name in names):
                    return

    def _look_for_nanoseconds(self, file: SourceFile, names: set[str]) -> None:
        """Add a notice for each column whose sample loses digits. A scan may leave the file to the engine unseen."""
        with contextlib.closing(read_chunks(file, parse_copy_options(self._options, None), names)) as chunks:
            for chunk in chunks:
                trio.from_thread.check_cancelled()
                assert isinstance(chunk.data, pa.RecordBatch)
                self.notices += (found := warn_of_nanoseconds(chunk.data, names))
                is_enough = self._rows_max is not None and chunk.first_line + len(chunk.data) > self._rows_max
                if is_enough or len(found) == len(names):
                    return

    def _merge_parquet_types(self) -> None:
        """Derive SQL types from the Arrow types of each Parquet column, and merge them into its inferred type."""
        for name, arrow_types in self._arrow_types.items():
            for arrow_type in arrow_types:
                self._merge_type(name, column_type(arrow_type, self._seen[name]))
                self.stored_types.setdefault(name, set()).add(column_type(arrow_type))

    def _collect_notices(self, file: SourceFile, chunk: Chunk) -> None:
        """Keep the dialect notices of the first file.

        The scan reports those of other files, each with its file name.
        """
        self._first_uri = self._first_uri or file.uri
        if chunk.header is not None and file.uri == self._first_uri:
            self.first_header = chunk.header
            self.notices += (notice for notice in chunk.header.notices if notice not in self.notices)

    def _sample_csv(self, chunk: Chunk, wanted: int | None) -> int:
        """Sample up to ``wanted`` rows of a CSV chunk, and return the number of rows in the chunk."""
        assert chunk.header is not None
        names, options = csv_names(chunk), parse_copy_options(self._options, None)
        self._unnamed.update(set(names) - set(chunk.header.names or names))
        for name in names:
            self._merge_type(name, TEXT)
        parsed = parse_csv_strings(chunk, options)
        if not options.ignore_errors:
            raise_first_error(parsed)
        for name, values in zip(names, parsed.columns, strict=True):
            column = self.texts.setdefault(name, StringColumnInference(self._options))
            column.is_comma_separated |= chunk.header.delimiter == ","
            column.observe(pa.array(values[:wanted], pa.string()))
        return parsed.count

    def _sample_lines(self, chunk: Chunk, wanted: int | None) -> int:
        """Sample up to ``wanted`` rows of a chunk of lines, and return the number of rows in the chunk."""
        parsed = parse_lines(chunk, parse_copy_options(self._options, None))
        for name, values in zip(parsed.targets, parsed.columns, strict=True):
            if name not in self.fixed_types:
                self.texts.setdefault(name, StringColumnInference(self._options)).observe(values[:wanted])
        return parsed.count

    def _sample_json(self, chunk: Chunk, wanted: int | None) -> int:
        """Sample up to ``wanted`` lines of a JSON chunk, and return the number of rows sampled."""
        rows = []
        data, ignores_errors = chunk.data, parse_copy_options(self._options, None).ignore_errors
        keeps_digits = has_long_fractions(data)
        self._has_long_fractions |= keeps_digits
        for line, row in islice(decode_json_lines(data, chunk, keeps_digits=keeps_digits), wanted):
            if isinstance(row, CrateError):
                if ignores_errors:
                    continue
                raise type(row)(f"line {line}: {row.message}")
            rows.append(row)
        for name, values in group_by_key(rows).items():
            self._merge_type(name, infer_type(values, (name,), self._digits))
            texts = pa.array(map(str, values if self._types[name] == TEXT else values[:1]), pa.string())
            self.texts.setdefault(name, StringColumnInference(self._options, is_json=True)).observe(texts)
        return len(rows)

    def _merge_type(self, name: str, kind: DataType) -> None:
        """Merge a newly seen type into a column's type. Raises BadCopyFileFormat if there are too many columns."""
        self._types[name] = merge_types(self._types.get(name, UNDEFINED), kind)
        if len(self._types) > limits.FILE_COLUMNS_MAX:
            raise BadCopyFileFormat(f"it has more than {limits.FILE_COLUMNS_MAX} columns")

    def needs_digits(self) -> bool:
        """Return True if a JSON column has numbers that need a NUMERIC, so that a second pass must
        count their digits.
        """
        return not self._arrow_types and any(map(needs_digits, self._types.values()))

    def decide(self) -> dict[str, InferredType]:
        """Return the inferred type and options of each column, keyed by its name in the files.

        Columns that have neither a name nor any value are left out.
        """
        self._merge_parquet_types()
        return {
            name: self.texts[name].decide()
            if kind == TEXT and name in self.texts
            else InferredType(finalize_type(kind, (name,), self._digits or {}))
            for name, kind in self._types.items()
            if name not in self._unnamed or self.texts[name].example is not None
        }

    def make_column(
        self, name: str, source: str, decision: InferredType, *, given: DataType | None, earlier: DataType | None
    ) -> FileColumn:
        """Build the column ``name``, which is called ``source`` in the files.

        Its type is the ``given`` one, or else the one inferred from an ``earlier`` file, widened for these files'
        fractions and new keys, or else the decision's.
        """
        kind = given or decision.type
        if given is None and earlier is not None:
            # A single odd value makes the file's column text. Errors should name that value, not the fractions next to
            # it.
            has_fractions = kind == TEXT and source in self.texts and self.texts[source].has_fractions
            kind = widen_for(earlier, DOUBLE if has_fractions else kind)
        return FileColumn(
            name,
            source,
            kind,
            is_inferred=given is None,
            is_verified=not (self.is_partial or self._has_long_fractions) and kind in (decision.type, given, TEXT),
            takes_strings_only=given is None and not self.has_cells and _has_non_strings_at_text_path(kind, decision),
            decimal_separator=decision.decimal_separator,
            date_order=decision.date_order,
        )


def _choose_format(call: FileCall, options: dict[str, SettingValue], outside: ExternalAccessPolicy) -> list[str]:
    """Add the format of the files to ``options``, with what lines need besides. Return notices about the guesses."""
    checked, notices = parse_copy_options(options, None), list[str]()
    if checked.format is not None:
        options["format"] = checked.format
    if checked.format not in (None, "csv", "lines"):
        return []
    files = existing_files(call.uris, checked, outside)
    first = next((file for file in files if file.size_bytes), files[0])
    if re.search(r"\.(nd)?jsonl?(\.gz|\.zst)?$", first.uri):
        options.setdefault("format", "json")
    with prefix_errors_with_uri(first):
        beginning = read_beginning(first, checked)
        if "format" not in options:
            options["format"] = detect_format(first, beginning, dict(call.options), checked)
            notices += [LINES_NOTICE] * (options["format"] == "lines")
        if options["format"] == "lines":
            chosen, guesses = choose_line_options(beginning, checked)
            options |= chosen
            notices += guesses
            if LINES_NOTICE in notices and not chosen["pattern"]:
                notices.append("say log_records => true to get the time, the level and the fields of each line")
    return notices


def _find_time_field(options: CopyOptions, names: Mapping[str, str]) -> str | None:
    """Return the name in the files of the column that ``time_field`` names. ``names`` maps such names to those of SQL.

    Raises ColumnUnknown if there is no such column.
    """
    if (wanted := options.time_field) is None or wanted in names:
        return wanted
    found = next((source for source, name in names.items() if name == wanted), None)
    if found is None:
        raise ColumnUnknown(f"Column {wanted} of time_field is unknown; the file has {', '.join(names)}")
    return found


def _path_columns(
    files: Sequence[SourceFile], options: CopyOptions, call: FileCall, content: Collection[str]
) -> Iterator[FileColumn]:
    """Yield the virtual columns for partition folders and the file name. Those no option requests are hidden.

    ``content`` has the names of the files' own columns, which take precedence. Raise SQLParseError if the option
    ``filename`` asks for a name that is taken.
    """
    given, taken = {field.name: field.type for field in call.types}, set(content)
    folders = infer_folder_types(files, options)
    for name, source in zip(_sql_names(list(folders), normalizes=call.normalizes_names), folders, strict=True):
        if taken.isdisjoint((name, source)):
            taken |= {name, source}
            kind, is_hidden = given.get(name, folders[source]), not options.hive_partitioning
            yield FileColumn(name, source, kind, origin="folder", is_hidden=is_hidden)
    name = options.filename_column or "filename"
    if name not in taken:
        yield FileColumn(name, name, TEXT, origin="name", is_hidden=options.filename_column is None)
    elif options.filename_column is not None:
        raise SQLParseError(f"The files already have a column {name}; choose another, as in filename => 'source'")


def _has_non_strings_at_text_path(kind: DataType, decision: InferredType) -> bool:
    """Return True if the file has numbers, booleans or objects at some path where ``kind`` has the type text."""
    texts = {keys for keys, part in types_by_keys(kind) if innermost(part) == TEXT}
    found = (innermost(part) for keys, part in types_by_keys(decision.type) if keys in texts)
    return any(part.is_numeric or part.kind in (TypeKind.BOOLEAN, TypeKind.OBJECT) for part in found)


def _sql_names(sources: list[str], *, normalizes: bool) -> list[str]:
    """Convert a file's column names to valid, distinct SQL column names.

    ``normalizes`` also lowercases and simplifies them.
    """
    names: dict[str, None] = {}
    for number, source in enumerate(sources, 1):
        name = re.sub(r"\W+", "_", source.lower()).strip("_") if normalizes else replace_dots(source)
        name = name.lstrip("_") if name in SYSTEM_COLUMNS else name or f"column{number}"
        while name in names or (name != source and name in sources):
            name += f"_{number}"
        names[name] = None
    return list(names)
