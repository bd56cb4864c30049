"""Executes COPY FROM. Several chunks of a file are parsed and written while the next ones are read:

  file ──read (thread)──► chunk ──parse, complete (thread)──► rows ──► shards (threads) ──► fsync
         one at a time            COPY_CHUNKS_AHEAD chunks at a time

In a transaction, a failed row fails the statement, unless it has ``ignore_errors`` or RETURN SUMMARY.

Otherwise failed rows do not fail it. They are counted by message, with line numbers, and without RETURN SUMMARY a
warning gives their number and the first error. An unreadable or truncated file, or a statement that could not write any
row, is an error (CrateDB returns a row count) unless RETURN SUMMARY reports it. ``distributed_copy.py`` decides which
nodes read the files, ``file_import.py`` imports them, and ``shared_import.py`` lets others help with a large one.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import BadRequest
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.external.files.chunk_messages import ChunkReport, ImportChunk
from cratepy.execution.external.files.options import CopyOptions, parse_copy_options
from cratepy.execution.external.files.parquet_parts import is_same_file
from cratepy.execution.external.files.progress import CopyProgress
from cratepy.execution.external.files.shared_chunks import (
    PART_DESCRIPTIONS,
    Helpers,
    decode_chunk,
)
from cratepy.execution.external.files.shared_import import SharedImport
from cratepy.execution.external.files.sources import SourceFile, find_files
from cratepy.execution.external.files.turns import Turns
from cratepy.execution.results import Result
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.routing.checked_writes import CHECKED_WRITE
from cratepy.model.plan.plans import CopyFromPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources.bulk import BATCH_COPIES
from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.scheduler import CURRENT_USER, limit_threads
from cratepy.types.data_types import BIGINT, OBJECT, TEXT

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
        if context.transaction_id and not (options.ignore_errors or plan.returns_summary):
            options = replace(options, fail_fast=True)
        helpers = None if context.transaction_id or CHECKED_WRITE.get() else self._find_helpers(plan, options, uris)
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
            copy_state = SharedImport(early, self._blocks, plan, options, context, progress, self._threads)
            with early.writing():
                for file in files:
                    if helpers is not None and file.size_bytes >= helped_bytes_min:
                        await copy_state.share_file(file, helpers)
                    else:
                        await copy_state.copy_file(file)
        finally:
            del self._running[context.job_id]
        if plan.returns_summary:
            return Result(columns=SUMMARY_COLUMNS, rows=self._summary(progress), warnings=_data_warnings(progress))
        _raise_if_unreadable(progress, context)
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
            state = SharedImport.for_chunk(setup, cluster=self._cluster, blocks=self._blocks, threads=self._threads)
            if setup.returns_rows:
                return await state.prepare_chunk(chunk, setup.uri)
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
        state = SharedImport.for_chunk(setup, cluster=self._cluster, blocks=self._blocks, threads=self._threads)
        await self._turns.wait_turn(request.ticket)
        return await state.import_part(replace(file, uri=setup.uri), part)

    def _summary(self, progress: CopyProgress) -> list[tuple[Any, ...]]:
        """Return the RETURN SUMMARY rows of this node, one per file."""
        node_id = self._cluster.node_id
        info = self._cluster.state.nodes.get(node_id)
        node = {"id": node_id, "name": node_id if info is None else info.name}
        return [(node, file.uri, file.success_count, file.error_count, file.errors()) for file in progress.files]


def _uris(value: Any) -> list[str]:
    """Return the value of COPY FROM's source expression as a list of URIs. Raises BadRequest for any other type."""
    if isinstance(value, str):
        return [value]
    if isinstance(value, list) and value and all(isinstance(uri, str) for uri in value):
        return value
    raise BadRequest(f"fileUri must be of type STRING or STRING ARRAY. Got {value}")


def _raise_if_unreadable(progress: CopyProgress, context: StatementContext) -> None:
    """Raise the error of the first file that could not be read to its end, since an unknown number of
    rows is missing.
    """
    for file in progress.files:
        if file.broken is not None:
            staying = "" if context.transaction_id else f"; {progress.rows_written} rows were written"
            raise type(file.broken)(f"COPY FROM {file.uri}: {file.broken.message}{staying}")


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
