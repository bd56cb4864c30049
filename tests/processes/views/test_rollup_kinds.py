"""Tests rollups of dates, integers and local times, of summaries, and with joins.

The expected rows are those of the same query over the raw rows.
"""

from __future__ import annotations

import itertools

import psycopg
import pytest

from harness.processes import SqlError
from tests import effort
from tests.processes.views.test_rollups import NEVER, START_MS, Client, retention  # noqa: F401 (a fixture)
from tests.processes.waiting import wait_for

pytestmark = pytest.mark.one_node

OPTIONS = f"CLUSTERED INTO 1 SHARDS WITH ({NEVER})"
BERLIN = "AT TIME ZONE 'Europe/Berlin'"
_SCHEMAS = itertools.count()


@pytest.fixture
def client(cluster):
    client = Client(cluster.node(1), f"rollup_kinds_{next(_SCHEMAS)}")
    client.run(
        "CREATE TABLE readings (id INT, ts TIMESTAMPTZ, fine TIMESTAMPTZ(6), local TIMESTAMP, day DATE, ms BIGINT, "
        "n SMALLINT, device INT, v INT) CLUSTERED INTO 3 SHARDS",
        "CREATE TABLE devices (id BIGINT PRIMARY KEY, site TEXT) CLUSTERED INTO 1 SHARDS",
        "INSERT INTO devices VALUES (0, 'north'), (1, 'north'), (2, 'south')",
    )
    add_readings(client, "generate_series(-150, 250)")
    yield client
    client.run("DROP TABLE readings CASCADE", "DROP TABLE devices")
    client.connection.close()


def add_readings(client, numbers):
    """Add readings 37 minutes apart. Europe's clocks go back between the numbers 77 and 81."""
    client.run(
        "INSERT INTO readings SELECT i, ts, ts, ts AT TIME ZONE 'UTC', (ts AT TIME ZONE 'UTC')::date, ts::bigint, "
        "CASE i WHEN -150 THEN -32768 WHEN 250 THEN 32767 ELSE i END, abs(i) % 4, abs(i) * 7 % 31 "
        f"FROM (SELECT i, ({START_MS} + i * 2220000::bigint)::timestamptz AS ts FROM {numbers} AS s (i)) AS r",
        "REFRESH TABLE readings",
    )


def change_readings(client):
    client.run("DELETE FROM readings WHERE id IN (-150, -97, 78, 200)", "UPDATE readings SET v = 99 WHERE id = 15")
    add_readings(client, "unnest([79, 80, 155, 156, 250, 1500, -4000, NULL])")


def create_views(client, queries, prefix="v"):
    views = {f"{prefix}{number}": query for number, query in enumerate(queries)}
    for name, query in views.items():
        client.run(f"CREATE MATERIALIZED VIEW {name} {OPTIONS} AS {query}")
        assert client.notices[-1].endswith("is incremental"), query
    return views


def check_views(client, views, *, refreshes=False):
    for name, query in views.items():
        expected = client.run_on_raw_rows(query)
        if refreshes:
            client.run(f"REFRESH MATERIALIZED VIEW {name}", "SET materialized_view_reads = stored")
        assert client.run(f"SELECT * FROM {name}") == expected != [], query
        client.run("RESET materialized_view_reads")


