"""Executes COPY TO: writes the rows of a query to files, one of each shard, as JSON lines; or to one Parquet file.

The query gives the values and, last, the text that routes the row::

    query ──batches──► lines, by shard (thread) ──append──► .c_0_.json.<job>.part ──all is well──► c_0_.json

The files appear at the end and all at once; a statement that fails or is killed leaves none of its own, and files of an earlier one
stay until theirs take their places. As COPY FROM, it works on the node the client talks to (CrateDB: each node writes its
shards' files to its own disk). What is read is what a search sees: the last refresh. Source of names, options and words: CrateDB
docs, "COPY TO"; ``FileWriterProjector``, ``LocalFsFileOutput``.
"""

from __future__ import annotations

import gzip
import os
import tempfile
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.persistence import sync_directory
from cratepy.cluster.service import ClusterService
from cratepy.errors import BadRequest, DiskFull, OutputFailed, UnsupportedFeature
from cratepy.execution.outside import Outside
from cratepy.execution.results import Result
from cratepy.execution.writes.growth import definition_of
from cratepy.execution.writes.inserts import RunQuery
from cratepy.execution.writes.values import values_of
from cratepy.model.arrow import from_arrow, is_text, stored_type
from cratepy.model.partitions import PartitionValues, partition_ident
from cratepy.model.plan import CopyToPlan, StatementContext
from cratepy.model.routing import key_text, shard_of, shards_of
from cratepy.model.schema import TableDefinition
from cratepy.model.state import ClusterState
from cratepy.model.types import TIMESTAMPTZ, innermost
from cratepy.protocols.http.replies import JsonLines

_GZIP_LEVEL: Final = 6
_NO_SPACE: Final = frozenset({28, 122})  # ENOSPC, EDQUOT


class Exporter:
    """Executes CopyToPlans."""

    def __init__(self, *, cluster: ClusterService, run_query: RunQuery, outside: Outside) -> None:
        self._outside = outside
        self._cluster = cluster
        self._run_query = run_query
        self._threads = trio.CapacityLimiter(limits.WRITE_THREADS_MAX)

    async def copy_to(self, plan: CopyToPlan, context: StatementContext) -> Result:
        """Execute the plan. Raises OutputFailed, DiskFull, BadRequest, UnsupportedFeature."""
        (directory,) = values_of((plan.directory,), context)
        if not isinstance(directory, str):
            raise BadRequest("The directory of COPY TO must not be NULL")
        from cratepy.execution.files.remote import BUCKET_SCHEMES, Bucket  # with HTTP's client, which few nodes need

        if directory.partition("://")[0] not in BUCKET_SCHEMES:
            return await self._write(plan, local_path(directory), context)
        bucket = await trio.to_thread.run_sync(Bucket, directory, plan.bucket, self._outside, limiter=self._threads)
        with tempfile.TemporaryDirectory(dir=self._outside.scratch_path) as scratch:
            result = await self._write(plan, scratch, context)
            for path in await trio.Path(scratch).iterdir():
                await trio.to_thread.run_sync(bucket.put, Path(path), limiter=self._threads, abandon_on_cancel=True)
                await path.unlink()
        return result

    async def _write(self, plan: CopyToPlan, directory: str, context: StatementContext) -> Result:
        shards = _Shards(self._cluster.state, definition_of(self._cluster, plan.table_uuid, plan.table), plan)
        files = (_ParquetFile if plan.is_parquet else _Files)(plan, shards, directory, job_id=context.job_id)
        rows = 0
        try:
            await trio.to_thread.run_sync(files.create, limiter=self._threads)
            result = await self._run_query(plan.query, context)
            try:
                while (batch := await result.receive()) is not None:
                    await trio.to_thread.run_sync(files.append, batch, limiter=self._threads)
                    rows += batch.num_rows
            finally:
                await result.aclose()
            await trio.to_thread.run_sync(files.publish, limiter=self._threads)
        finally:
            # A few unlinks, done whether or not the statement was cancelled.
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(files.discard)
        return Result(rowcount=rows)


def local_path(directory: str) -> str:
    """The path of a directory given as a path or a ``file:`` URI. Raises BadRequest, UnsupportedFeature."""
    parts = urlsplit(directory)
    if parts.scheme not in ("", "file"):
        raise UnsupportedFeature(f"Cannot write {directory}: unknown scheme '{parts.scheme}'")
    path = unquote(parts.path) if parts.scheme else directory
    if not os.path.isabs(path):
        raise BadRequest(f"Cannot write {directory}: the path of a directory must be absolute")
    return path


class _Shards:
    """The shards whose rows are written, one after the other: those of the table, or of the partitions that the query reads."""

    def __init__(self, state: ClusterState, definition: TableDefinition, plan: CopyToPlan) -> None:
        self._definition = definition
        self._columns = plan.query.columns[-1 - plan.partition_columns : -1]
        #: Of a partition by its values: its definition, and where its shards begin.
        self._partitions: dict[PartitionValues, tuple[TableDefinition, int]] = {}
        #: What the name of each shard's file ends with.
        self.names = [f"{shard}_" for shard in range(0 if definition.partitioned_by else definition.shards)]
        read = {source.table_uuid for phase in plan.query.phases for source in phase.shards if source.part_of}
        for uuid in sorted(set(map(state.current_uuid, read)) & state.tables.keys()):
            own = state.tables[uuid].definition
            assert own.partition is not None
            self._partitions[own.partition.values] = own, len(self.names)
            self.names += [f"{shard}_{partition_ident(own.partition.values)}" for shard in range(own.shards)]

    def of(self, batch: pa.RecordBatch) -> list[int]:
        """The shard of each row, told by the last columns."""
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
        return [start + shard_of(text, own) for text, (own, start) in zip(routing, found, strict=True)]


