"""Presents a shard's translog generations as one log with increasing positions, and tracks how much of it is durable.

A position is the size of all earlier generations plus the offset in the current one, counted from when the shard was
opened. Callers hold the shard's write lock for everything except ``sync``, which has its own lock to exclude a change
of generation.

``tail`` and ``synced`` are (position, seq_no) pairs that are replaced atomically. Any thread can read them without a
lock, and the position and the seq_no always agree on what is durable.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.io.filesystem import AppendFile, FileSystem, is_disk_full
from cratepy.storage.operations import Refusal
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.translog.log_batches import CompleteRecord, LogFeed, LoggedOperation
from cratepy.storage.translog.records import (
    MARK,
    NO_SCHEMA,
    RecordHeader,
    batch_with_ids,
    compress_body,
    encode_checkpoint,
    encode_new_rows,
    encode_operation,
    encode_record,
    encode_row,
    encode_schema,
    schema_with_ids,
    uncompressed_size,
)
from cratepy.storage.translog.replay import Replay
from cratepy.storage.translog.series_records import EncodedSeries, HeadNumbering, SeriesEncoder, encode_for_replica
from cratepy.storage.translog.series_references import encode_references
from cratepy.storage.translog.translog_file import create_translog, translog_name


class ShardLog:
    """The translog of one open shard copy, across its generations.

    Every method may raise OSError. Unless the disk is merely full, the log is then unusable and the shard fails.
    """

    def __init__(self, files: FileSystem, directory: Path, replay: Replay, *, max_seq_no: int) -> None:
        self._files = files
        self._directory = directory
        self._writer = replay.resume()
        self._base = 0
        self._schemas = replay.schemas
        self._last_schema: pa.Schema | None = None
        self._last_with_ids: pa.Schema | None = None
        #: The schema of the last tuple row in this generation, and its ordinal.
        self._row_schema: tuple[pa.Schema | None, int] = None, NO_SCHEMA
        self._series = SeriesEncoder()
        self._older_bytes = replay.translog_bytes - self._writer.end
        #: The bytes that compression has saved in the older generations and in the current one.
        self._older_saved_bytes = self._saved_bytes = 0
        self._mark_end = self._writer.end
        self._lock = threading.Lock()
        #: True while an fsync runs, and permanently if it fails.
        self._is_dead = False
        #: The number of operations (rows) since the last flush.
        self.operations = replay.operation_count
        #: The (position, seq_no) of the last operation.
        self.tail = (self._writer.end, max_seq_no)
        #: Receives every appended record, if there are replicas.
        self.feed: LogFeed | None = None
        #: The (position, seq_no) up to which all operations are durable.
        self.synced = self.tail
        #: The last global checkpoint that was appended.
        self.global_checkpoint = -1

    @property
    def position(self) -> int:
        """Return the position of the last operation."""
        return self.tail[0]

    @property
    def synced_position(self) -> int:
        """Return the position up to which all operations are durable."""
        return self.synced[0]

    @property
    def generation(self) -> int:
        """Return the generation number of the translog file that is being written."""
        return self._writer.generation

    def durable_end(self) -> tuple[int, int]:
        """Return the newest generation and the file offset up to which it is durable. Thread-safe."""
        with self._lock:
            return self._writer.generation, self.synced[0] - self._base

    @property
    def size_bytes(self) -> int:
        """Return the total size of the generations that the next flush will remove."""
        return self._older_bytes + self._writer.end

    @property
    def uncompressed_bytes(self) -> int:
        """Return what :attr:`size_bytes` would be without compression, which determines how long a replay takes."""
        return self._older_bytes + self._writer.end + self._older_saved_bytes + self._saved_bytes

    def append(
        self,
        ids: Sequence[str],
        rows: pa.RecordBatch | TupleRow | None,
        *,
        first_seq_no: int,
        primary_term: int,
        versions: Sequence[int] | int,
        is_awaited: bool = False,
        operation: str = "",
        refused: Sequence[tuple[int, Refusal]] = (),
    ) -> int:
        """Append a record of rows, or of deletes if ``rows`` is None, and return the serialized size of the rows.

        ``versions`` is 1 if all ids are new. ``is_awaited`` means that the write is not acknowledged before the next
        sync. Raises BadRequest, without logging, if the record is too large.
        """
        count = len(ids)
        kind: Literal["index", "rows", "row", "delete"]
        body: bytes | pa.Buffer
        if rows is None:
            kind, schema, body = "delete", NO_SCHEMA, b""
        elif isinstance(rows, TupleRow):
            kind, schema, body = "row", self._schema_ordinal(rows.schema), rows.serialize()
        elif isinstance(ids, IdArray):
            with_ids = batch_with_ids(rows, ids, self._schema_with_ids(rows.schema))
            kind, schema, body, ids = "rows", self._schema_ordinal(with_ids.schema), with_ids.serialize(), ()
        else:
            kind, schema, body = "index", self._schema_ordinal(rows.schema), rows.serialize()
        stored = compress_body(body, count) if isinstance(body, pa.Buffer) else body
        saved = len(body) - len(stored)
        payload = encode_operation(
            kind,
            first_seq_no=first_seq_no,
            primary_term=primary_term,
            ids=ids,
            versions=versions,
            schema=schema,
            body=stored,
            operation=operation,
            refused=refused,
        )
        if len(payload) + saved > limits.TRANSLOG_RECORD_BYTES_MAX:
            raise _record_too_large_error(len(payload) + saved)
        end = self._writer.append(payload, is_awaited=is_awaited)
        self._saved_bytes += saved
        self._after_append(end, first_seq_no, count, schema, payload)
        return len(body)

    def append_series(
        self, header: RecordHeader, ids: SeriesIds, in_head: HeadNumbering | None, *, is_awaited: bool
    ) -> None:
        """Append a record of rows of series, with the columns of only those series that this file does not have yet.

        The header's schema ordinal is ignored. The caller has checked that the rows fit into a record.
        """
        encoded = self._series.encode(ids, in_head)
        header = msgspec.structs.replace(header, schema=self._schema_ordinal(encoded.layout.schema))
        payload = sent = encode_record(header, encoded.body)
        complete = None
        if self.feed is not None:
            complete = partial(_encode_complete, header, encoded, ids.rows)
            if in_head is None or len(in_head.numbering.new_rows):
                sent, complete = complete(), None
            else:
                # This copy's head had all the series, so those of the replicas probably have them too.
                sent = encode_record(msgspec.structs.replace(header, kind="references"), encode_references(ids.rows))
        end = self._writer.append(payload, is_awaited=is_awaited)
        self._series.remember(encoded, ids.rows)
        self._saved_bytes += encoded.uncompressed_bytes - len(encoded.body)
        self._after_append(end, header.first_seq_no, len(ids), header.schema, sent, complete)

    def append_replicated(self, operation: LoggedOperation, *, is_awaited: bool) -> None:
        """Append a record that came from another copy's translog."""
        header, schema = operation.header, operation.schema
        assert header.kind != "references", "the follower has resolved them"
        if operation.series is not None:
            self.append_series(header, operation.series, None, is_awaited=is_awaited)
            return
        ordinal = NO_SCHEMA if schema is None else self._schema_ordinal(schema)
        payload = encode_record(msgspec.structs.replace(header, schema=ordinal), operation.body)
        end = self._writer.append(payload, is_awaited=is_awaited)
        self._saved_bytes += uncompressed_size(operation.body) - len(operation.body)
        count = operation.last_seq_no - header.first_seq_no + 1
        self._after_append(end, header.first_seq_no, count, ordinal, payload)

    def append_checkpoint(self, seq_no: int, *, may_buffer: bool) -> None:
        """Append the global checkpoint. It is no operation, so it has no position and causes no sync."""
        self._writer.append(encode_checkpoint(seq_no), is_awaited=may_buffer)
        self.global_checkpoint = seq_no

    def _after_append(
        self,
        end: int,
        first_seq_no: int,
        count: int,
        ordinal: int,
        record: bytes,
        complete: CompleteRecord | None = None,
    ) -> None:
        """Advance the tail and the operation count for a record just appended, and pass the record to
        the replica feed.
        """
        last_seq_no = first_seq_no + count - 1
        self.tail = (self._base + end, last_seq_no)
        self.operations += count
        if self.feed is not None:
            self.feed.add(
                last_seq_no, ordinal, None if ordinal == NO_SCHEMA else self._schemas[ordinal], record, complete
            )

    def append_row(
        self,
        id: str,
        row: TupleRow,
        *,
        seq_no: int,
        primary_term: int,
        version: int,
        is_awaited: bool,
        operation: str = "",
    ) -> int:
        """Append a record of one tuple row and return its serialized size. A fast path for :meth:`append`."""
        body = row.serialize()
        schema, ordinal = self._row_schema
        if schema is not row.schema:
            ordinal = self._schema_ordinal(row.schema)
            self._row_schema = row.schema, ordinal
        payload = encode_row(
            id, body, schema=ordinal, seq_no=seq_no, primary_term=primary_term, version=version, operation=operation
        )
        if len(payload) > limits.TRANSLOG_RECORD_BYTES_MAX:
            raise _record_too_large_error(len(payload))
        self._after_append(self._writer.append(payload, is_awaited=is_awaited), seq_no, 1, ordinal, payload)
        return len(body)

    def append_new_rows(self, rows: TupleRows, *, first_seq_no: int, primary_term: int, is_awaited: bool) -> int:
        """Append a record for each of a few rows with new ids, all or none, and return their serialized size."""
        bodies, ordinal = rows.serialize(), self._schema_ordinal(rows.schema)
        payloads = encode_new_rows(
            rows.ids, bodies, schema=ordinal, first_seq_no=first_seq_no, primary_term=primary_term
        )
        if (longest := max(map(len, payloads))) > limits.TRANSLOG_RECORD_BYTES_MAX:
            raise _record_too_large_error(longest)
        end = self._writer.append_all(payloads, is_awaited=is_awaited)
        self.tail = (self._base + end, first_seq_no + len(payloads) - 1)
        self.operations += len(payloads)
        if self.feed is not None:
            for seq_no, payload in enumerate(payloads, first_seq_no):
                self.feed.add(seq_no, ordinal, self._schemas[ordinal], payload)
        return sum(map(len, bodies))

    def _schema_with_ids(self, schema: pa.Schema) -> pa.Schema:
        """Return the schema with an added id column. The result is cached, so that it can be matched by identity."""
        if self._last_schema is not schema:
            self._last_schema, self._last_with_ids = schema, schema_with_ids(schema)
        return self._last_with_ids

    def _schema_ordinal(self, schema: pa.Schema) -> int:
        """Return the ordinal of a schema in this generation.

        Unless it equals one of the last two schemas, it is first logged under a new ordinal.
        """
        schemas = self._schemas
        # A table's rows alternate between the schemas with and without ids, so check the last two.
        for ordinal in range(len(schemas) - 1, max(len(schemas) - 3, -1), -1):
            if schemas[ordinal] is schema or schemas[ordinal].equals(schema, check_metadata=True):
                return ordinal
        self._writer.append(encode_schema(len(schemas), schema))
        schemas.append(schema)
        return len(schemas) - 1

    def sync(self) -> None:
        """Make everything appended before the call durable. Thread-safe."""
        with self._lock:
            if self._is_dead:
                raise OSError("an earlier fsync of the translog failed, so it cannot be made durable")
            self._is_dead = True
            # Read the tail first: records appended during the sync may or may not reach the disk.
            tail = self.tail
            self._writer.sync()
            self.synced = tail
            self._is_dead = False

    def begin_sync(self) -> None:
        """Start writing to the disk what the next :meth:`sync` will wait for, unless the log is busy. Thread-safe."""
        if self._lock.acquire(blocking=False):
            try:
                if not self._is_dead:
                    self._is_dead = True
                    self._writer.begin_sync()
                    self._is_dead = False
            finally:
                self._lock.release()

    def sync_up_to(self, seq_no: int) -> None:
        """Sync the log unless the operation with this seq_no is already durable."""
        if self.synced[1] < seq_no:
            self.sync()

    def roll(self, file_id: bytes) -> int:
        """Start the next generation, and return the number of operations in the older ones.

        The old generation is made durable before the new one is created, so only the newest can have a torn tail. If
        there is no space for a new file, the OSError is raised and the old file stays in use. After any other OSError
        the log is unusable.
        """
        self.sync()
        with self._lock:
            self._is_dead = True
            old = self._writer
            old.seal()
            try:
                new = create_translog(self._files, self._directory, generation=old.generation + 1, file_id=file_id)
            except OSError as error:
                self._is_dead = not is_disk_full(error)
                raise
            new.synced = new.end
            self._base += old.end
            self._writer = new
            self.synced = self.tail = (self._base + new.end, self.tail[1])
            self._older_bytes += old.end
            self._older_saved_bytes, self._saved_bytes = self._older_saved_bytes + self._saved_bytes, 0
            self._schemas, self._row_schema = [], (None, NO_SCHEMA)
            self._series = SeriesEncoder()
            self._mark_end = new.end
            self._is_dead = False
        old.close()
        return self.operations

    def trim(self, operations: int) -> None:
        """Update the counters after a flush has removed the older generations, which held ``operations`` operations."""
        self.operations -= operations
        self._older_bytes = self._older_saved_bytes = 0

    def release_file(self) -> None:
        """Make everything durable and close the file. The next record opens it again."""
        self.sync()
        with self._lock:
            self._writer.release_file(partial(_reopen_file, self._files, self._directory, self.generation))

    def close(self, *, is_healthy: bool) -> None:
        """Close the file. If ``is_healthy``, first make everything durable and append a closing mark."""
        try:
            if is_healthy:
                self.sync()
                if self._writer.end > self._mark_end:
                    self._writer.append(MARK)
                    with self._lock:
                        self._writer.seal()
        finally:
            with self._lock:
                self._writer.close()


def _encode_complete(header: RecordHeader, encoded: EncodedSeries, rows: SeriesRows) -> bytes:
    return encode_record(header, encode_for_replica(encoded, rows))


def _reopen_file(files: FileSystem, directory: Path, generation: int, end: int) -> AppendFile:
    return files.append(directory / translog_name(generation), at=end)


def _record_too_large_error(size: int) -> BadRequest:
    return BadRequest(f"rows of {size} bytes are above the limit of {limits.TRANSLOG_RECORD_BYTES_MAX}")
