"""Shapes, untyped keys and files give the right answer, or the reply has a warning."""

from __future__ import annotations

import uuid
from functools import partial

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cratepy.model.settings.session_settings import DUMP_MODE, RESTORE

pytestmark = pytest.mark.one_node

PACIFIC = "POLYGON ((170 -10, -170 -10, -170 10, 170 10, 170 -10))"
WORLD = "POLYGON ((-180 -90, 180 -90, 180 90, -180 90, -180 -90))"
SQUARE = "POLYGON ((0 0, 2 0, 2 2, 0 2, 0 0))"
TURNED_SQUARE = "POLYGON ((2 0, 2 2, 0 2, 0 0, 2 0))"
BOW_TIE = "POLYGON ((0 0, 2 2, 2 0, 0 2, 0 0))"


@pytest.fixture
def sql(cluster):
    run = partial(cluster.nodes[0].sql, schema=f"doubts_{uuid.uuid4().hex}")
    yield run
    run("DROP TABLE IF EXISTS t")


def warnings_of(reply):
    return "\n".join(reply.get("warnings", ()))


def test_a_wide_rectangle_crosses_the_date_line(sql):
    sql("CREATE TABLE t (id INT PRIMARY KEY, s GEO_SHAPE)")
    sql("INSERT INTO t VALUES (1, ?)", [PACIFIC])
    for shape, arguments, has_zero in (
        (f"'{PACIFIC}'", [], False),
        ("$1", [PACIFIC], False),
        ("s", [], False),
        ("$1", [WORLD], True),
    ):
        tests = f"within('POINT (179 0)', {shape}), within('POINT (-179 0)', {shape}), intersects('{SQUARE}', {shape})"
        assert sql(f"SELECT {tests} FROM t WHERE id = 1", arguments)["rows"] == [[True, True, has_zero]]
    assert sql("SELECT round(area(s)) FROM t WHERE id = 1")["rows"] == [[398]]


def test_equal_shapes_are_in_a_list_and_other_comparisons_warn(sql):
    left, right = f"'{SQUARE}'::geo_shape", f"'{TURNED_SQUARE}'::geo_shape"
    tests = f"{left} IN ('{WORLD}', {right}), {left} NOT IN ({right}), {left} IN ('{WORLD}', NULL)"
    assert sql(f"SELECT {tests}")["rows"] == [[True, False, None]]
    for test in (f"IN (SELECT {right})", f"= ANY([{right}])", f"IS DISTINCT FROM {right}"):
        assert "by their coordinates" in warnings_of(sql(f"SELECT {left} {test}"))


def test_a_polygon_that_crosses_itself_gets_a_warning(sql):
    sql("CREATE TABLE t (s GEO_SHAPE)")
    for shape in (SQUARE, TURNED_SQUARE, WORLD, BOW_TIE, SQUARE):
        for reply in (sql("INSERT INTO t VALUES (?)", [shape]), sql(f"SELECT within('POINT (1 1)', '{shape}')")):
            assert ("crosses itself" in warnings_of(reply)) == (shape == BOW_TIE)


@pytest.mark.parametrize(
    "clause", [") PARTITIONED BY (g)", ") CLUSTERED BY (g)", " PRIMARY KEY)", ", PRIMARY KEY (g))"]
)
def test_a_generated_key_keeps_the_fraction_of_an_untyped_key(sql, clause):
    sql(f"CREATE TABLE t (p OBJECT(IGNORED), g INT GENERATED ALWAYS AS (p['v'] * 10){clause}")
    reply = sql("INSERT INTO t (p) VALUES ({v = 1.5}) RETURNING g")
    assert (reply["rows"], warnings_of(reply)) == ([[15]], "")


