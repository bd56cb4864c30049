"""Reads the operations after a given seq_no from a shard's translog, as log batches for a replica.

Operations that were flushed and trimmed cannot be read; the replica then needs file-based recovery.
"""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa

from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.translog.log_batches import (
    HistoryTrimmed,
    LogBatch,
    LogFeed,
    convert_to_format_1,
    convert_to_format_2,
)
from cratepy.storage.translog.records import (
    RecordHeader,
    decode_record,
    decode_rows,
    encode_record,
    uncompressed_record_size,
)
from cratepy.storage.translog.series_records import SeriesDecoder, SeriesEncoder
from cratepy.storage.translog.shard_log import ShardLog
from cratepy.storage.translog.translog_file import FORMAT, HEADER_BYTES, PREFIX, TranslogReader, translog_name


class LogCursor:
    """A read position in the translog files of an open shard copy. Not thread-safe."""

    def __init__(self, files: FileSystem, directory: Path, log: ShardLog, *, after: int) -> None:
        """Position the cursor after the seq_no ``after``, the last operation that the reader has.

        Raises HistoryTrimmed if there is no translog, because another thread is deleting the copy.
        """
        self._files = files
        self._directory = directory
        self._log = log
        self._after = after
        names = [name.removeprefix(PREFIX) for name in files.names(directory) if name.startswith(PREFIX)]
        if not names:
            raise HistoryTrimmed(f"the translogs in {directory} are gone")
        self._generation = min(map(int, names))
        self._offset = HEADER_BYTES
        self._schemas: dict[int, bytes] = {}
        self._decoded_schemas = SchemaCache()
        #: Has the series of the current file. Its first record of series makes the decoder forget the last file's.
        self._series = SeriesDecoder()

    def read(self, bytes_max: int) -> LogBatch | None:
        """Return the next locally durable operations, or None if there are none yet. Returns at least one record,
        however large.

        Raises HistoryTrimmed if they are no longer in the translog.
        """
        while True:
            newest, durable = self._log.durable_end()
            frame = self._read_generation(durable if self._generation == newest else None, bytes_max)
            if frame is not None or self._generation == newest:
                return frame
            self._generation, self._offset, self._schemas = self._generation + 1, HEADER_BYTES, {}

    def _read_generation(self, end: int | None, bytes_max: int) -> LogBatch | None:
        """Return the next operations from the current translog file and move past them, or None if there are none.

        Reads no further than offset ``end``, or to the end of the file if that is None. Raises HistoryTrimmed if the
        file is gone or lacks the next operation.
        """
        path = self._directory / translog_name(self._generation)
        try:
            data = memoryview(self._files.map(path))
        except FileNotFoundError:
            raise HistoryTrimmed(f"{path} is gone") from None
        reader = TranslogReader(data[:end], path=str(path), generation=self._generation)
        reader.end = self._offset
        first_seq_no = self._after + 1
        ends: list[int] = []
        records: list[bytes] = []
        used: dict[int, bytes] = {}
        size = 0
        for payload in reader:
            self._offset = reader.end
            if size >= bytes_max:
                break
            header, body = decode_record(payload)
            if header.kind == "schema":
                self._schemas[header.schema] = bytes(payload)
            elif header.kind not in ("mark", "birth"):
                # The series of a record that the reader has are still needed for later ones.
                series_ids = self._series.decode(body, self._find_schema(header)) if header.kind == "series" else None
                count = self._count_operations(header, body) if series_ids is None else len(series_ids)
                last = header.first_seq_no + count - 1
                if last <= self._after:
                    continue
                if header.first_seq_no != self._after + 1:
                    raise HistoryTrimmed(f"{path} begins with operation {header.first_seq_no}, not {self._after + 1}")
                if header.schema >= 0:
                    used[header.schema] = self._schemas[header.schema]
                if series_ids is not None:
                    payload = encode_record(header, SeriesEncoder().encode(series_ids).body)
                ends.append(last)
                records.append(bytes(payload))
                size += uncompressed_record_size(payload)
                self._after = last
        else:
            self._offset = reader.end
        return LogBatch(first_seq_no, ends, used, records) if records else None

    def _count_operations(self, header: RecordHeader, body: bytes | memoryview) -> int:
        """Return the number of operations in a record.

        A record of kind "rows" has its ids in the body, which must be decoded.
        """
        if header.kind != "rows":
            return len(header.ids)
        return decode_rows(body, self._find_schema(header)).num_rows

    def _find_schema(self, header: RecordHeader) -> pa.Schema:
        return self._decoded_schemas.decode(bytes(decode_record(self._schemas[header.schema])[1]))


class LogReader:
    """Reads the operations to send to one replica: from memory if it is caught up, otherwise from the
    translog files.
    """

    def __init__(self, files: FileSystem, directory: Path, log: ShardLog, feed: LogFeed, *, after: int) -> None:
        self._files = files
        self._directory = directory
        self._log = log
        self._feed = feed
        self._cursor: LogCursor | None = None
        #: The seq_no of the last operation that was read.
        self.after = after
        #: The newest format of the translog that the replica's version reads.
        self.format = FORMAT
        #: The operations after this seq_no may be read as references to series. None means that none may.
        self.references_after: int | None = None

    def repeat_with_labels(self, frame: LogBatch) -> None:
        """Go back to the start of the last batch, whose references the replica has refused."""
        self.after, self.references_after, self._cursor = frame.first_seq_no - 1, frame.last_seq_no, None

    def read_nowait(self, bytes_max: int) -> LogBatch | None:
        """Return the next operations from memory, or None if there are none.

        Raises HistoryTrimmed if they are not ready in memory; call :meth:`read` on a worker thread then.
        """
        with_references = self.references_after is not None and self.after >= self.references_after
        frame = self._feed.read(self.after, bytes_max, with_references=with_references)
        if frame is not None:
            self._cursor = None
        return self._advance(frame)

    def read(self, bytes_max: int) -> LogBatch | None:
        """Return the next operations that :meth:`read_nowait` cannot, and move past them, or None if there are none.

        Files yield only durable ones, so the translog is synced if none of those are left. Raises HistoryTrimmed if
        they are gone and the replica needs file-based recovery. May raise OSError.
        """
        if (frame := self._feed.read_complete(self.after, bytes_max)) is not None:
            self._cursor = None
            return self._advance(frame)
        if self._cursor is None:
            self._cursor = LogCursor(self._files, self._directory, self._log, after=self.after)
        frame = self._cursor.read(bytes_max)
        if frame is None:
            self._log.sync()
            frame = self._cursor.read(bytes_max)
        return self._advance(frame)

    def _advance(self, frame: LogBatch | None) -> LogBatch | None:
        """Move past a batch, and return it in the format that the replica reads. None is returned unchanged."""
        if frame is None:
            return None
        self.after = frame.last_seq_no
        if self.format < 3:
            frame = convert_to_format_2(frame)
        return convert_to_format_1(frame) if self.format < 2 else frame
