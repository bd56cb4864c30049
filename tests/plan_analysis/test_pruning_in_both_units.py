"""Partitions and blocks are skipped, and no row is lost, when a column and a constant differ in their unit."""

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.execution.scan.pruning import column_ranges
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.plan_analysis.partition_periods import partitions_before
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from tests.plan_analysis.partitions import CONTEXT, partitioned_scan
from tests.sql.analyze.helpers import with_tables

DAY_MS = 86_400_000
NOON_MICROS = (2 * DAY_MS + DAY_MS // 2) * 1000


def _five_days(kind):
    """Return a state whose table has the partitions "0" to "4" for the first days of 1970."""
    state = with_tables(f"CREATE TABLE t (ts {kind}, day timestamptz AS date_trunc('day', ts)) PARTITIONED BY (day)")
    new = tuple(NewPartition(str(day), (str(day * DAY_MS),)) for day in range(5))
    return apply(state, CreatePartitions(table_uuid="table-0", partitions=new))


@pytest.mark.parametrize("kind", ["timestamptz", "timestamptz(6)", "timestamp(4)"])
@pytest.mark.parametrize("constant", ["timestamptz", "timestamptz(6)"])
@pytest.mark.parametrize(
    "operand",
    ["ts", "ts::timestamptz(3)", "ts::timestamp(6)", "ts + INTERVAL '700 microseconds'", "date_trunc('second', ts)"],
)
def test_a_comparison_skips_other_days_and_keeps_its_rows(kind, constant, operand):
    state = _five_days(kind)
    for operator, days in ((">=", "234"), (">", "234"), ("<", "012"), ("<=", "012"), ("=", "2")):
        scan = partitioned_scan(state, f"{operand} {operator} '1970-01-03 12:00:00.0005'::{constant}")
        (column,) = (one for one in scan.columns if one.name == "ts")
        near = [
            (NOON_MICROS + micros) // column.type.unit.micros for micros in (*range(-2000, 2001, 100), 999_900, 10**6)
        ]
        matching = [ticks for ticks in near if evaluate_expression(scan.filter, {column.id: ticks}, CONTEXT)]
        # No row is equal to a time that the operand is too coarse for.
        assert "".join(remaining_partitions(state, scan, CONTEXT)) in ([days] if matching else [days, ""])
        for ticks in matching:
            (bounds,) = column_ranges(scan, CONTEXT)
            assert (bounds.minimum or ticks) <= ticks <= (bounds.maximum or ticks)


def test_retention_counts_milliseconds_for_a_column_in_microseconds():
    state = _five_days("timestamptz(6)")
    columns = partitioned_scan(state, "ts > 0").partition_columns
    time = state.tables["table-0"].definition.columns[0]
    assert partitions_before(state, "table-0", columns, time, 2 * DAY_MS + 1) == ["0", "1"]
