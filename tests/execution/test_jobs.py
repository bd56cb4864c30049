"""Tests the job registry: its limit, who may stop which job, and what is logged afterwards."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
import trio

from cratepy.errors import CrateError, JobKilled, OutcomeUnknown, StatementTimeout, TooManyRequests
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.pending_jobs import PendingJob
from tests.execution.fakes import statement
from tests.fake_clock import FakeClock

CONTEXT = statement("n1")


def run(test: Callable[[JobRegistry], Awaitable[None]], *, jobs_max: int = 10) -> None:
    trio.run(test, JobRegistry(clock=FakeClock(), jobs_max=jobs_max))


def start(jobs: JobRegistry, *, user: str = "crate", timeout_s: float | None = None) -> Job:
    context = statement("n1")
    context = type(context)(
        **{name: getattr(context, name) for name in context.__struct_fields__} | {"user": user, "text": "select 2"}
    )
    return jobs.start(context, classification="SELECT", timeout_s=timeout_s)


def test_a_running_statement_is_listed_and_then_logged() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs)
        assert [(e.username, e.statement, e.session_id) for e in jobs.jobs()] == [("crate", "select 2", 7)]
        jobs.finish(job, error=None, rowcount=3)
        jobs.finish(job, error="too late", rowcount=0)
        assert jobs.jobs() == ()
        assert [(e.job.statement, e.error, e.rowcount) for e in jobs.jobs_log()] == [("select 2", None, 3)]

    run(test)


def test_a_statement_beyond_the_job_limit_is_refused() -> None:
    async def test(jobs: JobRegistry) -> None:
        start(jobs)
        with pytest.raises(TooManyRequests, match="limit 1"):
            start(jobs)

    run(test, jobs_max=1)


def test_the_first_reason_to_stop_wins() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs)
        job.stop(JobKilled("first"))
        job.stop(JobKilled("second"))
        with pytest.raises(JobKilled, match="first"), job.scope():
            await trio.sleep_forever()

    run(test)


def test_work_started_after_the_stop_is_cancelled_immediately() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs)
        job.stop(JobKilled("gone"))
        with pytest.raises(JobKilled, match="gone"), job.scope():
            await trio.lowlevel.checkpoint()

    run(test)


def test_all_scopes_of_a_job_share_its_deadline() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs, timeout_s=0.01)
        for _ in range(2):
            with pytest.raises(StatementTimeout, match=r"statement_timeout \(10ms\)"), job.scope():
                await trio.sleep_forever()

    run(test)


def test_cancelling_the_caller_is_not_the_jobs_error() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs)
        with trio.CancelScope() as caller:
            caller.cancel()
            with job.scope():
                await trio.sleep_forever()
        assert caller.cancelled_caught
        assert job.error is None

    run(test)


def test_kill_all_spares_itself_and_the_jobs_of_other_users() -> None:
    async def test(jobs: JobRegistry) -> None:
        mine, other, itself = start(jobs, user="joe"), start(jobs, user="ann"), start(jobs, user="joe")
        assert jobs.kill(None, user="joe", except_job_id=itself.entry.id) == 1
        assert (mine.is_stopped, other.is_stopped, itself.is_stopped) == (True, False, False)
        assert jobs.kill(None, user="crate", except_job_id=itself.entry.id) == 1
        assert other.is_stopped
        assert jobs.kill("nosuch", user="crate", except_job_id="") == 0

    run(test)


def test_cancel_records_the_reason_and_returns_whether_the_job_existed() -> None:
    async def test(jobs: JobRegistry) -> None:
        job = start(jobs)
        assert jobs.cancel(job.entry.id, JobKilled("user request"))
        assert str(job.stopped_error()) == "user request"
        assert not jobs.cancel("nosuch", None)

    run(test)


def test_an_operation_is_listed_with_its_peak_memory_and_logged_with_its_error() -> None:
    async def test(jobs: JobRegistry) -> None:
        def work() -> None:
            with jobs.operation(CONTEXT, "collect") as operation:
                operation.record_memory_use(100)
                operation.record_memory_use(50)
                assert [(o.job_id, o.name, o.used_bytes) for o in jobs.operations()] == [
                    (CONTEXT.job_id, "collect", 100)
                ]
                raise JobKilled("stop")

        with pytest.raises(JobKilled):
            work()
        assert jobs.operations() == ()
        assert [(o.operation.used_bytes, o.error) for o in jobs.operations_log()] == [(100, "stop")]

    run(test)


def test_the_operations_log_hides_python_exception_messages() -> None:
    async def test(jobs: JobRegistry) -> None:
        for raised in (KeyError("secret"), ExceptionGroup("", [KeyError("a"), JobKilled("stop")]), trio.EndOfChannel()):
            with pytest.raises(type(raised)), jobs.operation(CONTEXT, "collect"):
                raise raised
        for reason in (None, JobKilled("because")):
            with (
                trio.CancelScope() as scope,
                jobs.operation(CONTEXT, "collect", stopped_by=lambda why=reason: why),
            ):
                scope.cancel()
                await trio.sleep_forever()
        assert [entry.error for entry in jobs.operations_log()] == [
            "internal error, see the log of the node",
            "stop",
            "internal error, see the log of the node",
            None,
            "because",
        ]

    run(test)


def test_a_pending_job_reports_and_logs_its_error() -> None:
    async def test(jobs: JobRegistry) -> None:
        answers: list[int | CrateError] = []
        error = OutcomeUnknown("gone")
        PendingJob(start(jobs), jobs, on_answer=answers.append).complete(error)
        assert answers == [error]
        assert [e.error for e in jobs.jobs_log()] == ["gone"]

    run(test)


def test_a_pending_job_reports_its_outcome_only_once() -> None:
    async def test(jobs: JobRegistry) -> None:
        answers: list[int | CrateError] = []
        job = start(jobs)
        waiting = PendingJob(job, jobs, on_answer=answers.append)
        waiting.complete(1)
        waiting.cancel()
        assert answers == [1]
        assert [(e.error, e.rowcount) for e in jobs.jobs_log()] == [(None, 1)]

    run(test)


def test_a_pending_job_is_killed_immediately() -> None:
    async def test(jobs: JobRegistry) -> None:
        answers: list[int | CrateError] = []
        waiting = PendingJob(start(jobs), jobs, on_answer=answers.append)
        assert jobs.kill(None, user="crate", except_job_id="") == 1
        waiting.complete(1)
        (error,) = answers
        assert isinstance(error, JobKilled)
        assert jobs.jobs() == ()

    run(test)
