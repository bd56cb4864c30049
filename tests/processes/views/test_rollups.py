"""Tests incrementally maintained views on three nodes: fresh answers, automatic use and downsampling.

The expected rows are those of the same query over the raw rows, with the access path ``rollups`` closed.
"""

from __future__ import annotations

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.processes import polls
from tests.processes.waiting import wait_for

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
#: Two days before the clocks of Europe went back in 2024.
START_MS = 1_729_814_400_000
NEVER = """"refresh.every" = 'never'"""
HOURLY = (
    "SELECT date_trunc('hour', ts) AS hour, host, count(*) AS n, sum(v) AS total, max(v) AS most, "
    "stddev(v) AS spread, last(v, id) AS latest, percentile(v, 0.5) AS middle, "
    "hyperloglog(256, v) AS kinds, approx_percentile(0.9, percentile_agg(v)) AS high FROM readings GROUP BY 1, 2"
)
_SCHEMAS = itertools.count()


class Client:
    """A connection whose tables are in a schema of its own."""

    def __init__(self, node, schema, user="crate"):
        self.schema = schema
        self.connection = psycopg.connect(
            host="127.0.0.1", port=node.psql_port, user=user, password="pw", autocommit=True
        )
        self.notices = []
        self.connection.add_notice_handler(lambda notice: self.notices.append(notice.message_primary))
        self.run(f"SET search_path = {schema}")

    def run(self, *texts, parameters=None):
        for text in texts:
            cursor = self.connection.execute(text, parameters)
        rows = cursor.fetchall() if cursor.description else []
        return sorted((tuple(round(v, 6) if isinstance(v, float) else v for v in row) for row in rows), key=repr)

    def run_on_raw_rows(self, text):
        self.run("SET closed_access_paths = 'rollups'")
        rows = self.run(text)
        self.run("SET closed_access_paths = ''")
        return rows

    def uses_rollup(self, text):
        return "Rollup[" in self.run(f"EXPLAIN {text}")[0][0]

    def add_readings(self, first, count, *, start_ms=START_MS):
        self.run(
            f"INSERT INTO readings (id, ts, host, v) SELECT i, ({start_ms} + i * 1020000::bigint)::timestamptz, "
            "nullif('h' || i % 3, 'h0'), nullif(i % 17, 5) "
            f"FROM generate_series({first}, {first + count - 1}) AS s (i)",
            "REFRESH TABLE readings",
        )


@pytest.fixture
def client(cluster):
    client = Client(cluster.nodes[1], f"rollups_{next(_SCHEMAS)}")
    yield client
    client.run("DROP TABLE IF EXISTS readings CASCADE")
    client.connection.close()


@pytest.fixture
def hourly(client):
    client.run("CREATE TABLE readings (id INT PRIMARY KEY, ts TIMESTAMPTZ, host TEXT, v INT) CLUSTERED INTO 3 SHARDS")
    client.add_readings(0, 400)
    client.run("INSERT INTO readings VALUES (-1, NULL, 'h1', 3)")
    client.run(f"CREATE MATERIALIZED VIEW hourly CLUSTERED INTO 2 SHARDS WITH ({NEVER}) AS {HOURLY}")
    return client


def change_readings(client):
    client.add_readings(400, 20)
    client.run(
        "INSERT INTO readings VALUES (-2, '2023-01-01', 'h1', 4), (-3, NULL, NULL, 9)",
        "UPDATE readings SET ts = ts + INTERVAL '2 days' WHERE id IN (7, 8, 9)",
        "DELETE FROM readings WHERE id BETWEEN 100 AND 110",
        "REFRESH TABLE readings",
    )


