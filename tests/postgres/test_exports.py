"""COPY TO DIRECTORY of queries, as CSV and with native Parquet types; array texts; the names and sizes of uploads."""

import datetime
import json
import uuid

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cratepy.protocols.http.requests import RequestParser
from harness.processes import SqlError
from tests.processes.web import request


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


def test_a_query_is_exported_in_its_order_into_a_new_directory(node, tmp_path):
    query = "SELECT * FROM (VALUES (1, 'a;\"b'), (2, ''), (3, NULL)) AS t (n, s) WHERE n >= ? ORDER BY n DESC"
    for options in ("format = 'csv', delimiter = ';'", "format = 'json_array'"):
        assert node.sql(f"COPY ({query}) TO DIRECTORY '{tmp_path}/a/b' WITH ({options})", [1])["rowcount"] == 3
    assert {path.name: path.read_text() for path in (tmp_path / "a/b").iterdir()} == {
        "query.csv": 'n;s\n3;\n2;""\n1;"a;""b"\n',
        "query.json": '[3,null]\n[2,""]\n[1,"a;\\"b"]\n',
    }


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("COPY (SELECT FROM sys.nodes) TO DIRECTORY ?", "at least one column"),
        ("COPY (SELECT 1 AS a, 2 AS a) TO DIRECTORY ?", '2 columns named "a"'),
        ("COPY (SELECT 1) TO DIRECTORY ? WITH (native_types = true)", "needs format = 'parquet'"),
        ("COPY (SELECT 1) TO DIRECTORY ? WITH (format = 'csv', delimiter = '\"')", "not one character"),
    ],
)
def test_an_invalid_export_is_refused(node, tmp_path, statement, message):
    with pytest.raises(SqlError, match=message):
        node.sql(statement, [str(tmp_path)])


@pytest.mark.parametrize("header", ["true", "false"])
@pytest.mark.parametrize("columns", ["s", "s, n"])
def test_rows_of_nulls_and_empty_strings_survive_csv(connect, tmp_path, columns, header):
    session = connect()
    session.execute("CREATE TEMP TABLE t (s text, n int)")
    values = "VALUES (NULL, NULL::int), ('', NULL), (' ', NULL), (E'a,,\\n\\n', NULL), (NULL, NULL)"
    query = f"SELECT {columns} FROM ({values}) v (s, n)"
    session.execute(f"COPY ({query}) TO DIRECTORY '{tmp_path}' WITH (format = 'csv', header = {header})")
    assert "unquoted_empty_as_null" in session.told[-1]
    session.execute(f"COPY t ({columns}) FROM '{tmp_path}/*' WITH (unquoted_empty_as_null = true, header = {header})")
    assert session.execute("SELECT s FROM t ORDER BY s").fetchall() == [("",), (" ",), ("a,,\n\n",), (None,), (None,)]


@pytest.mark.parametrize("value", ["'x'", "true", "{b = 1}"])
def test_a_value_that_its_struct_cannot_hold_fails_a_native_export(connect, tmp_path, value):
    session = connect()
    session.execute("""CREATE TEMP TABLE t (o object) WITH ("mapping.keep_conflicts" = true)""")
    session.execute("INSERT INTO t VALUES ({a = 1})")
    session.execute(f"INSERT INTO t VALUES ({{a = {value}}})")
    with pytest.raises(psycopg.Error, match="Column o does not fit its Parquet type"):
        session.execute(f"COPY t TO DIRECTORY '{tmp_path}' WITH (format = 'parquet', native_types = true)")
    assert not list(tmp_path.iterdir())


def test_a_null_does_not_come_back_as_the_default_of_its_column(connect, tmp_path):
    session = connect()
    session.execute("CREATE TEMP TABLE t (a int DEFAULT 7, b int)")
    session.execute("INSERT INTO t VALUES (NULL, NULL)")
    session.execute(f"COPY t TO DIRECTORY '{tmp_path}'")
    session.execute(f"COPY t FROM '{tmp_path}/*'")
    assert session.execute("SELECT * FROM t").fetchall() == [(None, None)] * 2


def test_other_programs_see_native_types_in_parquet(node, tmp_path):
    key = uuid.UUID(int=1)
    query = (
        f"SELECT '{key}'::uuid AS u, '\\x00ff'::bytea AS b, ['13:05:01'::time] AS t, {{a = 1, p = {{s = 'x'}}}} AS o"
    )
    node.sql(f"COPY ({query}) TO DIRECTORY '{tmp_path}' WITH (format = 'parquet', native_types = true)")
    table = pq.read_table(tmp_path / "query.parquet")
    assert table.schema.field("u").type == pa.uuid()
    assert table.to_pylist() == [
        {"u": key, "b": b"\0\xff", "t": [datetime.time(13, 5, 1)], "o": {"a": 1, "p": {"s": "x"}}}
    ]


@pytest.mark.parametrize(
    ("text", "items"),
    [
        ("{10\u00a0, \u3000x ,\u2003}", ["10\u00a0", "\u3000x", "\u2003"]),
        ("{\r\va b\f,\x1cc}", ["a b", "\x1cc"]),
        ('{a\\\\b,c\\ ,\\NULL,a\\,b,"\\\n"}', ["a\\b", "c ", "NULL", "a,b", "\n"]),
    ],
)
def test_only_ascii_spaces_pad_array_elements(connect, text, items):
    """The expected values are those of PostgreSQL 15."""
    session = connect()
    assert session.execute("SELECT %s::text::text[], %s::text[]", [text, text]).fetchone() == (items, items)


def test_an_upload_named_like_a_file_goes_to_the_table_without_the_extension(node):
    node.sql("CREATE TABLE existing.json (n bigint)")
    for name in ("Sales.CSV", "sales.csv.gz", "doc.sales.txt", "sales.2024.csv", "Sales%202024.csv", "existing.json"):
        status, body = request(node, "POST", f"/_upload/{name}", b"n\n1\n")
        assert status == 200, body
        assert ("name of a file" in str(json.loads(body).get("warnings"))) == (name != "existing.json")
    for table, count in {"doc.sales": 3, "doc.sales_2024": 2, "existing.json": 1}.items():
        assert node.sql(f"SELECT count(*) FROM {table}")["rows"] == [[count]]
        node.sql(f"DROP TABLE {table}")


@pytest.mark.parametrize("rest", [b"content-length: 2001\r\n\r\n", b"transfer-encoding: chunked\r\n\r\n7d1\r\n"])
def test_an_oversized_upload_gets_an_error_with_the_limit_and_the_alternatives(rest):
    parser = RequestParser(body_bytes_max=2000)
    parser.feed(b"POST /_upload/t HTTP/1.1\r\nhost: h\r\n" + rest + b"x" * 2001)
    assert parser.refusal.status == 413
    assert all(word in parser.refusal.text for word in ("2,000 bytes", "http.max_content_length", "COPY FROM"))
