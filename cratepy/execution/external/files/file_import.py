"""Reads the files of a COPY FROM on one node: chooses their options and columns, and parses and writes their chunks.

Start at :meth:`FileImport.copy_file`::

    file ─► chunks of bytes ─► parsed columns ─► rows with defaults and ids ─► write ─► the file's summary
       _read_chunks        _parse            _build                              _record_outcome

A *chunk* is a piece of a file with whole records. Chunks are read one after the other, but several are parsed and
written at once. :mod:`.shared_import` extends this class, so that other nodes can take some of them.

Before that, ``_prepare_file`` decides what a file holds: CSV, JSON, Parquet, plain *lines* that a pattern may split
into columns, or *log records* for a table of logs. Values in the file's path, as in ``year=2024/a.csv``, can become
columns too. A *key* is a name as the file spells it. Its column may have another name, as for a key with dots.

The borrowed terms are:

* ``plan.targets`` is the statement's list of columns, or None if it has none. ``plan.partition`` has the values of its
  PARTITION clause.
* A *layout* describes the columns of one version of the table. A *dynamic* table gains columns from its rows.
* ``EarlyColumns`` adds the columns that a file needs before it can be parsed. If a partition refuses rows, it only
  *plans* them, and the write adds those that get a value.
* A ``WriteProgram`` describes an INSERT, and ``BlockWriter`` completes and writes a *block* of rows with it.
* A ``BatchGate`` limits the chunks that are in memory at once.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import ColumnUnknown, CrateError, JobKilled
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.external.files.chunks import read_beginning, read_chunks
from cratepy.execution.external.files.detection import choose_line_options, is_log_for_copy
from cratepy.execution.external.files.formats.csv_header import match_table_columns
from cratepy.execution.external.files.formats.csv_rows import CsvParseState, parse_csv
from cratepy.execution.external.files.formats.json_rows import (
    JsonParseState,
    make_json_parse_state,
    parse_json,
    split_sparse_chunk,
)
from cratepy.execution.external.files.formats.long_numbers import Digits
from cratepy.execution.external.files.formats.parquet_rows import column_type, parse_parquet
from cratepy.execution.external.files.formats.parquet_values import ParquetValueStats, warn_of_nanoseconds
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock, UnknownNames, check_new_columns
from cratepy.execution.external.files.line_rows import choose_line_targets, parse_lines
from cratepy.execution.external.files.log_patterns import MESSAGE, TIME_TYPE, list_columns
from cratepy.execution.external.files.log_records import RECORD_COLUMNS, parse_log_records
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.path_columns import add_path_columns, read_path_values
from cratepy.execution.external.files.progress import CopyProgress, FileSummary
from cratepy.execution.external.files.record_detection import choose_record_options, holds_log_records
from cratepy.execution.external.files.shared_chunks import (
    Place,
    WriteOrder,
)
from cratepy.execution.external.files.sources import SourceFile
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.external.files.values.json_types import finalize_type, infer_type
from cratepy.execution.external.files.values.log_times import check_time_options, read_time_fields, spell_time_numbers
from cratepy.execution.external.files.values.missing_cells import clear_missing_cells
from cratepy.execution.external.files.values.rounded_times import choose_parsed_layout, round_times
from cratepy.execution.writes.block_writer import BlockOutcome, BlockWriter
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.key_columns import assign_columns
from cratepy.execution.writes.rows.layout import TableLayout, make_layout
from cratepy.execution.writes.rows.program import WriteProgram, insert_program
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.schema import Keys, TableDefinition
from cratepy.model.catalog.source_keys import match_keys, propose_name
from cratepy.model.plan.plans import CopyFromPlan, StatementContext
from cratepy.protocols.log_reader.context import is_log_table
from cratepy.resources.batch_gate import BatchGate, MergeWait
from cratepy.types.data_types import TEXT, UNDEFINED, DataType, is_undetermined


class FileImport:
    """The state of one COPY FROM that is shared by all its chunks."""

    def __init__(
        self,
        early: EarlyColumns,
        blocks: BlockWriter,
        plan: CopyFromPlan,
        options: CopyOptions,
        context: StatementContext,
        progress: CopyProgress,
        threads: trio.CapacityLimiter,
    ) -> None:
        self._early = early
        self._blocks = blocks
        self._plan = plan
        #: The options for the current file, which may complete those of the statement.
        self._options = self._given_options = replace(options, now_ms=context.now_ms)
        #: For lines and log records, the table's column for each of their columns that is imported.
        self._line_targets: dict[str, str] = {}
        self._context = context
        self._progress = progress
        self._threads = threads
        layout = make_layout(self._latest_definition())
        self._defaults = {item.name: item.expression for item in plan.insert.defaults}
        self._generated = {item.name for item in plan.insert.generated}
        #: The columns that the cells of a CSV file go to if it has no header.
        self._positional = plan.targets or tuple(c.name for c in layout.columns if c.name not in self._generated)
        #: True if the statement asks for columns from the file's path.
        self._has_path_options = bool(options.hive_partitioning or options.filename_column)
        #: What becomes of a file's names that are no columns of the import.
        self._unknown: UnknownNames = "refused"
        if plan.targets is not None:
            self._unknown = "ignored"
        elif layout.definition.column_policy == "dynamic":
            self._unknown = "added"
        #: Remembers which CSV parser is worth trying first.
        self._csv = CsvParseState()
        #: The column values derived from the current file's path, which are added to each of its rows.
        self._path_values: dict[str, str | None] = {}
        #: This counts the chunks of all files, because many small files fill the write buffers as a large one does.
        self._merge_wait = MergeWait()
        self._use_layout(layout)

    def _latest_definition(self) -> TableDefinition:
        return self._early.read_definition()

    def _use_layout(self, layout: TableLayout) -> None:
        """Parse subsequent chunks with this version of the table's layout.

        Chunks already being parsed keep the previous one.
        """
        self._layout = layout
        #: The names of the columns that are imported.
        self._wanted = self._plan.targets or tuple(column.name for column in layout.columns)
        # For a column that can get its value elsewhere, the JSON parser has to tell an omitted key from a NULL.
        computed = self._generated | self._defaults.keys() | self._path_values.keys()
        needs_absent = not computed.isdisjoint(self._wanted)
        # In this layout, times that have to be rounded as in PostgreSQL keep their microseconds until `round_times`.
        self._parsed_layout = choose_parsed_layout(layout, self._context)
        self._json = make_json_parse_state(
            self._wanted, self._parsed_layout, needs_absent=needs_absent, rename=self._rename_keys
        )

    async def copy_file(self, file: SourceFile) -> None:
        """Import all chunks of one file, and record its summary in the statement's progress.

        Read errors and failed rows are recorded in the summary, not raised. An error that aborts a whole chunk, as with
        ``fail_fast``, is raised once the chunks in flight have finished.
        """
        if opened := await self._open_file(file):
            file, summary = opened
            await self._copy_alone(file, self._read_chunks(file), summary)

    async def _open_file(self, file: SourceFile) -> tuple[SourceFile, FileSummary] | None:
        """Begin the summary of a file, and decide how to read it. Return None if it is unreadable."""
        summary = FileSummary(file.uri)
        self._progress.files.append(summary)
        self._progress.file = file.uri
        if file.error is not None:
            summary.fail(file.error)
            return None
        try:
            self._path_values = self._choose_path_values(file)
            file = await self._prepare_file(file)
        except CrateError as error:
            summary.record_read_error(error)
            return None
        if self._path_values:
            # The state of the JSON parser depends on the path's columns, so it is made again.
            self._use_layout(self._layout)
        return file, summary

    def _read_chunks(self, file: SourceFile) -> Iterator[Chunk]:
        """Yield the chunks of a file. JSON for a wide table is cut further, since omitted keys take memory too."""
        options = replace(self._options, table_columns=tuple(self._layout.position_by_name))
        for chunk in read_chunks(file, options):
            yield from split_sparse_chunk(chunk, columns=len(self._wanted))

    async def _copy_alone(self, file: SourceFile, chunks: Iterator[Chunk], summary: FileSummary) -> None:
        """Import chunks without the help of other nodes."""
        with BatchGate(limits.COPY_CHUNKS_AHEAD) as gate:
            await self._copy_chunks(file, chunks, summary=summary, start_bytes=self._progress.bytes_done, gate=gate)

    async def _copy_chunks(
        self,
        file: SourceFile,
        chunks: Iterator[Chunk],
        *,
        summary: FileSummary,
        start_bytes: int,
        gate: BatchGate,
        share: Callable[[Chunk, Callable[[], Awaitable[None]]], Awaitable[None]] | None = None,
    ) -> None:
        """Read the chunks of a file in turn, and parse and write as many of them at once as the gate admits.

        ``share`` replaces the import of a chunk. It also gets a function that waits for the chunk's turn to write.
        """
        failures: list[CrateError] = []
        # Only shared chunks wait for their turn. If later rows overwrite earlier ones, a chunk waits for all before it
        # to end. Otherwise a few may write at once.
        order = WriteOrder(1 if self._options.overwrite_duplicates else limits.COPY_CHUNKS_AHEAD)

        async def run(copy: Callable[[], Awaitable[None]], place: Place) -> None:
            try:
                await copy()
            except CrateError as error:
                failures.append(error)
            finally:
                # Later chunks wait for both events, even if this one has failed or has never asked for its turn.
                place.begun.set()
                place.ended.set()
                gate.release(limits.COPY_CHUNK_BYTES)

        async def wait_turn(place: Place) -> None:
            await place.wait_turn()
            if failures:
                raise JobKilled("Job killed. An earlier chunk has failed")

        async with trio.open_nursery() as nursery:
            while not failures:
                await gate.acquire(limits.COPY_CHUNK_BYTES)
                try:
                    chunk = await trio.to_thread.run_sync(
                        next, chunks, None, limiter=self._threads, abandon_on_cancel=True
                    )
                    if chunk is not None and not self._options.reads_log_records:
                        chunk = await self._rename_columns(chunk)
                        if isinstance(chunk.data, pa.RecordBatch) and self._unknown == "added":
                            await self._add_columns(chunk.data)
                except CrateError as error:
                    summary.record_read_error(error)
                    break
                if chunk is None:
                    break
                await self._merge_wait.wait(is_in_transaction=bool(self._context.transaction_id))
                if failures:
                    break  # An earlier chunk has failed in the meantime.
                self._merge_wait.record(len(chunk.data) if isinstance(chunk.data, bytes) else chunk.data.nbytes)
                self._add_notices(file, chunk.header.notices if chunk.header else ())
                self._progress.bytes_done = start_bytes + chunk.bytes_done
                place = order.append()
                copy: Callable[[], Awaitable[None]] = partial(self._copy_chunk, chunk, summary)
                if share is not None:
                    copy = partial(share, chunk, partial(wait_turn, place))
                nursery.start_soon(run, copy, place)
        if failures:
            raise failures[0]

    def _add_notices(self, file: SourceFile, notices: Sequence[str]) -> None:
        for notice in notices:
            # A notice spells options as `name => value`, like the arguments of a function. COPY writes `name = value`.
            self._progress.report.add_note(f"COPY FROM {file.uri}: {notice.replace(' => ', ' = ')}")

    async def _prepare_file(self, file: SourceFile) -> SourceFile:
        """Choose the options for a file, and return it with its final format.

        A file counts as JSON if nothing names its format, but it may really be a log. Its beginning is read to find
        out. For a remote file that takes another request, so it is done only if the name has ".log".
        """
        options = self._options = self._given_options
        if await self._holds_log_records(file):
            # The text of a log record goes into the column `body`.
            await self._require_columns({"body": TEXT} if self._plan.targets is None else {})
            chosen = await self._run_in_thread(partial(choose_record_options, file, options))
            self._options = replace(options, reads_log_records=True, **chosen)
            self._line_targets = {name: name for name in RECORD_COLUMNS if name in self._wanted}
            return replace(file, format=chosen["format"])
        # Neither an option nor the suffix .json or .ndjson says that the file is JSON.
        is_json_by_default = (
            options.format is None and file.format == "json" and not re.search(r"\.(nd)?json", file.uri)
        )
        # Only a local file has a `path`.
        if file.format == "lines" or (is_json_by_default and (file.path or ".log" in file.uri)):
            beginning = await self._run_in_thread(partial(read_beginning, file, options))
            if file.format == "json" and await self._run_in_thread(partial(is_log_for_copy, beginning, options)):
                self._add_notices(file, ["the file looks like a log and is read as lines"])
                file = replace(file, format="lines")
            if file.format == "lines":
                # None says that the table takes any column.
                columns = None if self._unknown == "added" else self._wanted
                chosen, notices = await self._run_in_thread(partial(choose_line_options, beginning, options, columns))
                self._add_notices(file, notices)
                await self._prepare_lines(replace(options, format="lines", **chosen))
                return file
        # The file is CSV, JSON or Parquet. If an option names the key that has the time, find or add its column.
        name = options.time_field
        if name is not None:
            time_columns = await self._find_columns([name], lambda _: TIME_TYPE)
            (name,) = match_table_columns([time_columns[name]], self._wanted)
            await self._require_columns({name: TIME_TYPE})
        check_time_options(options, {column.name: column.type for column in self._layout.columns}, name)
        self._options = replace(options, time_field=name)
        return file

    async def _holds_log_records(self, file: SourceFile) -> bool:
        """Return what the option says, or else True if the table is one of logs and the file is no export of it."""
        options = self._given_options
        if options.reads_log_records is not None:
            return options.reads_log_records
        if self._plan.targets is not None or self._plan.partition or not is_log_table(self._layout.definition):
            return False
        return await self._run_in_thread(partial(holds_log_records, file, options, self._wanted))

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, limiter=self._threads, abandon_on_cancel=True)

    async def _prepare_lines(self, options: CopyOptions) -> None:
        """Choose the table's columns for those of a file of lines. Raises ColumnUnknown if text would have no place."""
        # MESSAGE is the column for the text of a line, which a dynamic table can still get.
        known = self._wanted if self._unknown != "added" else (*self._wanted, MESSAGE)
        targets = choose_line_targets(options, known, is_listed=self._unknown == "ignored")
        types = list_columns(options.pattern, keeps_unmatched=True)
        if options.time_field in types:
            types[options.time_field] = TIME_TYPE
        await self._require_columns({column: types[name] or TEXT for name, column in targets.items()})
        # A line that does not match the pattern can be kept only if there is a column for its text.
        keeps_unmatched = options.keeps_unmatched and MESSAGE in targets
        self._options, self._line_targets = replace(options, keeps_unmatched=keeps_unmatched), targets

    async def _require_columns(self, types: Mapping[str, DataType]) -> None:
        """Add those of the columns that a dynamic table lacks. Raises ColumnUnknown for any other table."""
        definition = self._latest_definition()
        if missing := {name: kind for name, kind in types.items() if definition.column(name) is None}:
            if self._unknown != "added":
                raise ColumnUnknown(f"Column {next(iter(missing))} unknown")
            check_new_columns(tuple(missing), unknown="added")
            definition = await self._early.add(missing, {})
        if self._unknown == "added":
            self._use_layout(make_layout(definition))

    async def _find_columns(self, keys: Sequence[str], infer: Callable[[str], DataType]) -> dict[str, str]:
        """Return the column of each key of a file. ``infer`` gives the type of a key whose column has to be added.

        A key with dots normally goes to the column that has its name with the dots replaced. If the statement lists its
        columns, it does so only if that column was made for this key. A key for which the table has no place keeps its
        name.
        """
        definition = self._latest_definition()
        proposed = {key: key if self._unknown == "ignored" else propose_name(key) for key in keys if key}
        if self._unknown == "added":
            found = await assign_columns(self._early, proposed, infer)
        else:
            found = match_keys(definition, proposed)
            # These keys have no column and will get none, so they keep their names, to be ignored or refused later. If
            # a column for another key has that name, they keep the unused name from `match_keys` instead.
            for key in found.new_keys:
                found.columns[key] = key if definition.column(key) is None else found.columns[key]
                found.warnings.pop(key, None)
        # The leading dot marks a warning whose subject is not the name of a column.
        self._progress.column_warnings |= {f".key {key}": warning for key, warning in found.warnings.items()}
        return {key: found.columns.get(key, key) for key in keys}

    def _may_rename(self, keys: Sequence[str]) -> bool:
        """Return True if a key has dots, or if a column was made for a key with another name."""
        return any("." in key for key in keys) or any(column.source_key for column in self._layout.columns)

    async def _rename_columns(self, chunk: Chunk) -> Chunk:
        """Return a chunk of CSV or Parquet with the names of the table's columns."""
        if chunk.header is not None and self._may_rename(chunk.header.names):
            names = await self._find_columns(chunk.header.names, lambda _: TEXT)
            renamed = tuple(names[key] for key in chunk.header.names)
            return replace(chunk, header=replace(chunk.header, names=renamed))
        if isinstance(batch := chunk.data, pa.RecordBatch) and self._may_rename(batch.schema.names):
            names = await self._find_columns(batch.schema.names, lambda key: _infer_parquet_type(batch.column(key)))
            return replace(chunk, data=batch.rename_columns([names[key] for key in batch.schema.names]))
        return chunk

    def _rename_keys(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return rows of JSON with the names of the table's columns. Runs on a worker thread."""
        keys = list(dict.fromkeys(chain.from_iterable(rows)))
        if not self._may_rename(keys):
            return rows

        def infer(key: str) -> DataType:
            # `infer_type` notes the digits of long numbers here, from which `finalize_type` chooses their type.
            digits: dict[Keys, Digits] = {}
            kind = infer_type([row[key] for row in rows if row.get(key) is not None], (key,), digits)
            return kind if kind == UNDEFINED else finalize_type(kind, (key,), digits)

        names = trio.from_thread.run(self._find_columns, keys, infer)
        return [{names[key]: value for key, value in row.items()} for row in rows]

    def _choose_path_values(self, file: SourceFile) -> dict[str, str | None]:
        """Return the values of the file's path that go into columns. Raises ColumnUnknown, InvalidColumnName.

        Without ``hive_partitioning`` a partition folder only fills a column that the table already has.
        """
        found = read_path_values(file, self._options)
        values = dict(zip(match_table_columns(list(found), self._layout.position_by_name), found.values(), strict=True))
        # Only the names that an option asks for may become new columns.
        asked = values if self._options.hive_partitioning else [self._options.filename_column]
        new = [name for name in values if name in asked and name not in self._wanted and self._unknown != "ignored"]
        check_new_columns(new, unknown=self._unknown)
        return {
            name: value
            for name, value in values.items()
            if (name in self._wanted or name in new) and name not in self._generated
        }

    async def _add_columns(self, batch: pa.RecordBatch) -> None:
        """Add the batch's columns that the table lacks, using their Parquet types.

        Columns whose type is undetermined are skipped. If a name is invalid, nothing is added; the error is reported
        later for each row.
        """
        definition = self._latest_definition()
        known = {column.name for column in definition.columns}
        added = {}
        for name, array in zip(batch.schema.names, batch.columns, strict=True):
            if name not in known:
                added[name] = await trio.to_thread.run_sync(_infer_parquet_type, array, limiter=self._threads)
        added = {name: data_type for name, data_type in added.items() if not is_undetermined(data_type)}
        try:
            check_new_columns(tuple(added), unknown="added")
        except CrateError:
            return
        if added:
            definition = await self._early.add(added, {})
            self._use_layout(make_layout(definition))

    async def _copy_chunk(
        self, chunk: Chunk, summary: FileSummary, wait_turn: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Parse and write one chunk. Nothing is changed before ``wait_turn`` has returned."""
        for part in await self._parse_blocks(chunk):
            # A block that is built before its turn must not change the table.
            program, block = await self._build(part, may_change_schema=wait_turn is None)
            if wait_turn is not None:
                await wait_turn()
            outcome = await self._blocks.write(program, block, self._context)
            self._record_outcome(part, outcome, summary)
            wait_turn = None  # Only the first block of a chunk has to wait.
            del block, outcome  # Their memory is needed for the next block.

    async def _parse_blocks(self, chunk: Chunk) -> Iterator[ParsedBlock]:
        """Parse a chunk into blocks that are small enough for one write."""
        self._follow_new_columns()
        parse = partial(self._parse, chunk, self._parsed_layout, self._layout, self._wanted, self._json)
        parsed = await trio.to_thread.run_sync(parse, limiter=self._threads)
        self._progress.column_warnings |= parsed.warnings
        return _split_block(parsed, limits.WRITE_BATCH_ROWS * limits.WRITE_BATCHES_IN_FLIGHT_MAX)

    def _follow_new_columns(self) -> None:
        """Use the columns that earlier chunks have added, so that later ones can use the fast parser."""
        if self._unknown == "added":
            newest = self._latest_definition()
            if newest.version != self._layout.definition.version:
                self._use_layout(make_layout(newest))

    def _parse(
        self,
        chunk: Chunk,
        layout: TableLayout,
        stored_layout: TableLayout,
        wanted: tuple[str, ...],
        json_state: JsonParseState,
    ) -> ParsedBlock:
        """Parse a chunk into columns, convert its strings and add the columns from the file's path.

        ``layout`` has the types to parse with, and ``stored_layout`` those of the table, to which times are rounded.
        They are passed in because this runs on a worker thread, while the event loop may switch to newer ones.
        """
        are_records = self._options.reads_log_records
        if are_records or chunk.line_format is not None:
            # Log records or plain lines. Keep only the imported columns, under the names that the table has for them.
            parse_records = parse_log_records if are_records else parse_lines
            parsed = parse_records(chunk, self._options)
            found = dict(zip(parsed.targets, parsed.columns, strict=True))
            parsed.targets = tuple(self._line_targets.values())
            parsed.columns = [found[name] for name in self._line_targets]
        elif not isinstance(chunk.data, bytes):
            # Parquet arrives as an Arrow batch.
            batch = spell_time_numbers(chunk.data, layout, self._options)
            parsed = parse_parquet(batch, wanted, layout, chunk.first_line, unknown=self._unknown)
            parsed.warnings |= {warning: warning for warning in warn_of_nanoseconds(batch, parsed.targets)}
        elif chunk.header is not None:
            # CSV. If the header has no names, the cells go to the columns by position, skipping those that the
            # statement fills from the file's path.
            names = match_table_columns(chunk.header.names, layout.position_by_name) or [
                name for name in self._positional if name not in self._path_values or not self._has_path_options
            ]
            if self._unknown == "added":
                wanted = (*wanted, *(name for name in names if name and name not in wanted))
            parsed = parse_csv(chunk, names, wanted, layout, self._options, self._csv, unknown=self._unknown)
            clear_missing_cells(parsed, layout, self._options)
        else:
            parsed = parse_json(chunk, wanted, layout, json_state, unknown=self._unknown)
        read_time_fields(parsed, layout, self._options)
        # *Cells* are strings without types of their own, as in CSV and in lines.
        has_cells = chunk.has_cells and not are_records
        convert_strings(parsed, layout, self._options, is_csv=has_cells, may_widen=True, suggests_options=True)
        add_path_columns(parsed, self._path_values, layout, self._options)
        round_times(parsed, layout, stored_layout)
        return parsed

    def _make_program(self, targets: tuple[str, ...]) -> WriteProgram:
        overwrites = self._options.overwrite_duplicates and bool(self._layout.key)
        return insert_program(self._plan.insert, targets=targets, overwrites=overwrites)

    async def _build(self, parsed: ParsedBlock, *, may_change_schema: bool) -> tuple[WriteProgram, RowBlock]:
        """Complete the parsed rows with their defaults and partition values, without writing them."""
        columns = [
            self._with_defaults(name, values, parsed)
            for name, values in zip(parsed.targets, parsed.columns, strict=True)
        ]
        # The values of the PARTITION clause replace those of the file. A column that every row omits is left out too,
        # so that the write computes its default.
        fixed = dict(self._plan.partition)
        kept = [
            (name, values)
            for name, values in zip(parsed.targets, columns, strict=True)
            if values is not None and name not in fixed
        ]
        kept += [(name, [value] * parsed.count) for name, value in fixed.items()]
        program = self._make_program(tuple(name for name, _ in kept))
        new_columns = (*program.new_columns, *self._early.list_planned())
        program = replace(program, new_columns=new_columns, may_change_schema=may_change_schema)
        block, _ = await self._blocks.build_and_start_write(
            program,
            lambda _: [values for _, values in kept],
            parsed.count,
            self._context,
            is_raw=True,
            errors=parsed.errors,
            absent={name: rows for name, rows in parsed.absent.items() if name not in fixed},
            starts_write=False,
        )
        return program, block

    def _with_defaults(
        self, name: str, values: list[Any] | pa.Array, parsed: ParsedBlock
    ) -> list[Any] | pa.Array | None:
        """Fill in, in place, a column's default for the rows that omit it, and return the values.

        Return None if every row omits the column. An Arrow array is always returned unchanged.
        """
        absent = parsed.absent.get(name)
        if not absent or not isinstance(values, list):
            return values
        if len(absent) == parsed.count:
            return None
        default = self._defaults.get(name)
        if default is not None:
            for row in absent:
                values[row] = evaluate_constants((default,), self._context)[0]
        return values

    def _record_outcome(self, parsed: ParsedBlock, outcome: BlockOutcome, summary: FileSummary) -> None:
        """Record the written and failed rows of a block.

        With ``fail_fast``, raise JobKilled for the first failed row, or in a transaction its own error.
        """
        # A transaction cannot skip a row that has failed because of a lock, a limit or a lost node, and not by its
        # values.
        if self._context.transaction_id:
            for row, error in sorted(outcome.errors.items()):
                if self._options.fail_fast or not error.is_fault_of_data:
                    raise error.with_message(f"{error.message} [URI: {summary.uri}, {parsed.error_location(row)}]")
        self._progress.add_written(summary, outcome.written)
        self._progress.rows_failed += len(outcome.errors)
        for row in sorted(outcome.errors):
            summary.add_error(outcome.errors[row], parsed.line_of(row))
        if outcome.errors and self._options.ignore_errors:
            self._progress.report.add_skipped(len(outcome.errors), parsed.describe_errors(summary.uri, outcome.errors))
        if outcome.errors and self._options.fail_fast:
            row = min(outcome.errors)
            error = outcome.errors[row]
            raise JobKilled(f"{error.message} [URI: {summary.uri}, {parsed.error_location(row)}]")


def _infer_parquet_type(array: pa.Array) -> DataType:
    """Return the type of a new column for a batch's values."""
    seen = ParquetValueStats(narrows_decimals=True)
    seen.observe(array)
    return column_type(array.type, seen)


def _split_block(parsed: ParsedBlock, rows_max: int) -> Iterator[ParsedBlock]:
    """Split a parsed block into blocks of at most ``rows_max`` rows. A chunk of very short rows can exceed that."""
    if parsed.count <= rows_max:
        yield parsed
        return
    for start in range(0, parsed.count, rows_max):
        end = min(start + rows_max, parsed.count)
        yield ParsedBlock(
            end - start,
            parsed.targets,
            [values[start:end] for values in parsed.columns],
            lambda row, start=start: parsed.line_of(start + row),  # type: ignore[misc]
            {row - start: error for row, error in parsed.errors.items() if start <= row < end},
            {name: [row - start for row in rows if start <= row < end] for name, rows in parsed.absent.items()},
            failed_columns={row - start: name for row, name in parsed.failed_columns.items() if start <= row < end},
        )