def test_a_view_is_fresh_and_a_refresh_writes_only_the_changed_buckets(hourly, cluster, tmp_path):
    assert hourly.notices == ['materialized view "hourly" is incremental']
    before = hourly.run("SELECT * FROM hourly")
    assert before == hourly.run_on_raw_rows(HOURLY)
    change_readings(hourly)
    after = hourly.run_on_raw_rows(HOURLY)
    assert hourly.run("SELECT * FROM hourly") == after != before
    assert hourly.run("SET materialized_view_reads = stored", "SELECT * FROM hourly") == before
    assert hourly.run("REFRESH MATERIALIZED VIEW hourly", "SELECT * FROM hourly") == after
    hourly.run("INSERT INTO readings VALUES (-4, '2023-01-01 00:30', 'h1', 5), (-5, '2023-01-01 00:40', 'h1', 6)")
    assert cluster.nodes[0].sql(f"REFRESH MATERIALIZED VIEW {hourly.schema}.hourly")["rowcount"] == 1
    stored = f"SELECT sum(num_docs) FROM sys.shards WHERE schema_name = '{hourly.schema}' AND table_name = 'hourly'"
    assert any(
        hourly.run("REFRESH MATERIALIZED VIEW hourly", f"{stored} AND primary") == [(len(after),)]
        for _ in polls(60, interval_s=0.5)
    )
    assert cluster.nodes[0].sql(f"COPY {hourly.schema}.hourly TO DIRECTORY '{tmp_path}'")["rowcount"] == len(after)
    columns = f"SELECT count(*) FROM information_schema.columns WHERE table_schema = '{hourly.schema}'"
    assert hourly.run(columns) == [(4 + 10,)]


DERIVED = (
    HOURLY,
    "SELECT date_trunc('day', ts), avg(v), count(v), variance(v), last(v, id) FROM readings GROUP BY 1",
    "SELECT time_bucket('6 hours', ts), upper(host), max(v) FROM readings WHERE host <> 'h2' GROUP BY 1, 2",
    "SELECT count(*), sum(v) FROM readings WHERE ts > '2024-10-25 03:17' AND ts <= '2024-10-29 00:00'",
    "SELECT count(*), sum(v) FROM readings WHERE ts BETWEEN '2024-10-25 03:17' AND '2024-10-25 03:50'",
    "SELECT count(*), sum(v) FROM readings WHERE ts > now()",
    "SELECT count(*), sum(v) FROM readings WHERE NOT (ts <= '2024-10-25 03:17' OR '2024-10-29 00:00' < ts)",
    "SELECT ts::date, count(DISTINCT host) FROM readings WHERE ts < now() - INTERVAL '1 day' GROUP BY 1",
    "SELECT date_trunc('day', 'Europe/Berlin', ts), count(*) FROM readings GROUP BY 1 HAVING sum(v) > 0",
    "SELECT host, distinct_count(hyperloglog(256, v)), approx_percentile(0.1, percentile_agg(v)) FROM readings "
    "GROUP BY 1",
    "SELECT id FROM readings WHERE v = (SELECT max(v) FROM readings)",
)
NOT_DERIVED = (
    "SELECT date_trunc('minute', ts), count(*) FROM readings GROUP BY 1",
    "SELECT time_bucket('90 minutes', ts), count(*) FROM readings GROUP BY 1",
    "SELECT date_trunc('day', 'Asia/Kolkata', ts), count(*) FROM readings GROUP BY 1",
    "SELECT date_trunc('day', ts), percentile(v, 0.5) FROM readings GROUP BY 1",
    "SELECT host, min(v) FROM readings GROUP BY 1",
    "SELECT count(DISTINCT v) FROM readings",
    "SELECT sum(v) FROM readings WHERE v > 3",
    "SELECT sum(v) FROM readings WHERE ts = '2024-10-25 00:17'",
)


def test_queries_of_the_table_use_the_view_where_they_can_be_derived_from_it(hourly):
    assert [text for text in (*DERIVED, *NOT_DERIVED) if hourly.uses_rollup(text)] == list(DERIVED)
    change_readings(hourly)
    for text in DERIVED:
        assert hourly.run(text) == hourly.run_on_raw_rows(text), text
    hourly.run("SET TIME ZONE 'America/New_York'")
    assert hourly.uses_rollup(DERIVED[1])
    assert hourly.run(DERIVED[1]) == hourly.run_on_raw_rows(DERIVED[1])


def test_hours_are_split_where_a_time_zone_was_half_an_hour_off(hourly):
    """Caracas was four and a half hours behind UTC from 2007 to 2016."""
    hourly.run(
        "INSERT INTO readings VALUES (-2, '2010-01-01 04:10', 'h1', 1), (-3, '2010-01-01 04:40', 'h1', 2)",
        "REFRESH MATERIALIZED VIEW hourly",
    )
    day = "date_trunc('day', 'America/Caracas', ts)"
    for text in (
        f"SELECT {day}, sum(v) FROM readings GROUP BY 1",
        f"SELECT date_trunc('hour', ts), host, sum(v) FROM readings WHERE {day} > '2009-01-01' GROUP BY 1, 2",
    ):
        assert hourly.uses_rollup(text)
        assert hourly.run(text) == hourly.run_on_raw_rows(text)


