"""Adds to an import what its reader and its helpers need to share a file.

The *reader* is the node that opens the file, and calls ``share_file``. It gives its *helpers*, which are other nodes,
one of three kinds of work:

* ``import_in_turn``: parse a chunk, and write its rows once the reader allows that.
* ``prepare_chunk``: parse a chunk, and return its rows for the reader to write. This is for tables with replicas.
* ``import_part``: open a Parquet file, and import some of its row groups.

The reader does the work itself if a helper returns no report. See
``docs/architecture/writes.md#shared-imports-and-exports``.

The base class ``FileImport`` reads, parses and writes the *chunks* of a file on one node, and explains the attributes
that are used here. To *complete* rows is to give them their defaults, ids and shards. A *planned* column is one that
this import will add with its first value, and that the table does not have yet.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import fields, replace
from functools import partial
from itertools import islice

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.execution.external.files.chunk_messages import ChunkReport
from cratepy.execution.external.files.file_import import FileImport
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock
from cratepy.execution.external.files.options import CopyOptions, parse_copy_options
from cratepy.execution.external.files.parquet_parts import ParquetPart, divide_file, read_part
from cratepy.execution.external.files.prepared_rows import decode_block, encode_block
from cratepy.execution.external.files.progress import CopyProgress, FileSummary
from cratepy.execution.external.files.shared_chunks import (
    FileSetup,
    Helpers,
    PartDescription,
    encode_chunk,
    fits_message,
)
from cratepy.execution.external.files.sources import SourceFile
from cratepy.execution.writes.block_writer import BlockWriter, SchemaChangeNeeded
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.machines import count_data_machines
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.resources.batch_gate import BatchGate
from cratepy.types.data_types import DataType, TypeKind, innermost


class _FixedColumns(EarlyColumns):
    """Refuses new columns, whose types must not come from a chunk that is parsed ahead of its turn."""

    async def add(self, types: dict[str, DataType], keys: Mapping[str, str]) -> TableDefinition:
        raise SchemaChangeNeeded(types)


class SharedImport(FileImport):
    """An import that can hand out pieces of a file, or that stands for one such piece."""

    @classmethod
    def for_chunk(
        cls, setup: FileSetup, *, cluster: ClusterService, blocks: BlockWriter, threads: trio.CapacityLimiter
    ) -> SharedImport:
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
        """Return what a helper has to know in order to parse the current file as this node does."""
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
            returns_rows=self._has_replicas(),
        )

    def _has_replicas(self) -> bool:
        """Return True if the import has to outlive any helper, so that only the reader may write."""
        return wanted_replicas(self._latest_definition(), count_data_machines(self._early.cluster.state)) > 0

    async def share_file(self, file: SourceFile, helpers: Helpers) -> None:
        """Import a file like `copy_file`, with the help of other nodes if it is large."""
        if not (opened := await self._open_file(file)):
            return
        file, summary = opened
        try:
            # `useful` is the helpers, or None if sending them chunks would gain nothing.
            parts, useful = await self._divide_parquet(file, helpers) if file.format == "parquet" else ([], helpers)
        except CrateError as error:
            summary.record_read_error(error)
            return
        if parts:
            await self._share_parts(file, parts, summary, helpers)
            return
        chunks, start_bytes = self._read_chunks(file), self._progress.bytes_done
        # The first chunks add the file's columns, and are all that a small file has.
        await self._copy_alone(file, chunks if useful is None else islice(chunks, limits.COPY_CHUNKS_AHEAD), summary)
        if useful is not None and summary.broken is None:
            share = partial(self._share_chunk, summary, helpers)
            with BatchGate(helpers.chunks_max) as gate:
                await self._copy_chunks(file, chunks, summary=summary, start_bytes=start_bytes, gate=gate, share=share)

    async def _divide_parquet(self, file: SourceFile, helpers: Helpers) -> tuple[list[ParquetPart], Helpers | None]:
        """Return the parts that nodes can read independently, or none, and the helpers if they are of any use.

        Sending decoded batches pays only for nested values. Flat ones are converted as fast as they are sent.
        """
        # Without a version, which is the time of change or the ETag, a helper could not tell that it sees the same
        # file. The URI has to be fit for a message, too.
        if not file.version or not file.uri.isprintable():
            return [], None
        table, options = self._layout.definition, self._options
        # The file's statistics can keep equal primary keys in one part only for integer columns whose values really
        # come from the file.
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
        # Parts are written in any order and by the helpers. That is ruled out if the order of the rows matters, or if
        # only the reader may write.
        needs_reader = options.fail_fast or options.reads_log_records or table.unique_indexes or self._has_replicas()
        if len(parts) > 1 and not needs_reader and self._has_fixed_types([*schema.names, *self._path_values]):
            return parts, helpers
        has_nested = any(map(pa.types.is_nested, schema.types))
        return [], (helpers if has_nested else None)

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
            # Parts are independent, so the turn of each comes at once.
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
        # Unlike a chunk, a part may add columns, so this replaces the _FixedColumns.
        self._early = EarlyColumns(self._early.cluster, self._plan.table_uuid, self._plan.table, self._context.author)
        with self._early.writing():  # Another session may drop a column, which a dynamic table then gets again.
            await self._copy_part(file, part, summary)
        return self._progress.report_chunk(summary, tuple(self._context.warnings))

    async def _copy_part(self, file: SourceFile, part: ParquetPart, summary: FileSummary) -> None:
        await self._copy_alone(file, read_part(file, self._options, part), summary)

    def _fork(self, setup: FileSetup) -> SharedImport:
        """Return a separate state with which this node works on a piece as a helper would."""
        return self.for_chunk(setup, cluster=self._early.cluster, blocks=self._blocks, threads=self._threads)

    def _add_report(self, summary: FileSummary, report: ChunkReport) -> None:
        self._progress.add_chunk(summary, report)
        self._context.warnings.update(dict.fromkeys(report.warnings))

    async def _share_chunk(
        self, summary: FileSummary, helpers: Helpers, chunk: Chunk, wait_turn: Callable[[], Awaitable[None]]
    ) -> None:
        """Have the next node import a chunk. If it cannot, import the chunk here once its turn has come."""
        self._follow_new_columns()
        setup, node_id = self._describe(summary.uri), helpers.choose(chunk)
        report = None
        if self._early.list_planned():
            # Other nodes do not know the planned columns, so the chunk is imported here, below.
            pass
        elif node_id is None:  # The chunk has fallen to the reader itself.
            report = await self._fork(setup).import_in_turn(chunk, summary.uri, wait_turn)
        elif encoded := await self._run_in_thread(partial(encode_chunk, chunk, setup)):
            report = await helpers.send(node_id, encoded, job_id=self._context.job_id, wait_turn=wait_turn)
        if report is not None and report.prepared is not None:
            await wait_turn()
            if not await self._write_prepared(chunk, report.prepared, summary):
                report = None
        if report is None:
            await wait_turn()
            await self._copy_chunk(chunk, summary)
        else:
            self._add_report(summary, report)

    async def prepare_chunk(self, chunk: Chunk, uri: str) -> ChunkReport | None:
        """Return a report with the completed rows of a chunk, or None to leave it to the reader. Nothing is changed."""
        prepared = []
        try:
            for part in await self._parse_blocks(chunk):
                program, block = await self._build(part, may_change_schema=False)
                # `encode_block` needs at least one valid row.
                if len(block.errors) == block.count:
                    return None
                prepared.append(await self._run_in_thread(partial(encode_block, program.targets, block)))
                if not fits_message(prepared):
                    return None
        except SchemaChangeNeeded, UnicodeEncodeError:  # A message can quote text that is not UTF-8.
            return None
        report = self._progress.report_chunk(FileSummary(uri), tuple(self._context.warnings))
        return msgspec.structs.replace(report, prepared=prepared)

    async def _write_prepared(
        self, chunk: Chunk, prepared: Sequence[tuple[bytes, bytes]], summary: FileSummary
    ) -> bool:
        """Write the rows that a helper has completed. Return False, having written none, if the table has changed."""
        layout = make_layout(self._latest_definition())
        decoded = await self._run_in_thread(lambda: [decode_block(encoded, layout) for encoded in prepared])
        blocks = [block for block in decoded if block is not None]
        if len(blocks) < len(prepared):
            return False
        parts: list[ParsedBlock] = []
        for number, (targets, block) in enumerate(blocks):
            outcome = await self._blocks.write(self._make_program(targets), block, self._context)
            if outcome.errors:
                # The errors need line numbers. Finding those for every row would cost the helper more than its parsing,
                # so the reader parses the chunk again in this rare case.
                parts = parts or list(await self._parse_blocks(chunk))
                self._record_outcome(parts[number], outcome, summary)
            else:
                self._progress.add_written(summary, outcome.written)
        return True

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
