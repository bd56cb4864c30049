"""Tests that inferred timestamps and numerics keep the digits of later values, or refuse them, on every route."""

import datetime as dt
import json
import urllib.error
import urllib.request
from decimal import Decimal

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import csv

START = dt.datetime(2026, 1, 1)
FINE = START.replace(microsecond=123_456)


@pytest.fixture
def session(connect):
    opened = connect(options="-c search_path=guesses")
    opened.execute("CREATE SCHEMA guesses")
    yield opened
    opened.execute("DROP SCHEMA guesses CASCADE")


@pytest.fixture
def upload(cluster, session):
    """Return a function that sends columns to the table ``t`` as an Arrow stream, and returns the error or None."""

    def send(**columns):
        table, sink = pa.table(columns), pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write_table(table)
        headers = {"Content-Type": "application/vnd.apache.arrow.stream"}
        url = f"{cluster.nodes[0].url}/_upload/guesses.t?refresh"
        try:
            urllib.request.urlopen(urllib.request.Request(url, sink.getvalue().to_pybytes(), headers)).close()
        except urllib.error.HTTPError as error:
            with error:
                return json.load(error)["error"]["message"]

    return send


def column(session, query, *parameters):
    session.execute("REFRESH TABLE t")
    return [row[0] for row in session.execute(query, parameters or None)]


SHAPES = {
    "column": lambda times: times,
    "dictionary": lambda times: times.dictionary_encode(),
    "list": lambda times: pa.ListArray.from_arrays(list(range(len(times) + 1)), times),
    "struct": lambda times: pa.StructArray.from_arrays([times], ["at"]),
}


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_a_later_batch_loses_neither_microseconds_nor_an_offset(session, upload, shape):
    assert upload(id=[0], ts=shape(pa.array([START], pa.timestamp("ms")))) is None
    error = upload(id=[1, 2, 3], ts=shape(pa.array([START, None, FINE], pa.timestamp("ns"))))
    assert all(part in error for part in ("row 3", "column ts", "00:00:00.123456", "more precise than milliseconds"))
    error = upload(id=[4, 5], ts=shape(pa.array([START, START.replace(month=7)], pa.timestamp("s", "Europe/London"))))
    assert all(part in error for part in ("row 2", "column ts", "01:00:00+01", "offset from UTC"))
    assert column(session, "SELECT id FROM t ORDER BY id") == [0, 1, 2, 4]


def test_a_map_and_a_parquet_file_lose_no_microseconds(session, upload, tmp_path):
    times = pa.array([START], pa.timestamp("ms"))
    assert upload(ts=times, o=SHAPES["struct"](times)) is None
    pairs = pa.array([[], [("at", FINE)]], pa.map_(pa.string(), pa.timestamp("us")))
    assert "more precise" in upload(o=pairs)
    pq.write_table(pa.table({"ts": [START, FINE]}), tmp_path / "fine.parquet")
    summary = session.execute(f"COPY t FROM '{tmp_path}/fine.parquet' WITH (shared = true) RETURN SUMMARY").fetchall()
    assert [row[2:4] for row in summary] == [(1, 1)]
    assert "more precise" in str(summary)


@pytest.mark.parametrize("form", ["parquet", "csv"])
def test_an_uploaded_file_widens_a_numeric_and_loses_no_microseconds(cluster, session, upload, form):
    def send(**columns):
        sink = pa.BufferOutputStream()
        (pq.write_table if form == "parquet" else csv.write_csv)(pa.table(columns), sink)
        url = f"{cluster.nodes[0].url}/_upload/guesses.t?format={form}"
        urllib.request.urlopen(urllib.request.Request(url, sink.getvalue().to_pybytes())).close()

    assert upload(ts=pa.array([START], pa.timestamp("ms")), price=[Decimal("9.99")]) is None
    send(ts=[START], price=[Decimal("10.001")])
    with pytest.raises(urllib.error.HTTPError) as refused:
        send(ts=[FINE], price=[Decimal("1.5")])
    with refused.value as reply:
        assert b"more precise than milliseconds" in reply.read()
    assert column(session, "SELECT sum(price) FROM t") == [Decimal("19.991")]


def test_a_timestamp_parameter_makes_a_column_with_microseconds_or_gives_a_warning(session, upload):
    upload(coarse=pa.array([START], pa.timestamp("ms")))
    session.execute("INSERT INTO t (coarse, fine, cast_fine) VALUES (%s, %s, %s::timestamp)", [START, START, START])
    session.execute("INSERT INTO t (fine, cast_fine) VALUES (%s, %s::timestamp)", [FINE, FINE])
    assert column(session, "SELECT [max(fine), max(cast_fine)] FROM t") == [[FINE, FINE]]
    assert session.told == []
    session.execute("INSERT INTO t (coarse) VALUES (%s)", [FINE])
    (warning,) = session.told
    assert "column coarse was inferred and keeps only milliseconds" in warning
    session.execute("SET compatibility = postgres")
    session.execute("INSERT INTO t (coarse) VALUES (%s)", [START])
    for value in (FINE, str(FINE)):
        with pytest.raises(psycopg.DataError, match="more precise than milliseconds"):
            session.execute("INSERT INTO t (coarse) VALUES (%s)", [value])