def test_cached_plans_and_templates_find_the_changes_each_time(hourly):
    text = "SELECT host, sum(v) FROM readings WHERE ts >= {} GROUP BY 1"
    for step in range(4):
        bound = f"2024-10-25 0{step}:1{step}"
        hourly.run(f"UPDATE readings SET v = v + 1 WHERE id = {step * 40 + 30}", "REFRESH TABLE readings")
        literal, prepared = hourly.run(text.format(f"'{bound}'")), hourly.run(text.format("%s"), parameters=[bound])
        assert literal == prepared == hourly.run_on_raw_rows(text.format(f"'{bound}'"))


def test_cached_plans_and_templates_follow_the_refreshes(hourly):
    hourly.run("SET materialized_view_reads = 'stored'")
    stored, text = (
        "SELECT hour, host, n, total FROM hourly WHERE n > {}",
        "SELECT host, sum(v) FROM readings GROUP BY 1",
    )
    raw = "SELECT date_trunc('hour', ts), host, count(*), sum(v) FROM readings GROUP BY 1, 2"
    for step in range(4):
        hourly.run(f"UPDATE readings SET v = v + 1 WHERE id % 50 = {step}", "REFRESH MATERIALIZED VIEW hourly")
        rows = hourly.run_on_raw_rows(raw)
        assert hourly.run(stored.format(0)) == hourly.run(stored.format(-1 - step)) == rows
        assert hourly.run(stored.format("%s"), parameters=[0]) == rows
        assert hourly.run(text) == hourly.run_on_raw_rows(text)


def test_automatic_use_neither_needs_nor_shows_the_view(hourly, cluster):
    hourly.run(
        "CREATE USER rollup_reader WITH (password = 'pw')",
        f"GRANT DQL ON TABLE {hourly.schema}.readings TO rollup_reader",
    )
    reader = Client(cluster.nodes[2], hourly.schema, "rollup_reader")
    try:
        assert reader.uses_rollup(DERIVED[1])
        assert reader.run(DERIVED[1]) == hourly.run_on_raw_rows(DERIVED[1])
        for explain in "EXPLAIN VERBOSE", "EXPLAIN ANALYZE":
            assert "hourly" not in str(reader.run(f"{explain} {DERIVED[1]}"))
    finally:
        reader.connection.close()
        hourly.run("DROP USER rollup_reader")


def test_rows_that_move_between_buckets_during_refreshes_are_counted_once(hourly, cluster):
    def repeat(node, *texts):
        other = Client(node, hourly.schema)
        for step in range(15):
            other.run(*(text.format(id=step * 37 % 400, hours=step * 11 % 90 - 45) for text in texts))
        other.connection.close()

    move = "UPDATE readings SET ts = ts + INTERVAL '{hours} hours' WHERE id = {id}", "REFRESH TABLE readings"
    work = (cluster.nodes[0], *move), (cluster.nodes[2], "REFRESH MATERIALIZED VIEW hourly")
    with ThreadPoolExecutor(2) as pool:
        writers = [pool.submit(repeat, *arguments) for arguments in work]
        for mode in itertools.cycle(("fresh", "fresh", "stored")):
            assert hourly.run(f"SET materialized_view_reads = {mode}", "SELECT sum(n) FROM hourly") == [(401,)]
            if all(writer.done() and writer.result() is None for writer in writers):
                break


def test_a_failed_refresh_changes_nothing_and_is_made_up_for(client):
    query = "SELECT date_trunc('day', ts) AS day, sum(100 / v) AS total FROM readings GROUP BY 1"
    client.run("CREATE TABLE readings (id INT, ts TIMESTAMPTZ, v INT) CLUSTERED INTO 1 SHARDS")
    client.run("INSERT INTO readings VALUES (1, '2024-01-01', 1), (2, '2024-01-02', 2)")
    client.run(f"CREATE MATERIALIZED VIEW daily CLUSTERED INTO 1 SHARDS WITH ({NEVER}) AS {query}")
    before = client.run("SELECT * FROM daily")
    client.run("INSERT INTO readings VALUES (3, '2024-01-02', 0), (4, '2024-01-01', 5)")
    with pytest.raises(psycopg.errors.DivisionByZero):
        client.run("REFRESH MATERIALIZED VIEW daily")
    assert client.run("SET materialized_view_reads = stored", "SELECT * FROM daily") == before
    client.run("DELETE FROM readings WHERE id = 3", "REFRESH MATERIALIZED VIEW daily")
    assert client.run("SELECT * FROM daily") == client.run_on_raw_rows(query) != before


