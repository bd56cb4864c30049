"""Feeds rows from files and foreign databases to the phase that scans them. The readers are imported on first use."""

from __future__ import annotations

import importlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FileChunks, ParquetFiles
from cratepy.execution.file_reports import FileReport
from cratepy.execution.jobs import JobRegistry
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.external import FileCall, FileTable
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExternalScan, Item
from cratepy.model.settings.access_paths import AccessPath, run_path
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources.scheduler import limit_threads

if TYPE_CHECKING:
    from cratepy.execution.external.foreign import ForeignDatabases

#: Threads that wait for files and servers, on behalf of queries.
EXTERNAL_THREADS_MAX: Final = 16
#: A callback that consumes a batch and returns False if it needs no more.
BatchConsumer = Callable[[pa.RecordBatch], Awaitable[bool]]


class ExternalData:
    """A node's entry point for describing and scanning files and foreign tables."""

    def __init__(
        self, *, outside: ExternalAccessPolicy, engine: Engine, state: Callable[[], ClusterState], jobs: JobRegistry
    ) -> None:
        self._jobs = jobs
        self._state = state
        self._foreign: ForeignDatabases | None = None
        self._outside = outside
        self._engine = engine
        self._threads = limit_threads("external reads", EXTERNAL_THREADS_MAX)
        #: The most recently inferred file schemas, used when statements are recompiled and for the columns of views.
        self.described: dict[FileCall, FileTable] = {}

    async def describe(self, call: FileCall) -> FileTable:
        """Infer the columns of the files that a table function reads, and cache the result in ``described``."""

        def look() -> FileTable:
            from cratepy.execution.external.files.inference import infer_file_table

            return infer_file_table(call, self._outside)

        found: FileTable = await self._in_thread(look)
        others = [pair for pair in self.described.items() if pair[0] != call]
        self.described = dict([*others[-limits.FILE_CALLS_MAX :], (call, found)])
        return found

    async def read(
        self, scan: ExternalScan, context: StatementContext, keep: Callable[[pa.RecordBatch], Awaitable[None]]
    ) -> None:
        """Pass the scan's batches to ``keep`` in order, until enough rows match its filter to fill its limit.

        The batches are neither filtered nor cut to the limit here.
        """
        passed = 0

        async def take(batch: pa.RecordBatch) -> bool:
            nonlocal passed
            await keep(batch)
            if scan.limit is None:
                return True
            passed += (
                batch.num_rows
                if scan.filter is None
                else await self._in_thread(self._count_matching_rows, scan, batch, context)
            )
            return passed < scan.limit

        if isinstance(scan.origin, FileTable):
            await self._read_files(scan, scan.origin, context, take)
        else:
            databases = await self.foreign_databases()
            await databases.read(scan, scan.origin, context, take, warn=self._file_report(context).add_note)

    async def files_for_engine(
        self, scan: ExternalScan, context: StatementContext, *, is_scanned_once: bool
    ) -> ParquetFiles | FileChunks | None:
        """Return the scan's files in a form that the engine reads on its own threads, or None if the scan does not
        qualify.
        """
        if not isinstance(scan.origin, FileTable) or scan.limit is not None or not scan.columns:
            return None
        from cratepy.execution.external.files.scans import FileScan

        files = FileScan(scan, scan.origin, context, self._outside, self._file_report(context))
        bytes_max = self._engine.memory_limit(context)
        attempt = partial(files.for_engine, is_scanned_once=is_scanned_once, decoded_bytes_max=bytes_max)
        found: ParquetFiles | FileChunks | None = await self._in_thread(
            run_path, AccessPath.FILES_IN_ENGINE, context, attempt
        )
        return found

    async def foreign_databases(self) -> ForeignDatabases:
        """Return the node's client for foreign databases, importing and creating it on first use."""
        module = await self._in_thread(importlib.import_module, "cratepy.execution.external.foreign")
        databases: ForeignDatabases = self._foreign or module.ForeignDatabases(self._outside, self._state)
        self._foreign = databases
        return databases

    def _file_report(self, context: StatementContext) -> FileReport:
        """Return the statement's collector of file warnings, or a throwaway one if its job is not on this node.

        Files are scanned on the statement's handler node, which has its job.
        """
        job = self._jobs.job(context.job_id)
        if job is None:
            return FileReport()
        job.file_report = job.file_report or FileReport()
        return job.file_report

    def _count_matching_rows(self, scan: ExternalScan, batch: pa.RecordBatch, context: StatementContext) -> int:
        """Return the number of rows in the batch that satisfy the scan's filter."""
        assert scan.filter is not None
        return evaluate_items(self._engine, (Item(0, "passes", scan.filter),), batch, context).column(0).true_count

    async def _read_files(
        self, scan: ExternalScan, table: FileTable, context: StatementContext, take: BatchConsumer
    ) -> None:
        """Pass the non-empty batches of the files to ``take`` in order, until it returns False.

        Unless the scan has a limit, several chunks are parsed concurrently while the next is read.
        """
        from cratepy.execution.external.files.scans import FileScan

        files = FileScan(scan, table, context, self._outside, self._file_report(context))
        chunks, ahead = files.chunks(), trio.Semaphore(limits.COPY_CHUNKS_AHEAD if scan.limit is None else 1)

        async def parse(found: Any, turn: trio.Event, done: trio.Event) -> None:
            batch = await self._in_thread(files.parse_chunk, *found)
            await turn.wait()
            if batch.num_rows and not await take(batch):
                nursery.cancel_scope.cancel()
            done.set()
            ahead.release()

        async with trio.open_nursery() as nursery:
            last = trio.Event()
            last.set()
            await ahead.acquire()
            while found := await self._in_thread(next, chunks, None):
                turn, last = last, trio.Event()
                nursery.start_soon(parse, found, turn, last)
                await ahead.acquire()

    async def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call the function on a worker thread, which is abandoned if the caller is cancelled."""
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads, abandon_on_cancel=True)
