"""Executes COPY TO. A table exported as JSON lines gets one file per shard; everything else goes to a single file.

The query for a table returns the exported values and, as its last column, the routing value of each row:

  query ──batches──► lines, by shard (thread) ──append──► .c_0_.json.<job>.part ──on success──► c_0_.json

The files get their final names together at the end. A statement that fails or is killed leaves no files, and the files
of an earlier export remain until they are replaced. The handler node writes them, unless the directory is shared or in
a bucket (``shared_export.py``). File names, options and messages follow the CrateDB docs for "COPY TO",
``FileWriterProjector`` and ``LocalFsFileOutput``.
"""

from __future__ import annotations

import contextlib
import gzip
import logging
import math
import os
import tempfile
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.cluster.state.node_directory import sync_directory
from cratepy.errors import (
    BadRequest,
    Condition,
    CrateError,
    DiskFull,
    JobKilled,
    OutputFailed,
    UnsupportedFeature,
    first_cause,
)
from cratepy.execution.batches import split_batch
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.external.files.formats.parquet_export import ParquetColumns
from cratepy.execution.external.files.shared_export import (
    EXPORT_SHARDS,
    ExportReport,
    ExportShards,
    can_divide,
    narrow_to_node,
)
from cratepy.execution.external.files.turns import Turns
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.results import Result, RunQuery
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import PartitionValues, partition_ident
from cratepy.model.cluster.routing import key_text, shard_of, shards_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CopyToPlan, QueryPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.http.replies import JsonLines
from cratepy.protocols.node.capabilities import Capability
from cratepy.protocols.postgres.copy_output import LineOutput
from cratepy.resources import bulk
from cratepy.resources.scheduler import CURRENT_USER, limit_threads
from cratepy.runtime import portability
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.arrow import from_arrow

log = logging.getLogger(__name__)

#: How long a node waits for the handler node's cluster state, before it leaves the export to that.
EXPORT_STATE_WAIT_S: Final = 5.0
#: The bytes that are gathered for one row group of a Parquet file.
PARQUET_ROW_GROUP_BYTES: Final = 16 * limits.MIB
_GZIP_LEVEL: Final = 6
_NULLS_NOTICE: Final = "NULLs were written as empty cells; COPY FROM reads them with unquoted_empty_as_null = true"
_SHARDS_CHANGED: Final = "the shards of the table have changed"
_NO_SPACE: Final = frozenset({28, 122})  # ENOSPC, EDQUOT


