"""Checks on three nodes that the newest matches cost no more in many daily partitions than in one."""

import re

from harness.processes import Cluster
from tests import effort
from tests.execution.distributed.test_partition_rounds import CREATE, INSERT, NEWEST


def test_the_newest_matches_are_read_from_the_newest_partition(cluster: Cluster) -> None:
    node, tables = cluster.node(0), {"newest_of_day": 1, "newest_of_year": effort.choose(short=5, long=365)}
    for table, days in tables.items():
        node.sql(CREATE.format(table=table, index="INDEX USING fulltext", unit="'day'", partitions="day", shards=2))
        node.sql(INSERT.format(table=table, days=days, rows=300))
        node.sql(f"REFRESH TABLE {table}")
    for number, sql in enumerate(NEWEST):
        node = cluster.node(number)
        day, year = (node.sql(sql.format(table))["rows"] for table in tables)
        assert day == year
        assert len(year) == 100
        plans = [str(node.sql(f"EXPLAIN ANALYZE {sql.format(table)}")["rows"]) for table in tables]
        # Rows are read by the phase that scans, and again by the one that merges.
        assert 100 <= sum(map(int, re.findall(r"read=(\d+) rows", plans[1]))) <= 300 + 2 * 100, plans[1]
    rare = node.sql("SELECT n FROM newest_of_year WHERE n % 300 = 7 ORDER BY time DESC LIMIT 4")["rows"]
    assert rare == [[7], [307], [607], [907]]
    node.sql(f"DROP TABLE {', '.join(tables)}")
