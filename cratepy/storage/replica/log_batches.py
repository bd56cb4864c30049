"""Defines the self-contained batches of translog records that a primary sends to its replicas.

A batch carries the schemas that its records refer to. The receiver parses the headers and does not decode the rows
until it applies them.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import pyarrow as pa

from cratepy.records import dataclass
from cratepy.storage.buffer.tuple_rows import TupleRow, decode_tuple_row
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.translog.records import RecordHeader, decode_record, decode_rows, split_ids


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

    def decode(self) -> tuple[Sequence[str], pa.RecordBatch | TupleRow | None]:
        """Decode the record into its ids and its rows. The rows are None for a delete."""
        ids: Sequence[str] = self.header.ids
        if self.schema is None:
            return ids, None
        if self.header.kind == "row":
            return ids, decode_tuple_row(self.body, self.schema)
        rows = decode_rows(self.body, self.schema)
        return (ids, rows) if self.header.kind == "index" else split_ids(rows)[::-1]


class LogBatchDecoder:
    """Parses log batches. Equal schemas are decoded to the same object, so they can be compared by identity."""

    def __init__(self) -> None:
        self._schemas = SchemaCache()

    def parse(self, frame: LogBatch) -> list[LoggedOperation]:
        """Parse the records of a log batch, leaving their rows encoded."""
        schemas = {
            ordinal: self._schemas.decode(bytes(decode_record(record)[1])) for ordinal, record in frame.schemas.items()
        }
        found = []
        for record, last_seq_no in zip(frame.records, frame.ends, strict=True):
            header, body = decode_record(record)
            found.append(LoggedOperation(header, last_seq_no, schemas.get(header.schema), body))
        return found