def test_earlier_definitions_keep_their_results_with_a_warning(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        connection.execute(f"SET {DUMP_MODE} = '{RESTORE}'")  # A dump's definitions keep the rules that they name.
        connection.execute(
            "CREATE TABLE earlier.t (p OBJECT(IGNORED) AS (n NUMERIC(3, 1)), g INT GENERATED ALWAYS AS (p['v'] * 10),"
            " written TEXT GENERATED ALWAYS AS (p::text)) PARTITIONED BY (g)"
        )
        connection.execute(f"CREATE VIEW earlier.v AS SELECT within('POINT (0 0)', '{PACIFIC}') AS is_inside")
    sql = partial(cluster.nodes[0].sql, schema="earlier")
    reply = sql("INSERT INTO t (p) VALUES ({v = 1.5, n = 0.5}) RETURNING g, written")
    assert reply["rows"] == [[10, '{"v":1.5,"n":"0.5"}']]
    assert "rules of an earlier version" in warnings_of(reply)
    assert not warnings_of(sql("SELECT * FROM t WHERE g = 10"))
    reply = sql("SELECT * FROM v")
    assert reply["rows"] == [[True]]
    assert "'earlier.v' follows the rules of an earlier version" in warnings_of(reply)
    sql("DROP VIEW v")
    sql("DROP TABLE t")


def test_an_earlier_definition_that_cannot_differ_gets_no_warning(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        connection.execute(f"SET {DUMP_MODE} = '{RESTORE}'")
        connection.execute(
            "CREATE TABLE unchanged.t (url TEXT, p OBJECT(IGNORED) CHECK (null_or_empty(p['errors'])),"
            " host TEXT GENERATED ALWAYS AS (parse_url(url)['hostname'])) CLUSTERED INTO 1 SHARDS"
        )
    reply = cluster.nodes[0].sql("INSERT INTO unchanged.t (url) VALUES ('http://a/?e=') RETURNING host")
    assert (reply["rows"], warnings_of(reply)) == ([["a"]], "")
    cluster.nodes[0].sql("DROP TABLE unchanged.t")


def test_repeated_and_bulk_requests_keep_their_warnings(sql):
    sql("CREATE TABLE t (list INT[], o OBJECT(IGNORED)) CLUSTERED INTO 1 SHARDS")
    long = '{"n": 0.12345678901234567891}'
    for _ in range(3):  # The repetitions need no task.
        assert "rounds only" in warnings_of(sql("SELECT ?::time(0)", ["12:00:00.7"]))
        assert "Infinity" in warnings_of(sql("SELECT /* compatibility=postgres */ ? * 10", [1e308]))
        assert "first index" in warnings_of(sql("SELECT ?::int[]", ["[0:0]={7}"]))
        assert "long fraction" in warnings_of(sql("INSERT INTO t (o) VALUES (?)", [long]))
        assert not warnings_of(sql("INSERT INTO t (o) VALUES (?)", [{"n": 0.001 / 3, "text": long}]))
    assert "long fraction" in warnings_of(sql("INSERT INTO t (o) VALUES (?)", bulk_args=[["{}"], [long]]))


def test_a_check_of_an_array_of_keys_for_null_gets_a_warning(sql):
    reply = sql("CREATE TABLE t (items ARRAY(OBJECT AS (sku TEXT CHECK (items['sku'] IS NOT NULL))))")
    assert "not each element" in warnings_of(reply)
    assert not warnings_of(sql("ALTER TABLE t ADD CONSTRAINT c CHECK (items IS NOT NULL)"))


def test_a_long_fraction_without_a_numeric_key_gets_a_warning(sql):
    sql("CREATE TABLE t (o OBJECT(IGNORED) AS (n NUMERIC(30, 25)))")
    for write in (
        "INSERT INTO t VALUES ({%s = %s})",
        """INSERT INTO t VALUES ('{"%s": %s}')""",
        "UPDATE t SET o['%s'] = %s",
    ):
        assert "long fraction" in warnings_of(sql(write % ("x", "0.12345678901234567891")))
        assert not warnings_of(sql(write % ("n", "0.12345678901234567891")))
        assert not warnings_of(sql(write % ("x", "0.10000000000000001")))


@pytest.mark.parametrize("nanos", [7, 7000])
def test_nanoseconds_of_files_are_cut_with_a_warning(sql, tmp_path, nanos):
    times = [17 * 10**17, 17 * 10**17 + nanos, None, 18 * 10**17]
    pq.write_table(pa.table({"ts": pa.array(times, pa.timestamp("ns"))}), tmp_path / "a.parquet")
    (tmp_path / "a.json").write_text(f'{{"ts": {times[1]}}}')
    (tmp_path / "b.json").write_text(f'{{"ts": "2024-01-31T10:00:00.{nanos:09}Z"}}')
    for statement in (
        f"SELECT max(ts) FROM read_parquet('{tmp_path}/a.parquet')",
        f"CREATE TABLE t AS SELECT * FROM read_parquet('{tmp_path}/a.parquet')",
        f"COPY t FROM '{tmp_path}/a.parquet'",
        f"SELECT * FROM read_json('{tmp_path}/a.json', time_field => 'ts')",
        f"SELECT * FROM read_json('{tmp_path}/b.json', time_field => 'ts')",
    ):
        assert ("nanoseconds" in warnings_of(sql(statement))) == (nanos == 7), statement


@pytest.mark.parametrize(
    ("text", "options", "rows", "warning"),
    [
        ("id,name,n,tags\n1,,,\n2,n/a,5, \n", "", [[1, "", None], [2, "n/a", 5]], ""),
        ("id,name,n\n1,a,N/A\n", "", [[1, "a", None]], "`N/A` in column n is read as NULL"),
        ("id,name,n\n1,a,N/A\n2,b,5\n", "WITH (null_string = '')", [[2, "b", 5]], "1 of 2 rows"),
        ("Sales, 2024\n\nID;Name;N\n1;a;5\n", "", [[1, "a", 5]], "line 3 is taken for the header"),
        ("Sales,,\nid,name,n\n1,a,5\n", "", [[1, "a", 5]], "line 2 is taken for the header"),
        ("id, name, n\n1, a, 5\n", "", [[1, " a", 5]], "a space follows each delimiter"),
        ("name,id,n\na,1,5\nTotal,2,5\n", "", [[1, "a", 5], [2, "Total", 5]], "a row of totals"),
    ],
)
def test_copy_from_understands_an_ordinary_csv_file(sql, tmp_path, text, options, rows, warning):
    (tmp_path / "a.csv").write_text(text)
    sql("CREATE TABLE t (id INT, name TEXT, n INT, tags TEXT[]) CLUSTERED INTO 1 SHARDS")
    warnings = warnings_of(sql(f"COPY t FROM '{tmp_path}/a.csv' {options}"))
    assert warning in warnings if warning else not warnings
    sql("REFRESH TABLE t")
    assert sql("SELECT id, name, n FROM t ORDER BY id")["rows"] == rows
