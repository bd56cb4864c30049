"""Executes COPY FROM. Several chunks of a file are parsed and written while the next ones are read:

  file ──read (thread)──► chunk ──parse, complete (thread)──► rows ──► shards (threads) ──► fsync
         one at a time            COPY_CHUNKS_AHEAD chunks at a time

Failed rows do not fail the statement. They are counted by message, with line numbers, and without RETURN SUMMARY a
warning gives their number and the first error. An unreadable or truncated file, or a statement that could not write any
row, is an error (CrateDB returns a row count) unless RETURN SUMMARY reports it. ``distributed_copy.py`` decides which
nodes read the files, and ``shared_chunks.py`` lets others parse and write the chunks of a large one.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import fields, replace
from functools import partial
from itertools import chain, islice
from typing import Any, Final, TypeVar

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import BadRequest, ColumnUnknown, CrateError, JobKilled
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.external.files.chunk_messages import ChunkReport, ImportChunk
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
from cratepy.execution.external.files.options import CopyOptions, parse_copy_options
from cratepy.execution.external.files.parquet_parts import ParquetPart, divide_file, is_same_file, read_part
from cratepy.execution.external.files.path_columns import add_path_columns, read_path_values
from cratepy.execution.external.files.progress import CopyProgress, FileSummary
from cratepy.execution.external.files.record_detection import choose_record_options, holds_log_records
from cratepy.execution.external.files.shared_chunks import (
    PART_DESCRIPTIONS,
    FileSetup,
    Helpers,
    PartDescription,
    Place,
    WriteOrder,
    decode_chunk,
    encode_chunk,
)
from cratepy.execution.external.files.sources import SourceFile, find_files
from cratepy.execution.external.files.turns import Turns
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.external.files.values.json_types import finalize_type, infer_type
from cratepy.execution.external.files.values.log_times import check_time_options, read_time_fields, spell_time_numbers
from cratepy.execution.external.files.values.missing_cells import clear_missing_cells
from cratepy.execution.external.files.values.rounded_times import choose_parsed_layout, round_times
from cratepy.execution.results import Result
from cratepy.execution.writes.block_writer import BlockOutcome, BlockWriter, SchemaChangeNeeded
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.key_columns import assign_columns
from cratepy.execution.writes.rows.layout import TableLayout, make_layout
from cratepy.execution.writes.rows.program import insert_program
from cratepy.model.catalog.schema import Keys, TableDefinition
from cratepy.model.catalog.source_keys import match_keys, propose_name
from cratepy.model.plan.plans import CopyFromPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.log_reader.context import is_log_table
from cratepy.resources.batch_gate import BatchGate
from cratepy.resources.bulk import BATCH_COPIES
from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.scheduler import CURRENT_USER, limit_threads
from cratepy.types.data_types import BIGINT, OBJECT, TEXT, UNDEFINED, DataType, TypeKind, innermost, is_undetermined

_T = TypeVar("_T")

#: How long a node waits for the cluster state of a chunk's sender, before it leaves the chunk to that.
CHUNK_STATE_WAIT_S: Final = 5.0

#: RETURN SUMMARY's columns, as in CrateDB.
SUMMARY_COLUMNS: Final = (
    OutputColumn(1, "node", OBJECT),
    OutputColumn(2, "uri", TEXT),
    OutputColumn(3, "success_count", BIGINT),
    OutputColumn(4, "error_count", BIGINT),
    OutputColumn(5, "errors", OBJECT),
)


class CopyFromExecutor:
    """Executes COPY FROM on this node and tracks its progress."""

    def __init__(
        self, *, cluster: ClusterService, blocks: BlockWriter, outside: ExternalAccessPolicy, turns: Turns
    ) -> None:
        self._turns = turns
        self._outside = outside
        self._cluster = cluster
        self._blocks = blocks
        self._threads = limit_threads("copy from", limits.WRITE_THREADS_MAX)
        self._running: dict[str, CopyProgress] = {}

    def progress(self, job_id: str) -> CopyProgress | None:
        """Return the progress of a COPY FROM, or None if the job is not running one on this node."""
        return self._running.get(job_id)

    async def copy_from(self, plan: CopyFromPlan, context: StatementContext) -> Result:
        """Import this node's share of the plan's files, and return the row count or the RETURN SUMMARY rows.

        Without RETURN SUMMARY, raise an error if a file is unreadable or, unless errors are ignored, if every row
        failed.
        """
        options = parse_copy_options(plan.options, plan.format)
        uris = _uris(evaluate_constants((plan.uris,), context)[0])
        files = await trio.to_thread.run_sync(
            find_files, uris, options, self._outside, limiter=self._threads, abandon_on_cancel=True
        )
        number, readers = plan.share or (0, 1)
        helpers = self._find_helpers(plan, options, uris)
        # Files that are small beside a reader's share keep all readers busy without help.
        helped_bytes_min = 0 if readers == 1 else sum(file.size_bytes for file in files) // (2 * readers)
        files = [file for file in files if zlib.crc32(file.uri.encode(errors="replace")) % readers == number]
        if not plan.returns_summary:
            for file in files:
                if file.error is not None:
                    raise type(file.error)(f"COPY FROM: {file.error.message}")
        progress = CopyProgress(bytes_total=sum(file.size_bytes for file in files))
        self._running[context.job_id] = progress
        try:
            early = EarlyColumns(self._cluster, plan.table_uuid, plan.table, context.author)
            copy_state = _CopyFromState(early, self._blocks, plan, options, context, progress, self._threads)
            with early.writing():
                for file in files:
                    await copy_state.copy_file(file, helpers if file.size_bytes >= helped_bytes_min else None)
        finally:
            del self._running[context.job_id]
        if plan.returns_summary:
            return Result(columns=SUMMARY_COLUMNS, rows=self._summary(progress), warnings=_data_warnings(progress))
        _raise_if_unreadable(progress)
        if not options.ignore_errors:
            _raise_if_all_rows_failed(progress)
        return Result(rowcount=progress.rows_written, warnings=_warnings(progress, options))

    def _find_helpers(self, plan: CopyFromPlan, options: CopyOptions, uris: Sequence[str]) -> Helpers | None:
        """Return the nodes that share the work on large files, or None if this node works alone.

        Only one node draws from a sequence, so that the numbers follow the file and the session knows the last.
        """
        is_in_buckets = all(uri.startswith(("s3://", "az://")) for uri in uris)
        if plan.insert.numbered or not (is_in_buckets if options.is_shared is None else options.is_shared):
            return None
        helpers = Helpers(self._cluster, self._turns, plan, options)
        return helpers if helpers.nodes else None

    async def import_chunk(self, request: ImportChunk) -> ChunkReport | None:
        """Import a chunk that another node has read. Return None if it needs new columns or memory is short.

        Waiting for memory could deadlock, because later chunks hold theirs until this one is written.
        """
        account, size_bytes = LEDGER.accounts[Use.BULK_WRITES], BATCH_COPIES * len(request.data or b"")
        if not account.try_reserve(size_bytes):
            return None
        try:
            version = request.state_version
            await self._cluster.wait_for(lambda state: state.version >= version, timeout_s=CHUNK_STATE_WAIT_S)
            if request.data is None:
                return await self._import_part(request)
            chunk, setup = await trio.to_thread.run_sync(decode_chunk, request, limiter=self._threads)
            CURRENT_USER.set(setup.context.user)
            state = _CopyFromState.for_chunk(setup, cluster=self._cluster, blocks=self._blocks, threads=self._threads)
            return await state.import_in_turn(chunk, setup.uri, partial(self._turns.wait_turn, request.ticket))
        finally:
            account.release(size_bytes)

    async def _import_part(self, request: ImportChunk) -> ChunkReport | None:
        """Read and import row groups of a Parquet file. Return None unless this node sees the sender's file."""
        described = PART_DESCRIPTIONS.decode(request.description)
        setup, part = described.setup, described.part
        CURRENT_USER.set(setup.context.user)
        uris = [part.path] if part.path else _uris(evaluate_constants((setup.plan.uris,), setup.context)[0])

        def find() -> SourceFile | None:
            files = find_files(uris, parse_copy_options(setup.plan.options, setup.plan.format), self._outside)
            named = (file for file in files if (file.path or file.uri) == (part.path or setup.uri))
            return next((file for file in named if file.error is None and is_same_file(file, part)), None)

        if (file := await trio.to_thread.run_sync(find, limiter=self._threads, abandon_on_cancel=True)) is None:
            return None
        state = _CopyFromState.for_chunk(setup, cluster=self._cluster, blocks=self._blocks, threads=self._threads)
        await self._turns.wait_turn(request.ticket)
        return await state.import_part(replace(file, uri=setup.uri), part)

    def _summary(self, progress: CopyProgress) -> list[tuple[Any, ...]]:
        """Return the RETURN SUMMARY rows of this node, one per file."""
        node_id = self._cluster.node_id
        info = self._cluster.state.nodes.get(node_id)
        node = {"id": node_id, "name": node_id if info is None else info.name}
        return [(node, file.uri, file.success_count, file.error_count, file.errors()) for file in progress.files]


