"""Tests that bytea, time, inet and JSON values round-trip through every write and read path."""

import datetime
import ipaddress
import json

import pytest
from psycopg.types.json import Json, Jsonb

from tests.processes.connections import with_asyncpg

COLUMNS = "(id SERIAL PRIMARY KEY, b BYTEA, t TIME, a INET, j JSON, jb JSONB, bs BYTEA[])"
DOCUMENTS = [{"a": [1.5, None]}, [1, "x"], "text", 7, None] * 20
ROWS = [
    (n, bytes([n, 255, 92]), datetime.time(1, 2, 3, n), ipaddress.ip_address(n << n), document, document, [b"\0", None])
    for n, document in enumerate(DOCUMENTS)
]


@pytest.mark.parametrize("placeholder", ["%t", "%b"])
def test_typed_parameters_round_trip(connect, placeholder):
    session = connect()
    session.execute(f"CREATE TEMP TABLE t {COLUMNS}")
    insert = f"INSERT INTO t VALUES ({', '.join([placeholder] * 7)})"
    given = [(*row[:4], Json(row[4]), Jsonb(row[5]), row[6]) for row in ROWS]
    for row in given[:5]:
        session.execute(insert, row)
    session.cursor().executemany(insert, given[5:])
    assert session.execute("SELECT * FROM t ORDER BY id", binary=placeholder == "%b").fetchall() == ROWS
    where = " AND ".join(f"{name} = {placeholder}" for name in ("b", "t", "a", "jb"))
    assert session.execute(f"SELECT id FROM t WHERE {where}", (*given[4][1:4], Jsonb(None))).fetchall() == [(4,)]


@pytest.mark.parametrize("placeholder", ["%t", "%b"])
def test_bytes_are_accepted_as_text_and_json_as_objects(connect, placeholder):
    session = connect()
    session.execute("CREATE TEMP TABLE t (s TEXT PRIMARY KEY, o OBJECT, a IP) WITH (column_policy = 'dynamic')")
    given = ("ä\\".encode(), Jsonb({"k": 1}), ipaddress.ip_address("::1"), b"new")
    session.execute(f"INSERT INTO t (s, o, a, added) VALUES ({', '.join([placeholder] * 4)})", given)
    query = (
        f"SELECT *, o ->> 'k', o @> '{{}}' FROM t WHERE s = {placeholder} AND o = {placeholder} AND a = {placeholder}"
    )
    assert session.execute(query, given[:3]).fetchall() == [("ä\\", {"k": 1}, "::1", "new", "1", True)]


def test_values_round_trip_through_every_copy_format_and_http(cluster, connect, tmp_path):
    node, session = cluster.nodes[0], connect()
    session.execute(f"CREATE TABLE all_types {COLUMNS}")
    texts = [(*row[:4], json.dumps(row[4]), json.dumps(row[5]), row[6]) for row in ROWS]
    with_asyncpg(node, lambda connection: connection.copy_records_to_table("all_types", records=texts))
    session.execute("REFRESH TABLE all_types")
    for name in ("text", "csv", "binary"):
        with session.cursor().copy(f"COPY all_types TO STDOUT (FORMAT {name})") as copy:
            data = b"".join(copy)
        session.execute("TRUNCATE all_types")
        with session.cursor().copy(f"COPY all_types FROM STDIN (FORMAT {name})") as copy:
            copy.write(data)
    session.execute(f"COPY all_types TO DIRECTORY '{tmp_path}'")
    session.execute("TRUNCATE all_types")
    session.execute(f"COPY all_types FROM '{tmp_path}/*'")
    assert session.execute("SELECT * FROM all_types ORDER BY id").fetchall() == ROWS
    (tmp_path / "more.json").write_text('{"jb": {"b": 1, "a": 2}, "t": "1:00"}\n{"id": 500, "jb": [1]}\n{"jb": "{"}\n')
    assert session.execute(f"COPY all_types FROM '{tmp_path}/more.json'").rowcount == 2
    node.sql("INSERT INTO all_types (id, b, t, jb) VALUES (501, ?, ?, ?)", ["\\xFF", "2:00", {"b": 1, "a": 2}])
    assert node.sql("SELECT b, t, jb FROM all_types WHERE id IN (100, 500, 501) ORDER BY id")["rows"] == [
        [None, "01:00:00", '{"a": 2, "b": 1}'],
        [None, None, "[1]"],
        ["\\xff", "02:00:00", '{"a": 2, "b": 1}'],
    ]


def test_a_cast_pads_and_cuts_an_untyped_parameter(connect):
    query = "SELECT %t::char(3), %t::varchar(2), %t::char(2)[], 'a'::char(3) = %t::char(3)"
    assert connect().execute(query, ("a", "abc", ["a", "abc"], "a")).fetchone() == ("a  ", "ab", ["a ", "ab"], True)