def copy_row(session, text):
    with session.cursor().copy("COPY t (id, price) FROM STDIN") as copy:
        copy.write_row((2, text))


ROUTES = {
    "literal": "INSERT INTO t (id, price) VALUES (2, {})",
    "returning": "INSERT INTO t (id, price) VALUES (2, {}) RETURNING price",
    "query": "INSERT INTO t (id, price) SELECT 2, {}::numeric(12, 4)",
    "update": "UPDATE t SET price = price - 1.25 + {} WHERE id = 2 RETURNING price",
    "replace": "INSERT INTO t (id, price) VALUES (2, {}) ON CONFLICT (id) DO UPDATE SET price = excluded.price",
    "upsert": "INSERT INTO t (id, price) VALUES (2, {}) ON CONFLICT (id) DO UPDATE SET price = excluded.price + 0",
}


@pytest.mark.parametrize("route", [*ROUTES, "parameter", "text", "copy", "arrow"])
def test_an_inferred_numeric_gets_the_digits_of_a_later_value(session, upload, route):
    session.execute("CREATE TABLE t (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    assert upload(id=[1], price=[Decimal("9.99")]) is None
    session.execute("OPTIMIZE TABLE t")
    for text, first in (("10.00", "9.99"), ("-123.4567", "9.9900")):
        assert column(session, "SELECT price FROM t WHERE id = 1") == [Decimal("9.99")]
        session.execute("DELETE FROM t WHERE id = 2")
        if route in ("update", "replace", "upsert"):
            session.execute("INSERT INTO t (id, price) VALUES (2, 1.25)")
        if route in ROUTES:
            cursor = session.execute(ROUTES[route].format(text))
            assert cursor.description is None or cursor.fetchall() == [(Decimal(text),)]
        elif route == "copy":
            copy_row(session, text)
        elif route == "arrow":
            assert upload(id=[2], price=[Decimal(text)]) is None
        else:
            session.execute("INSERT INTO t (id, price) VALUES (2, %s)", [text if route == "text" else Decimal(text)])
        assert list(map(str, column(session, "SELECT price FROM t ORDER BY id"))) == [first, text]
        assert list(map(str, column(session, "SELECT price FROM t WHERE id = 1"))) == [first]
        assert column(session, "SELECT id FROM t WHERE price = 9.99") == [1]
    session.execute("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
    assert column(session, "SELECT sum(price) FROM t") == [Decimal("-113.4667")]


def test_a_numeric_widens_for_a_whole_batch_and_refuses_what_no_column_holds(session, upload):
    assert upload(price=[Decimal("1.5")], prices=[[Decimal("1.5")]]) is None
    session.execute("CREATE MATERIALIZED VIEW dearest AS SELECT max(price) AS price FROM t")
    values = [Decimal(10) ** power for power in range(-12, 12)]
    assert upload(price=values, prices=[[value, value * 10] for value in values]) is None
    assert column(session, "SELECT price FROM t ORDER BY 1") == sorted([*values, Decimal("1.5")])
    assert column(session, "SELECT max(prices[2]) FROM t") == [10**12]
    session.execute("REFRESH MATERIALIZED VIEW dearest")
    assert column(session, "SELECT price FROM dearest") == [10**11]
    assert "more digits than that type holds" in upload(price=[Decimal("1e-30")])


@pytest.fixture
def priced(session, upload):
    """Return the session, with a table whose only row has the id 1 and an inferred ``numeric(3,2)`` of 9.99."""
    session.execute("CREATE TABLE t (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    assert upload(id=[1], price=[Decimal("9.99")]) is None
    return session


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET price = price + %s WHERE id = 1",
        "UPDATE t SET price = price + %s WHERE id = 1 AND price > 0",
        "INSERT INTO t VALUES (1, %s) ON CONFLICT (id) DO UPDATE SET price = t.price + excluded.price",
    ],
)
def test_a_bulk_request_reads_the_digits_that_its_earlier_rows_have_added(priced, statement):
    steps = [Decimal(text) for text in ("1", "0.001", "100", "0.00001", "0.00001")]
    priced.cursor().executemany(statement, [[step] for step in steps])
    assert column(priced, "SELECT price FROM t") == [Decimal("9.99") + sum(steps)]


def test_a_prepared_query_outlives_the_widening_of_a_numeric(priced):
    for text in ("9.99", "10.5", "0.125"):
        priced.execute("UPDATE t SET price = %s WHERE id = 1", [Decimal(text)])
        for binary in (False, True):
            found = priced.execute("SELECT price FROM t WHERE id = %s", [1], prepare=True, binary=binary)
            assert found.fetchall() == [(Decimal(text),)]


def test_an_untyped_parameter_next_to_a_numeric_keeps_its_digits(priced):
    found = priced.execute("SELECT price + %s, %s * price FROM t WHERE id = 1", ["0.001", "100"])
    assert found.fetchall() == [(Decimal("9.991"), Decimal(999))]
