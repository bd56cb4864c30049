"""Tests the arithmetic and the bounds of a node's totals of statements."""

from __future__ import annotations

import statistics

import msgspec
import pytest
from msgspec.structs import replace

from cratepy.execution.statement_totals import STATEMENT_SHAPES_BYTES_MAX, STATEMENT_SHAPES_MAX, StatementTotals
from cratepy.execution.system.pg_stat_statements import _add_up
from cratepy.execution.writes.rows.conversion import encode_conversion
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.row_conversions import RowConversion
from cratepy.model.plan.statement_tally import StatementShape, Tally
from cratepy.runtime.clock import SystemClock


def add(totals: StatementTotals, query_id: int, seconds: float, text: str = "", calls: int = 1) -> None:
    tally = Tally(StatementShape(query_id=query_id, text=text), calls=calls)
    totals.add(replace(NO_STATEMENT, tally=tally), seconds, 0)


@pytest.mark.parametrize("text", ["short", "ü" * 2_000], ids=["entries", "bytes"])
def test_a_flood_of_shapes_stays_within_the_limits_and_spares_a_costly_one(text: str) -> None:
    totals = StatementTotals(SystemClock())
    add(totals, -1, 10)
    for query_id in range(STATEMENT_SHAPES_MAX + 1):
        add(totals, query_id, 0.001, text)
    kept = totals.copy(None)
    assert kept.evictions
    assert len(kept.shapes) <= STATEMENT_SHAPES_MAX
    assert sum(len(shape.text.encode()) for shape in kept.shapes) <= STATEMENT_SHAPES_BYTES_MAX
    assert {-1, STATEMENT_SHAPES_MAX} <= {shape.query_id for shape in kept.shapes}


def test_the_durations_of_two_nodes_and_of_a_batch_add_up() -> None:
    first, second = StatementTotals(SystemClock()), StatementTotals(SystemClock())
    for seconds in (0.003, 0.001, 0.009):
        add(first, 1, seconds)
    add(second, 1, 0.012, calls=2)
    row = _add_up([*first.copy(None).shapes, *second.copy(None).shapes], is_superuser=True)
    found = [row[f"{name}_exec_time"] for name in ("total", "min", "max", "mean", "stddev")]
    assert found == pytest.approx([25, 1, 9, 5, statistics.pstdev([3, 1, 9, 6, 6])])


def test_the_tally_is_not_stored_with_a_rewrite() -> None:
    stored = encode_conversion(RowConversion(), replace(NO_STATEMENT, tally=Tally(rows_read=5)))
    assert b"tally" not in stored
    assert msgspec.msgpack.decode(stored, type=tuple[RowConversion, StatementContext])[1].user == NO_STATEMENT.user
