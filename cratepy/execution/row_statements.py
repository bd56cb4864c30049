"""Runs the INSERT statements of one small request of an agent together, each as a job of its own.

All their rows are completed first. The request then sends each node one message, and waits once for all translogs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from cratepy.cluster.service import ClusterService
from cratepy.errors import CLIENT_DISCONNECTED, CrateError, JobKilled
from cratepy.execution.commands.statements import classify_plan
from cratepy.execution.distributed.phases import to_client_error
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.admission import WriteAdmission
from cratepy.execution.writes.few_rows import FewRowsWriter, StartedRows
from cratepy.model.plan.plans import CompiledStatement, InsertPlan, StatementContext
from cratepy.model.settings.access_paths import AccessPath, run_path


class RowStatement(NamedTuple):
    """An ``INSERT … VALUES`` of one row of parameters, and the rows for which to run it."""

    compiled: CompiledStatement
    context: StatementContext
    rows: Sequence[Sequence[Any]]
    #: The ids of the rows, in place of generated ones.
    ids: list[str] | None = None


class RowStatements:
    """Executes groups of INSERT statements that have a few rows each."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        jobs: JobRegistry,
        admission: WriteAdmission,
        writer: FewRowsWriter,
        name_of: Callable[[str], str],
    ) -> None:
        self._cluster = cluster
        self._jobs = jobs
        self._admission = admission
        self._writer = writer
        self._name_of = name_of

    async def insert(self, statements: Sequence[RowStatement], *, timeout_s: float | None) -> list[BatchResult | None]:
        """Write the rows durably, and return each statement's result, or None if it has to be run as a batch.

        Such a statement has written nothing and has had no job. Stopping one job ends all of them with its error.
        """
        results: list[BatchResult | None] = [None] * len(statements)
        running: list[tuple[int, Job, StartedRows]] = []
        try:
            for index, statement in enumerate(statements):
                if (started := self._start(statement)) is not None:
                    job = self._jobs.start(
                        statement.context, classification=classify_plan(started.plan), timeout_s=timeout_s
                    )
                    job.record_writes((started.plan.table_uuid,), state_version=self._cluster.state.version)
                    running.append((index, job, started))
            if running:
                await self._finish(running, results)
        except BaseException as raised:
            raise self._fail_jobs([job for _, job, _ in running], raised, statements[0].context) from None
        return results

    def _start(self, statement: RowStatement) -> StartedRows | None:
        """Hand the rows of a statement to their shards, unless it has to wait or to be compiled again."""
        compiled, context, rows, ids = statement
        plan = compiled.plan
        assert isinstance(plan, InsertPlan)
        if not self._admission.may_start_nowait(compiled, plan.table_uuid, context.user):
            return None
        return run_path(AccessPath.SINGLE_WRITES, context, self._writer.start, plan, context, rows, ids)

    async def _finish(self, running: list[tuple[int, Job, StartedRows]], results: list[BatchResult | None]) -> None:
        """Wait for the started statements within the scope of all their jobs, and finish those."""
        with running[0][1].scope() as scope:
            for _, job, _ in running[1:]:
                job.add(scope)
            await self._writer.wait_together([started for _, _, started in running])
            for index, job, started in running:
                if started.is_only_unsynced and not started.positions:
                    results[index] = result = BatchResult(len(started.rows), {}, set(), ())
                else:
                    outcome = await self._writer.finish(started)
                    results[index] = result = BatchResult(outcome.written, outcome.errors, outcome.skipped, ())
                self._jobs.finish(job, error=None, rowcount=result.written)

    def _fail_jobs(self, jobs: Sequence[Job], raised: BaseException, context: StatementContext) -> BaseException:
        """Finish the jobs that are still running with the reason why they end, and return the exception to raise."""
        error: CrateError | None = next((job.error for job in jobs if job.error is not None), None)
        if not isinstance(raised, Exception):
            error = JobKilled(CLIENT_DISCONNECTED)
        elif error is None:
            error = to_client_error(raised, job_id=context.job_id, name_of=self._name_of)
        for job in jobs:
            self._jobs.finish(job, error=error.message, rowcount=0)
        return error if isinstance(raised, Exception) else raised