class _FixedColumns(EarlyColumns):
    """Refuses new columns, whose types must not come from a chunk that is parsed ahead of its turn."""

    async def add(self, types: dict[str, DataType], keys: Mapping[str, str]) -> TableDefinition:
        raise SchemaChangeNeeded(types)


class _CopyFromState:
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
        self._positional = plan.targets or tuple(c.name for c in layout.columns if c.name not in self._generated)
        self._has_path_options = bool(options.hive_partitioning or options.filename_column)
        self._unknown: UnknownNames = "refused"
        if plan.targets is not None:
            self._unknown = "ignored"
        elif layout.definition.column_policy == "dynamic":
            self._unknown = "added"
        self._csv = CsvParseState()
        #: The column values derived from the current file's path, which are added to each of its rows.
        self._path_values: dict[str, str | None] = {}
        self._use_layout(layout)

    @classmethod
    def for_chunk(
        cls, setup: FileSetup, *, cluster: ClusterService, blocks: BlockWriter, threads: trio.CapacityLimiter
    ) -> _CopyFromState:
        """Return a state that parses like the one that `_describe` was called on, but has counts of its own."""
        plan, context = setup.plan, setup.context
        options = replace(parse_copy_options(plan.options, plan.format), **setup.options)
        early = _FixedColumns(cluster, plan.table_uuid, plan.table, context.author)
        state = cls(early, blocks, plan, options, context, CopyProgress(), threads)
        state._positional, state._unknown, state._csv.mode = setup.positional, setup.unknown, setup.csv_mode
        state._line_targets, state._path_values = setup.line_targets, setup.path_values
        state._use_layout(make_layout(setup.definition))
        return state

    def _describe(self, uri: str) -> FileSetup:
        options = {field.name: getattr(self._options, field.name) for field in fields(CopyOptions)}
        return FileSetup(
            plan=self._plan,
            context=msgspec.structs.replace(self._context.for_other_node(), warnings={}),
            definition=self._layout.definition,
            uri=uri,
            options={name: value for name, value in options.items() if value != getattr(self._given_options, name)},
            positional=self._positional,
            unknown=self._unknown,
            line_targets=self._line_targets,
            path_values=self._path_values,
            csv_mode=self._csv.mode,
        )

    def _latest_definition(self) -> TableDefinition:
        return self._early.read_definition()

    def _use_layout(self, layout: TableLayout) -> None:
        """Parse subsequent chunks with this version of the table's layout.

        Chunks already being parsed keep the previous one.
        """
        self._layout = layout
        self._wanted = self._plan.targets or tuple(column.name for column in layout.columns)
        computed = self._generated | self._defaults.keys() | self._path_values.keys()
        needs_absent = not computed.isdisjoint(self._wanted)
        self._parsed_layout = choose_parsed_layout(layout, self._context)
        self._json = make_json_parse_state(
            self._wanted, self._parsed_layout, needs_absent=needs_absent, rename=self._rename_keys
        )

    async def copy_file(self, file: SourceFile, helpers: Helpers | None) -> None:
        """Import all chunks of one file, and record its summary in the statement's progress.

        Read errors and failed rows are recorded in the summary, not raised. An error that aborts a whole chunk, as with
        ``fail_fast``, is raised once the chunks in flight have finished.
        """
        summary = FileSummary(file.uri)
        self._progress.files.append(summary)
        self._progress.file = file.uri
        if file.error is not None:
            summary.fail(file.error)
            return
        try:
            self._path_values = self._choose_path_values(file)
            file = await self._prepare_file(file)
            parts: list[ParquetPart] = []
            if helpers is not None and file.format == "parquet":
                parts, helpers = await self._divide_parquet(file, helpers)
        except CrateError as error:
            summary.record_read_error(error)
            return
        if self._path_values:
            self._use_layout(self._layout)
        if helpers is not None and parts:
            await self._share_parts(file, parts, summary, helpers)
            return
        options = replace(self._options, table_columns=tuple(self._layout.position_by_name))
        chunks = (
            piece
            for chunk in read_chunks(file, options)
            for piece in split_sparse_chunk(chunk, columns=len(self._wanted))
        )
        copy = partial(self._copy_chunks, file, summary=summary, start_bytes=self._progress.bytes_done)
        with BatchGate(limits.COPY_CHUNKS_AHEAD) as gate:
            # The first chunks add the file's columns, and are all that a small file has.
            first = chunks if helpers is None else islice(chunks, limits.COPY_CHUNKS_AHEAD)
            await copy(first, gate=gate, helpers=None)
        if helpers is not None and summary.broken is None:
            with BatchGate(helpers.chunks_max) as gate:
                await copy(chunks, gate=gate, helpers=helpers)

    async def _copy_chunks(
        self,
        file: SourceFile,
        chunks: Iterator[Chunk],
        *,
        summary: FileSummary,
        start_bytes: int,
        gate: BatchGate,
        helpers: Helpers | None,
    ) -> None:
        """Read the chunks of a file in turn, and parse and write as many of them at once as the gate admits."""
        failures: list[CrateError] = []
        order = WriteOrder(1 if self._options.overwrite_duplicates else limits.COPY_CHUNKS_AHEAD)

        async def run(copy: Callable[[], Awaitable[None]], place: Place) -> None:
            try:
                await copy()
            except CrateError as error:
                failures.append(error)
            finally:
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
                self._add_notices(file, chunk.header.notices if chunk.header else ())
                self._progress.bytes_done = start_bytes + chunk.bytes_done
                copy, place = partial(self._copy_chunk, chunk, summary), order.append()
                if helpers is not None:
                    copy = partial(self._share_chunk, chunk, summary, helpers, partial(wait_turn, place))
                nursery.start_soon(run, copy, place)
        if failures:
            raise failures[0]

    def _add_notices(self, file: SourceFile, notices: Sequence[str]) -> None:
        for notice in notices:
            self._progress.report.add_note(f"COPY FROM {file.uri}: {notice.replace(' => ', ' = ')}")

    async def _prepare_file(self, file: SourceFile) -> SourceFile:
        """Choose the options for a file, and return it with its final format.

        A log is recognized among the files that are JSON only by default. A remote one has to be named like a log,
        because it takes another request.
        """
        options = self._options = self._given_options
        if await self._holds_log_records(file):
            await self._require_columns({"body": TEXT} if self._plan.targets is None else {})
            chosen = await self._run_in_thread(partial(choose_record_options, file, options))
            self._options = replace(options, reads_log_records=True, **chosen)
            self._line_targets = {name: name for name in RECORD_COLUMNS if name in self._wanted}
            return replace(file, format=chosen["format"])
        is_open = options.format is None and file.format == "json" and not re.search(r"\.(nd)?json", file.uri)
        if file.format == "lines" or (is_open and (file.path or ".log" in file.uri)):
            beginning = await self._run_in_thread(partial(read_beginning, file, options))
            if file.format == "json" and await self._run_in_thread(partial(is_log_for_copy, beginning, options)):
                self._add_notices(file, ["the file looks like a log and is read as lines"])
                file = replace(file, format="lines")
            if file.format == "lines":
                columns = None if self._unknown == "added" else self._wanted
                chosen, notices = await self._run_in_thread(partial(choose_line_options, beginning, options, columns))
                self._add_notices(file, notices)
                await self._prepare_lines(replace(options, format="lines", **chosen))
                return file
        name = options.time_field
        if name is not None:
            (name,) = match_table_columns([(await self._find_columns([name], lambda _: TIME_TYPE))[name]], self._wanted)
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

    async def _run_in_thread(self, work: Callable[[], _T]) -> _T:
        return await trio.to_thread.run_sync(work, limiter=self._threads, abandon_on_cancel=True)

    async def _prepare_lines(self, options: CopyOptions) -> None:
        """Choose the table's columns for those of a file of lines. Raises ColumnUnknown if text would have no place."""
        known = self._wanted if self._unknown != "added" else (*self._wanted, MESSAGE)
        targets = choose_line_targets(options, known, is_listed=self._unknown == "ignored")
        types = list_columns(options.pattern, keeps_unmatched=True)
        if options.time_field in types:
            types[options.time_field] = TIME_TYPE
        await self._require_columns({column: types[name] or TEXT for name, column in targets.items()})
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
        """Return the column of each key of a file. A key for which the table has no place keeps its name.

        A key with dots does not go to a listed column unless the column was made for it.
        """
        definition = self._latest_definition()
        proposed = {key: key if self._unknown == "ignored" else propose_name(key) for key in keys if key}
        if self._unknown == "added":
            found = await assign_columns(self._early, proposed, infer)
        else:
            found = match_keys(definition, proposed)
            for key in found.new_keys:
                found.columns[key] = key if definition.column(key) is None else found.columns[key]
                found.warnings.pop(key, None)
        self._progress.column_warnings |= {f".key {key}": warning for key, warning in found.warnings.items()}
        return {key: found.columns.get(key, key) for key in keys}

    def _may_rename(self, keys: Sequence[str]) -> bool:
        return any("." in key for key in keys) or any(column.source_key for column in self._layout.columns)

    async def _rename_columns(self, chunk: Chunk) -> Chunk:
        """Return a chunk of CSV or Parquet with the names of the table's columns."""
        if chunk.header is not None and self._may_rename(chunk.header.names):
            names = await self._find_columns(chunk.header.names, lambda _: TEXT)
            return replace(chunk, header=replace(chunk.header, names=tuple(map(names.__getitem__, chunk.header.names))))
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

    async def _divide_parquet(self, file: SourceFile, helpers: Helpers) -> tuple[list[ParquetPart], Helpers | None]:
        """Return the parts that nodes can read independently, or none, and the helpers if they are of any use.

        Sending decoded batches pays only for nested values. Flat ones are converted as fast as they are sent.
        """
        if not file.version or not file.uri.isprintable():
            return [], None
        table, options = self._layout.definition, self._options
        replaced = {*self._generated, *dict(self._plan.partition), *self._path_values}
        read = {c.name for c in table.columns if c.type.is_integer and c.name in self._wanted} - replaced
        schema, parts = await self._run_in_thread(
            partial(
                divide_file,
                file,
                parts_max=len(helpers.nodes) + 1,
                rows_min=limits.COPY_CHUNKS_AHEAD * options.bulk_rows,
                keys=read.intersection(table.primary_key) if table.primary_key else None,
            )
        )
        needs_order = options.fail_fast or options.reads_log_records or table.unique_indexes
        if len(parts) > 1 and not needs_order and self._has_fixed_types([*schema.names, *self._path_values]):
            return parts, helpers
        return [], helpers if any(map(pa.types.is_nested, schema.types)) else None

    def _has_fixed_types(self, names: Sequence[str]) -> bool:
        """Return True if each name has a column of its own whose type no value can change."""
        if len(set(names)) < len(names) or self._may_rename(names) or self._early.list_planned():
            return False
        columns = (self._layout.find(name) for name in names if self._unknown != "ignored" or name in self._wanted)
        changing = (TypeKind.OBJECT, TypeKind.UNDEFINED)
        return all(c is not None and not c.is_inferred and innermost(c.type).kind not in changing for c in columns)

    async def _share_parts(
        self, file: SourceFile, parts: Sequence[ParquetPart], summary: FileSummary, helpers: Helpers
    ) -> None:
        """Import the first part here and each other on a helper, or also here if that does not see the file."""
        setup, start_bytes = self._describe(file.uri), self._progress.bytes_done
        reports: dict[int, ChunkReport] = {}
        reading = trio.Lock()  # An open row group can take much memory.

        async def share(node_id: str, part: ParquetPart) -> None:
            encoded, job_id = (msgspec.msgpack.encode(PartDescription(setup, part)), None), self._context.job_id
            report = await helpers.send(node_id, encoded, job_id=job_id, wait_turn=trio.lowlevel.checkpoint)
            if report is None:
                async with reading:
                    report = await self._fork(setup).import_part(file, part)
            reports[part.start] = report

        async with trio.open_nursery() as nursery, reading:
            for node_id, part in zip(helpers.nodes[: len(parts) - 1], parts[1:], strict=True):
                nursery.start_soon(share, node_id, part)
            await self._copy_part(file, parts[0], summary)
        for start in sorted(reports):
            self._add_report(summary, reports[start])
        self._progress.bytes_done = start_bytes + file.size_bytes

    async def import_part(self, file: SourceFile, part: ParquetPart) -> ChunkReport:
        """Import row groups of a Parquet file, and return their outcome."""
        summary = FileSummary(file.uri, is_partial=True)
        self._early = EarlyColumns(self._early.cluster, self._plan.table_uuid, self._plan.table, self._context.author)
        with self._early.writing():  # Another session may drop a column, which a dynamic table then gets again.
            await self._copy_part(file, part, summary)
        return self._progress.report_chunk(summary, tuple(self._context.warnings))

    async def _copy_part(self, file: SourceFile, part: ParquetPart, summary: FileSummary) -> None:
        chunks, start_bytes = read_part(file, self._options, part), self._progress.bytes_done
        with BatchGate(limits.COPY_CHUNKS_AHEAD) as gate:
            await self._copy_chunks(file, chunks, summary=summary, start_bytes=start_bytes, gate=gate, helpers=None)

    def _fork(self, setup: FileSetup) -> _CopyFromState:
        return self.for_chunk(setup, cluster=self._early.cluster, blocks=self._blocks, threads=self._threads)

    def _add_report(self, summary: FileSummary, report: ChunkReport) -> None:
        self._progress.add_chunk(summary, report)
        self._context.warnings.update(dict.fromkeys(report.warnings))

    async def _share_chunk(
        self, chunk: Chunk, summary: FileSummary, helpers: Helpers, wait_turn: Callable[[], Awaitable[None]]
    ) -> None:
        """Have the next node import a chunk. If it cannot, import the chunk here once its turn has come."""
        self._follow_new_columns()
        setup, node_id = self._describe(summary.uri), helpers.choose(chunk)
        report = None
        if self._early.list_planned():
            pass  # Only this state knows those columns.
        elif node_id is None:
            report = await self._fork(setup).import_in_turn(chunk, summary.uri, wait_turn)
        elif encoded := await self._run_in_thread(partial(encode_chunk, chunk, setup)):
            report = await helpers.send(node_id, encoded, job_id=self._context.job_id, wait_turn=wait_turn)
        if report is None:
            await wait_turn()
            await self._copy_chunk(chunk, summary)
        else:
            self._add_report(summary, report)

    async def import_in_turn(
        self, chunk: Chunk, uri: str, wait_turn: Callable[[], Awaitable[None]]
    ) -> ChunkReport | None:
        """Prepare a chunk, and write it in its turn. Return None without waiting if it would change the schema."""
        summary = FileSummary(uri, is_partial=True)
        try:
            await self._copy_chunk(chunk, summary, wait_turn)
        except SchemaChangeNeeded:
            return None
        return self._progress.report_chunk(summary, tuple(self._context.warnings))

    async def _copy_chunk(
        self, chunk: Chunk, summary: FileSummary, wait_turn: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Parse and write one chunk. Nothing is changed before ``wait_turn`` has returned."""
        self._follow_new_columns()
        parse = partial(self._parse, chunk, self._parsed_layout, self._layout, self._wanted, self._json)
        parsed = await trio.to_thread.run_sync(parse, limiter=self._threads)
        self._progress.column_warnings |= parsed.warnings
        for part in _split_block(parsed, limits.WRITE_BATCH_ROWS * limits.WRITE_BATCHES_IN_FLIGHT_MAX):
            self._record_outcome(part, await self._write(part, wait_turn), summary)
            wait_turn = None

    def _follow_new_columns(self) -> None:
        """Use the columns that earlier chunks have added, so that later ones can use the fast parser."""
        if self._unknown == "added":
            newest = self._latest_definition()
            if newest.version != self._layout.definition.version:
                self._use_layout(make_layout(newest))

    def _parse(
        self, chunk: Chunk, layout: TableLayout, stored: TableLayout, wanted: tuple[str, ...], memory: JsonParseState
    ) -> ParsedBlock:
        """Parse a chunk into columns, convert its strings and add the columns from the file's path.

        Runs on a worker thread.
        """
        are_records = self._options.reads_log_records
        if are_records or chunk.line_format is not None:
            parsed = (parse_log_records if are_records else parse_lines)(chunk, self._options)
            found = dict(zip(parsed.targets, parsed.columns, strict=True))
            parsed.targets = tuple(self._line_targets.values())
            parsed.columns = [found[name] for name in self._line_targets]
        elif not isinstance(chunk.data, bytes):
            batch = spell_time_numbers(chunk.data, layout, self._options)
            parsed = parse_parquet(batch, wanted, layout, chunk.first_line, unknown=self._unknown)
            parsed.warnings |= {warning: warning for warning in warn_of_nanoseconds(batch, parsed.targets)}
        elif chunk.header is not None:
            names = match_table_columns(chunk.header.names, layout.position_by_name) or [
                name for name in self._positional if name not in self._path_values or not self._has_path_options
            ]
            if self._unknown == "added":
                wanted = (*wanted, *(name for name in names if name and name not in wanted))
            parsed = parse_csv(chunk, names, wanted, layout, self._options, self._csv, unknown=self._unknown)
            clear_missing_cells(parsed, layout, self._options)
        else:
            parsed = parse_json(chunk, wanted, layout, memory, unknown=self._unknown)
        read_time_fields(parsed, layout, self._options)
        has_cells = chunk.has_cells and not are_records
        convert_strings(parsed, layout, self._options, is_csv=has_cells, may_widen=True, suggests_options=True)
        add_path_columns(parsed, self._path_values, layout, self._options)
        round_times(parsed, layout, stored)
        return parsed

    async def _write(self, parsed: ParsedBlock, wait_turn: Callable[[], Awaitable[None]] | None) -> BlockOutcome:
        """Insert the parsed rows with their defaults and partition values, and return the outcome."""
        columns = [
            self._with_defaults(name, values, parsed)
            for name, values in zip(parsed.targets, parsed.columns, strict=True)
        ]
        fixed = dict(self._plan.partition)
        kept = [
            (name, values)
            for name, values in zip(parsed.targets, columns, strict=True)
            if values is not None and name not in fixed
        ]
        kept += [(name, [value] * parsed.count) for name, value in fixed.items()]
        program = insert_program(
            self._plan.insert,
            targets=tuple(name for name, _ in kept),
            overwrites=self._options.overwrite_duplicates and bool(self._layout.key),
        )
        new_columns = (*program.new_columns, *self._early.list_planned())
        program = replace(program, new_columns=new_columns, may_change_schema=wait_turn is None)
        block = await self._blocks.build(
            program,
            [values for _, values in kept],
            parsed.count,
            self._context,
            is_raw=True,
            errors=parsed.errors,
            absent={name: rows for name, rows in parsed.absent.items() if name not in fixed},
        )
        if wait_turn is not None:
            await wait_turn()
        return await self._blocks.write(program, block, self._context)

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

        With ``fail_fast``, raise JobKilled for the first failed row.
        """
        summary.success_count = (summary.success_count or 0) + outcome.written
        self._progress.rows_written += outcome.written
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


def _uris(value: Any) -> list[str]:
    """Return the value of COPY FROM's source expression as a list of URIs. Raises BadRequest for any other type."""
    if isinstance(value, str):
        return [value]
    if isinstance(value, list) and value and all(isinstance(uri, str) for uri in value):
        return value
    raise BadRequest(f"fileUri must be of type STRING or STRING ARRAY. Got {value}")


def _raise_if_unreadable(progress: CopyProgress) -> None:
    """Raise the error of the first file that could not be read to its end, since an unknown number of
    rows is missing.
    """
    for file in progress.files:
        if file.broken is not None:
            raise type(file.broken)(
                f"COPY FROM {file.uri}: {file.broken.message}; {progress.rows_written} rows were written"
            )


def _raise_if_all_rows_failed(progress: CopyProgress) -> None:
    """Raise an error if rows failed and none was written.

    It quotes the most common message of the first failing file.
    """
    if progress.rows_written or not any(file.first for file in progress.files):
        return
    file = next(file for file in progress.files if file.first is not None)
    assert file.first is not None
    message, count = file.counts.most_common(1)[0]
    raise type(file.first)(
        f"COPY FROM {file.uri}: no row could be written, {progress.rows_failed} failed; {count} of them with: {message}"
    )


def _data_warnings(progress: CopyProgress) -> tuple[str, ...]:
    """Return the warnings about skipped rows, guessed formats and possibly misinterpreted values."""
    return (*progress.report.list_warnings(), *(f"COPY FROM: {doubt}" for doubt in progress.column_warnings.values()))


def _warnings(progress: CopyProgress, options: CopyOptions) -> tuple[str, ...]:
    """Return the statement's warnings about failed rows and about the imported data.

    The first gives the number of failed rows and the first error. It is left out with ``ignore_errors``, or if no row
    failed.
    """
    doubts = _data_warnings(progress)
    file = next((file for file in progress.files if file.first is not None), None)
    if file is None or options.ignore_errors:
        return doubts
    assert file.first is not None
    rows = progress.rows_written + progress.rows_failed
    return (
        f"{progress.rows_failed} of {rows} rows could not be written; the first is in line {file.first_line} of "
        f"{file.uri}: "
        f"{file.first.message}",
        *doubts,
    )