class CopyToExecutor:
    """Executes COPY TO, and this node's part of another node's.

    ``run_part`` runs a query exactly as it is planned, while ``run_query`` may read other copies of its shards.
    """

    def __init__(
        self,
        *,
        cluster: ClusterService,
        run_query: RunQuery,
        run_part: Callable[[Job, QueryPlan, StatementContext], Awaitable[Result]],
        jobs: JobRegistry,
        turns: Turns,
        outside: ExternalAccessPolicy,
    ) -> None:
        self._run_part, self._jobs, self._turns = run_part, jobs, turns
        self._outside = outside
        self._cluster = cluster
        self._run_query = run_query
        self._threads = limit_threads("copy to", limits.WRITE_THREADS_MAX)

    def register(self) -> None:
        self._cluster.transport.register(EXPORT_SHARDS, ExportShards, self._on_export)

    async def copy_to(self, plan: CopyToPlan, context: StatementContext) -> Result:
        """Export the query's rows to a local directory or a bucket.

        Raises OutputFailed, DiskFull, BadRequest, UnsupportedFeature.
        """
        (directory,) = evaluate_constants((plan.directory,), context)
        if not isinstance(directory, str):
            raise BadRequest("The directory of COPY TO must not be NULL")
        warnings: tuple[str, ...] = ()
        if not context.transaction_id and self._can_share(plan, directory):
            try:
                return await self._share(plan, directory, context)
            except* (CrateError, Condition) as errors:
                cause = first_cause(errors)
            if isinstance(cause, JobKilled):
                raise cause
            log.info("job %s repeats its export on one node: %s", context.job_id, type(cause).__name__)
            warnings = (f"One node has written all files, because the nodes could not share the export: {cause}",)
        async with self._stage(plan, directory) as local:
            files = self._make_output_files(plan, local, job_id=context.job_id)
            async with self._publishing(files):
                result = await self._fill(files, await self._run_query(plan.query, context))
        result.warnings += warnings
        return result

    def _can_share(self, plan: CopyToPlan, directory: str) -> bool:
        is_shared = _is_in_bucket(directory) if plan.is_shared is None else plan.is_shared
        if not is_shared or plan.table is None or plan.is_parquet or plan.csv is not None or not can_divide(plan.query):
            return False
        levels = [self._cluster.transport.message_version(source.node_id) for source in plan.query.phases[0].shards]
        return min(levels, default=0) >= Capability.SHARED_FILES

    async def _share(self, plan: CopyToPlan, directory: str, context: StatementContext) -> Result:
        """Have each node write the files of its shards. None gets its final name before all are complete."""
        is_in_bucket = _is_in_bucket(directory)
        # With an id of their own, the parts share no file and no query with a repetition of the export.
        part_id = str(uuid.uuid5(uuid.NAMESPACE_OID, self._next_execution_id(context)))
        files = self._make_output_files(plan, "" if is_in_bucket else local_path(directory), job_id=part_id)
        assert isinstance(files, _JsonFiles)
        shares, version = files.divide(plan.query), self._cluster.state.version
        unfinished, all_finished, reports = set(shares), trio.Event(), list[ExportReport]()

        async def wait_for_others(node_id: str) -> None:
            unfinished.discard(node_id)
            if not unfinished:
                all_finished.set()
            await all_finished.wait()

        async def export(node_id: str) -> None:
            with self._turns.issue(part_id, partial(wait_for_others, node_id)) as ticket:
                request = ExportShards(
                    plan=plan,
                    context=replace(context.for_other_node(), job_id=part_id, handler_id=node_id),
                    directory=directory,
                    state_version=version,
                    names=frozenset(shares[node_id]),
                    ticket=ticket,
                )
                report = await self._cluster.transport.request(
                    node_id, EXPORT_SHARDS, request, reply_type=ExportReport, timeout_s=math.inf
                )
            if not is_in_bucket:
                await run_in_thread(files.check_sizes, report.sizes, limiter=self._threads)
            reports.append(report)

        async with (
            contextlib.nullcontext() if is_in_bucket else self._publishing(files),
            trio.open_nursery() as nursery,
        ):
            for node_id in shares:
                nursery.start_soon(export, node_id)
        context.warnings.update({warning: None for report in reports for warning in report.warnings})
        return Result(rowcount=sum(report.rows for report in reports))

    def _next_execution_id(self, context: StatementContext) -> str:
        job = self._jobs.job(context.job_id)
        assert job is not None
        return job.next_execution_id()

    async def _on_export(self, _source: str, request: ExportShards) -> ExportReport:
        """Export this node's shards as a job, which ends if the request is cancelled or its sender is lost."""
        version = request.state_version
        await self._cluster.wait_for(lambda state: state.version >= version, timeout_s=EXPORT_STATE_WAIT_S)
        CURRENT_USER.set(request.context.user)
        job = self._jobs.start(request.context, classification="COPY", timeout_s=None)
        try:
            with job.scope():
                return await self._export_part(job, request)
        finally:
            self._jobs.discard(job)

    async def _export_part(self, job: Job, request: ExportShards) -> ExportReport:
        """Fill the temporary files that the handler node has created, or upload files of its own to a bucket."""
        plan, context, is_in_bucket = request.plan, request.context, _is_in_bucket(request.directory)
        async with self._stage(plan, request.directory) as local:
            files = self._make_output_files(plan, local, job_id=context.job_id)
            files.keep_only(request.names)
            async with self._publishing(files) if is_in_bucket else contextlib.nullcontext():
                query = narrow_to_node(plan.query, self._cluster.node_id)
                result = await self._fill(files, await self._run_part(job, query, context))
                sizes = await run_in_thread(files.sync, limiter=self._threads)
            if is_in_bucket:
                await self._turns.wait_turn(request.ticket)
        return ExportReport(rows=result.rowcount, sizes=sizes, warnings=(*result.warnings, *context.warnings))

    @contextlib.asynccontextmanager
    async def _stage(self, plan: CopyToPlan, directory: str) -> AsyncIterator[str]:
        """Yield the local directory to write to. For a bucket, its files are uploaded if the block succeeds."""
        if not _is_in_bucket(directory):
            yield local_path(directory)
            return
        # imports the HTTP client, which few nodes need
        from cratepy.execution.external.files.remote import Bucket

        bucket = await run_in_thread(Bucket, directory, plan.bucket, self._outside, limiter=self._threads)
        with tempfile.TemporaryDirectory(dir=self._outside.scratch_path) as scratch:
            yield scratch
            for path in await trio.Path(scratch).iterdir():
                await run_in_thread(bucket.put, Path(path), limiter=self._threads, abandon_on_cancel=True)
                await path.unlink()

    @contextlib.asynccontextmanager
    async def _publishing(self, files: _OutputFiles) -> AsyncIterator[None]:
        """Create the temporary files, and give them their final names if the block succeeds."""
        try:
            await run_in_thread(files.create, limiter=self._threads)
            yield
            await run_in_thread(files.publish, limiter=self._threads)
        finally:
            # Remove the temporary files even if the statement was cancelled. This takes only a few unlinks.
            with trio.CancelScope(shield=True):
                await run_in_thread(files.discard)

    async def _fill(self, files: _OutputFiles, result: Result) -> Result:
        """Write the rows of a query to the temporary files, and close its result."""
        rows = 0
        try:
            while (batch := await result.receive()) is not None:
                for piece in split_batch(batch, batch.num_rows, bulk.batch_bytes()):
                    await run_in_thread(files.append, piece, limiter=self._threads)
                rows += batch.num_rows
        finally:
            await result.aclose()
        return Result(rowcount=rows, notices=files.notices, warnings=result.warnings)

    def _make_output_files(self, plan: CopyToPlan, directory: str, *, job_id: str) -> _OutputFiles:
        """Choose the names of the files and the encoder of their rows."""
        columns, stem, shards, omitted_nulls = plan.query.columns, "query", None, frozenset[str]()
        if plan.table is not None:
            definition = definition_of(self._cluster, plan.table_uuid, plan.table)
            shards = _Shards(self._cluster.state, definition, plan)
            columns = columns[: -1 - plan.partition_columns]
            partitions = {name.partition("_")[2] for name in shards.names} - {""}
            stem = "_".join((plan.table.name, *(partitions if len(partitions) == 1 else ())))
            if plan.is_whole:
                # An import would fill in the default of a column that a row does not name.
                omitted_nulls = frozenset(column.name for column in definition.columns if column.default_sql is None)
        if plan.is_parquet:
            return _ParquetFile(plan, columns, directory, f"{stem}.parquet", job_id=job_id)
        suffix = {None: "", "gzip": ".gz", "zstd": ".zst"}[plan.compression]
        if plan.csv is not None:
            return _CsvFile(plan, LineOutput(plan.csv, columns), directory, f"{stem}.csv{suffix}", job_id=job_id)
        stems = [stem] if plan.table is None or shards is None else [f"{plan.table.name}_{n}" for n in shards.names]
        lines = JsonLines(columns, plan.names, omitted_nulls=omitted_nulls)
        return _JsonFiles(plan, lines, shards, directory, [f"{stem}.json{suffix}" for stem in stems], job_id=job_id)


