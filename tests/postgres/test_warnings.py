"""Tests that guesses and warnings reach the client over every protocol and execution path."""

import json
import subprocess
import sys
from datetime import date, datetime

import pytest

from tests.processes.connections import with_asyncpg
from tests.processes.web import request


@pytest.fixture
def query(tmp_path):
    """Return a query over a file whose header line has to be guessed."""
    (tmp_path / "titled.csv").write_text("A title\n\nn,name\n1,ann\n2,bob\n3,cy\n")
    return f"SELECT * FROM read_csv('{tmp_path}/titled.csv')"


def count_guesses(warnings):
    return sum("header" in warning for warning in warnings)


def test_http_replies_carry_the_guesses_of_queries_writes_and_bulk_requests(cluster, query):
    node = cluster.nodes[0]
    assert count_guesses(node.sql(query)["warnings"]) == 1
    assert count_guesses(node.sql(f"CREATE TABLE warned AS {query}")["warnings"]) == 1
    bulk = node.sql(f"INSERT INTO warned {query} WHERE n = ?", bulk_args=[[1], [2]])
    assert (bulk["results"], count_guesses(bulk["warnings"])) == ([{"rowcount": 1}] * 2, 1)
    assert "warnings" not in node.sql("SELECT * FROM warned")
    node.sql("DROP TABLE warned")


def test_a_repeated_statement_warns_each_time(cluster):
    for _ in range(3):
        (warning,) = cluster.nodes[0].sql("BEGIN ISOLATION LEVEL SERIALIZABLE")["warnings"]
        assert "isolation level" in warning


def test_a_client_that_may_stop_reading_can_ask_for_the_guesses_before_the_rows(cluster, query):
    _, body = request(cluster.nodes[0], "POST", "/_sql?early_warnings", json.dumps({"stmt": query}))
    answer = json.loads(body)
    assert list(answer)[:3] == ["cols", "early_warnings", "rows"]
    assert answer["early_warnings"] == answer["warnings"]


def test_the_shell_prints_the_guesses_of_a_query(cluster, query):
    command = [sys.executable, "-m", "cratepy", "shell", "--url", cluster.nodes[0].url, "-c", query]
    assert "header" in subprocess.run(command, capture_output=True, text=True, check=True).stderr


def test_prepared_writes_batches_and_copy_to_stdout_warn(connect, query):
    session = connect()
    session.execute("CREATE TEMP TABLE t (n bigint, name text)")
    insert = f"INSERT INTO t {query} WHERE n = %s"
    for done in (1, 2):
        session.execute(insert, [1], prepare=True)
        assert count_guesses(session.told) == done
    session.told.clear()
    session.cursor().executemany(insert, [[1], [2], [3]])
    assert count_guesses(session.told) >= 1
    session.told.clear()
    with session.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
        assert len(list(copy.rows())) == 3
    assert count_guesses(session.told) == 1


def test_a_client_that_fetches_only_the_first_row_is_warned(cluster, query):
    async def fetch_first(connection):
        told = []
        connection.add_log_listener(lambda _, notice: told.append(notice.message))
        await connection.fetchrow(query)
        await connection.execute("SELECT 1")  # The listeners are called in a later turn of the event loop.
        return told

    assert count_guesses(with_asyncpg(cluster.nodes[0], fetch_first)) == 1


@pytest.mark.parametrize("way", ["one by one", "batch", "copy"])
def test_infinite_timestamps_become_finite_with_one_warning(cluster, way):
    # asyncpg sends these two as -infinity and infinity.
    rows = [(n, moment, [None, moment]) for n, moment in enumerate([datetime.min, datetime.max] * 100)]
    insert = "INSERT INTO extremes VALUES ($1, $2, $3)"

    async def write_and_read(connection):
        told = []
        connection.add_log_listener(lambda _, notice: told.append(notice.message))
        await connection.execute("CREATE TABLE extremes (n INT, moment TIMESTAMP(6), moments TIMESTAMP(6)[])")
        if way == "copy":
            await connection.copy_records_to_table("extremes", records=rows)
        elif way == "batch":
            await connection.executemany(insert, rows)
        else:
            for row in rows:
                await connection.execute(insert, *row)
        assert [tuple(row) for row in await connection.fetch("SELECT * FROM extremes ORDER BY n")] == rows
        assert [warning for warning in told if "infinity" in warning] == [
            "-infinity and infinity became 0001-01-01 and 9999-12-31, because dates and timestamps are finite"
        ]
        between = "SELECT count(*) FROM extremes WHERE moment >= $1::timestamptz AND moment <= $2"
        assert await connection.fetchval(between, datetime.min, datetime.max) == len(rows)
        await connection.execute("DROP TABLE extremes")

    with_asyncpg(cluster.nodes[0], write_and_read)


