"""Tests that views with column lists, NATURAL JOIN and other newer syntax keep their rows through pg_dump."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from harness.processes import Cluster

pytestmark = pytest.mark.one_node

VIEWS = {
    "joined": "AS SELECT * FROM syn.a NATURAL LEFT JOIN syn.b",
    "counted": '(k, "N") AS SELECT a.k, count(b.*) FROM syn.a NATURAL LEFT JOIN syn.b GROUP BY 1 -- a comment',
    "marked": "(found) AS SELECT /* compatibility=postgres */ s ~ 'b' AND s SIMILAR TO 'a%' FROM syn.a",
    "whole": "AS SELECT b::text AS b, U&'\\00e9' desc FROM ONLY syn.b, generate_series(1, (SELECT 1))",
    "framed": "AS SELECT overlay(s PLACING '-' FROM 2) AS s, sum(k << 1) OVER "
    "(ORDER BY k ROWS 1 PRECEDING EXCLUDE TIES) FROM syn.a ORDER BY [k] FETCH FIRST ROW WITH TIES",
}
ROWS = {
    "joined": [[1, "abc", 10], [2, "x", None]],
    "counted": [[1, 1], [2, 0]],
    "marked": [[False], [True]],
    "whole": [["(1,10,)", "é"]],  # As in PostgreSQL, a whole row has the later columns too.
    "framed": [["a-c", 2]],
}


@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")
def test_views_keep_their_rows_when_columns_are_added_and_when_they_are_restored(cluster: Cluster) -> None:
    sql = cluster.nodes[0].sql
    connection = ["-h", "127.0.0.1", "-p", str(cluster.nodes[0].psql_port), "-U", "crate", "-d", "crate"]

    def check() -> None:
        sql("REFRESH TABLE syn.a, syn.b")
        assert {name: sorted(sql(f"SELECT * FROM syn.{name}")["rows"]) for name in VIEWS} == ROWS

    sql("SELECT * INTO syn.a FROM (VALUES (1, 'abc'), (2, 'x')) AS v (k, s)")
    sql("CREATE TABLE syn.b (k, y) AS VALUES (1, 10)")
    for name, text in VIEWS.items():
        sql(f"CREATE VIEW syn.{name} {text}")
    for table, column in (("a", "later"), ("b", "later"), ("a", "y")):
        sql(f"ALTER TABLE syn.{table} ADD COLUMN {column} INTEGER")
    check()
    dump = subprocess.run(["pg_dump", *connection, "-n", "syn"], capture_output=True, check=True, timeout=120).stdout
    sql("DROP SCHEMA syn CASCADE")
    subprocess.run(["psql", *connection, "-q", "-v", "ON_ERROR_STOP=1"], input=dump, check=True, timeout=120)
    check()
    sql("DROP SCHEMA syn CASCADE")