class _Files:
    """The files of one COPY TO; each method is work for a thread."""

    def __init__(self, plan: CopyToPlan, shards: _Shards, directory: str, *, job_id: str) -> None:
        self._shards = shards
        self._directory = Path(directory)
        written = plan.query.columns[: -1 - plan.partition_columns]
        self._lines = JsonLines(written, plan.names, with_nulls=not plan.is_whole)
        self._columns = written
        self._compression = plan.compression
        ending = {None: ".json", "gzip": ".json.gz", "zstd": ".json.zst"}[plan.compression]
        names = [f"{plan.table.name}_{name}{ending}" for name in shards.names]
        if plan.is_parquet:
            partitions = {name.partition("_")[2] for name in shards.names} - {""}
            names = ["_".join((plan.table.name, *(partitions if len(partitions) == 1 else ()))) + ".parquet"]
        #: What the files are called at the end, by shard, and until then.
        self._paths = [os.path.join(directory, name) for name in names]
        self._parts = [os.path.join(directory, f".{name}.{job_id}.part") for name in names]

    def create(self) -> None:
        """Make the empty files: a directory that is not there is told before any row is read."""
        for path, part in zip(self._paths, self._parts, strict=True):
            try:
                with open(part, "xb") as file:
                    file.write(self._packed(b""))
            except OSError as error:
                raise _failure("open", path, error) from error

    def append(self, batch: pa.RecordBatch) -> None:
        """Write the rows of a batch, each to the file of its shard."""
        found: dict[int, list[bytes]] = {}
        for shard, line in zip(self._shards.of(batch), self._lines.encode(batch), strict=True):
            found.setdefault(shard, []).append(line)
        for shard, lines in found.items():
            data = b"\n".join((*lines, b""))
            try:
                # Members of gzip one behind the other are one file. Opened each time: there may be a thousand shards.
                with open(self._parts[shard], "ab") as file:
                    file.write(self._packed(data))
            except OSError as error:
                raise _failure("write", self._paths[shard], error) from error

    def _packed(self, data: bytes) -> bytes:
        if self._compression == "zstd":
            return pa.compress(data, "zstd", asbytes=True)
        return gzip.compress(data, compresslevel=_GZIP_LEVEL, mtime=0) if self._compression else data

    def publish(self) -> None:
        """Give the files their names, once they are on disk, and bring the names there, too."""
        for path, part in zip(self._paths, self._parts, strict=True):
            try:
                descriptor = os.open(part, os.O_RDONLY)
                try:
                    os.fsync(descriptor)
                finally:
                    os.close(descriptor)
                os.replace(part, path)
            except OSError as error:
                raise _failure("write", path, error) from error
        try:
            sync_directory(self._directory)
        except OSError as error:
            raise _failure("write", str(self._directory), error) from error

    def discard(self) -> None:
        """Remove what has not got its name."""
        for part in self._parts:
            try:
                os.unlink(part)
            except FileNotFoundError:
                continue


class _ParquetFile(_Files):
    """All rows in one file. Objects are JSON texts there."""

    def create(self) -> None:
        from pyarrow import parquet as pq  # ten megabytes of code

        super().create()
        for column in self._columns:
            inner = innermost(column.type)
            if inner.kind == "interval" or (inner.kind == "numeric" and is_text(inner)):
                raise UnsupportedFeature(
                    f"Column {column.name} has to be cast: Parquet has no {inner.name} of any size"
                )
        self._schema = pa.schema(
            [
                (c.name, pa.timestamp("ms", "UTC") if c.type == TIMESTAMPTZ else stored_type(c.type))
                for c in self._columns
            ]
        )
        self._waiting: list[pa.RecordBatch] = []
        self._writer = pq.ParquetWriter(self._parts[0], self._schema, compression=self._compression or "zstd")

    def append(self, batch: pa.RecordBatch) -> None:
        arrays = [batch.column(place).cast(field.type) for place, field in enumerate(self._schema)]
        self._waiting.append(pa.record_batch(arrays, schema=self._schema))
        if sum(waiting.nbytes for waiting in self._waiting) >= limits.PARQUET_ROW_GROUP_BYTES:
            self._write_group(is_last=False)

    def publish(self) -> None:
        self._write_group(is_last=True)
        super().publish()

    def _write_group(self, *, is_last: bool) -> None:
        try:
            self._writer.write_table(pa.Table.from_batches(self._waiting, self._schema))
            self._waiting.clear()
            if is_last:
                self._writer.close()
        except OSError as error:
            raise _failure("write", self._paths[0], error) from error


def _failure(verb: str, path: str, error: OSError) -> OutputFailed | DiskFull:
    if error.errno in _NO_SPACE:
        return DiskFull(f"Failed to {verb} output: '{path} ({error.strerror})'")
    return OutputFailed(f"Failed to {verb} output: '{path} ({error.strerror})'")
