"""Tests that a query that is run again completes exactly a result of its last execution, or fails."""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest
import trio

from cratepy.errors import NodeUnavailable, ShardUnavailable
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.distributed.delivered_rows import find_order
from cratepy.execution.distributed.resumption import ResumableQuery
from cratepy.execution.jobs import JobRegistry
from cratepy.execution.results import Result
from cratepy.model.plan.expressions import SortKey
from cratepy.model.plan.plans import Phase, QueryPlan
from cratepy.model.plan.relations import ExchangeInput, OutputColumn, Project, Relation, Sort, output_columns
from cratepy.model.plan.walk import identity_items, reference
from cratepy.runtime.clock import SystemClock
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.data_types import BIGINT, TEXT
from tests import effort
from tests.execution.fakes import statement
from tests.named_limits import limits

Row = tuple[int, str | None]
KEY, VALUE, HIDDEN = OutputColumn(1, "k", BIGINT), OutputColumn(2, "v", TEXT), OutputColumn(3, "h", BIGINT)


def _plan(sorted_by: OutputColumn | None) -> QueryPlan:
    relation: Relation = ExchangeInput(0, (HIDDEN, VALUE, KEY))
    if sorted_by is not None:
        relation = Sort(relation, (SortKey(reference(sorted_by)),))
    relation = Project(relation, identity_items((KEY, VALUE)))
    return QueryPlan(
        phases=(Phase(id=1, nodes=("n1",), relation=relation, output=None),), columns=output_columns(relation)
    )


class Execution:
    """One execution of a query, which delivers rows in batches of three and then ends or loses a node."""

    def __init__(self, rows: Sequence[Row], *, is_lost: bool = False) -> None:
        self._batches = deque(batch_of_rows(rows[at : at + 3], (KEY, VALUE)) for at in range(0, len(rows), 3))
        self._error = NodeUnavailable("node [n2] is gone") if is_lost else None
        self.on_end: Any = lambda error, rows: None

    async def receive(self) -> pa.RecordBatch | None:
        if self._batches:
            return self._batches.popleft()
        self.on_end(self._error, 0)
        if self._error is not None:
            raise self._error
        return None

    async def aclose(self) -> None:
        self._batches.clear()


def _read(path: Path, plan: QueryPlan, first: Sequence[Row], *later: Execution) -> tuple[list[Row], str | None]:
    """Return what the client gets of a query that loses a node after the ``first`` rows, and the job's error."""

    async def main() -> tuple[list[Row], str | None]:
        jobs, executions = JobRegistry(clock=SystemClock()), deque(later)
        job = jobs.start(statement("n1"), classification="SELECT", timeout_s=None)

        async def rerun() -> tuple[QueryPlan, Result]:
            if not executions:
                raise ShardUnavailable("there is no other copy")
            return plan, Result(columns=plan.columns, source=executions.popleft())

        def finish(error: Exception | None, rows: int) -> None:
            jobs.finish(job, error=None if error is None else str(error), rowcount=rows)

        services: Any = SimpleNamespace(workers=Workers(), spill_path=path, name_of=str)
        query, execution = ResumableQuery(job, services, rerun=rerun, finish=finish), Execution(first, is_lost=True)
        execution.on_end = query.on_end
        result, rows, error = query.wrap(Result(columns=plan.columns, source=execution)), list[Row](), None
        try:
            while (batch := await result.receive()) is not None:
                assert batch.num_rows
                rows += zip(*batch.to_pydict().values(), strict=True)
        except NodeUnavailable as raised:
            error = str(raised)
        assert [(entry.error, entry.rowcount) for entry in jobs.jobs_log()] == [(error, len(rows))]
        return rows, error

    return trio.run(main)


def test_the_order_is_known_only_if_the_sort_keys_are_in_the_result() -> None:
    assert [find_order(_plan(key)) for key in (None, KEY, VALUE, HIDDEN)] == [(), (0,), (1,), None]


@pytest.mark.parametrize("sorted_by", [None, KEY, HIDDEN])
def test_a_query_succeeds_exactly_if_its_rows_can_begin_the_new_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sorted_by: OutputColumn | None
) -> None:
    """Small values make for many duplicates and ties. Half of the second results have lost or gained a row."""
    monkeypatch.setattr(limits, "RESULT_HELD_BYTES", 200)
    outcomes = Counter[bool]()
    for seed in effort.seeds(short=100, long=300):
        chance = random.Random(seed)
        table: list[Row] = [(chance.randrange(4), chance.choice(("a", "b", None))) for _ in range(13)]
        old, new = chance.sample(table[:12], 12), table[seed % 2 : 12 + seed % 4 // 2]
        chance.shuffle(new)
        if sorted_by is not None:
            old, new = (sorted(rows, key=lambda row: row[0]) for rows in (old, new))
        sent = old[: chance.randrange(1, 9)]
        rest = list((Counter(new) - Counter(sent)).elements())
        is_possible = Counter(sent) <= Counter(new)
        if sorted_by is not None:
            is_possible &= new[: len(sent)] == sent if sorted_by is HIDDEN else all(r[0] >= sent[-1][0] for r in rest)
        rows, error = _read(tmp_path, _plan(sorted_by), sent, Execution(new))
        outcomes[is_possible] += 1
        if is_possible:
            assert (error, Counter(rows)) == (None, Counter(new)), seed
            assert sorted_by is None or rows == sorted(rows, key=lambda row: row[0]), seed
        else:
            assert (rows, "no longer begins with" in str(error)) == (sent, True), seed
    assert len(outcomes) == 2


ROWS: list[Row] = [(number, "x") for number in range(12)]


def test_a_query_survives_several_losses_up_to_a_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESULT_HELD_BYTES", 0)

    def read() -> tuple[list[Row], str | None]:
        lost = [Execution(ROWS[:2], is_lost=True), Execution(ROWS[8::-1], is_lost=True)]
        return _read(tmp_path, _plan(None), ROWS[:4], *lost, Execution(ROWS))

    rows, error = read()
    assert (sorted(rows), error) == (ROWS, None)
    monkeypatch.setattr(limits, "QUERY_RESUMES_MAX", 2)
    assert "is gone" in str(read()[1])


def test_the_error_says_why_a_query_was_not_run_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "cannot be run again: there is no other copy" in str(_read(tmp_path, _plan(None), ROWS[:4])[1])
    monkeypatch.setattr(limits, "RESUMABLE_ROWS_MAX", 3)
    assert "Too many rows were sent" in str(_read(tmp_path, _plan(None), ROWS[:4], Execution(ROWS))[1])