def _is_in_bucket(directory: str) -> bool:
    return directory.startswith(("s3://", "az://"))


def local_path(directory: str) -> str:
    """Return the absolute path of a directory given as a path or a ``file:`` URI.

    Raises BadRequest, UnsupportedFeature.
    """
    parts = urlsplit(directory)
    if parts.scheme not in ("", "file"):
        raise UnsupportedFeature(f"Cannot write {directory}: unknown scheme '{parts.scheme}'")
    path = unquote(parts.path) if parts.scheme else directory
    if not os.path.isabs(path):
        raise BadRequest(f"Cannot write {directory}: the path of a directory must be absolute")
    return path


class _Shards:
    """Numbers the exported shards consecutively: those of the table, or of the partitions that the query reads."""

    def __init__(self, state: ClusterState, definition: TableDefinition, plan: CopyToPlan) -> None:
        self._definition = definition
        self._columns = plan.query.columns[-1 - plan.partition_columns : -1]
        #: Maps a partition's values to its definition and the index of its first shard.
        self._partitions: dict[PartitionValues, tuple[TableDefinition, int]] = {}
        #: The file name suffix of each shard.
        self.names = [f"{shard}_" for shard in range(0 if definition.partitioned_by else definition.shards)]
        #: The index of the first shard of the table or of each partition, by its uuid.
        self.starts = {definition.uuid: 0}
        read = {source.table_uuid for phase in plan.query.phases for source in phase.shards if source.part_of}
        for table_uuid in sorted(set(map(state.current_uuid, read)) & state.tables.keys()):
            partition = state.tables[table_uuid].definition
            self.starts[table_uuid] = len(self.names)
            assert partition.partition is not None
            self._partitions[partition.partition.values] = partition, len(self.names)
            self.names += [
                f"{shard}_{partition_ident(partition.partition.values)}" for shard in range(partition.shards)
            ]

    def shard_indexes(self, batch: pa.RecordBatch) -> list[int]:
        """Return the index of each row's shard, counting through the shards of all exported partitions.

        It is computed from the partition and routing columns at the end of the batch.
        """
        routing = batch.column(batch.num_columns - 1).to_pylist()
        if not self._definition.partitioned_by:
            shards: list[int] = shards_of(routing, self._definition).tolist()
            return shards
        first = batch.num_columns - 1 - len(self._columns)
        values = [
            [None if value is None else key_text(value, column.type) for value in from_arrow(array, column.type)]
            for column, array in zip(self._columns, batch.columns[first:-1], strict=True)
        ]
        found = [self._partitions[key] for key in zip(*values, strict=True)]
        return [start + shard_of(text, partition) for text, (partition, start) in zip(routing, found, strict=True)]


