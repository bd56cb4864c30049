"""Tests that every node returns the same results as DuckDB, over both protocols and for any number of shards."""

from __future__ import annotations

import itertools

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
    """Each schema (1, 3 and 7 shards) is queried over one protocol and node in turn or, if long, over all."""
    sql, duckdb_sql, is_ordered = STATEMENTS[number]
    expected = oracle.execute(duckdb_sql or sql).fetchall()
    ways = list(itertools.product(flights.nodes, (ask_postgres, ask_http)))
    for turn, schema in enumerate(SHARD_COUNTS, number):
        for node, ask in effort.choose(short=[ways[turn % len(ways)]], long=ways):
            _, rows, _ = ask(node, sql, schema=schema)
            problem = difference(rows, expected, is_ordered=is_ordered)
            assert problem is None, f"{ask.__name__} {node.name} {schema}: {sql}: {problem}"
