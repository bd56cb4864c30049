"""Tests that work stays listed until it has really stopped, and is reported if that takes too long."""

from __future__ import annotations

import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cratepy.errors import JobKilled
from cratepy.execution.abandoned_work import STOPPING_S_MAX
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering import cancellation
from cratepy.execution.jobs import JobRegistry
from cratepy.execution.system.checks import _check_cancelled_work
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.tasks import run_in_thread
from tests.execution.engine.rendering.test_cancellation import CROSS, counted, inputs_of
from tests.execution.fakes import wait_until

CONTEXT = StatementContext(job_id="job", handler_id="node", user="ann", text="SELECT for ever", now_ms=0)


class StuckWork:
    """A registry of jobs, and a call that ignores its cancellation until it is released."""

    def __init__(self) -> None:
        self.now = 0.0
        self.jobs = JobRegistry(clock=SimpleNamespace(monotonic=lambda: self.now, wall_ms=lambda: 0))
        self.has_begun, self.may_end = threading.Event(), threading.Event()

    def block(self, *_: object) -> None:
        self.has_begun.set()
        self.may_end.wait(60)

    def list_failed_checks(self) -> list[int]:
        view = SimpleNamespace(local=SimpleNamespace(overdue_jobs=self.jobs.abandoned.list_overdue))
        return [check.id for check in _check_cancelled_work(view) if not check.passed]

    async def assert_reported_until_released(self, caplog: pytest.LogCaptureFixture) -> None:
        assert [(job.id, job.statement) for job in self.jobs.jobs()] == [("job", CONTEXT.text)]
        assert self.list_failed_checks() == []
        for _ in range(3):
            self.jobs.abandoned.log_overdue()
            self.now += STOPPING_S_MAX + 1
        assert self.list_failed_checks() == [220]
        assert caplog.messages == ["job job of user ann still runs 6 s after it was cancelled: SELECT for ever"]
        self.may_end.set()
        await wait_until(lambda: not self.jobs.jobs() and not self.jobs.operations())
        assert self.list_failed_checks() == []


def test_a_killed_job_is_listed_while_its_thread_runs(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        work, loop = StuckWork(), trio.lowlevel.current_trio_token()
        job = work.jobs.start(CONTEXT, classification="SELECT", timeout_s=None)

        def kill_and_block() -> None:
            loop.run_sync_soon(work.jobs.cancel, "job", None)
            work.block()

        with pytest.raises(JobKilled), job.scope():
            await run_in_thread(kill_and_block, abandon_on_cancel=True)
        work.jobs.finish(job, error="killed", rowcount=0)
        await work.assert_reported_until_released(caplog)

    trio.run(main)


@pytest.mark.parametrize("partitions", [1, 2])
def test_another_nodes_job_is_listed_while_the_engine_runs_its_phase(
    partitions: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    engine, relation = Engine(memory_bytes=2**28, spill_path=tmp_path, partitions=partitions), counted(CROSS)

    async def main() -> None:
        work = StuckWork()
        monkeypatch.setattr(cancellation, "_always_true", work.block)
        with work.jobs.operation(CONTEXT, "join") as operation:
            operation.record_memory_use(1234)
            async with engine.open(relation, inputs_of(relation), CONTEXT):
                await wait_until(work.has_begun.is_set)
        await trio.sleep(0.3)  # The stream and its plan are dropped meanwhile, so only the operators remain.
        assert [entry.used_bytes for entry in work.jobs.operations()] == [1234]
        await work.assert_reported_until_released(caplog)

    trio.run(main)
    engine.close()
