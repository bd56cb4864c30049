"""Continues a query that loses a node or a shard copy after its client has received rows.

The query is run again on the remaining copies, and the rows that the client has are left out. Nothing more is delivered
until all of those have been found in the new result (:mod:`cratepy.execution.distributed.delivered_rows`). If they are
not, the query fails. Until a node is lost, the only cost is that of keeping the delivered batches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError, JobKilled, NodeUnavailable, ShardFailed, ShardUnavailable, drop_tracebacks
from cratepy.execution.batches import batch_bytes, batch_of_rows, select_and_rename
from cratepy.execution.distributed.delivered_rows import DeliveredRows, ResultChanged, find_order
from cratepy.execution.distributed.phases import NodeServices, to_client_error
from cratepy.execution.distributed.query_stream import OnEnd
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.jobs import Job
from cratepy.execution.results import Result
from cratepy.model.plan.hidden_values import hide_values_of_views
from cratepy.model.plan.plans import QueryPlan

#: How often a query that has delivered rows is run again after losing a node.
QUERY_RESUMES_MAX: Final = 3
#: The most that such a query may have delivered. Its rows are kept, in a file beyond ``RESULT_HELD_BYTES``.
RESUMABLE_ROWS_MAX: Final = 4_000_000
RESUMABLE_BYTES_MAX: Final = 512 * limits.MIB
#: Runs the query again and returns its plan and its result. The caller finishes the job.
Rerun = Callable[[], Awaitable[tuple[QueryPlan, Result]]]

_RESUMABLE_ERRORS: Final = (NodeUnavailable, ShardFailed, ShardUnavailable)


class ResumableQuery:
    """The batches of a distributed query, across its executions. It is the BatchSource of a Result."""

    def __init__(self, job: Job, services: NodeServices, *, rerun: Rerun, finish: OnEnd) -> None:
        """Prepare for a query that is about to start. ``finish`` ends the job; calls after the first do nothing."""
        self._job = job
        self._services = services
        self._rerun = rerun
        self._finish = finish
        self._result: Result | None = None
        #: The batches that the client has received, or None if the query will not be run again.
        self._delivered: BatchBuffer | None = None
        self._rows = self._bytes = self._resumes = 0
        self._names: list[str] = []
        #: The new rows that came before the last delivered one in the current execution.
        self._ready: deque[pa.RecordBatch] = deque()
        #: True once the first execution has failed and left it to this object to finish the job.
        self._owns_job = False

    def on_end(self, error: Exception | None, rows: int) -> None:
        """Finish the job when the first execution ends, unless the query may be resumed."""
        if self._result is not None and isinstance(error, _RESUMABLE_ERRORS):
            self._owns_job = True
            self._job.add(self)
        else:
            self._finish(error, rows)

    def cancel(self) -> None:
        """Finish a job that is stopped while its client is not reading."""
        self._finish(self._job.stopped_error(), self._rows)

    def wrap(self, result: Result) -> Result:
        """Return a result that continues after a failure of the given one, which is the first execution's."""
        if self._job.is_finished:
            return result
        self._result, self._delivered = result, self._create_buffer()
        self._names = [f"c{column.id}" for column in result.columns or ()]
        return Result(columns=result.columns, source=self)

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end. Raises the CrateError that ended the query."""
        try:
            batch = await self._receive_or_resume()
            if batch is None:
                self._end(None)
            else:
                await self._keep(batch)
        except Exception as raised:
            error = to_client_error(raised, job_id=self._job.context.job_id, name_of=self._services.name_of)
            error = hide_values_of_views(error, self._job.context)
            await self._close(error)
            if error is raised:
                raise
            raise error from raised
        except BaseException:
            await self._close(JobKilled("Job killed."))
            raise
        return batch

    async def aclose(self) -> None:
        """Stop the query and finish its job."""
        await self._close(None)

    async def _close(self, error: Exception | None) -> None:
        self._end(error)
        if self._result is not None:
            await self._result.aclose()

    def _end(self, error: Exception | None) -> None:
        self._forget_delivered()
        if self._owns_job:
            self._finish(error, self._rows)

    async def _receive_or_resume(self) -> pa.RecordBatch | None:
        """Return the next batch that the client does not have, running the query again as often as allowed."""
        lost: CrateError | None = None
        while True:
            try:
                if lost is not None:
                    with self._job.scope():
                        await self._resume(lost)
                return self._ready.popleft() if self._ready else await self._receive_renamed()
            except ResultChanged:
                assert lost is not None
                raise type(lost)(
                    f"{lost.message}. The query was run again on other copies, but its result no longer begins with "
                    f"the {self._rows} rows that were already sent"
                ) from None
            except _RESUMABLE_ERRORS as error:
                if not self._owns_job or self._resumes >= QUERY_RESUMES_MAX:
                    raise
                if self._delivered is None:
                    raise type(error)(f"{error.message}. Too many rows were sent to run the query again") from error
                drop_tracebacks(lost := error)
                self._resumes += 1

    async def _receive_renamed(self) -> pa.RecordBatch | None:
        """Return the current execution's next batch, with the field names of the first one."""
        assert self._result is not None
        batch = await self._result.receive()
        if batch is None or not self._resumes:
            return batch
        return select_and_rename(batch, range(len(self._names)), self._names)

    async def _resume(self, lost: CrateError) -> None:
        """Run the query again, and read its result until every delivered row has appeared. Raise ResultChanged."""
        assert self._result is not None
        assert self._delivered is not None
        columns, compute = self._result.columns or (), self._services.workers.compute
        await self._result.aclose()
        self._ready.clear()
        try:
            plan, result = await self._rerun()
        except _RESUMABLE_ERRORS as error:
            self._resumes = QUERY_RESUMES_MAX  # It has already waited for other copies.
            raise type(lost)(f"{lost.message}. The query cannot be run again: {error.message}") from error
        if result.rows is not None:
            result = Result(columns=plan.columns, batches=[batch_of_rows(result.rows, plan.columns)])
        self._result = result
        if [column.type for column in plan.columns] != [column.type for column in columns]:
            raise ResultChanged
        delivered = DeliveredRows(columns, self._rows, find_order(plan))
        for batch in await self._delivered.batches():
            await compute(delivered.add, batch)
        early = self._create_buffer()
        try:
            while delivered.remaining:
                if (next_batch := await self._receive_renamed()) is None:
                    raise ResultChanged
                if (new := await compute(delivered.remove_from, next_batch)).num_rows:
                    await early.add(new)
            self._ready.extend(await early.batches())
        finally:
            early.close()

    async def _keep(self, batch: pa.RecordBatch) -> None:
        """Remember a batch that is being delivered, unless no other execution can follow or there are too many rows."""
        self._rows += batch.num_rows
        if self._delivered is None:
            return
        self._bytes += batch_bytes(batch)
        if self._job.is_finished or self._rows > RESUMABLE_ROWS_MAX or self._bytes > RESUMABLE_BYTES_MAX:
            self._forget_delivered()
            return
        try:
            await self._delivered.add(batch)
        except CrateError, pa.ArrowException:
            self._forget_delivered()  # A full disk must not fail a query that may never need these rows.

    def _forget_delivered(self) -> None:
        delivered, self._delivered = self._delivered, None
        if delivered is not None:
            delivered.close()

    def _create_buffer(self) -> BatchBuffer:
        services = self._services
        return BatchBuffer(
            workers=services.workers, spill_path=services.spill_path, memory_bytes_max=limits.RESULT_HELD_BYTES
        )
