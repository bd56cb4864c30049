"""Tests that concurrent small bulk inserts are written together, and that each still has its own outcome."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest
import trio
import trio.testing

from cratepy.errors import ConversionError, CrateError, DuplicateKey, NotNullViolation, ShardUnavailable
from cratepy.execution.results import BulkItem
from cratepy.execution.writes.combining import FinishBulk, InsertCombiner, can_combine
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.parameter_columns import ParameterColumns, concat_parameters
from cratepy.model.plan.relations import Item
from cratepy.types.data_types import DOUBLE
from tests.execution.writes.fakes import context, open_cluster, parameters_plan, table
from tests.named_limits import limits

PLAN = parameters_plan(table(), ("id", "a", "n"))


def _request(*rows: tuple[Any, ...]) -> ParameterColumns:
    return ParameterColumns(list(zip(*rows, strict=True)), len(rows), source_bytes=100)


@pytest.mark.parametrize(
    ("bad", "error"), [(None, None), ((90, "", "x"), ConversionError), ((None, "", 0), NotNullViolation)]
)
def test_each_request_gets_its_own_items_and_errors(tmp_path: Path, bad: Any, error: Any) -> None:
    requests = [_request((10 * n, "a", n), (10 * n + 1, "b", n), (10 * n + n % 2 * 2, "c", n)) for n in range(6)]
    requests += [_request((91, "", 0), bad)] if bad else []
    answers: dict[int, Any] = {}

    async def main() -> None:
        async with open_cluster(tmp_path, nodes=2, owners=("n1", "n2")) as cluster:

            async def send(number: int) -> None:
                try:
                    items = await cluster.first.writes.bulk(PLAN, context(), requests[number])
                    answers[number] = [item.rowcount or type(item.error) for item in items]
                except CrateError as raised:
                    answers[number] = type(raised)

            async with trio.open_nursery() as nursery:
                for number in range(len(requests)):
                    nursery.start_soon(send, number)
            assert cluster.rows() == sorted(
                (row for n in range(6) for row in requests[n].rows[: 2 + n % 2]),
                key=repr,
            )

    trio.run(main)
    assert answers == {n: [1, 1, 1 if n % 2 else DuplicateKey] for n in range(6)} | ({6: error} if bad else {})


class _Requests:
    """Sends requests through a combiner to a writer whose builds and writes wait until the test lets them go on."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery, self._combiner = nursery, InsertCombiner()
        self.may_build, self.may_write = trio.Event(), trio.Event()
        self.failure: CrateError | None = None
        self.written: list[list[int]] = []
        self.answers: dict[int, Any] = {}
        self.scopes: dict[int, trio.CancelScope] = {}

    async def send(self, *numbers: int, **changes: Any) -> None:
        for number in numbers:
            self._nursery.start_soon(self._send, number, msgspec.structs.replace(context(), **changes))
            await trio.testing.wait_all_tasks_blocked()

    async def _send(self, number: int, statement: Any) -> None:
        with trio.CancelScope() as self.scopes[number]:
            try:
                (item,) = await self._combiner.insert(PLAN, statement, _request((number,)), self._build)
                self.answers[number] = item.rowcount
            except CrateError as error:
                self.answers[number] = error

    async def _build(self, rows: Sequence[Sequence[Any]]) -> FinishBulk:
        await self.may_build.wait()

        async def finish() -> list[BulkItem]:
            await self.may_write.wait()
            self.written.append([number for (number,) in rows])
            if self.failure is not None:
                raise self.failure
            return [BulkItem(number) for (number,) in rows]

        return finish


def _run(steps: Any) -> _Requests:
    """Send request 0, which holds the others back, run the steps, and let everything finish."""

    async def main() -> _Requests:
        async with trio.open_nursery() as nursery:
            requests = _Requests(nursery)
            await requests.send(0)
            await steps(requests)
            await trio.testing.wait_all_tasks_blocked()
            requests.may_build.set()
            requests.may_write.set()
        await trio.testing.wait_all_tasks_blocked()
        return requests

    return trio.run(main, clock=trio.testing.MockClock())


def test_requests_that_arrive_during_a_build_form_groups_of_a_limited_size() -> None:
    end = limits.COMBINED_REQUESTS_MAX + 1
    requests = _run(lambda requests: requests.send(*range(1, end + 2)))
    assert sorted(requests.written) == [[0], list(range(1, end)), [end, end + 1]]
    assert requests.answers == {number: number for number in range(end + 2)}


def test_a_group_has_a_limited_number_of_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COMBINED_ROWS_MAX", 2)
    assert sorted(_run(lambda requests: requests.send(1, 2, 3)).written) == [[0], [1, 2], [3]]


@pytest.mark.parametrize("changes", [{"user": "other"}, {"settings": {"timezone": "Europe/Vienna"}}])
def test_other_users_and_settings_are_not_combined(changes: dict[str, Any]) -> None:
    async def steps(requests: _Requests) -> None:
        await requests.send(1, 2)
        await requests.send(3, **changes)

    assert sorted(_run(steps).written) == [[0], [1, 2], [3]]


@pytest.mark.parametrize(
    ("killed", "is_built", "written"),
    [
        ([1], False, [[0], [2], [3]]),
        ([2], False, [[0], [1, 3]]),
        ([1], True, [[0], [1, 2, 3]]),
        ([1, 2, 3], True, [[0]]),
    ],
)
def test_a_cancelled_request_does_not_stop_the_others(killed: list[int], is_built: bool, written: Any) -> None:
    async def steps(requests: _Requests) -> None:
        await requests.send(1, 2, 3)
        if is_built:
            requests.may_build.set()
            await trio.testing.wait_all_tasks_blocked()
        for number in killed:
            requests.scopes[number].cancel()

    requests = _run(steps)
    assert sorted(requests.written) == written
    assert requests.answers == {number: number for number in range(4) if number not in killed}


def test_a_write_that_fails_is_not_repeated() -> None:
    async def steps(requests: _Requests) -> None:
        requests.failure = ShardUnavailable("gone")
        await requests.send(1, 2)

    requests = _run(steps)
    assert sorted(requests.written) == [[0], [1, 2]]
    assert requests.answers == dict.fromkeys(range(3), requests.failure)


def test_rows_that_depend_on_their_statement_are_not_combined() -> None:
    layout, default = make_layout(table()), Item(9, "n", Call("now", (), DOUBLE))
    assert can_combine(PLAN, layout)
    assert not can_combine(parameters_plan(table(), ("id",), defaults=(default,)), layout)


def test_concatenation_changes_no_value() -> None:
    parts = [np.array([1, 2]), np.array([0.5, 1.0]), ("3", None)]
    joined = concat_parameters([ParameterColumns([part], 2) for part in parts])
    assert repr(joined.rows) == "[(1,), (2,), (0.5,), (1.0,), ('3',), (None,)]"