#: The zone of the session, a bucket, and a longer bucket of the column ``b``. The short form takes the first six.
BUCKETS = (
    ("UTC", "time_bucket('2 days', day)", "time_bucket('1 month', b)"),
    ("UTC", "time_bucket(7, n, 2)", "time_bucket('100', b)"),
    ("UTC", f"time_bucket('1 hour', ts {BERLIN})", "date_trunc('day', b)"),
    ("UTC", f"date_trunc('day', fine {BERLIN}) {BERLIN}", f"date_trunc('week', b {BERLIN})"),
    (
        "UTC",
        "date_trunc('day', local AT TIME ZONE 'UTC' AT TIME ZONE 'America/Los_Angeles')::date",
        "time_bucket('1 week', b)",
    ),
    ("Europe/Berlin", "fine::date", "date_trunc('month', b)"),
    ("UTC", "date_trunc('month', day)", "date_trunc('year', b)"),
    ("UTC", "time_bucket('1 hour', ms)", f"(b {BERLIN})::date"),
    ("UTC", "time_bucket(3600000, ms)", "date_trunc('day', b)"),
    ("UTC", "time_bucket('1 week', fine::date)", "time_bucket('2 weeks', b)"),
    ("UTC", f"time_bucket('90 minutes', local {BERLIN})", "time_bucket('1 day', b)"),
    ("UTC", f"date_trunc('hour', ts) {BERLIN}", "b::date"),
    ("UTC", f"date_trunc('hour', local {BERLIN} AT TIME ZONE 'Asia/Kolkata')", "date_trunc('day', b)"),
    ("UTC", "date_trunc('day', ts AT TIME ZONE '-03:30')", "date_trunc('week', b)"),
    ("America/New_York", "date_trunc('day', ts)::date", "time_bucket('1 week', b)"),
    ("Asia/Tokyo", "date_trunc('week', day)", "date_trunc('month', b)"),
)


@pytest.mark.parametrize(("zone", "bucket", "longer"), BUCKETS if effort.is_long else BUCKETS[:6])
@pytest.mark.sampled(2)
def test_views_of_dates_integers_and_local_times_are_incremental_and_can_be_stacked(
    client, cluster, zone, bucket, longer
):
    client.run(f"SET TIME ZONE '{zone}'")
    query = f"SELECT {bucket} AS b, count(*) AS n, median(v) AS middle FROM readings GROUP BY 1"
    above = f"SELECT {longer} AS b, sum(n) AS n, max(middle) AS most FROM {{}} AS below GROUP BY 1"
    create_views(client, [query, above.format("v0")])
    views = {"v0": query, "v1": above.format(f"({query})")}
    change_readings(client)
    check_views(client, views)
    assert client.uses_rollup(query)
    assert client.run(query) == client.run_on_raw_rows(query)
    check_views(client, views, refreshes=True)
    add_readings(client, "unnest([-140])")
    assert cluster.nodes[0].sql(f"REFRESH MATERIALIZED VIEW {client.schema}.v0")["rowcount"] == 1
    check_views(client, views)


def test_queries_of_the_table_use_rollups_of_dates_integers_and_hours(client):
    buckets = "time_bucket('1 day', day)", "time_bucket(10, n)", "date_trunc('hour', ts)"
    create_views(client, (f"SELECT {bucket} AS b, sum(v) AS total FROM readings GROUP BY 1" for bucket in buckets))
    add_readings(client, "unnest([5, NULL])")
    for text in (
        "SELECT time_bucket('1 week', day), sum(v) FROM readings WHERE day > '2024-10-22' GROUP BY 1",
        "SELECT sum(v) FROM readings WHERE day > '2024-10-22 12:00'::timestamp AND day <= '2024-10-27'",
        "SELECT time_bucket(30, n), sum(v) FROM readings WHERE n <= 95 GROUP BY 1",
        "SELECT sum(v) FROM readings WHERE n > -13 AND n < 100000",
        f"SELECT date_trunc('day', ts {BERLIN}), sum(v) FROM readings GROUP BY 1",
        "SELECT (ts AT TIME ZONE 'Asia/Tokyo')::date, sum(v) FROM readings GROUP BY 1",
    ):
        assert client.uses_rollup(text), text
        assert client.run(text) == client.run_on_raw_rows(text), text
    for bucket in "time_bucket(15, n)", "time_bucket(20, n, 5)", "date_trunc('day', ts AT TIME ZONE 'Asia/Kolkata')":
        assert not client.uses_rollup(f"SELECT {bucket}, sum(v) FROM readings GROUP BY 1")


