"""Reads every shard copy separately and compares them.

No statement can address a particular copy, so nodes are stopped until a shard has only one copy left, which then has to
answer. A few such sets of stopped nodes, always a minority, cover all copies.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any

from harness.processes import Cluster, SqlError, polls
from tests.chaos.faults import RECOVERY_TIMEOUT_S, first_ready, wait_green
from tests.netns.network import Network

#: (table, shard, machine)
Copy = tuple[str, int, str]
Rows = list[Sequence[Any]]

COLUMNS = "id, epoch, v, _seq_no, _primary_term, _version"


def differing_copies(cluster: Cluster | Network, tables: Collection[str]) -> list[str]:
    """Return descriptions of the differences between shard copies. No client may write meanwhile.

    Raise AssertionError if a copy cannot be read.
    """
    for table in tables:
        # Keep the master from replacing the copies on the stopped nodes.
        first_ready(cluster).sql(f"ALTER TABLE {table} SET (\"unassigned.node_left.delayed_timeout\" = '1h')")
    first_ready(cluster).sql("SET GLOBAL TRANSIENT cluster.routing.rebalance.enable = 'none'")
    wait_green(cluster)
    expected = {table: _rows(cluster, table) for table in tables}
    found = []
    waiting = _copies(cluster, tables)
    while waiting:
        stopped = _best_stop(cluster, waiting)
        homes = _homes(_copies(cluster, tables))
        lone = {copy for copy in waiting if homes[copy[:2]] - stopped == {copy[2]}}
        readable = {table for table in tables if all(homes[shard] - stopped for shard in homes if shard[0] == table)}
        nodes = [node for node in cluster.nodes if node.name in stopped]
        for node in nodes:
            node.stop()
        for table in sorted(readable):
            rows = _rows(cluster, table)
            if rows != expected[table]:
                differing = sorted(set(map(tuple, rows)) ^ set(map(tuple, expected[table])), key=str)
                found.append(f"{table} without {sorted(stopped)}: {len(differing)} rows differ: {differing[:6]}")
        waiting -= {copy for copy in lone if copy[0] in readable}
        for node in nodes:
            node.start()
        wait_green(cluster)
    return found


def _copies(cluster: Cluster | Network, tables: Collection[str]) -> set[Copy]:
    query = (
        "SELECT table_name, id, split_part(node['name'], '/', 1) FROM sys.shards "
        "WHERE state = 'STARTED' AND schema_name = 'doc'"
    )
    rows = first_ready(cluster).sql(query)["rows"]
    return {(table, shard, node) for table, shard, node in rows if table in tables}


def _homes(copies: Collection[Copy]) -> dict[tuple[str, int], set[str]]:
    homes = defaultdict(set)
    for table, shard, node in copies:
        homes[table, shard].add(node)
    return homes


def _best_stop(cluster: Cluster | Network, waiting: set[Copy]) -> set[str]:
    """Return the minority of nodes to stop so that as many unchecked copies as possible become their
    shard's only copy.
    """
    tables = {table for table, _, _ in waiting}
    homes = _homes(_copies(cluster, tables))
    names = [node.name for node in cluster.nodes]

    def lone(stopped: set[str]) -> int:
        missing = {table for (table, _), at in homes.items() if at <= stopped}
        return sum(table not in missing and homes[table, shard] - stopped == {node} for table, shard, node in waiting)

    minorities = (
        set(chosen) for size in range((len(names) + 1) // 2) for chosen in itertools.combinations(names, size)
    )
    best = max(minorities, key=lone)
    assert lone(best), f"no minority of nodes leaves one of these copies alone: {sorted(waiting)}"
    return best


def _rows(cluster: Cluster | Network, table: str) -> Rows:
    """Return all rows of the table, retrying until every shard has a primary."""
    failure: Exception | None = None
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.2):
        try:
            node = first_ready(cluster)
            node.sql(f"REFRESH TABLE {table}")
            rows: Rows = node.sql(f"SELECT {COLUMNS} FROM {table} ORDER BY id")["rows"]
            return rows
        except (SqlError, OSError) as error:
            failure = error
    raise AssertionError(f"{table} cannot be read: {failure}")