class _OutputFiles:
    """The output files of one COPY TO. Every method blocks and must run on a worker thread."""

    def __init__(self, plan: CopyToPlan, directory: str, names: Sequence[str], *, job_id: str) -> None:
        self._directory = Path(directory)
        self._compression = plan.compression
        self.notices: tuple[str, ...] = ()
        self._names = names
        #: The final and the temporary path of each file that this node writes, by its index.
        self._paths = {n: os.path.join(directory, name) for n, name in enumerate(names)}
        self._temporary_paths = {n: os.path.join(directory, f".{name}.{job_id}.part") for n, name in enumerate(names)}

    def keep_only(self, names: Collection[str]) -> None:
        """Leave all other files to other nodes. This does not block."""
        self._paths = {index: path for index, path in self._paths.items() if self._names[index] in names}
        self._temporary_paths = {index: self._temporary_paths[index] for index in self._paths}
        if len(self._paths) != len(names):
            raise OutputFailed(_SHARDS_CHANGED)

    def create(self) -> None:
        """Create the directory and the empty temporary files, so that a failure is reported before any row is read."""
        try:
            missing = [path for path in (self._directory, *self._directory.parents) if not path.exists()]
            self._directory.mkdir(parents=True, exist_ok=True)
            for created in missing:
                sync_directory(created.parent)
        except OSError as error:
            raise _output_error("open", str(self._directory), error) from error
        for path, part in zip(self._paths.values(), self._temporary_paths.values(), strict=True):
            try:
                with open(part, "xb") as file:
                    file.write(self._compress(b""))
            except OSError as error:
                raise _output_error("open", path, error) from error

    def append(self, batch: pa.RecordBatch) -> None:
        """Write the rows of a batch."""
        raise NotImplementedError

    def _append_bytes(self, index: int, data: bytes) -> None:
        """Append data, compressed if requested, to the temporary file of output ``index``."""
        if index not in self._paths:
            raise OutputFailed("a row belongs in the file of another node")
        try:
            # Concatenated gzip members form a valid file. It is reopened each time because there may be a thousand
            # shards. It is never created here, so a node notices if it does not see the handler node's directory.
            with open(os.open(self._temporary_paths[index], os.O_WRONLY | os.O_APPEND), "ab") as file:
                file.write(self._compress(data))
        except OSError as error:
            raise _output_error("write", self._paths[index], error) from error

    def _compress(self, data: bytes) -> bytes:
        if self._compression == "zstd":
            return pa.compress(data, "zstd", asbytes=True)
        return gzip.compress(data, compresslevel=_GZIP_LEVEL, mtime=0) if self._compression else data

    def sync(self) -> dict[str, int]:
        """Fsync the temporary files, and return their sizes by their final names."""
        return {self._names[index]: self._sync_file(index) for index in self._paths}

    def check_sizes(self, sizes: Mapping[str, int]) -> None:
        """Raise OutputFailed unless this node sees all bytes that another has written."""
        for index, name in enumerate(self._names):
            if name in sizes and self._sync_file(index) != sizes[name]:
                raise OutputFailed(f"the nodes see different versions of {self._paths[index]}")

    def _sync_file(self, index: int) -> int:
        try:
            with open(self._temporary_paths[index], "rb") as file:
                portability.sync_file(file.fileno())
                return os.fstat(file.fileno()).st_size
        except OSError as error:
            raise _output_error("write", self._paths[index], error) from error

    def publish(self) -> None:
        """Fsync the temporary files, rename them to their final names, and fsync the directory.

        Existing files of those names are replaced. If this fails partway, the files already renamed remain.
        """
        for index, path in self._paths.items():
            self._sync_file(index)
            try:
                os.replace(self._temporary_paths[index], path)
            except OSError as error:
                raise _output_error("write", path, error) from error
        try:
            sync_directory(self._directory)
        except OSError as error:
            raise _output_error("write", str(self._directory), error) from error

    def discard(self) -> None:
        """Delete any temporary files that have not been published."""
        for part in self._temporary_paths.values():
            try:
                os.unlink(part)
            except FileNotFoundError, NotADirectoryError:
                continue


