"""Tests how the supervisor repeats, logs, counts and restricts background tasks."""

import itertools

import pytest
import trio
import trio.testing

from cratepy.errors import BadRequest
from cratepy.runtime.background import Pause, Task, TaskSupervisor, describe_error
from tests.fake_clock import FakeClock
from tests.named_limits import limits


class Clock(FakeClock):
    def monotonic(self):
        return trio.current_time()

    def wall_ms(self):
        return round(trio.current_time() * 1000)


class Node:
    def __init__(self, nursery):
        self.nursery, self.is_master, self._changed = nursery, False, trio.Event()
        self.tasks = TaskSupervisor(Clock(), is_master=lambda: self.is_master, wait_until=self._wait_until)

    async def _wait_until(self, condition):
        while not condition():
            await self._changed.wait()

    def set_master(self, is_master):
        self.is_master = is_master
        self._changed.set()
        self._changed = trio.Event()

    def status(self, task=Task.ROW_COUNTS):
        return self.tasks.list_statuses()[task]


def run(script):
    async def main():
        async with trio.open_nursery() as nursery:
            await script(Node(nursery))
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def fail():
    raise KeyError("x")


def test_a_failing_task_backs_off_up_to_a_limit_and_is_logged_once(caplog):
    async def script(node):
        tries, is_broken = [], True

        async def run_round():
            tries.append(trio.current_time())
            if is_broken:
                raise ValueError(f"a text that differs: {len(tries)}")
            return Pause(1000)

        node.nursery.start_soon(node.tasks.repeat, Task.ROW_COUNTS, run_round)
        await trio.sleep(100)
        waits = [later - earlier for earlier, later in itertools.pairwise(tries)]
        assert waits[:3] == pytest.approx([0.1, 0.2, 0.4])
        assert waits[-2:] == pytest.approx([12.8, 12.8])
        status = node.status()
        assert (status.successes, status.failures, status.last_success_ms) == (0, len(tries), None)
        assert status.failing[""].message == f"ValueError: a text that differs: {len(tries)}"
        assert [bool(record.exc_info) for record in caplog.records] == [True]
        is_broken = False
        await trio.sleep(13)
        assert (node.status().successes, node.status().failing) == (1, {})
        assert node.status().last_failure.at_ms < node.status().last_success_ms

    run(script)


def test_an_error_is_logged_again_after_a_long_time_and_another_error_at_once(caplog):
    async def script(node):
        async def refuse():
            raise BadRequest("refused")

        for work in (fail, refuse, fail, refuse):
            await node.tasks.try_once(Task.ROW_COUNTS, work)
        assert [(record.levelname, bool(record.exc_info)) for record in caplog.records] == [
            ("ERROR", True),
            ("WARNING", False),
        ]
        await trio.sleep(limits.TASK_ERROR_LOG_INTERVAL_S + 1)
        await node.tasks.try_once(Task.ROW_COUNTS, fail)
        assert len(caplog.records) == 3

    run(script)


def test_each_subject_fails_alone_until_it_succeeds_or_is_gone_or_is_no_longer_tried():
    async def script(node):
        for subject in "abc":
            assert isinstance(await node.tasks.try_once(Task.ROW_COUNTS, fail, subject), KeyError)
        assert await node.tasks.try_once(Task.ROW_COUNTS, trio.lowlevel.checkpoint, "a") is None
        assert list(node.status().failing) == ["b", "c"]
        node.tasks.forget_other_subjects(Task.ROW_COUNTS, {"a", "c"})
        assert list(node.status().failing) == ["c"]
        await trio.sleep(limits.TASK_FAILURE_SHOWN_MS / 1000 + 1)
        assert (node.status().failing, node.status().failures) == ({}, 3)

    run(script)


def test_the_failures_that_are_remembered_are_bounded(monkeypatch):
    monkeypatch.setattr(limits, "TASK_FAILURES_KEPT_MAX", 3)

    async def script(node):
        for subject in "abcde":
            await node.tasks.try_once(Task.ROW_COUNTS, fail, subject)
        assert list(node.status().failing) == ["c", "d", "e"]
        assert len(node.tasks._logged_at) == 3

    run(script)


def test_a_task_of_the_master_runs_only_while_its_node_is_the_master():
    async def script(node):
        events = []

        async def work():
            events.append("begins")
            await trio.sleep(10)
            events.append("ends")

        node.nursery.start_soon(node.tasks.complete, Task.RETENTION, work)
        for is_master, wait_s in ((False, 60), (True, 5), (False, 60), (True, 60), (False, 1), (True, 60)):
            node.set_master(is_master)
            await trio.sleep(wait_s)
        assert events == ["begins", "begins", "ends"]
        assert (node.status(Task.RETENTION).successes, node.status(Task.RETENTION).failures) == (1, 0)

    run(script)


def test_a_deposed_master_no_longer_shows_its_tasks_as_failing():
    async def script(node):
        node.set_master(True)
        await node.tasks.try_once(Task.RETENTION, fail, "a table")
        assert node.status(Task.RETENTION).failing
        node.set_master(False)
        assert not node.status(Task.RETENTION).failing

    run(script)


def test_errors_of_child_tasks_and_panics_are_caught():
    class PanicException(BaseException):
        pass

    async def fail_in_child():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
            await trio.sleep_forever()

    async def panic():
        raise PanicException

    async def script(node):
        assert isinstance(await node.tasks.try_once(Task.ROW_COUNTS, fail_in_child), KeyError)
        assert isinstance(await node.tasks.try_once(Task.ROW_COUNTS, panic), PanicException)

    run(script)


def test_an_error_during_cancellation_is_recorded_and_the_cancellation_goes_on():
    async def fail_when_cancelled():
        try:
            await trio.sleep_forever()
        finally:
            await fail()

    async def work():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_when_cancelled)
            nursery.start_soon(trio.sleep_forever)

    async def script(node):
        with trio.move_on_after(1) as scope:
            await node.tasks.complete(Task.ROW_COUNTS, work)
        assert scope.cancelled_caught
        assert (node.status().failures, node.status().failing) == (1, {})

    run(script)


def test_a_periodic_task_is_not_retried_sooner_than_its_interval():
    async def script(node):
        node.nursery.start_soon(node.tasks.run_every, Task.ROW_COUNTS, 60, fail)
        await trio.sleep(200)
        assert node.status().failures == 3

    run(script)


def test_the_description_of_a_bug_leaves_out_its_message():
    assert describe_error(KeyError("a value of another user")) == "An internal error occurred: KeyError"
    assert describe_error(ExceptionGroup("", [KeyError(), BadRequest("refused")])) == "refused"


def test_no_two_tasks_share_a_description():
    """A member of an enum with the value of another would be only its alias."""
    assert len(Task.__members__) == len(Task)
