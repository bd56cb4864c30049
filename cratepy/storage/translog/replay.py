"""Reads the operations in a shard copy's translogs in write order, and prepares the last file for further writes.

Only the tail of the last translog, which was never acknowledged, is truncated. Any other corruption raises ShardFailed.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import pyarrow as pa
import xxhash

from cratepy.errors import ShardFailed
from cratepy.resources import bulk
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import Manifest
from cratepy.storage.rows.tuple_rows import CONVERSION_ERRORS, TupleRow, decode_tuple_row, tuples_to_batch
from cratepy.storage.translog import translog_file as translogs
from cratepy.storage.translog.records import (
    LoggedRows,
    RecordHeader,
    decode_record,
    decode_rows,
    decode_schema,
    split_ids,
    uncompressed_size,
)
from cratepy.storage.translog.series_records import SeriesDecoder
from cratepy.types.utf8 import escape_invalid_utf8, find_invalid_utf8, is_utf8

logger = logging.getLogger(__name__)

#: A replayed record: its header, ids, rows (None for deletes) and size in bytes.
Operation = tuple[RecordHeader, Sequence[str], LoggedRows, int]
#: The maximum number of single rows that replay combines into one batch.
_BATCHED_ROWS_MAX: Final = 4_096


class Replay:
    """Reads a shard's translogs from the manifest's generation on.

    Iterate over :meth:`operations`, then call :meth:`resume`.
    """

    def __init__(self, files: FileSystem, directory: Path, manifest: Manifest, *, is_new: bool) -> None:
        """Find the translog files. ``is_new`` means that the copy was just created, so everything read is known to be
        durable.
        """
        self._files = files
        self._directory = directory
        self._is_new = is_new
        names = [name for name in files.names(directory) if name.startswith(translogs.PREFIX)]
        self._generations = sorted(translogs.translog_generation(name) for name in names)
        self._generations = [g for g in self._generations if g >= manifest.translog_generation]
        expected = list(range(manifest.translog_generation, manifest.translog_generation + len(self._generations)))
        if not self._generations or self._generations != expected:
            path = directory / translogs.translog_name(manifest.translog_generation)
            raise ShardFailed(f"{path} or a translog after it is missing")
        #: The schemas that records of the last generation refer to.
        self.schemas: list[pa.Schema] = []
        self.operation_count = 0
        self.translog_bytes = 0
        self._last: translogs.TranslogReader | None = None
        self._last_generation = manifest.translog_generation

    @property
    def is_past_first(self) -> bool:
        """Return True if replay has read at least one translog generation to its end."""
        return self._last is not None

    def operations(self, ends: Collection[int] = ()) -> Iterator[Operation]:
        """Yield (header, ids, rows, size) for each record in write order. Raises ShardFailed on corruption.

        Consecutive single rows are combined into batches, but a batch never continues past a seq_no in ``ends``.
        """
        return _batch_single_rows(self._operations(), ends)

    def _operations(self) -> Iterator[Operation]:
        """Yield the operations of all translog generations in order. Raises ShardFailed if one is damaged."""
        for reader, path in self.readers():
            yield from self._operations_of(reader, path)

    def readers(self) -> Iterator[tuple[translogs.TranslogReader, str]]:
        """Yield a reader and the path of each generation. Read each to its end before taking the next."""
        for generation in self._generations:
            path = self._directory / translogs.translog_name(generation)
            data = memoryview(self._files.map(path))
            reader = translogs.TranslogReader(data, path=str(path), generation=generation)
            if reader.is_blank:
                # Only the newest file may lack a header. The previous file's records are then the last ones.
                if generation != self._generations[-1] or generation == self._generations[0]:
                    raise ShardFailed(f"{path} is damaged: it has no header")
                continue
            if self._last is not None and self._last.has_tail:
                raise ShardFailed(f"{path} follows a translog that is damaged at byte {self._last.end}")
            yield reader, str(path)
            self._last, self._last_generation = reader, generation
            self.translog_bytes += reader.end

    def _operations_of(self, reader: translogs.TranslogReader, path: str) -> Iterator[Operation]:
        """Yield the header, ids, rows and uncompressed size of each write in one translog file."""
        self.schemas = []
        series = SeriesDecoder()
        for payload in reader:
            try:
                header, body = decode_record(payload)
                if header.kind == "row":
                    self.operation_count += 1
                    yield header, header.ids, decode_tuple_row(body, self.schemas[header.schema]), len(body)
                elif header.kind == "series":
                    series_ids = series.decode(body, self.schemas[header.schema])
                    self.operation_count += len(series_ids)
                    yield header, series_ids, series_ids.rows, uncompressed_size(body)
                elif header.kind == "schema":
                    assert header.schema == len(self.schemas)
                    self.schemas.append(decode_schema(body))
                elif header.kind not in ("mark", "birth"):
                    ids: Sequence[str] = header.ids
                    rows: pa.RecordBatch | None = None
                    if header.kind in ("index", "rows"):
                        rows = _repair_utf8(decode_rows(body, self.schemas[header.schema]), path)
                    if rows is not None and header.kind == "rows":
                        rows, ids = split_ids(rows)
                    self.operation_count += len(ids)
                    yield header, ids, rows, uncompressed_size(body)
            except (msgspec.MsgspecError, struct.error, pa.ArrowException, IndexError) as error:
                raise ShardFailed(f"{path} is damaged: record at byte {reader.end}: {error}") from error

    def resume(self) -> translogs.TranslogWriter:
        """Truncate the last translog to its valid records, make it durable, and return a writer for further records.

        If the file was torn, writing continues in a new generation. Valid but unacknowledged records may follow a torn
        one. They are truncated, but a disk that restores old sector contents could expose them again after new records
        in the same file. The new file's name is made durable before the truncation, so that a crash in between is
        detected. A file of an earlier format is not continued either, so that its header stays true.
        """
        last = self._last
        assert last is not None
        newest = self._generations[-1]
        was_interrupted = newest != self._last_generation
        if (last.is_torn or last.format < translogs.FORMAT) and not was_interrupted:
            newest += 1
            self._files.create(self._directory / translogs.translog_name(newest)).close()
            self._files.sync_directory(self._directory)
        # After a failed sync the page cache may show data that is not on disk. Replayed rows are flushed to segments
        # afterwards. A log without rows is rewritten instead, so that the next sync covers all of it.
        is_rewritten = not self._is_new and not self.operation_count
        path = self._directory / translogs.translog_name(self._last_generation)
        file = self._files.append(path, at=0 if is_rewritten else None)
        if is_rewritten:
            file.write(last.good_bytes())
        if last.has_tail:
            file.truncate(last.end)
        # Clients will see what was replayed, so it must survive a power cut. The start of the file must also be durable
        # before any record follows it; a record that reports an earlier sync proves that it is.
        is_synced = bool(self.operation_count or last.has_tail or newest != self._last_generation)
        is_synced = is_synced or (is_rewritten and not last.known_durable)
        if is_synced:
            file.sync()
        if newest != self._last_generation:
            file.close()
            return self._create_next_generation(newest, last.file_id)
        writer = translogs.TranslogWriter(file, generation=newest, file_id=last.file_id, end=last.end)
        writer.synced = last.end if is_synced or self._is_new else last.known_durable
        return writer

    def _create_next_generation(self, generation: int, before: bytes) -> translogs.TranslogWriter:
        """Create the next translog generation, with a file id derived from the previous one."""
        file_id = xxhash.xxh3_128_digest(before + generation.to_bytes(8, "little"))
        writer = translogs.create_translog(self._files, self._directory, generation=generation, file_id=file_id)
        writer.synced = writer.end
        self.schemas = []
        self.translog_bytes += writer.end
        return writer


def _repair_utf8(rows: pa.RecordBatch, path: str) -> pa.RecordBatch:
    r"""Return the rows with each invalid UTF-8 byte replaced by an escape such as ``\xe9``, and log warnings.

    Earlier versions logged such strings from COPY FROM. ``path`` is used only in the warnings.
    """
    bad = [index for index, array in enumerate(rows.columns) if not is_utf8(array)]
    for index in bad:
        array, name = rows.column(index), rows.schema.names[index]
        for why in find_invalid_utf8(array).values():
            logger.warning("%s: repaired invalid UTF-8 in column %s, bytes are written as \\xNN: %s", path, name, why)
        rows = rows.set_column(index, rows.schema.field(index), escape_invalid_utf8(array))
    return rows


def _batch_single_rows(operations: Iterator[Operation], ends: Collection[int]) -> Iterator[Operation]:
    """Combine consecutive single-row inserts into batches, so that the per-batch cost is not paid for every row."""
    ids: list[str] = []
    values: list[Sequence[Any]] = []
    schema: pa.Schema | None = None
    first = RecordHeader("index")
    size, size_max = 0, bulk.batch_bytes()
    for header, row_ids, rows, row_bytes in operations:
        row = rows if isinstance(rows, TupleRow) and header.versions == 1 and not header.operation else None
        if ids and not (
            row is not None
            and row.schema is schema
            and header.first_seq_no == first.first_seq_no + len(ids)
            and header.primary_term == first.primary_term
            and len(ids) < _BATCHED_ROWS_MAX
            and size < size_max
            and header.first_seq_no - 1 not in ends
        ):
            yield from _join_rows(first, ids, schema, values, size)
            ids, values, size = [], [], 0
        if row is None:
            yield header, row_ids, rows, row_bytes
            continue
        if not ids:
            first = RecordHeader("index", 0, header.first_seq_no, header.primary_term)
            schema = row.schema
        ids.append(row_ids[0])
        values.append(row.values)
        size += row_bytes
    if ids:
        yield from _join_rows(first, ids, schema, values, size)


def _join_rows(
    first: RecordHeader, ids: list[str], schema: pa.Schema, values: list[Sequence[Any]], size: int
) -> list[Operation]:
    """Return consecutive inserts as one batch, or one by one if Arrow refuses a value, so that the copy still opens."""
    try:
        return [(first, ids, tuples_to_batch(schema, values), size)]
    except CONVERSION_ERRORS:
        return [
            (RecordHeader("row", 0, seq_no, first.primary_term), [row_id], TupleRow(schema, row), size // len(ids))
            for seq_no, (row_id, row) in enumerate(zip(ids, values, strict=True), first.first_seq_no)
        ]
