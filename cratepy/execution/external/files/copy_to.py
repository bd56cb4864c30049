"""Executes COPY TO. A table exported as JSON lines gets one file per shard; everything else goes to a single file.

The query for a table returns the exported values and, as its last column, the routing value of each row:

  query ──batches──► lines, by shard (thread) ──append──► .c_0_.json.<job>.part ──on success──► c_0_.json

The files get their final names together at the end. A statement that fails or is killed leaves no files, and the files
of an earlier export remain until they are replaced. Like COPY FROM, this runs on the handler node (in CrateDB each node
writes its shards' files to its own disk). It exports the rows visible as of the last refresh. File names, options and
messages follow the CrateDB docs for "COPY TO", ``FileWriterProjector`` and ``LocalFsFileOutput``.
"""

from __future__ import annotations

import gzip
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.cluster.state.node_directory import sync_directory
from cratepy.errors import BadRequest, DiskFull, OutputFailed, UnsupportedFeature
from cratepy.execution.batches import split_batch
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.external.files.formats.parquet_export import ParquetColumns
from cratepy.execution.results import Result, RunQuery
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import PartitionValues, partition_ident
from cratepy.model.cluster.routing import key_text, shard_of, shards_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CopyToPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.http.replies import JsonLines
from cratepy.protocols.postgres.copy_output import LineOutput
from cratepy.resources import bulk
from cratepy.resources.scheduler import limit_threads
from cratepy.runtime import portability
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.arrow import from_arrow

#: The bytes that are gathered for one row group of a Parquet file.
PARQUET_ROW_GROUP_BYTES: Final = 16 * limits.MIB
_GZIP_LEVEL: Final = 6
_NULLS_NOTICE: Final = "NULLs were written as empty cells; COPY FROM reads them with unquoted_empty_as_null = true"
_NO_SPACE: Final = frozenset({28, 122})  # ENOSPC, EDQUOT


class CopyToExecutor:
    """Executes COPY TO on the handler node."""

    def __init__(self, *, cluster: ClusterService, run_query: RunQuery, outside: ExternalAccessPolicy) -> None:
        self._outside = outside
        self._cluster = cluster
        self._run_query = run_query
        self._threads = limit_threads("copy to", limits.WRITE_THREADS_MAX)

    async def copy_to(self, plan: CopyToPlan, context: StatementContext) -> Result:
        """Export the query's rows to a local directory or a bucket.

        Raises OutputFailed, DiskFull, BadRequest, UnsupportedFeature.
        """
        (directory,) = evaluate_constants((plan.directory,), context)
        if not isinstance(directory, str):
            raise BadRequest("The directory of COPY TO must not be NULL")
        # imports the HTTP client, which few nodes need
        from cratepy.execution.external.files.remote import BUCKET_SCHEMES, Bucket

        if directory.partition("://")[0] not in BUCKET_SCHEMES:
            return await self._write(plan, local_path(directory), context)
        bucket = await run_in_thread(Bucket, directory, plan.bucket, self._outside, limiter=self._threads)
        with tempfile.TemporaryDirectory(dir=self._outside.scratch_path) as scratch:
            result = await self._write(plan, scratch, context)
            for path in await trio.Path(scratch).iterdir():
                await run_in_thread(bucket.put, Path(path), limiter=self._threads, abandon_on_cancel=True)
                await path.unlink()
        return result

    async def _write(self, plan: CopyToPlan, directory: str, context: StatementContext) -> Result:
        """Run the query, write its rows to temporary files, and publish those in ``directory``."""
        files = self._make_output_files(plan, directory, job_id=context.job_id)
        rows = 0
        try:
            await run_in_thread(files.create, limiter=self._threads)
            result = await self._run_query(plan.query, context)
            try:
                while (batch := await result.receive()) is not None:
                    for piece in split_batch(batch, batch.num_rows, bulk.batch_bytes()):
                        await run_in_thread(files.append, piece, limiter=self._threads)
                    rows += batch.num_rows
            finally:
                await result.aclose()
            await run_in_thread(files.publish, limiter=self._threads)
        finally:
            # Remove the temporary files even if the statement was cancelled. This takes only a few unlinks.
            with trio.CancelScope(shield=True):
                await run_in_thread(files.discard)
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
        read = {source.table_uuid for phase in plan.query.phases for source in phase.shards if source.part_of}
        for uuid in sorted(set(map(state.current_uuid, read)) & state.tables.keys()):
            partition = state.tables[uuid].definition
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
        #: The final and the temporary path of each file.
        self._paths = [os.path.join(directory, name) for name in names]
        self._temporary_paths = [os.path.join(directory, f".{name}.{job_id}.part") for name in names]

    def create(self) -> None:
        """Create the directory and the empty temporary files, so that a failure is reported before any row is read."""
        try:
            missing = [path for path in (self._directory, *self._directory.parents) if not path.exists()]
            self._directory.mkdir(parents=True, exist_ok=True)
            for created in missing:
                sync_directory(created.parent)
        except OSError as error:
            raise _output_error("open", str(self._directory), error) from error
        for path, part in zip(self._paths, self._temporary_paths, strict=True):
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
        try:
            # Concatenated gzip members form a valid file. It is reopened each time because there may be a thousand
            # shards.
            with open(self._temporary_paths[index], "ab") as file:
                file.write(self._compress(data))
        except OSError as error:
            raise _output_error("write", self._paths[index], error) from error

    def _compress(self, data: bytes) -> bytes:
        if self._compression == "zstd":
            return pa.compress(data, "zstd", asbytes=True)
        return gzip.compress(data, compresslevel=_GZIP_LEVEL, mtime=0) if self._compression else data

    def publish(self) -> None:
        """Fsync the temporary files, rename them to their final names, and fsync the directory.

        Existing files of those names are replaced. If this fails partway, the files already renamed remain.
        """
        for path, part in zip(self._paths, self._temporary_paths, strict=True):
            try:
                descriptor = os.open(part, os.O_RDONLY)
                try:
                    portability.sync_file(descriptor)
                finally:
                    os.close(descriptor)
                os.replace(part, path)
            except OSError as error:
                raise _output_error("write", path, error) from error
        try:
            sync_directory(self._directory)
        except OSError as error:
            raise _output_error("write", str(self._directory), error) from error

    def discard(self) -> None:
        """Delete any temporary files that have not been published."""
        for part in self._temporary_paths:
            try:
                os.unlink(part)
            except (FileNotFoundError, NotADirectoryError):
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
