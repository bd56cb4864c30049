"""Defines the self-contained batches of translog records that a primary sends to its replicas.

A batch carries the schemas that its records refer to. The receiver does not decode ordinary rows until it applies them.
A record of series either defines all its series, or only refers to them
(:mod:`cratepy.storage.translog.series_references`).

:class:`LogFeed` keeps the tail of the translog in memory, so that replicas that are caught up can log an operation
while the primary is still syncing it.
"""

from __future__ import annotations

import bisect
import threading
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import pyarrow as pa

from cratepy.limits import MIB
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.rows.tuple_rows import TupleRow, decode_tuple_row
from cratepy.storage.translog.records import (
    LoggedRows,
    RecordHeader,
    batch_with_ids,
    compress_body,
    decode_record,
    decode_rows,
    encode_record,
    encode_schema,
    expand_body,
    is_compressed,
    schema_with_ids,
    split_ids,
    uncompressed_record_size,
)
from cratepy.storage.translog.series_records import SeriesDecoder
from cratepy.storage.translog.series_references import decode_references
from cratepy.support.records import dataclass

#: Bytes of a shard's newest operations kept in memory for its replicas; one that is further behind reads the translogs.
LOG_FEED_BYTES_MAX: Final = 8 * MIB
#: Encodes the record that defines the series of a record of references. It reads labels, so it needs a worker thread.
CompleteRecord = Callable[[], bytes]


