"""Tests the digits of timestamp parameters, keys and partitions in each compatibility.

What SQL without parameters can show is compared with PostgreSQL in ``scripts/compatibility.sql``.
"""

import asyncio
import datetime as dt
import operator

import asyncpg
import pytest

START = dt.datetime(2026, 1, 1)
STORED = [START + dt.timedelta(milliseconds=n) for n in (-1, 0, 1, 2)]
PROBES = [START + dt.timedelta(microseconds=n) for n in (-1000, -1, 0, 1, 999, 1000)]
OPERATORS = {"=": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


@pytest.fixture
def session(connect):
    opened = connect(options="-c compatibility=postgres -c search_path=precise")
    opened.execute("CREATE SCHEMA precise")
    yield opened
    opened.execute("DROP SCHEMA precise CASCADE")


def column(session, query, *parameters):
    return [row[0] for row in session.execute(query, parameters or None)]


@pytest.mark.parametrize(
    "layout",
    [
        "(ts timestamp(3) PRIMARY KEY)",
        "(ts timestamp(4) PRIMARY KEY)",
        "(ts timestamp(3)) PARTITIONED BY (ts)",
        "(ts timestamp(3), day timestamp(3) GENERATED ALWAYS AS date_trunc('day', ts)) PARTITIONED BY (day)",
    ],
)
def test_a_comparison_uses_all_digits_of_a_constant_or_parameter(session, layout):
    session.execute(f"CREATE TABLE t {layout} CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    for time in STORED:
        session.execute("INSERT INTO t (ts) VALUES (%s)", [time])
    session.execute("REFRESH TABLE t")
    for probe in PROBES:
        # A repeated text with other literals also takes the path of plan templates.
        forms = ((f"'{probe}'", ()), ("%s", (probe,)), ("%s", (str(probe),)), ("%s::timestamp", (probe,)))
        for written, parameters in forms:
            for symbol, compare in OPERATORS.items():
                found = column(session, f"SELECT ts FROM t WHERE ts {symbol} {written} ORDER BY 1", *parameters)
                assert found == [time for time in STORED if compare(time, probe)], (symbol, written, probe)
    equal = sorted(set(STORED) & set(PROBES[1:]))
    assert column(session, "SELECT ts FROM t WHERE ts = ANY(%s) ORDER BY 1", PROBES[1:]) == equal
    assert column(session, "SELECT ts FROM t WHERE ts IN (%s, %s, %s, %s, %s) ORDER BY 1", *PROBES[1:]) == equal


def test_a_key_in_milliseconds_is_read_and_changed_by_key(session, connect):
    session.execute("CREATE TABLE t (ts timestamp(3) PRIMARY KEY, n int) WITH (refresh_interval = 0)")
    session.execute("INSERT INTO t VALUES (%s, 1)", [START])
    assert session.told == []
    # Another session sees the row before a refresh only if it reads by key.
    other, later = connect(1, options="-c compatibility=postgres -c search_path=precise"), PROBES[3]
    for condition, wrap in (("= %s", str), ("= %s::timestamp", lambda time: time), ("= ANY(%s)", lambda time: [time])):
        assert column(other, f"SELECT n FROM t WHERE ts {condition}", wrap(START)) == [1]
        assert column(other, f"SELECT n FROM t WHERE ts {condition}", wrap(later)) == []
        assert other.execute(f"DELETE FROM t WHERE ts {condition}", [wrap(later)]).rowcount == 0
        assert other.execute(f"UPDATE t SET n = 1 WHERE ts {condition}", [wrap(START)]).rowcount == 1
    cursor = other.cursor()
    cursor.executemany("UPDATE t SET n = n + 1 WHERE ts = %s", [[later], [START], [later]])
    assert column(other, "SELECT n FROM t WHERE ts = %s", START) == [2]
    cursor.executemany("DELETE FROM t WHERE ts = %s", [[later], [PROBES[4]]])
    assert column(other, "SELECT n FROM t WHERE ts = %s", START) == [2]


def test_parameters_are_rounded_to_the_precision_of_their_column(session, cluster):
    sent = START.replace(microsecond=567_890)
    session.execute("CREATE TABLE t (s timestamp(0), ms timestamp(3), us timestamp)")
    cast = "%s::TIMESTAMP WITHOUT TIME ZONE"
    for values in ("VALUES (%s, %s, %s)", f"VALUES ({cast}, {cast}, {cast})", "SELECT %s, %s, %s"):
        for value in (sent, str(sent)):
            session.execute(f"INSERT INTO t {values}", [value] * 3)
            session.cursor().executemany(f"INSERT INTO t {values}", [[value] * 3] * 20)

    async def send_binary():
        settings = {"compatibility": "postgres", "search_path": "precise"}
        db = await asyncpg.connect(cluster.nodes[0].dsn, server_settings=settings)
        await db.executemany("INSERT INTO t VALUES ($1, $2, $3)", [[sent] * 3] * 20)
        await db.close()

    asyncio.run(send_binary())
    session.execute("REFRESH TABLE t")
    rounded = (START.replace(second=1), START.replace(microsecond=568_000), sent)
    assert session.execute("SELECT DISTINCT s, ms, us FROM t").fetchall() == [rounded]
    assert column(session, "SELECT %s", sent) == [sent]


def test_a_rollup_of_milliseconds_answers_a_bound_with_microseconds(session):
    session.execute("CREATE TABLE t (ts timestamp(3))")
    session.cursor().executemany("INSERT INTO t VALUES (%s)", [[time] for time in STORED])
    query = "SELECT date_trunc('hour', ts) AS hour, count(*) AS n FROM t {} GROUP BY 1"
    session.execute(f"CREATE MATERIALIZED VIEW hourly AS {query.format('')}")
    session.execute("REFRESH MATERIALIZED VIEW hourly")
    assert session.execute(query.format("WHERE ts >= %s"), [PROBES[3]]).fetchall() == [(START, 2)]
    assert "hourly" in str(column(session, "EXPLAIN " + query.format(f"WHERE ts >= '{PROBES[3]}'")))


def test_by_default_a_time_finds_the_row_that_it_was_stored_in(connect):
    session, sent = connect(), START.replace(microsecond=567_890)
    session.execute("CREATE TEMP TABLE t (ts timestamp(0))")
    session.execute("INSERT INTO t VALUES (%s)", [sent])
    for value in (sent, str(sent)):
        found = column(session, "SELECT ts FROM t WHERE ts = %s AND ts >= %s", value, value)
        assert found == [START.replace(microsecond=567_000)]
    assert column(session, "SELECT %s::timestamp(6)", sent) == [sent]


def test_rounding_a_bucket_or_computing_its_width_keeps_a_view_incremental(session):
    session.execute("CREATE TABLE t (ms timestamp(3), us timestamp)")
    buckets = (
        "date_trunc('hour', ms)::timestamp(0)",
        "date_trunc('day', us)::timestamp(0)",
        "date_bin(make_interval(mins => 5), ms, '2020-01-01')",
    )
    for number, bucket in enumerate(buckets):
        session.execute(f"CREATE MATERIALIZED VIEW v{number} AS SELECT {bucket} AS b, count(*) FROM t GROUP BY 1")
        assert f'"v{number}" is incremental' in str(session.told), bucket
