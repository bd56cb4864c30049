"""Tests that an object equals the value that it is returned as, and no other, in a table that keeps conflicts."""

from __future__ import annotations

import json
import re

import psycopg
import pytest

from harness.processes import Cluster

_KEEPS = ' WITH ("mapping.keep_conflicts" = true)'
_INFERRED = [{"n": 1, "s": "a"}, {"n": "05"}, {"n": 5}, {"n": True}, {"n": [1]}, {"s": 5}, {"s": "5"}, {"s": [1]}]
_DECLARED = "OBJECT AS (n INTEGER, d OBJECT AS (m NUMERIC(5, 2), at TIMESTAMP))"


@pytest.mark.parametrize(
    ("table", "definition", "documents"),
    [
        ("kept_inferred", f"(id INTEGER, t OBJECT){_KEEPS}", _INFERRED),
        ("kept_declared", f"(id INTEGER, t {_DECLARED}){_KEEPS}", [{"n": 1}, {"n": True}, {"d": {"m": 1, "at": "x"}}]),
        ("kept_nothing", f"(id INTEGER, t {_DECLARED})", [{"n": 1}, {"d": {"m": 1}}]),
    ],
)
def test_an_object_equals_what_it_is_returned_as(cluster: Cluster, table, definition, documents) -> None:
    node = cluster.nodes[0]
    node.sql(f"CREATE TABLE {table} {definition}")
    node.sql(f"INSERT INTO {table} VALUES (?, ?)", bulk_args=[list(pair) for pair in enumerate(documents)])
    node.sql(f"REFRESH TABLE {table}")
    stored = node.sql(f"SELECT id, t FROM {table}")["rows"]
    assert len(stored) == len(documents)
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for row, document in stored:
            text = json.dumps(document)
            literal = re.sub(r'"(\w+)":', r"\1 =", text).replace('"', "'")
            tests = [f"t = {literal}", f"{literal} = t", f"t = '{text}'", f"t IN (SELECT {literal})"]
            tests += ["t = $1", "$2 = t", "t = ANY ($3)", f"t IN ({literal}, {{n = 77}})"]
            found = ", ".join(f"array_agg(id) FILTER (WHERE {test})" for test in tests)
            answer = node.sql(
                f"SELECT {found} FROM (SELECT * FROM {table}) AS inner_rows", [document, text, [document]]
            )
            assert answer["rows"] == [[[row]] * len(tests)], text
            assert connection.execute(f"SELECT id FROM {table} WHERE t = %s", [text]).fetchall() == [(row,)]


def test_keys_that_json_has_no_type_for_are_still_cast(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql(f"CREATE TABLE kept_casts (t OBJECT AS (n INTEGER, at TIMESTAMP)){_KEEPS}")
    node.sql("INSERT INTO kept_casts VALUES ({n = 5, at = 0, f = 1.5}), ({f = 'x'})")
    node.sql("REFRESH TABLE kept_casts")
    for n, count in (("'5'", 1), ("5.4", 0)):
        query = f"SELECT count(*) FROM kept_casts WHERE t = {{n = {n}, at = '1970-01-01', f = 1.5::numeric(3, 2)}}"
        assert node.sql(query)["rows"] == [[count]]


@pytest.mark.parametrize("copies", [1, 300])
def test_a_key_of_long_integers_keeps_what_it_would_round(cluster: Cluster, copies: int) -> None:
    node, table = cluster.nodes[0], f"kept_long_{copies}"
    node.sql(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, t OBJECT) CLUSTERED INTO 1 SHARDS{_KEEPS}")
    node.sql(f"INSERT INTO {table} VALUES (-2, {{k = {10**19}}}), (-1, {{k = 0.5}})")
    values = [10**19, 7, 0.5, -2.25, 1e-30, 1e300, 10**40, "0.5", "007", "NaN", "x", True] * copies
    rows = [[index, {"n": value, "ns": [value]}] for index, value in enumerate(values)]
    node.sql(f"INSERT INTO {table} VALUES (?, ?)", bulk_args=rows)
    expected = [[row, *[str(row["n"]) if row["n"] in (10**19, 7) else None] * 2] for _, row in rows]
    query = f"SELECT t, t['n']::text, t['ns'][1]::text FROM {table} WHERE"
    for step in ("REFRESH", "OPTIMIZE"):
        node.sql(f"{step} TABLE {table}")
        assert node.sql(f"{query} id >= 0 ORDER BY id")["rows"] == expected
        assert node.sql(f"{query} id = 2")["rows"] == [expected[2]]
        assert node.sql(f"SELECT t, t['k'] FROM {table} WHERE id = -1")["rows"] == [[{"k": 0.5}, None]]
