"""Tests that every node returns the same results as DuckDB, over both protocols and for any number of shards."""

from __future__ import annotations

import duckdb
import pytest

from harness.answers import ask_http, ask_postgres, difference
from harness.processes import Cluster
from tests import effort
from tests.processes.conftest import SHARD_COUNTS
from tests.processes.statements import STATEMENTS


@pytest.mark.parametrize("number", range(len(STATEMENTS)))
def test_results_match_duckdb_on_every_node_and_protocol(
    number: int, flights: Cluster, oracle: duckdb.DuckDBPyConnection
) -> None:
    """Each schema (1, 3 and 7 shards) is queried over each protocol, on one node in turn or, if long, on all."""
    sql, duckdb_sql, is_ordered = STATEMENTS[number]
    expected = oracle.execute(duckdb_sql or sql).fetchall()
    for first, schema in enumerate(SHARD_COUNTS, number):
        for turn, ask in enumerate((ask_postgres, ask_http), first):
            for node in effort.choose(short=[flights.nodes[turn % len(flights.nodes)]], long=flights.nodes):
                _, rows, _ = ask(node, sql, schema=schema)
                problem = difference(rows, expected, is_ordered=is_ordered)
                assert problem is None, f"{ask.__name__} {node.name} {schema}: {sql}: {problem}"
