"""Tests INSERT … VALUES beyond the default limit of a statement's length, against the same rows in short statements."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, SqlError
from tests.named_limits import limits

PADDING = " " * limits.STATEMENT_CHARS_MAX
#: For each column, the ways in which a row spells its value. ``#`` is the number of the row.
SPELLINGS = {
    "n NUMERIC(8, 2)": ["-#.255", "#", "'#.5'::numeric", "#.129::numeric(8, 2)", "CAST(# AS numeric(9, 1))", "NULL"],
    "i INTEGER DEFAULT 7": ["-#", "#::integer", "2.5::integer", "DEFAULT", "'#'", "1 + #", "(- #)", "3.5", "NULL::int"],
    "s TEXT": ["'a;b'", "'it''s, (#'", r"E'\'\n#'", "$$ ' , ) $$", "'?$1'::text", "1.5", "upper('x') /* ) */", "true"],
    "v VARCHAR(3)": ["'abc'", "'abcdef'::varchar(3)", "'ab'::text"],
    "t TIMESTAMP(3)": ["'2020-01-02 03:04:05.6789'", "TIMESTAMP '2020-01-02 03:04'", "DATE '2020-01-02'", "'epoch'"],
    "d DATE": ["DATE '2020-01-02'", "cast('2021-03-04' as date)", "'2022-05-06'::date + 1", "null"],
    "a INTEGER[]": ["ARRAY[#, -1]", "[1, NULL]", "'{1,2}'", "ARRAY[]::int[]", "ARRAY[#]::bigint[]"],
    "w TEXT[]": ["ARRAY['a''b', '], ']", "'{x}'::text[]"],
    "j JSONB": ["""'{"b": 1,  "a": [#]}'::jsonb""", "'[]'", "jsonb_build_array(#)"],
    "o OBJECT": ["{k = #, l = 'x'}", """'{"k": 1}'""", "NULL"],
    "g INTEGER GENERATED ALWAYS AS (id + 1)": ["DEFAULT"],
}


def connect(cluster: Cluster, compatibility: str = "postgres") -> psycopg.Connection[Any]:
    address = f"host=127.0.0.1 port={cluster.nodes[0].psql_port} user=crate dbname=doc"
    return psycopg.connect(address, autocommit=True, options=f"-c compatibility={compatibility}")


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_a_long_insert_writes_what_a_short_one_does(cluster: Cluster, compatibility: str) -> None:
    chance = random.Random(65)
    rows = [
        f"({number}, {', '.join(chance.choice(ways).replace('#', str(number)) for ways in SPELLINGS.values())})"
        for number in range(2 * limits.INSERT_CHUNK_VALUES // len(SPELLINGS))
    ]
    found = []
    with connect(cluster, compatibility) as connection:
        for table, padding in (("short_rows", ""), ("long_rows", PADDING)):
            connection.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, {', '.join(SPELLINGS)})")
            text = f'/* {{"app": "dbt"}} */ insert into "crate"."doc"."{table}" values {padding}' + ", -- x\n".join(
                rows
            )
            assert connection.execute(f"BEGIN; {text}; COMMIT".encode()).nextset()
            found.append(connection.execute(f"SELECT * FROM {table} ORDER BY id").fetchall())
            connection.execute(f"DROP TABLE {table}")
    assert len(found[0]) == len(rows)
    assert found[1] == found[0]


def test_parameters_sequences_new_columns_and_conflicts(cluster: Cluster) -> None:
    sql = cluster.nodes[0].sql
    sql("CREATE TABLE long_keys (id INT PRIMARY KEY, n SERIAL, s TEXT, r DOUBLE) WITH (column_policy = 'dynamic')")
    insert = f"INSERT INTO long_keys (id, n, s, r, added) VALUES {PADDING}"
    rows = "(?, DEFAULT, ?, random(), 1), (?, DEFAULT, '?', random(), 2.5)"
    first = sql(f"{insert} {rows} RETURNING id, n, s, r", [1, "x", 2])["rows"]
    assert [row[:3] for row in first] == [[1, 1, "x"], [2, 2, "?"]]
    assert first[0][3] != first[1][3]
    assert sql("SELECT added FROM long_keys WHERE id IN (1, 2) ORDER BY id")["rows"] == [[1], [2.5]]
    update = "ON CONFLICT (id) DO UPDATE SET s = excluded.s || ? RETURNING id, s"
    assert sql(f"{insert} (1, 0, ?, 0, 0), (3, 0, 'z', 0, 0) {update}", ["y", "!"])["rows"] == [[1, "y!"], [3, "z"]]
    for row, message in (
        ("(NULL, 0, '', 0, 0)", "must not be NULL"),
        ("(5, 0, '', 'x'::double, 0)", "Cannot cast"),
        ("\n(5, 0, '', 1 1, 0)", "line 2:14: mismatched input '1'"),
        ("(5, 0, '', (SELECT 1), 0)", "without subqueries"),
        ("(5, 0)", "equal width"),
    ):
        with pytest.raises(SqlError, match=message):
            sql(f"{insert} (4, 0, '', 0, 0), {row}")
    assert sql("SELECT id FROM long_keys WHERE id = 4")["rows"] == []
    with pytest.raises(SqlError, match="statement_max_length"):
        sql(f"SELECT {PADDING} 1")
    sql("DROP TABLE long_keys")


@pytest.mark.long
def test_sixteen_mebibytes_are_written_or_refused_within_the_memory_limit(tmp_path: Path) -> None:
    with Cluster(tmp_path, settings=("memory.limit=600mb",)) as cluster, connect(cluster) as connection:
        connection.execute("CREATE TABLE seed (id INTEGER, s TEXT)")
        count = 2**24 // 100
        rows = ",".join(f"({number:7}, '{'words; ' * 12}abc')" for number in range(count))
        assert connection.execute(f"INSERT INTO seed VALUES {rows}".encode()).rowcount == count
        with pytest.raises(psycopg.Error, match="for an INSERT failed"):
            connection.execute(b"INSERT INTO seed (id) VALUES (1)" + b",(1)" * 2**22)
        assert connection.execute("SELECT count(*) FROM seed").fetchall() == [(count,)]