@pytest.mark.parametrize(
    ("declared", "infinity", "stored"),
    [
        ("DATE", date.max, date.max),
        ("DATE", date.min, date.min),
        ("TIMESTAMP", datetime.max, datetime.max),
        ("TIMESTAMP(3)", datetime.max, datetime.max.replace(microsecond=999_000)),
        ("TIMESTAMP(0)", datetime.max, datetime.max.replace(microsecond=0)),
    ],
)
def test_infinity_is_not_rounded_into_the_year_10000(cluster, declared, infinity, stored):
    async def write_and_read(connection):
        await connection.execute("SET compatibility = postgres")
        await connection.execute(f"CREATE TABLE rounded (moment {declared})")
        await connection.execute("INSERT INTO rounded VALUES ($1)", infinity)
        await connection.executemany(f"INSERT INTO rounded VALUES ($1::{declared})", [[infinity]] * 2)
        await connection.copy_records_to_table("rounded", records=[[infinity]])
        typed = f"$1::{declared.partition('(')[0]}"
        for value in ("coalesce($1, moment)", f"CASE WHEN moment IS NOT NULL THEN {typed} END"):
            await connection.execute(f"UPDATE rounded SET moment = {value}", infinity)
            assert await connection.fetchval("SELECT max(moment) FROM rounded") == stored
        for condition in ("moment = $1", "$1 = moment", "moment IN ($1, NULL)", "moment >= $1", f"moment = {typed}"):
            assert await connection.fetchval(f"SELECT count(*) FROM rounded WHERE {condition}", infinity) == 4
        assert await connection.fetchval("SELECT count(*) FROM rounded WHERE moment = ANY($1)", [infinity]) == 4
        assert await connection.fetchval("SELECT count(*) FROM rounded WHERE moment < $1", infinity) == 0
        found = await connection.fetch("SELECT moment FROM rounded WHERE moment <= $1", infinity)
        await connection.execute("DROP TABLE rounded")
        return [moment for (moment,) in found]

    assert with_asyncpg(cluster.nodes[0], write_and_read) == [stored] * 4


def test_an_infinite_parameter_with_several_uses_suits_all_of_them(cluster):
    async def write_and_read(connection):
        await connection.execute("SET compatibility = postgres")
        await connection.execute("CREATE TABLE mixed (a TIMESTAMP(0), b TIMESTAMP(3), c TIMESTAMP(6))")
        await connection.execute("INSERT INTO mixed VALUES ($1, $1, coalesce($2, now()))", datetime.max, datetime.max)
        for condition in (
            "c <= coalesce($1, now())",
            "c = coalesce($1, b)",
            "a <= $1 AND c <= $1",
            "b <= $1 AND c = $1",
        ):
            assert await connection.fetchval(f"SELECT count(*) FROM mixed WHERE {condition}", datetime.max) == 1
        row = await connection.fetchrow("SELECT a, c FROM mixed")
        await connection.execute("DROP TABLE mixed")
        return tuple(row)

    assert with_asyncpg(cluster.nodes[0], write_and_read) == (datetime.max.replace(microsecond=0), datetime.max)


def test_warnings_that_arise_with_the_rows_reach_the_client_once(cluster, connect, tmp_path):
    (tmp_path / "bad.csv").write_text("n\n1\nx\n3\n")
    query = f"SELECT * FROM read_csv('{tmp_path}/bad.csv', ignore_errors => true, types => {{n = 'int'}})"
    expected = cluster.nodes[0].sql(query)["warnings"]
    assert any("line 3" in warning for warning in expected)
    assert cluster.nodes[0].sql(f"COPY ({query}) TO DIRECTORY '{tmp_path}/out'")["warnings"] == expected
    session = connect()
    session.execute(f"DECLARE c CURSOR WITH HOLD FOR {query}; FETCH ALL FROM c; FETCH ALL FROM c")
    assert session.told == expected
    session.told.clear()
    with session.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
        assert len(list(copy.rows())) == 2
    assert session.told == expected