def test_a_view_of_timestamps_without_a_zone_is_incremental_with_postgresqls_meaning(client):
    query = "SELECT date_trunc('{}', ts) AS bucket, sum(v) AS total FROM readings GROUP BY 1"
    client.run("SET compatibility = postgres", "CREATE TABLE readings (ts TIMESTAMP, v INT) CLUSTERED INTO 1 SHARDS")
    client.run("INSERT INTO readings VALUES ('2024-01-01 23:59:59.999999', 1), ('2024-01-02', 2)")
    client.run(f"CREATE MATERIALIZED VIEW daily CLUSTERED INTO 1 SHARDS WITH ({NEVER}) AS {query.format('day')}")
    assert client.notices == ['materialized view "daily" is incremental']
    client.run("INSERT INTO readings VALUES ('2024-01-02 01:00', 4), ('2024-02-01', 8)", "REFRESH TABLE readings")
    assert client.run("SELECT * FROM daily") == client.run_on_raw_rows(query.format("day"))
    assert client.uses_rollup(query.format("month"))
    assert client.run(query.format("month")) == client.run_on_raw_rows(query.format("month"))


def test_create_says_why_a_view_is_not_incremental(client):
    client.run("CREATE TABLE readings (ts TIMESTAMPTZ, v INT, o GEO_SHAPE) CLUSTERED INTO 1 SHARDS")
    for number, (query, words) in enumerate(
        (
            ("SELECT v, count(*) FROM readings GROUP BY 1", "does not group by date_trunc"),
            ("SELECT date_trunc('day', ts) AS d FROM readings GROUP BY 1 LIMIT 3", "LIMIT"),
            ("SELECT date_trunc('day', ts) AS d FROM readings WHERE ts > now() GROUP BY 1", "now()"),
            ("SELECT date_trunc('day', ts) AS d, last(o, ts) FROM readings GROUP BY 1", "of type geo_shape"),
        )
    ):
        client.run(f"CREATE MATERIALIZED VIEW v{number} CLUSTERED INTO 1 SHARDS AS {query} WITH NO DATA")
        assert words in client.notices[-1]


@pytest.fixture
def retention(cluster):
    cluster.nodes[0].sql("SET GLOBAL cluster.retention.interval = '1s'")
    yield cluster.nodes[0]
    cluster.nodes[0].sql("RESET GLOBAL cluster.retention.interval")


