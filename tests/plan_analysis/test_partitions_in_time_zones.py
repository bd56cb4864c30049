"""Partitions by ``date_trunc`` in a time zone, compared with every row near changes of the zone's offset."""

import datetime

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.routing import key_text
from cratepy.plan_analysis.partition_periods import partitions_before
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from tests.plan_analysis.partitions import CONTEXT, partitioned_scan
from tests.sql.analyze.helpers import with_tables

MINUTE = 60_000
#: Clocks set back over midnight, forward at an odd minute, by half an hour, and by almost a day in both directions.
CHANGES = [
    ("America/St_Johns", "2006-10-29T02:31"),
    ("America/St_Johns", "2006-04-02T03:31"),
    ("America/Goose_Bay", "1988-10-30T02:01"),
    ("America/Sao_Paulo", "2018-02-18T02:00"),
    ("Australia/Lord_Howe", "2024-04-06T15:00"),
    ("Pacific/Chatham", "2024-04-06T14:00"),
    ("Antarctica/Casey", "2010-03-04T15:00"),
    ("Pacific/Kwajalein", "1969-09-30T13:00"),
    ("Pacific/Apia", "2011-12-30T10:00"),
]


def _partitioned(unit, zone, times):
    """Return a state with the partitions of rows at these times, and the uuid of each row's partition."""
    state = with_tables(
        f"CREATE TABLE t (ts timestamptz, p timestamptz AS date_trunc('{unit}', '{zone}', ts)) PARTITIONED BY (p)"
    )
    (column,) = partitioned_scan(state, "ts > 0").partition_columns
    uuids = {time: key_text(evaluate_expression(column.generated, {1: time}, CONTEXT), column.type) for time in times}
    new = tuple(NewPartition(uuid, (uuid,)) for uuid in sorted(set(uuids.values())))
    return apply(state, CreatePartitions(table_uuid="table-0", partitions=new)), uuids


@pytest.mark.parametrize("unit", ["minute", "hour", "day"])
@pytest.mark.parametrize(("zone", "moment"), CHANGES)
def test_pruning_and_retention_keep_every_row_near_a_clock_change(unit, zone, moment):
    change = int(datetime.datetime.fromisoformat(moment + "Z").timestamp() * 1000)
    times = [change + minutes * MINUTE + 1 for minutes in (-1500, -200, -61, -31, -1, 0, 1, 20, 45, 59, 61, 200, 1500)]
    state, uuids = _partitioned(unit, zone, times)
    table = state.tables["table-0"].definition
    for bound in times:
        later = {uuid for time, uuid in uuids.items() if time >= bound}
        earlier = {uuid for time, uuid in uuids.items() if time <= bound}
        scan = partitioned_scan(state, f"ts >= ({bound})::timestamptz")
        assert later <= set(remaining_partitions(state, scan, CONTEXT))
        assert earlier <= set(
            remaining_partitions(state, partitioned_scan(state, f"ts <= ({bound})::timestamptz"), CONTEXT)
        )
        assert later.isdisjoint(partitions_before(state, "table-0", scan.partition_columns, table.columns[0], bound))


def test_pruning_is_exact_away_from_clock_changes():
    noon = 1_720_000_800_000
    days = [noon + number * 1440 * MINUTE for number in range(5)]
    state, uuids = _partitioned("day", "Europe/Vienna", days)
    scan = partitioned_scan(state, f"ts BETWEEN {days[2]}::timestamptz AND {days[3]}::timestamptz")
    found = remaining_partitions(state, scan, CONTEXT)
    assert found == [uuids[days[2]], uuids[days[3]]]
