"""Equivalent spellings of a filter have the same estimate."""

from __future__ import annotations

import pytest

from cratepy.model.plan.statistics import ColumnStatistics
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from tests.plan_analysis.partitions import partitioned_scan
from tests.sql.analyze.helpers import with_tables

STATE = with_tables("CREATE TABLE t (n int)")
#: 1,000 rows with the numbers from 0 to 99.
ESTIMATES = Estimates({"table-0": 1_000}, STATE.tables, statistics=lambda *_: ColumnStatistics((0, 99), 0, 100, 0))


@pytest.mark.parametrize(
    ("rows", "spellings"),
    [
        (200, ["n BETWEEN 10 AND 29", "9 < n AND 30 > n", "NOT (n < 10 OR n >= 30)", "n > 9.5 AND n::bigint < 30"]),
        (20, ["n IN (1, 2)", "n = ANY([1, 2])", "n = 1 OR $1 = n"]),
        (990, ["n <> 1", "n <> $1", "NOT n = 1"]),
    ],
)
def test_equivalent_spellings_have_the_same_estimate(rows: int, spellings: list[str]) -> None:
    for spelling in spellings:
        assert estimate_cardinality(partitioned_scan(STATE, spelling), ESTIMATES) == pytest.approx(rows), spelling