@pytest.mark.long
def test_buckets_outlive_raw_partitions_and_the_views_below(client, retention):
    """The raw partitions end within the days of the top view, whose first day therefore expires in parts."""
    start_ms = int(time.time()) * 1000 // DAY_MS * DAY_MS - 40 * DAY_MS
    for name in "readings", "backup":
        client.run(
            f"CREATE TABLE {name} (id INT, ts TIMESTAMPTZ, host TEXT, v INT, "
            f"part AS date_bin('20 days'::interval, ts, {start_ms + 30 * HOUR_MS})) "
            "CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)"
        )
    client.run(f"INSERT INTO backup (ts) VALUES ({start_ms})")
    client.add_readings(0, 200, start_ms=start_ms)
    options = f"CLUSTERED INTO 1 SHARDS WITH ({NEVER})"
    client.run(
        f"CREATE MATERIALIZED VIEW hourly {options} AS {HOURLY}",
        f"CREATE MATERIALIZED VIEW daily {options} AS SELECT date_trunc('day', hour) AS day, sum(n) AS n, "
        "max(most) AS most, median(n) AS middle FROM hourly GROUP BY 1",
        f"CREATE MATERIALIZED VIEW yearly {options} AS SELECT date_trunc('year', day) AS year, sum(n) AS n "
        "FROM daily GROUP BY 1",
    )
    client.add_readings(200, 5, start_ms=start_ms - 3 * DAY_MS)
    hours = client.run_on_raw_rows(HOURLY)
    days = client.run_on_raw_rows("SELECT date_trunc('day', ts), count(*), max(v) FROM readings GROUP BY 1")
    assert client.run("SELECT day, n, most FROM daily") == days
    table = f"{client.schema}.readings"
    partitions = f"SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = '{client.schema}'"

    client.run("""ALTER TABLE readings SET ("retention.column" = 'ts', "retention.period" = '30 days')""")
    wait_for(retention, f"{partitions} AND table_name = 'readings'", [[1]])
    for mode in "stored", "fresh":
        assert client.run(f"SET materialized_view_reads = {mode}", "SELECT * FROM hourly") == hours
        assert client.run("SELECT day, n, most FROM daily") == days
    assert client.uses_rollup(DERIVED[1])
    assert client.run(DERIVED[1]) == client.run_on_raw_rows(DERIVED[1])

    client.run("""ALTER TABLE readings RESET ("retention.period")""")
    client.run("ALTER CLUSTER SWAP TABLE backup TO readings", "REFRESH TABLE readings")
    assert client.run("SELECT sum(n) FROM hourly") == [(205 - client.run("SELECT count(*) FROM backup")[0][0],)]
    client.run("ALTER CLUSTER SWAP TABLE backup TO readings WITH (drop_source = true)")
    client.run(f"INSERT INTO {table} (id, ts, host, v) VALUES (-1, {start_ms}, 'h1', 100)", "REFRESH TABLE readings")
    first = f"SELECT n, total, middle FROM hourly WHERE hour = {start_ms}::timestamptz AND host = 'h1'"
    assert client.run(first) == [(2, 101, 1)]
    assert "may leave out the late rows" in client.notices[-1]
    client.run("DELETE FROM readings WHERE id = 199", "REFRESH TABLE readings")
    assert client.run("SELECT sum(n) FROM yearly") == [(205,)]

    days = client.run("SELECT day, n, most FROM daily")
    client.run("""ALTER MATERIALIZED VIEW hourly SET ("retention.column" = 'hour', "retention.period" = '30 days')""")
    stored = f"SELECT sum(num_docs) FROM sys.shards WHERE schema_name = '{client.schema}' AND table_name = 'hourly'"
    wait_for(retention, stored, [[0]])
    assert client.run("SELECT * FROM hourly") == []
    assert client.run("SELECT day, n, most FROM daily") == days
    assert client.run("SELECT sum(n) FROM yearly") == [(205,)]
    assert client.run(DERIVED[1]) == client.run_on_raw_rows(DERIVED[1]) != []


def test_a_view_follows_a_widened_column_with_its_expired_rows(client, retention):
    client.run(
        "CREATE TABLE readings (ts TIMESTAMPTZ, day AS date_trunc('day', ts)) CLUSTERED INTO 1 SHARDS "
        "PARTITIONED BY (day) WITH (column_policy = 'dynamic')",
        "INSERT INTO readings (ts, v) VALUES ('2020-01-01', 1), ('2020-01-01', 2), ('2200-01-01', 4)",
        "CREATE MATERIALIZED VIEW daily CLUSTERED INTO 1 SHARDS PARTITIONED BY (year) AS "
        "SELECT date_trunc('year', ts) AS year, date_trunc('day', ts) AS d, sum(v) AS total, min(v) AS least "
        "FROM readings GROUP BY 1, 2",
        """ALTER TABLE readings SET ("retention.column" = 'ts', "retention.period" = '30 days')""",
    )
    wait_for(retention, f"SELECT count(*) FROM {client.schema}.readings", [[1]])
    client.run("INSERT INTO readings (ts, v) VALUES ('2200-01-01', 0.5)", "REFRESH MATERIALIZED VIEW daily")
    assert client.run("SELECT total, least FROM daily") == [(3.0, 1.0), (4.5, 0.5)]
    client.run("""ALTER MATERIALIZED VIEW daily SET ("retention.column" = 'd', "retention.period" = '1 year')""")
    partitions = f"SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = '{client.schema}'"
    wait_for(retention, f"{partitions} AND table_name = 'daily'", [[1]])
    assert client.run("SELECT total, least FROM daily") == [(4.5, 0.5)]