class _JsonFiles(_OutputFiles):
    """JSON lines, in one file for each shard, or in a single file if there are no ``shards``."""

    def __init__(
        self,
        plan: CopyToPlan,
        lines: JsonLines,
        shards: _Shards | None,
        directory: str,
        names: Sequence[str],
        *,
        job_id: str,
    ) -> None:
        super().__init__(plan, directory, names, job_id=job_id)
        self._lines = lines
        self._shards = shards

    def divide(self, query: QueryPlan) -> dict[str, list[str]]:
        """Return the names of the files that each node writes. One node also gets those of unread shards."""
        assert self._shards is not None
        sources, starts = query.phases[0].shards, self._shards.starts
        if any(source.table_uuid not in starts for source in sources):
            raise OutputFailed(_SHARDS_CHANGED)
        nodes = {starts[source.table_uuid] + shard: source.node_id for source in sources for shard in source.shards}
        shares: dict[str, list[str]] = {source.node_id: [] for source in sources}
        for index, name in enumerate(self._names):
            shares[nodes.get(index, sources[0].node_id)].append(name)
        return shares

    def append(self, batch: pa.RecordBatch) -> None:
        """Append each row as a JSON line to the file of its shard."""
        found: dict[int, list[bytes]] = {}
        shards = [0] * batch.num_rows if self._shards is None else self._shards.shard_indexes(batch)
        for shard, line in zip(shards, self._lines.encode(batch), strict=True):
            found.setdefault(shard, []).append(line)
        for shard, lines in found.items():
            self._append_bytes(shard, b"\n".join((*lines, b"")))


class _CsvFile(_OutputFiles):
    """A single CSV file with all rows, in the same format as COPY TO STDOUT."""

    def __init__(self, plan: CopyToPlan, lines: LineOutput, directory: str, name: str, *, job_id: str) -> None:
        super().__init__(plan, directory, [name], job_id=job_id)
        self._lines = lines
        self._width = len(lines.formats)

    def create(self) -> None:
        """Create the temporary file and write the CSV header."""
        super().create()
        self._append_bytes(0, self._lines.file_header())

    def append(self, batch: pa.RecordBatch) -> None:
        """Append the rows as CSV lines, and set a notice if they contain NULLs."""
        self._append_bytes(0, self._lines.file_lines(batch))
        if any(column.null_count for column in batch.columns[: self._width]):
            self.notices = (_NULLS_NOTICE,)


class _ParquetFile(_OutputFiles):
    """A single Parquet file with all rows, using the types that
    :mod:`~cratepy.execution.external.files.formats.parquet_export` chooses.
    """

    def __init__(
        self, plan: CopyToPlan, columns: Sequence[OutputColumn], directory: str, name: str, *, job_id: str
    ) -> None:
        super().__init__(plan, directory, [name], job_id=job_id)
        self._columns = ParquetColumns(columns, has_native_types=plan.has_native_types)
        self._schema = self._columns.schema

    def create(self) -> None:
        """Create the temporary file and open a Parquet writer on it."""
        from pyarrow import parquet as pq  # ten megabytes of code

        super().create()
        self._waiting: list[pa.RecordBatch] = []
        self._writer = pq.ParquetWriter(self._temporary_paths[0], self._schema, compression=self._compression or "zstd")

    def append(self, batch: pa.RecordBatch) -> None:
        """Buffer the rows, and write a row group once enough bytes have accumulated."""
        self._waiting.append(self._columns.convert(batch))
        if sum(waiting.nbytes for waiting in self._waiting) >= PARQUET_ROW_GROUP_BYTES:
            self._write_group(is_last=False)

    def publish(self) -> None:
        """Write the last row group, close the file and give it its final name."""
        self._write_group(is_last=True)
        super().publish()

    def _write_group(self, *, is_last: bool) -> None:
        """Write the buffered batches as a row group, and close the writer if ``is_last`` is set."""
        try:
            self._writer.write_table(pa.Table.from_batches(self._waiting, self._schema))
            self._waiting.clear()
            if is_last:
                self._writer.close()
        except OSError as error:
            raise _output_error("write", self._paths[0], error) from error


def _output_error(verb: str, path: str, error: OSError) -> OutputFailed | DiskFull:
    """Convert an OSError to DiskFull if space ran out, and to OutputFailed otherwise."""
    if error.errno in _NO_SPACE:
        return DiskFull(f"Failed to {verb} output: '{path} ({error.strerror})'")
    return OutputFailed(f"Failed to {verb} output: '{path} ({error.strerror})'")
