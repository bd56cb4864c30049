"""Defines `Result`, the outcome of a statement: a row count, a few rows, or a stream of batches.

A Result with a stream owns its job, which stays in sys.jobs until the stream is drained, fails, or is closed with
`Result.aclose`. Batches use the execution representation, with a field ``c<id>`` for each of ``columns``. This is a
separate module because every service creates Results and the server reads them.
"""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import compress, pairwise
from typing import Any, Protocol

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import batch_bytes, estimate_rows_bytes
from cratepy.execution.float_warnings import list_float_warnings
from cratepy.model.plan.plans import QueryPlan, StatementContext
from cratepy.model.plan.relations import OutputColumn
from cratepy.support.records import dataclass

#: The ``rowcount`` of a statement that has no row count (ALTER), or of a stream that has not been read.
UNKNOWN_ROWS = -1


class BatchSource(Protocol):
    """The source of a Result's batches: a job that keeps running while they are read."""

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end. Raises the CrateError that ended the job."""

    async def aclose(self) -> None:
        """Stop the job and wait until it has ended. May be called at any time, and more than once."""


@dataclass(frozen=True, slots=True)
class BulkItem:
    """The outcome of one parameter row of a bulk write. ``rowcount`` is 0 if there is an error."""

    rowcount: int
    error: CrateError | None = None
    #: The rows of RETURNING.
    batches: tuple[pa.RecordBatch, ...] = ()


@dataclass(frozen=True, slots=True)
class BatchResult:
    """The outcome of inserting an Arrow batch. Rows are named by their index in the batch."""

    written: int
    errors: dict[int, CrateError]
    #: The rows that ON CONFLICT left out.
    skipped: set[int]
    warnings: tuple[str, ...]


def run_length_encode(items: Sequence[BulkItem]) -> Iterator[tuple[BulkItem, int]]:
    """Run-length encode bulk items as (item, count) pairs.

    A run consists of items that are the same object.
    """
    starts = [0, *compress(range(1, len(items)), map(operator.is_not, items, items[1:])), len(items)]
    return ((items[start], end - start) for start, end in pairwise(starts) if items)


class Result:
    """The outcome of one statement.

    ``columns`` is None for a statement without a result set, and ``rowcount`` is then final. Otherwise the rows are
    either in ``rows`` (SQL values, for reads by key and other small results) or come from `receive`, in which case
    ``rowcount`` counts the rows received so far. ``notices`` and ``warnings`` accompany a success: notices report what
    had no effect, and warnings report problems that the client should know about.
    """

    #: Why the statement has done nothing, if its client is not told that by an error. The audit log records it.
    unraised_error: CrateError | None = None

    def __init__(
        self,
        *,
        columns: tuple[OutputColumn, ...] | None = None,
        rowcount: int = UNKNOWN_ROWS,
        rows: list[tuple[Any, ...]] | None = None,
        batches: Iterable[pa.RecordBatch] = (),
        source: BatchSource | None = None,
        notices: tuple[str, ...] = (),
        warnings: tuple[str, ...] = (),
    ) -> None:
        assert rows is None or columns is not None, "rows without columns"
        self.columns = columns
        self.rows = rows
        self.notices = notices
        self._warnings = warnings
        #: Returns the warnings that arise while the rows are being read.
        self.late_warnings: Callable[[], tuple[str, ...]] = tuple
        #: The warnings that the client gets among the notices, and that :attr:`warnings` therefore leaves out.
        self.early_warnings: tuple[str, ...] = ()
        #: True if the statement has written nothing, so that its client may be told to repeat it.
        self.is_repeatable = False
        self._watches_floats = False
        self._ready = deque(batches)
        self._source = source
        if rows is not None:
            rowcount = len(rows)
        elif columns is not None and source is None:
            rowcount = sum(batch.num_rows for batch in self._ready)
        self.rowcount = rowcount

    @property
    def warnings(self) -> tuple[str, ...]:
        """Return the warnings so far. For a stream they are complete only after the last batch has been received."""
        warnings = self._warnings + self.late_warnings()
        return (
            tuple(warning for warning in warnings if warning not in self.early_warnings)
            if self.early_warnings
            else warnings
        )

    @warnings.setter
    def warnings(self, warnings: tuple[str, ...]) -> None:
        self._warnings = warnings

    def watch_floats(self) -> None:
        """Add a warning as soon as one of the rows has Infinity or NaN."""
        self._watches_floats = True
        for rows in (self.rows or [], *self._ready):
            self._check_floats(rows)

    def _check_floats(self, rows: list[tuple[Any, ...]] | pa.RecordBatch) -> None:
        if self._watches_floats and (found := list_float_warnings(rows)):
            self._warnings += found
            self._watches_floats = False

    def estimate_bytes(self) -> int:
        """Estimate the memory of the rows that have not been received, with those that the query makes in advance."""
        ahead_bytes = 0 if self._source is None else limits.RESULT_BATCHES_AHEAD * limits.RESULT_BATCH_BYTES
        return estimate_rows_bytes(self.rows or ()) + sum(map(batch_bytes, self._ready)) + ahead_bytes

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next non-empty batch, or None at the end. Raises the CrateError that ended the job.

        Do not call this on a Result that has ``rows``. Cancelling the caller while it waits here stops the job.
        """
        if self._ready:
            batch = self._ready.popleft()
            if self._source is not None:
                self._count(batch)
            return batch
        if self._source is None:
            return None
        batch = await self._source.receive()
        if batch is None:
            self._source = None
            self.rowcount = max(self.rowcount, 0)
        else:
            self._count(batch)
            self._check_floats(batch)
        return batch

    async def receive_all(self) -> list[pa.RecordBatch]:
        """Return all remaining batches, and close the result."""
        batches = []
        try:
            while (batch := await self.receive()) is not None:
                batches.append(batch)
        finally:
            await self.aclose()
        return batches

    async def aclose(self) -> None:
        """Discard any unread batches and stop the job if it is still running.

        May be called more than once, and after the end of the stream.
        """
        self._ready.clear()
        source, self._source = self._source, None
        if source is not None:
            await source.aclose()

    def _count(self, batch: pa.RecordBatch) -> None:
        """Add the batch's rows to ``rowcount``."""
        self.rowcount = max(self.rowcount, 0) + batch.num_rows


RunQuery = Callable[[QueryPlan, StatementContext], Awaitable[Result]]