def test_summaries_and_histograms_merge_from_hours_into_days(client):
    summaries = "counter_agg(ts, v) AS c, time_weight('locf', ts, v) AS w, histogram(v, 0, 30, 3) AS h"
    query = f"SELECT time_bucket('{{}}', ts) AS b, device, {summaries} FROM readings GROUP BY 1, 2"
    merged = "SELECT time_bucket('1 day', b) AS b, device, rollup(c) AS c, rollup(w) AS w, rollup(h) AS h"
    create_views(client, [query.format("6 hours"), f"{merged} FROM v0 GROUP BY 1, 2"])
    views = {"v0": query.format("6 hours"), "v1": query.format("1 day")}
    change_readings(client)
    check_views(client, views)
    check_views(client, views, refreshes=True)
    total = "SELECT delta(counter_agg(ts, v)) FROM readings WHERE ts > '2024-10-23 01:00'"
    for text, is_used in (views["v1"], True), (f"{total} AND device = 1", True), (total, False):
        assert client.uses_rollup(text) == is_used
        assert client.run(text) == client.run_on_raw_rows(text)


DAY = "time_bucket('1 day', ts) AS b"
JOINS = (
    f"SELECT {DAY}, site, count(*), avg(v), count(DISTINCT device) AS devices FROM readings r "
    "JOIN devices d ON d.id = r.device AND v > 2 WHERE site <> 'east' GROUP BY 1, 2 HAVING sum(v) > 20",
    f"SELECT {DAY}, coalesce(site, 'device ' || device) AS place, sum(v), max(d.id) FROM readings r "
    "LEFT JOIN devices d ON d.id = r.device AND v > 9 GROUP BY 1, 2",
    "SELECT time_bucket('2 days', day) AS b, d.id, site, median(v) FROM devices d, readings r WHERE d.id = device "
    "GROUP BY 1, 2",
    f"SELECT date_trunc('day', ts {BERLIN}) AS b, tag, sum(v), min(site) FROM readings r JOIN tags t USING (device) "
    "LEFT JOIN devices d ON d.id = t.device GROUP BY 1, 2",
)


def test_a_view_with_a_join_follows_both_tables(client):
    client.run("CREATE TABLE tags (device INT, tag TEXT) CLUSTERED INTO 1 SHARDS")
    client.run("INSERT INTO tags VALUES (1, 'a'), (1, 'a'), (1, 'b'), (3, 'a')")
    views = create_views(client, JOINS)
    check_views(client, views)
    change_readings(client)
    client.run(
        "UPDATE devices SET site = 'south' WHERE id = 1",
        "DELETE FROM devices WHERE id = 0",
        "INSERT INTO devices VALUES (3, 'west')",
        "REFRESH TABLE devices",
    )
    check_views(client, views)
    check_views(client, views, refreshes=True)
    selected = (
        "SELECT count(*), sum(a.count) FROM {} AS a JOIN {} AS b USING (b) WHERE a.site = 'south' AND b > '2024-10-25'"
    )
    assert client.run(selected.format("v0", "v0")) == client.run_on_raw_rows(selected.format(*[f"({JOINS[0]})"] * 2))
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        client.run("DROP TABLE tags")
    client.run("DROP TABLE tags CASCADE")


@pytest.mark.parametrize(
    ("block", "undo"), [("CLOSE", "OPEN"), ('SET ("blocks.read" = true)', 'RESET ("blocks.read")')]
)
def test_a_view_is_readable_while_its_joined_table_is_not(client, block, undo):
    queries = ("SELECT * FROM v0 ORDER BY 1, 2", "SELECT * FROM v1 WHERE id = 1 ORDER BY 1")
    check_views(client, create_views(client, (JOINS[0], JOINS[2])))
    expected = [client.run(query) for query in queries]
    assert all(expected)
    client.run(f"ALTER TABLE devices {block}")
    try:
        for mode in "fresh", "stored":
            client.run(f"SET materialized_view_reads = {mode}")
            assert [client.run(query) for query in queries] == expected
        for query in JOINS[0], "SELECT * FROM v0 JOIN devices USING (site)":
            with pytest.raises(psycopg.Error, match="doesn't support or allow READ"):
                client.run(query)
    finally:
        client.run(f"ALTER TABLE devices {undo}")


