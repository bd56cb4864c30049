"""Keeps the tail of a shard's translog in memory for replicas that are caught up.

Those replicas can then log an operation while the primary is still syncing it.
"""

from __future__ import annotations

import bisect
import threading

import pyarrow as pa

from cratepy import limits
from cratepy.storage.replica.log_batches import HistoryTrimmed, LogBatch
from cratepy.storage.translog.records import encode_schema


class LogFeed:
    """A thread-safe buffer of recent translog records.

    The oldest are dropped when it exceeds ``LOG_FEED_BYTES_MAX``.
    """

    def __init__(self, *, after: int) -> None:
        self._lock = threading.Lock()
        #: The feed holds the operations after this seq_no.
        self._after = after
        self._ends: list[int] = []
        self._records: list[tuple[int, pa.Schema | None, bytes]] = []
        self._bytes = 0
        self._schemas: dict[int, tuple[pa.Schema, bytes]] = {}

    def add(self, last_seq_no: int, ordinal: int, schema: pa.Schema | None, record: bytes) -> None:
        """Append the next translog record."""
        with self._lock:
            self._ends.append(last_seq_no)
            self._records.append((ordinal, schema, record))
            self._bytes += len(record)
            if self._bytes > limits.LOG_FEED_BYTES_MAX:
                self._drop_oldest(max(1, len(self._ends) // 2))

    def trim(self, seq_no: int) -> None:
        """Drop the records up to and including ``seq_no``, which no replica needs any more."""
        with self._lock:
            self._drop_oldest(bisect.bisect_right(self._ends, seq_no))

    def _drop_oldest(self, count: int) -> None:
        """Drop the oldest ``count`` records. The caller holds the lock."""
        if count:
            self._after = self._ends[count - 1]
            self._bytes -= sum(len(record) for _, _, record in self._records[:count])
            del self._ends[:count], self._records[:count]

    def read(self, after: int, bytes_max: int) -> LogBatch | None:
        """Return the operations after seq_no ``after``, or None if there are none. Returns at least one record, however
        large.

        Raises HistoryTrimmed if they were already dropped.
        """
        with self._lock:
            if after < self._after:
                raise HistoryTrimmed(f"the log feed only holds operations after {self._after}")
            first = end = bisect.bisect_right(self._ends, after)
            schemas: dict[int, bytes] = {}
            used: dict[int, pa.Schema] = {}
            size = 0
            while end < len(self._ends) and size < bytes_max:
                ordinal, schema, record = self._records[end]
                if schema is not None and used.setdefault(ordinal, schema) is not schema:
                    break  # Schema ordinals restart in each translog generation.
                if schema is not None and ordinal not in schemas:
                    schemas[ordinal] = self._schema_record(ordinal, schema)
                size += len(record)
                end += 1
            if end == first:
                return None
            return LogBatch(
                after + 1, self._ends[first:end], schemas, [record for _, _, record in self._records[first:end]]
            )

    def _schema_record(self, ordinal: int, schema: pa.Schema) -> bytes:
        """Return the encoded translog record for a schema, cached by ordinal."""
        known = self._schemas.get(ordinal)
        if known is None or known[0] is not schema:
            known = self._schemas[ordinal] = (schema, encode_schema(ordinal, schema))
        return known[1]