class LogBatch(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive operations, encoded as they are in the translog."""

    first_seq_no: int
    #: The last seq_no of each record.
    ends: list[int]
    #: The schema record for each schema ordinal that the records use.
    schemas: dict[int, bytes]
    records: list[bytes]

    @property
    def last_seq_no(self) -> int:
        return self.ends[-1]


class HistoryTrimmed(Exception):
    """The log no longer contains the requested operations."""


@dataclass(frozen=True, slots=True)
class LoggedOperation:
    """One record from another copy's translog: rows that were written together, or deletes."""

    header: RecordHeader
    last_seq_no: int
    schema: pa.Schema | None
    body: bytes | memoryview
    #: The rows of a record of series, which a replica needs both to log it and to apply it.
    series: SeriesIds | None = None

    def decode(self) -> tuple[Sequence[str], LoggedRows]:
        """Decode the record into its ids and its rows. The rows are None for a delete."""
        ids: Sequence[str] = self.header.ids
        if self.schema is None:
            return ids, None
        if self.header.kind == "row":
            return ids, decode_tuple_row(self.body, self.schema)
        if self.series is not None:
            return self.series, self.series.rows
        rows = decode_rows(self.body, self.schema)
        return (ids, rows) if self.header.kind == "index" else split_ids(rows)[::-1]


class LogBatchDecoder:
    """Parses log batches. Equal schemas are decoded to the same object, so they can be compared by identity."""

    def __init__(self) -> None:
        self._schemas = SchemaCache()

    def parse(self, frame: LogBatch) -> list[LoggedOperation]:
        """Parse the records of a log batch, leaving ordinary rows encoded."""
        schemas = {
            ordinal: self._schemas.decode(bytes(decode_record(record)[1])) for ordinal, record in frame.schemas.items()
        }
        found = []
        for record, last_seq_no in zip(frame.records, frame.ends, strict=True):
            header, body = decode_record(record)
            schema, series = schemas.get(header.schema), None
            if header.kind == "series":
                series = SeriesDecoder().decode(body, schema)
            elif header.kind == "references":
                series = decode_references(body, schema)
            found.append(LoggedOperation(header, last_seq_no, schema, body, series))
        return found


def convert_to_format_2(batch: LogBatch) -> LogBatch:
    """Return the same operations in the records that a node without ``Capability.TRANSLOG_FORMAT_3`` reads."""
    records, schemas = list(batch.records), dict(batch.schemas)
    for index, operation in enumerate(LogBatchDecoder().parse(batch)):
        header = operation.header
        if operation.series is not None:
            ids, rows = operation.series.expand()
            rows = batch_with_ids(rows, ids, schema_with_ids(rows.schema))
            # No record of another kind has this schema, so its ordinal can stay.
            schemas[header.schema] = encode_schema(header.schema, rows.schema)
            body = compress_body(rows.serialize(), rows.num_rows)
            records[index] = encode_record(msgspec.structs.replace(header, kind="rows"), body)
    return msgspec.structs.replace(batch, records=records, schemas=schemas)


def convert_to_format_1(batch: LogBatch) -> LogBatch:
    """Return the same operations in the records that a node without ``Capability.TRANSLOG_FORMAT_2`` reads."""
    records = list(batch.records)
    for index, operation in enumerate(LogBatchDecoder().parse(batch)):
        if is_compressed(operation.body):
            records[index] = encode_record(operation.header, expand_body(operation.body))
        elif operation.header.kind == "row" and isinstance(row := operation.decode()[1], TupleRow) and row.has_objects:
            header = msgspec.structs.replace(operation.header, kind="index")
            records[index] = encode_record(header, row.batch().serialize())
    return msgspec.structs.replace(batch, records=records)


class LogFeed:
    """A thread-safe buffer of recent translog records.

    The oldest are dropped when it exceeds ``LOG_FEED_BYTES_MAX``.
    """

    def __init__(self, *, after: int) -> None:
        self._lock = threading.Lock()
        #: The feed holds the operations after this seq_no.
        self._after = after
        self._ends: list[int] = []
        self._records: list[tuple[int, pa.Schema | None, bytes, CompleteRecord | None]] = []
        self._bytes = 0
        self._schemas: dict[int, tuple[pa.Schema, bytes]] = {}

    def add(
        self,
        last_seq_no: int,
        ordinal: int,
        schema: pa.Schema | None,
        record: bytes,
        complete: CompleteRecord | None = None,
    ) -> None:
        """Append the next translog record to the in-memory feed for replicas.

        If the feed then exceeds ``LOG_FEED_BYTES_MAX``, the older half of its records is dropped. ``ordinal`` is the
        number of ``schema`` in the translog. A record of references comes with ``complete``.
        """
        with self._lock:
            self._ends.append(last_seq_no)
            self._records.append((ordinal, schema, record, complete))
            self._bytes += len(record)
            if self._bytes > LOG_FEED_BYTES_MAX:
                self._drop_oldest(max(1, len(self._ends) // 2))

    def trim(self, seq_no: int) -> None:
        """Drop the records up to and including ``seq_no``, which no replica needs any more."""
        with self._lock:
            self._drop_oldest(bisect.bisect_right(self._ends, seq_no))

    def _drop_oldest(self, count: int) -> None:
        """Drop the oldest ``count`` records. The caller holds the lock."""
        if count:
            self._after = self._ends[count - 1]
            self._bytes -= sum(len(record) for _, _, record, _ in self._records[:count])
            del self._ends[:count], self._records[:count]

    def read(self, after: int, bytes_max: int, *, with_references: bool) -> LogBatch | None:
        """Return the operations after seq_no ``after``, or None if there are none. Returns at least one record, however
        large.

        Raises HistoryTrimmed if they were already dropped, or if the first needs :meth:`read_complete`.
        """
        with self._lock:
            if after < self._after:
                raise HistoryTrimmed(f"the log feed only holds operations after {self._after}")
            first = end = bisect.bisect_right(self._ends, after)
            schemas: dict[int, bytes] = {}
            used: dict[int, pa.Schema] = {}
            size = 0
            while end < len(self._ends) and size < bytes_max:
                ordinal, schema, record, complete = self._records[end]
                if complete is not None and not with_references:
                    if end == first:
                        raise HistoryTrimmed(f"the log feed lacks the labels of operation {after + 1}")
                    break
                if schema is not None and used.setdefault(ordinal, schema) is not schema:
                    break  # Schema ordinals restart in each translog generation.
                if schema is not None and ordinal not in schemas:
                    schemas[ordinal] = self._schema_record(ordinal, schema)
                size += uncompressed_record_size(record)
                end += 1
            if end == first:
                return None
            return LogBatch(
                after + 1, self._ends[first:end], schemas, [record for _, _, record, _ in self._records[first:end]]
            )

    def read_complete(self, after: int, bytes_max: int) -> LogBatch | None:
        """Return the records of references that follow ``after`` with their labels, or None if none follows."""
        with self._lock:
            first = bisect.bisect_right(self._ends, after)
            ends, entries = self._ends[first:], self._records[first:]
            if after < self._after or not entries or entries[0][3] is None:
                return None
            first_ordinal, first_schema, _, _ = entries[0]
            schemas = {first_ordinal: self._schema_record(first_ordinal, first_schema)}
        records, size = [], 0
        for ordinal, schema, _, complete in entries:
            if complete is None or ordinal != first_ordinal or schema is not first_schema or size >= bytes_max:
                break
            records.append(complete())
            size += uncompressed_record_size(records[-1])
        return LogBatch(after + 1, ends[: len(records)], schemas, records)

    def _schema_record(self, ordinal: int, schema: pa.Schema) -> bytes:
        """Return the encoded translog record for a schema, cached by ordinal."""
        known = self._schemas.get(ordinal)
        if known is None or known[0] is not schema:
            known = self._schemas[ordinal] = (schema, encode_schema(ordinal, schema))
        return known[1]