def test_the_owner_of_a_view_must_still_read_the_joined_table(client, cluster):
    client.run(
        "CREATE USER joiner WITH (password = 'pw')",
        f"GRANT DQL, DDL ON SCHEMA {client.schema} TO joiner",
    )
    owner = Client(cluster.node(2), client.schema, "joiner")
    try:
        check_views(owner, create_views(owner, JOINS[:1]))
        client.run("DENY DQL ON TABLE devices TO joiner")
        for mode in "fresh", "stored":
            with pytest.raises(psycopg.Error, match=r"devices|privilege"):
                client.run(f"SET materialized_view_reads = {mode}", "SELECT * FROM v0")
    finally:
        owner.connection.close()
        client.run("DROP MATERIALIZED VIEW IF EXISTS v0", "DROP USER joiner")


def test_create_says_why_a_join_or_a_bucket_is_not_incremental(client):
    create_views(client, JOINS[:1])
    client.run("CREATE TABLE inferred (v INT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    client.run("INSERT INTO inferred (v, t) VALUES (1, 1)")
    client.run("CREATE TABLE notes (device INT, body TEXT INDEX USING FULLTEXT) CLUSTERED INTO 1 SHARDS")
    joined = "FROM readings r JOIN devices d ON d.id = r.device"
    for number, (query, words) in enumerate(
        (
            (f"SELECT {DAY}, sum(v * d.id) {joined} GROUP BY 1", "reads a joined table"),
            (f"SELECT {DAY}, site, median(v) {joined} GROUP BY 1, 2", "cannot be merged"),
            (f"SELECT {DAY}, count(*) {joined} AND v > d.id GROUP BY 1", "by more than equality"),
            (f"SELECT {DAY}, count(*) {joined} AND ts = d.id::timestamptz GROUP BY 1", "needs the time 'ts'"),
            (f"SELECT {DAY}, count(*) FROM readings r RIGHT JOIN devices d ON d.id = device GROUP BY 1", "joins keep"),
            (f"SELECT {DAY}, count(*) FROM readings r FULL JOIN devices d ON d.id = device GROUP BY 1", "FULL"),
            (f"SELECT {DAY}, count(*) {joined} GROUP BY 1 OFFSET 0", "LIMIT"),
            (
                f"SELECT {DAY}, count(*) FROM readings JOIN notes USING (device) WHERE match(body, 'a') GROUP BY 1",
                "MATCH",
            ),
            ("SELECT time_bucket('1 week', b) AS b, count(*) FROM v0 GROUP BY 1", "whose rows change"),
            ("SELECT time_bucket(10, t) AS b, count(*) FROM inferred GROUP BY 1", "was inferred"),
            ("SELECT time_bucket('7 hours', ts)::date AS b, count(*) FROM readings GROUP BY 1", "does not group by"),
            ("SELECT time_bucket('1 day', ts, 'Asia/Tokyo')::date AS b FROM readings GROUP BY 1", "does not group by"),
        )
    ):
        client.run(f"CREATE MATERIALIZED VIEW full{number} CLUSTERED INTO 1 SHARDS AS {query} WITH NO DATA")
        assert words in client.notices[-1], query
    client.run("DROP TABLE inferred CASCADE", "DROP TABLE notes CASCADE")


def test_expired_buckets_are_kept_and_joined_to_the_current_devices(client, retention):  # noqa: F811
    client.run(
        "CREATE TABLE recent (ts TIMESTAMPTZ, day DATE, n SMALLINT, device INT, v INT, "
        "month AS date_trunc('month', ts)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (month)",
        "INSERT INTO recent (ts, day, n, device, v) SELECT ts, day, n, device, v FROM readings",
    )
    queries = (
        JOINS[0],
        "SELECT time_bucket('1 week', day) AS b, sum(v) FROM readings GROUP BY 1",
        "SELECT time_bucket(100, n) AS b, sum(v) FROM readings GROUP BY 1",
        f"SELECT date_trunc('day', ts {BERLIN}) AS b, sum(v) AS v, delta(counter_agg(ts, v)) FROM readings GROUP BY 1",
    )
    views = dict(
        zip(create_views(client, (one.replace("readings", "recent") for one in queries)), queries, strict=True)
    )
    create_views(client, ["SELECT date_trunc('week', b) AS b, sum(v) FROM v3 GROUP BY 1"], "weekly")
    weekly = {"weekly0": f"SELECT date_trunc('week', b), sum(v) FROM ({queries[3]}) AS days GROUP BY 1"}
    expire = """ALTER {} SET ("retention.column" = '{}', "retention.period" = '30 days')"""
    client.run(expire.format("TABLE recent", "ts"))
    wait_for(retention, f"SELECT count(*) FROM {client.schema}.recent", [[0]])
    client.run("DELETE FROM devices WHERE id = 1", "REFRESH TABLE devices")
    check_views(client, views | weekly)
    client.run("INSERT INTO devices VALUES (1, 'west'), (3, 'west')", "REFRESH TABLE devices")
    check_views(client, {"v0": JOINS[0]})
    for name in "v1", "v3":
        client.run(expire.format(f"MATERIALIZED VIEW {name}", "b"))
        wait_for(retention, f"SELECT count(*) FROM {client.schema}.{name}", [[0]])
    check_views(client, weekly)
    client.run("DROP TABLE recent CASCADE")


def test_history_is_imported_in_local_time_and_without_joined_columns(client):
    local = f"SELECT date_trunc('day', fine {BERLIN}) AS b, sum(v) AS total FROM readings GROUP BY 1"
    joined = (
        f"SELECT {DAY}, device, site, sum(v) AS total FROM readings JOIN devices d ON d.id = device GROUP BY 1, 2, 3"
    )
    create_views(client, [local, joined, JOINS[0]])
    client.run(
        "INSERT INTO v0 VALUES ('2020-07-01', 5)", "INSERT INTO v1 (b, device, total) VALUES ('2020-07-01', 2, 7)"
    )
    client.run("INSERT INTO readings (fine, v) VALUES ('2020-06-30 22:30Z', 1)", "REFRESH TABLE readings")
    assert client.run("SELECT total FROM v0 WHERE b < '2021-01-01'") == [(6,)]
    assert client.run("SELECT site, total FROM v1 WHERE b < '2021-01-01'") == [("south", 7)]
    for text, words in (
        ("INSERT INTO v0 VALUES ('2020-06-30 22:00', 5)", "time_is_start_of_bucket"),
        ("INSERT INTO v1 VALUES ('2020-07-01', 2, 'west', 7)", "comes from the join"),
        ("ALTER MATERIALIZED VIEW v2 ADD COLUMN middle AS median(v)", "cannot be merged"),
    ):
        with pytest.raises(psycopg.Error, match=words):
            client.run(text)
    client.run("DELETE FROM v0 WHERE b = '2020-07-01'", "ALTER MATERIALIZED VIEW v1 ADD COLUMN least AS min(v)")
    assert client.run("SELECT total FROM v0 WHERE b < '2021-01-01'") == [(1,)]
    assert client.run("SELECT min(least) FROM v1") == [(0,)]


def test_retention_does_not_take_buckets_of_integers_for_times(client, retention):  # noqa: F811
    views = create_views(client, ["SELECT time_bucket(100, n) AS b, max(ts) AS last FROM readings GROUP BY 1"])
    client.run("""ALTER MATERIALIZED VIEW v0 SET ("retention.column" = 'last', "retention.period" = '1 day')""")
    waiting = f"SELECT count(*) FROM sys.retention WHERE table_schema = '{client.schema}' AND reason LIKE '%integers%'"
    wait_for(retention, waiting, [[1]])
    check_views(client, views)


def test_gaps_are_filled_in_local_times_up_to_now(client):
    filled = "SELECT time_bucket_gapfill('1 minute', local) AS b FROM readings "
    filled += "WHERE local >= now() - INTERVAL '10 minutes' AND local <= now() GROUP BY 1"
    ends_now = "max(b) = date_bin('1 minute', now() AT TIME ZONE 'Asia/Tokyo', '2000-01-01'::timestamp)"
    assert client.run("SET TIME ZONE 'Asia/Tokyo'", f"SELECT count(*), {ends_now} FROM ({filled}) AS f") == [(11, True)]


def test_a_width_without_a_unit_is_not_taken_for_seconds(client, cluster):
    with pytest.raises(SqlError, match="has no unit"):
        cluster.nodes[0].sql(f"SELECT time_bucket(?, ms) FROM {client.schema}.readings", ["10"])


def test_stored_sql_keeps_the_meaning_of_a_quoted_width(client):
    """The text that the timestamp column stores is what earlier versions stored for seconds."""
    query = "SELECT time_bucket('10', n) + 1, time_bucket(ts := n, bucket_width := $$7$$) AS b FROM t GROUP BY 1, 2"
    client.run(
        "CREATE TABLE t (ms BIGINT, n INT, hour TIMESTAMPTZ AS time_bucket('3600', ms), ten AS time_bucket('10', n)) "
        "CLUSTERED INTO 1 SHARDS",
        f"INSERT INTO t (ms, n) VALUES ({START_MS + 10_000}, 25)",
        "REFRESH TABLE t",
        f"CREATE VIEW plain AS {query}",
        f"CREATE MATERIALIZED VIEW stored {OPTIONS} AS {query} OFFSET 0",
    )
    assert client.run("SELECT hour::bigint, ten FROM t") == [(START_MS, 20)]
    assert client.run("SELECT * FROM plain") == client.run("SELECT * FROM stored") == [(21, 21)]
    client.run("DROP VIEW plain", "DROP TABLE t CASCADE")


def test_rows_without_a_partner_cannot_make_a_view_fail(client):
    """No device has the id 3."""
    joined = "FROM readings r JOIN devices d ON d.id = r.device GROUP BY 1"
    create_views(client, [f"SELECT {DAY}, sum(v / nullif(device - 3, 0)) AS s {joined}"])
    for number, value in enumerate(("v / (device - 3)", "replace(device::text, '3', 'off')::int")):
        query = f"SELECT {DAY}, sum({value}) AS s {joined}"
        client.run(f"CREATE MATERIALIZED VIEW full{number} {OPTIONS} AS {query}")
        assert "could fail for rows that its join leaves out" in client.notices[-1]
        check_views(client, {f"full{number}": query})


def test_summaries_and_histograms_take_named_arguments(client):
    named = "counter_agg(value := v, ts := ts), time_weight('locf', value => v, ts => ts), "
    named += "histogram(v, 0, nbuckets := 2, max := 9)"
    plain = "counter_agg(ts, v), time_weight('locf', ts, v), histogram(v, 0, 9, 2)"
    assert client.run(f"SELECT {named} FROM readings") == client.run(f"SELECT {plain} FROM readings")


def test_a_histogram_of_bigints_is_not_merged_as_a_sketch(client):
    hours = "(SELECT histogram(v, 0, 40, 2)::bigint[] AS h FROM readings GROUP BY device) AS q"
    with pytest.raises(psycopg.Error, match="If it is a histogram"):
        client.run(f"SELECT rollup(h) FROM {hours}")
    expected = client.run("SELECT histogram(v, 0, 40, 2) FROM readings")
    assert client.run(f"SELECT rollup(h::integer[]) FROM {hours}") == expected
