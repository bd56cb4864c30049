"""Tests that rollups keep expired rows exactly once, and that their owners can import, correct and dump that history.

``test_rollup_model.py`` combines the ways in which rows expire. These tests are about what it cannot draw.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from urllib.request import urlopen

import psycopg
import pytest

from harness.processes import Cluster, checked_out, polls
from tests import effort
from tests.processes.guides import sql_blocks
from tests.processes.views.test_rollups import Client
from tests.processes.waiting import wait_for, wait_until_green

ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
HOURLY = (
    "SELECT date_trunc('hour', ts) AS hour, host, count(*) AS n, sum(v) AS total, round(avg(v), 2) AS mean, "
    "max(v) AS most FROM readings GROUP BY 1, 2"
)
#: The release whose rollups had no boundaries.
BEFORE_BOUNDARIES = "08eecb55"
LATE_ROWS = "may leave out the late rows"
_SCHEMAS = itertools.count()


def set_period(name, period, column="ts"):
    return f"""ALTER TABLE {name} SET ("retention.column" = '{column}', "retention.period" = '{period}')"""


class Owner(Client):
    """A connection with the table ``readings`` in its schema."""

    def __init__(self, node, schema, user="crate"):
        super().__init__(node, schema, user)
        self.node = node

    def create_table(self, name="readings", *, partition=""):
        columns = "ts TIMESTAMPTZ, host TEXT, v DOUBLE PRECISION"
        layout = f", part AS {partition}) PARTITIONED BY (part" if partition else ""
        self.run(f"CREATE TABLE {name} ({columns}{layout}) {ONE_SHARD}")

    def insert(self, *rows):
        values = ", ".join(f"('{ts}', '{host}', {value})" for ts, host, value in rows)
        self.run(f"INSERT INTO readings (ts, host, v) VALUES {values}")

    def wait(self, query, expected):
        assert any(self.run(query) == expected for _ in polls(60, interval_s=0.1)), self.run(query)

    def expire(self):
        """Let retention remove the rows of the past, and turn it off again."""
        self.run(set_period("readings", "30 days"))
        self.wait("SELECT count(*) FROM readings WHERE ts < now() - INTERVAL '1 year'", [(0,)])
        self.run('ALTER TABLE readings RESET ("retention.period")')

    def fill(self, *, partition=""):
        """Create ``hourly``, with three expired rows in two hours, and one row that stays."""
        self.create_table(partition=partition)
        self.insert(
            ("2020-01-01 00:10", "a", 1), ("2020-01-01 00:20", "a", 2), ("2020-01-02", "b", 4), ("2200-01-01", "a", 8)
        )
        self.run(f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}")
        self.expire()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("history")
    with Cluster(directory, size=1, settings=(f"path.repo={directory / 'repos'}",)) as running:
        running.nodes[0].sql("SET GLOBAL cluster.retention.interval = '200ms'")
        running.nodes[0].sql("CREATE REPOSITORY store TYPE fs WITH (location = 'store')")
        yield running.nodes[0]


@pytest.fixture
def db(node):
    client = Owner(node, f"history_{next(_SCHEMAS)}")
    yield client
    client.run("DROP TABLE IF EXISTS readings CASCADE")
    client.connection.close()


def test_the_steps_of_the_guide_work(db):
    create, change, extend = sql_blocks("guides/rollups.md")[11:]
    db.run(*create)
    db.wait("SELECT count(*) FROM readings", [(1,)])
    assert db.run(*change, *extend) == [(1, 5, 5, 5), (2, 2, None, 4), (60, 2.5, None, None)]


@pytest.mark.parametrize("deleted", ["v = 2", "v < 4"])
def test_rows_that_were_deleted_since_the_last_refresh_do_not_expire_into_the_view(db, deleted):
    db.create_table(partition="date_trunc('day', ts)")
    db.insert(("2020-01-01 00:10", "a", 1), ("2020-01-01 23:10", "a", 2), ("2020-01-02", "b", 4))
    db.run(f"""CREATE MATERIALIZED VIEW hourly {ONE_SHARD} WITH ("refresh.every" = 'never') AS {HOURLY}""")
    # After the merge, the partition's statistics no longer cover the deleted rows.
    db.run(f"DELETE FROM readings WHERE {deleted}", "OPTIMIZE TABLE readings WITH (max_num_segments = 1)")
    expected = db.run("SELECT host, total FROM hourly")
    db.expire()
    assert db.run("SELECT host, total FROM hourly") == expected == [("a", 1), ("b", 4)][deleted == "v < 4" :]


def test_a_median_that_expires_in_parts_is_not_the_one_from_an_earlier_round_of_retention(db):
    def expire_before(moment, *, rows_left):
        hours = (datetime.now(UTC) - moment) // timedelta(hours=1)
        db.run("REFRESH TABLE readings", set_period("readings", f"{hours} hours"))
        db.wait("SELECT count(*) FROM readings", [(rows_left,)])
        db.run('ALTER TABLE readings RESET ("retention.period")')

    db.create_table(partition="date_trunc('day', 'America/New_York', ts)")  # These end at 04:00 or 05:00.
    day = datetime.now(UTC).replace(hour=0, minute=0) - timedelta(days=100)
    query = "SELECT date_trunc('day', ts) AS day, median(v) AS middle FROM readings GROUP BY 1"
    db.insert((day, "a", 0))
    db.run(f"""CREATE MATERIALIZED VIEW daily {ONE_SHARD} WITH ("refresh.every" = 'never') AS {query}""")
    db.run("TRUNCATE readings")  # The first round has to recompute this day, although none of its rows expire.
    db.insert(("2010-01-01", "a", 1), *((day + timedelta(hours=hour), "a", hour) for hour in (3, 6, 7, 11, 12)))
    expire_before(day - timedelta(days=10), rows_left=5)
    db.run("DELETE FROM readings WHERE v > 10")
    db.notices.clear()
    for hours, rows_left in ((26, 2), (100, 0)):
        expire_before(day + timedelta(hours=hours), rows_left=rows_left)
        assert db.run("SELECT middle FROM daily") == [(1,), (6,)]
    assert db.notices == []


def test_a_rollup_has_system_columns(db):
    db.fill()
    db.insert(("2020-01-01 00:30", "a", 16))
    db.run("REFRESH TABLE readings")
    rows = db.run("SELECT total, _id, _doc, _raw, _version, _score FROM hourly")
    assert [row[0] for row in rows] == [19, 4, 8]
    assert len({row[1] for row in rows}) == 3
    assert [(row[2]["total"], json.loads(row[3])["total"], *row[4:]) for row in rows] == [
        (total, total, 1, 1) for total in (19, 4, 8)
    ]
    db.run("REFRESH MATERIALIZED VIEW hourly")
    assert db.run("SELECT n FROM hourly WHERE _id = %s", parameters=[rows[0][1]]) == [(3,)]


@pytest.mark.parametrize(
    ("block", "undo"), [("CLOSE", "OPEN"), ('SET ("blocks.read" = true)', 'RESET ("blocks.read")')]
)
def test_the_stored_rows_are_read_only_on_request_while_the_table_cannot_be(db, block, undo):
    db.fill()
    yearly = "SELECT date_trunc('year', hour) AS year, sum(total) AS total FROM hourly GROUP BY 1"
    db.run(f"CREATE MATERIALIZED VIEW yearly {ONE_SHARD} AS {yearly}")
    db.run("""ALTER TABLE hourly SET ("refresh.every" = 'never')""")
    db.run("""ALTER TABLE yearly SET ("refresh.every" = 'never')""")
    db.insert(("2200-01-01", "a", 16))
    db.run("REFRESH TABLE readings", f"ALTER TABLE readings {block}")
    for view in ("hourly", "yearly"):
        with pytest.raises(psycopg.Error, match="materialized_view_reads = 'stored'"):
            db.run(f"SELECT sum(total) FROM {view}")
        db.run("SET materialized_view_reads = 'stored'")
        assert db.run(f"SELECT sum(total) FROM {view}") == [(15,)]
        db.run("RESET materialized_view_reads")
        with pytest.raises(psycopg.Error, match="doesn't support or allow READ"):
            db.run(f"REFRESH MATERIALIZED VIEW {view}")
    db.run(f"ALTER TABLE readings {undo}")
    assert db.run("SELECT sum(total) FROM hourly") == db.run("SELECT sum(total) FROM yearly") == [(31,)]


def test_the_owner_imports_corrects_and_deletes_expired_buckets(db):
    db.fill()
    db.run(
        f"CREATE MATERIALIZED VIEW yearly {ONE_SHARD} PARTITIONED BY (year) AS "
        "SELECT date_trunc('year', hour) AS year, sum(n) AS n FROM hourly GROUP BY 1 HAVING count(*) > 0",
        "INSERT INTO hourly VALUES ('2015-01-01', 'a', 10, 50, 5.25, 9), ('2015-01-01 01:00', NULL, 20, 60, 3, 7)",
        "INSERT INTO hourly (hour, host, most) SELECT '2016-01-01'::timestamptz, 'c', 3",
    )
    db.run("INSERT INTO yearly VALUES (%s, %s)", parameters=["2010-01-01", 7])
    imported = "SELECT host, n, total, mean::double precision, most FROM hourly WHERE hour < '2017-01-01'"
    assert db.run(imported) == [("a", 10, 50, 5.25, 9), ("c", None, None, None, 3), (None, 20, 60, 3, 7)]
    assert db.run("SELECT sum(n) FROM yearly") == [(41,)]
    assert db.run("SELECT date_trunc('year', ts), count(*) FROM readings GROUP BY 1")[0][1:] == (1,)

    db.insert(("2015-01-01 00:30", "a", 11))
    db.run("REFRESH MATERIALIZED VIEW hourly")
    assert db.run(imported)[0] == ("a", 11, 61, 5.25, 11)
    assert LATE_ROWS in db.notices[-1]
    assert db.connection.execute("DELETE FROM hourly h WHERE h.hour < '2020-01-02' AND host = 'a'").rowcount == 2
    db.run("DELETE FROM yearly WHERE year < '2011-01-01'")
    assert db.run("SELECT host, n FROM hourly") == [("a", 1), ("a", 1), ("b", 1), ("c", None), (None, 20)]
    assert db.run("SELECT sum(n) FROM yearly") == [(23,)]
    db.run("DELETE FROM yearly", "DELETE FROM hourly")
    assert db.run("SELECT * FROM hourly") == db.run_on_raw_rows(HOURLY)
    assert db.run("SELECT sum(n) FROM yearly") == [(2,)]


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_an_imported_mean_is_merged_by_its_count(db, compatibility):
    db.run(
        f"SET compatibility = {compatibility}",
        f"CREATE TABLE readings (ts TIMESTAMPTZ, v INTEGER) {ONE_SHARD}",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS "
        "SELECT date_trunc('day', ts) AS day, count(v) AS n, avg(v) AS mean FROM readings GROUP BY 1",
        "INSERT INTO daily VALUES ('2015-01-01', 3, 1 / 3.0::double precision)",
        "INSERT INTO readings VALUES ('2015-01-01', 5)",
    )
    assert db.run("SELECT n, mean::double precision FROM daily") == [(4, 1.5)]


@pytest.mark.parametrize("partition", effort.choose(short=[""], long=["", "date_trunc('month', ts)"]))
def test_a_late_row_does_not_cost_a_group_the_values_that_cannot_be_merged(db, partition):
    def read(query):
        db.notices.clear()
        return db.run(query), any(LATE_ROWS in notice for notice in db.notices)

    db.create_table(partition=partition)
    db.insert(*((f"2020-01-01 0{step // 3}:{10 + step % 3 * 10}", "a", 10 * step) for step in range(9)))
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS SELECT date_trunc('hour', ts) AS hour, count(*) AS n, "
        "counter_agg(ts, v) AS counter, time_weight('locf', ts, v) AS weight, count(DISTINCT v) AS kinds, "
        "median(v) AS middle, sum(v * INTERVAL '1 second') AS spent FROM readings GROUP BY 1",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS SELECT date_trunc('day', hour) AS day, "
        "rollup(counter) AS counter, sum(kinds) AS kinds FROM hourly GROUP BY 1",
    )
    db.expire()
    hours = "SELECT n, delta(counter), average(weight), kinds, middle FROM hourly"
    days = "SELECT delta(counter), kinds FROM daily"
    assert read(days) == ([(80, 9)], False)
    db.run("REFRESH MATERIALIZED VIEW hourly")

    # These are before, between and after the expired readings of their hours.
    db.insert(("2020-01-01 00:00", "a", -10), ("2020-01-01 01:15", "a", 35), ("2020-01-01 02:40", "a", 95))
    for step in (lambda: None, lambda: db.run("REFRESH MATERIALIZED VIEW hourly"), db.expire):
        step()
        assert read(hours) == ([(4, 20, 35, 3, 40), (4, 30, 0, 3, 10), (4, 35, 70, 3, 70)], True)
        assert read(days) == ([(105, 9)], True)
        assert read("SELECT sum(n), sum(spent) FROM hourly") == ([(12, timedelta(seconds=480))], False)

    db.run(set_period("hourly", "30 days", "hour"))
    db.wait("SELECT count(*) FROM hourly", [(0,)])
    db.insert(("2020-01-01 01:25", "a", 45), ("2020-01-01 05:00", "a", 100))
    db.run("REFRESH MATERIALIZED VIEW daily")
    assert read("SELECT delta(counter) FROM daily") == ([(110,)], True)
    db.run("DELETE FROM hourly", "DELETE FROM daily")
    assert read(days) == ([(55, 2)], False)


def test_a_late_row_of_a_removed_group_warns_of_the_values_that_it_spoils_above(db):
    def read(column):
        db.notices.clear()
        rows = db.run(f"SELECT {column} FROM yearly WHERE year < '2021-01-01'")
        return rows, any("count a group of the view below twice" in notice for notice in db.notices)

    def wait_for_handover():
        db.wait(
            f"SELECT sum(num_docs) FROM sys.shards WHERE (schema_name, table_name) = ('{db.schema}', 'hourly')", [(1,)]
        )

    db.fill()
    db.run(
        f"CREATE MATERIALIZED VIEW yearly {ONE_SHARD} AS SELECT date_trunc('year', hour) AS year, count(*) AS hours, "
        "max(total) AS peak, sum(n) AS n, max(most) AS most FROM hourly GROUP BY 1",
        set_period("hourly", "60 days", "hour"),
    )
    wait_for_handover()
    db.run("REFRESH MATERIALIZED VIEW yearly")
    assert read("hours, peak") == ([(2, 4)], False)
    db.insert(("2020-01-01 00:30", "a", 2))
    db.run("REFRESH TABLE readings")
    for step in (lambda: None, db.expire, wait_for_handover):
        step()
        assert (read("hours"), read("peak")) == (([(3,)], True), ([(4,)], True))
        assert read("n, most") == ([(4, 4)], False)
    db.run("DELETE FROM yearly WHERE year < '2021-01-01'")
    assert read("hours") == ([], False)


@pytest.mark.parametrize("count", [1, 3000])
def test_an_agent_is_warned_of_rows_that_a_rollup_may_have_counted(db, count):
    def send(time):
        lines = "".join(f"cpu,host=h{number} v=1 {time}\n" for number in range(count))
        with urlopen(f"http://{db.node.host}:{db.node.http_port}/write?db={db.schema}", lines.encode()) as reply:
            return reply.headers["warning"]

    assert send(10**18) is None
    db.run(
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS SELECT date_trunc('day', time), count(*) FROM cpu GROUP BY 1",
        set_period("cpu", "30 days", "time"),
    )
    # Until the expired partition is dropped, its rows are deferred, and an agent would send them again.
    db.wait(f"SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = '{db.schema}'", [(0,)])
    assert db.run("SELECT count(*) FROM cpu") == [(0,)]
    assert "count twice" in send(10**18)
    assert send("") is None
    db.run("DROP TABLE cpu CASCADE")


def test_a_refused_change_of_history_changes_nothing(db):
    db.fill(partition="date_trunc('month', ts)")
    before = db.run("SELECT * FROM hourly")
    last = effort.choose(short=99, long=99_999)
    hours = f"SELECT (g * 3600000::bigint)::timestamptz, 'a', 1 / (g - {last}) FROM generate_series(1, {last}) s (g)"
    for statement, words in (
        ("INSERT INTO hourly (hour, host, n) VALUES ('2015-01-01', 'a', 1), ('2015-01-01 00:30', 'a', 1)", "start_of"),
        (f"INSERT INTO hourly (hour, host, n) {hours}", "by zero"),
        ("INSERT INTO hourly (hour, n) VALUES ('2015-01-01', 1)", "`host` is required"),
        ("INSERT INTO hourly (hour, host, other) VALUES ('2015-01-01', 'a', 1)", "other"),
        ("INSERT INTO hourly (hour, host) VALUES ('2015-01-01', 'a') RETURNING n", "RETURNING"),
        ("DELETE FROM hourly WHERE n = 1", "by their time and keys"),
        ("UPDATE hourly SET n = 1", "cannot change"),
        ("TRUNCATE hourly", "cannot change"),
        ("ALTER MATERIALIZED VIEW hourly ADD COLUMN extra INTEGER", "as in ADD COLUMN"),
        ("ALTER MATERIALIZED VIEW hourly ADD COLUMN n AS min(v)", "already has a column"),
        ("ALTER MATERIALIZED VIEW hourly ADD COLUMN extra AS v", "GROUP BY"),
        ("ALTER MATERIALIZED VIEW hourly ADD COLUMN extra AS max(random())", "not be incremental"),
        ("ALTER MATERIALIZED VIEW hourly ADD COLUMN extra AS sum(1 / (v::integer - 8))", "by zero"),
    ):
        with pytest.raises(psycopg.Error, match=words):
            db.run(statement)
        assert db.run("SELECT * FROM hourly") == before, statement
    db.run("CREATE USER not_owner WITH (password = 'pw')", f"GRANT ALL ON SCHEMA {db.schema} TO not_owner")
    other = Client(db.node, db.schema, "not_owner")
    for statement in ("DELETE FROM hourly", "INSERT INTO hourly (hour, host) VALUES (0, 'a')"):
        with pytest.raises(psycopg.Error, match="cannot change materialized view"):
            other.run(statement)
    db.run("ALTER MATERIALIZED VIEW hourly OWNER TO not_owner", "REFRESH MATERIALIZED VIEW hourly")
    assert db.run("SELECT * FROM hourly") == before
    other.run("DELETE FROM hourly WHERE host = 'b'", "INSERT INTO hourly (hour, host, n) VALUES (0, 'a', 5)")
    assert other.run("SELECT sum(n) FROM hourly") == [(8,)]
    other.connection.close()


def test_an_added_aggregate_is_unknown_only_where_the_stored_ones_do_not_give_it(db):
    db.fill()
    db.run(
        "INSERT INTO hourly VALUES ('2015-01-01', 'i', 10, 50, 5, 9)",
        "ALTER TABLE readings ADD COLUMN ok BOOLEAN",
        "ALTER MATERIALIZED VIEW hourly ADD COLUMN least AS min(v), ADD COLUMN average AS avg(v)",
        "ALTER MATERIALIZED VIEW hourly ADD COLUMN checked AS count(ok)",
        "ALTER MATERIALIZED VIEW hourly ADD COLUMN width AS max(v) - min(v)",
    )
    db.insert(("2020-01-02", "b", 6), ("2021-01-01", "c", 5))
    expected = [
        ("a", 1, 8, 8, 0, 0),
        ("a", 2, None, 1.5, None, None),
        ("b", 2, None, 5, None, None),
        ("c", 1, 5, 5, 0, 0),
        ("i", 10, None, None, None, None),
    ]
    assert db.run("SELECT host, n, least, average, checked, width FROM hourly") == expected
    db.expire()
    assert db.run("SELECT host, n, least, average, checked, width FROM hourly") == expected
    assert db.uses_rollup("SELECT min(v) FROM readings")


@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="needs pg_dump: apt-get install postgresql-client")
@pytest.mark.parametrize("options", effort.choose(short=[()], long=[(), ("--inserts",), ("--no-comments",)]))
def test_a_dump_has_the_expired_buckets(db, options):
    db.run(f"CREATE SCHEMA {db.schema}")
    db.fill(partition="date_trunc('month', ts)")
    db.run(
        "SET TIME ZONE 'Asia/Tokyo'",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS "
        "SELECT date_trunc('day', hour) AS day, sum(n) AS n FROM hourly GROUP BY 1",
        "INSERT INTO hourly VALUES ('2015-01-01', 'i', 10, 50, 5.25, 9)",
        "INSERT INTO daily VALUES ('2010-01-01', 100)",
        "ALTER MATERIALIZED VIEW hourly ADD COLUMN least AS min(v)",
    )
    # The dump has a row that retention may remove at any moment of the restore.
    db.run("SET GLOBAL cluster.retention.interval = 0", set_period("readings", "30 days"))
    db.insert(("2020-01-02", "b", 6))
    before = db.run("SELECT * FROM hourly"), db.run("SELECT * FROM daily")
    try:
        script = subprocess.check_output(["pg_dump", "--clean", "-n", db.schema, *options, db.node.dsn], text=True)
    finally:
        db.run("SET GLOBAL cluster.retention.interval = '200ms'")
    subprocess.run(["psql", "-q", "-v", "ON_ERROR_STOP=1", db.node.dsn], input=script, text=True, check=True)
    assert (db.run("SELECT * FROM hourly"), db.run("SELECT * FROM daily")) == before
    tables = f"SELECT table_name FROM information_schema.tables WHERE table_schema = '{db.schema}'"
    assert not [name for (name,) in db.run(tables) if "expired" in name]
    db.expire()
    db.insert(("2020-01-01 09:30", "a", 6))
    assert db.run("SELECT n, mean::double precision, least FROM hourly WHERE hour = '2020-01-01Z'") == [(3, 3, None)]


def test_rows_that_come_back_without_retention_are_skipped_until_one_copy_is_deleted(db):
    db.create_table("saved")
    db.run(
        "INSERT INTO saved VALUES ('2020-01-01 00:10', 'a', 1), ('2020-01-01 00:20', 'a', 2), ('2020-01-02', 'b', 4)"
    )
    db.fill(partition="date_trunc('day', ts)")
    db.insert(("2020-01-01 00:30", "a", 16))
    db.run("ALTER CLUSTER SWAP TABLE saved TO readings WITH (drop_source = true)")
    assert db.run("SELECT sum(n), sum(total) FROM hourly") == [(4, 23)]
    assert db.run("SELECT count(*), sum(v) FROM readings") == [(3, 7)]
    for statement in ("INSERT INTO readings (ts) VALUES ('2020-01-02 12:00')", "UPDATE readings SET ts = now()"):
        with pytest.raises(psycopg.Error, match="has counted as expired"):
            db.run(statement)
    db.insert(("2020-01-03", "a", 32))
    db.run("DELETE FROM hourly WHERE hour >= '2020-01-02'")
    assert db.run("SELECT sum(n), sum(total) FROM hourly") == [(5, 55)]
    db.run("DELETE FROM readings WHERE ts < '2020-01-02'")
    for _ in polls(60, interval_s=0.2):
        try:
            db.insert(("2020-01-01", "a", 64))
            break
        except psycopg.errors.DependentObjectsStillExist:
            continue
    assert db.run("SELECT sum(n), sum(total) FROM hourly") == [(6, 119)]


def test_a_partition_or_a_view_that_is_restored_alone_counts_each_row_once(db):
    db.create_table(partition="date_trunc('year', ts)")
    db.insert(("2020-01-01", "a", 1), ("2200-01-01", "a", 2))
    before, after = (f"store.{db.schema}_{name}" for name in ("before", "after"))
    wait = "WITH (wait_for_completion = true)"
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}", f"CREATE SNAPSHOT {before} TABLE readings {wait}"
    )
    db.expire()
    db.insert(("2019-01-01", "a", 4))
    db.run(f"CREATE SNAPSHOT {after} TABLE hourly {wait}", "DROP MATERIALIZED VIEW hourly")
    db.run(f"RESTORE SNAPSHOT {after} TABLE hourly {wait}")
    assert db.run("SELECT sum(total) FROM hourly") == [(7,)]
    db.run(f"RESTORE SNAPSHOT {before} TABLE readings PARTITION (part = '2020-01-01') {wait}")
    assert db.run("SELECT sum(total) FROM hourly") == db.run("SELECT sum(v) FROM readings") == [(7,)]
    db.run("DROP TABLE readings CASCADE", f"RESTORE SNAPSHOT {before} TABLE readings {wait}")
    db.run(f"RESTORE SNAPSHOT {after} TABLE hourly {wait}")
    assert db.run("SELECT sum(total) FROM hourly") == [(3,)]
    db.expire()
    assert db.run("SELECT sum(total) FROM hourly") == [(3,)]


def test_a_rollup_is_not_restored_above_an_older_one_whose_buckets_it_has_taken_over(db):
    db.fill()
    older, newer = (f"SNAPSHOT store.{db.schema}_{name} TABLE" for name in ("older", "newer"))
    wait = "WITH (wait_for_completion = true)"
    db.run(
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS "
        "SELECT date_trunc('day', hour) AS day, sum(total) AS total FROM hourly GROUP BY 1",
        f"CREATE {older} hourly {wait}",
        set_period("hourly", "30 days", "hour"),
    )
    db.wait("SELECT count(*) FROM hourly", [(1,)])
    db.run(f"CREATE {newer} hourly, daily {wait}", "DROP MATERIALIZED VIEW hourly CASCADE")
    db.run(f"RESTORE {older} hourly {wait}")
    with pytest.raises(psycopg.Error, match="from the same snapshot"):
        db.run(f"RESTORE {newer} daily {wait}")
    db.run("DROP MATERIALIZED VIEW hourly", f"RESTORE {newer} hourly {wait}", f"RESTORE {newer} daily {wait}")
    assert db.run("SELECT sum(total) FROM daily") == [(15,)]


def test_a_partition_from_after_the_last_expiry_comes_back_with_its_late_rows(db):
    db.fill(partition="date_trunc('year', ts)")
    db.insert(("2018-01-01", "a", 16), ("2019-01-01", "a", 32))
    wait = "WITH (wait_for_completion = true)"
    db.run(
        f"CREATE SNAPSHOT store.{db.schema} TABLE readings {wait}",
        "DELETE FROM readings WHERE part = '2019-01-01'",
        f"RESTORE SNAPSHOT store.{db.schema} TABLE readings PARTITION (part = '2019-01-01') {wait}",
    )
    assert db.run("SELECT sum(total) FROM hourly") == [(63,)]
    db.insert(("2018-01-01", "a", 64))
    db.expire()
    assert db.run("SELECT sum(total) FROM hourly") == [(127,)]


def test_a_closed_partition_is_not_opened_into_the_times_that_a_rollup_skips(db):
    db.create_table(partition="date_trunc('year', ts)")
    db.insert(("2019-01-01", "a", 1), ("2020-01-01", "a", 2))
    first, second = (f"readings PARTITION (part = '{year}-01-01')" for year in (2019, 2020))
    wait = "WITH (wait_for_completion = true)"
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}",
        f"CREATE SNAPSHOT store.{db.schema} TABLE readings {wait}",
        f"ALTER TABLE {first} CLOSE",
    )
    db.expire()
    db.run(f"RESTORE SNAPSHOT store.{db.schema} TABLE {second} {wait}")
    for change in (f"{first} OPEN", f"{second} CLOSE"):
        with pytest.raises(psycopg.Error, match="Cannot open or close a partition"):
            db.run(f"ALTER TABLE {change}")
    db.expire()
    for _ in polls(60, interval_s=0.2):
        with contextlib.suppress(psycopg.errors.DependentObjectsStillExist):
            db.run(f"ALTER TABLE {first} OPEN")
            break
    db.wait("SELECT sum(total) FROM hourly", [(3,)])


@pytest.mark.parametrize(
    "copy",
    [
        "INSERT INTO readings SELECT * FROM old_readings ON CONFLICT DO NOTHING",
        "MERGE INTO readings r USING old_readings o ON r.ts = o.ts "
        "WHEN NOT MATCHED THEN INSERT VALUES (o.ts, o.host, o.v)",
    ],
    ids=["insert", "merge"],
)
def test_rows_that_are_copied_back_from_a_backup_count_once(db, copy):
    db.run(f"CREATE TABLE readings (ts TIMESTAMPTZ PRIMARY KEY, host TEXT, v DOUBLE PRECISION) {ONE_SHARD}")
    db.insert(("2020-01-01", "a", 1), ("2200-01-01", "a", 2), ("2200-01-02", "a", 4))
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}",
        f"CREATE SNAPSHOT store.{db.schema} TABLE readings WITH (wait_for_completion = true)",
    )
    db.expire()
    db.insert(("2020-01-02", "a", 8))
    db.run(
        "DELETE FROM readings WHERE v = 2",
        f"RESTORE SNAPSHOT store.{db.schema} TABLE readings "
        "WITH (wait_for_completion = true, table_rename_replacement = 'old_$1')",
    )
    with pytest.raises(psycopg.errors.DivisionByZero):
        db.run("INSERT INTO readings SELECT ts, host, 1 / (v::integer - 1) FROM old_readings WHERE v = 1")
    for _ in range(2):
        db.run(copy)
        assert db.run("SELECT sum(total) FROM hourly") == db.run("SELECT sum(v) FROM readings") == [(15,)]
    db.run("DROP TABLE old_readings")
    db.expire()
    db.insert(("2020-01-01", "a", 16))
    assert db.run("SELECT sum(total) FROM hourly") == [(31,)]


def test_rows_expire_by_another_column_than_the_one_in_the_buckets(db):
    db.run(
        f"CREATE TABLE readings (ts TIMESTAMPTZ(6), seen TIMESTAMPTZ(6), v INTEGER) {ONE_SHARD}",
        "INSERT INTO readings VALUES ('2020-01-01', '2020-01-01', 1), ('2020-01-01', now(), 2), "
        "('2020-01-01', NULL, 2), (NULL, '2020-01-01', 4), ('2200-01-01', '2020-01-01', 8)",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS SELECT date_trunc('day', ts) AS day, sum(v) AS total, "
        "count(DISTINCT v) AS kinds FROM readings GROUP BY 1",
    )
    before = db.run("SELECT * FROM daily")
    db.run(set_period("readings", "30 days", "seen"))
    db.wait("SELECT count(*) FROM readings", [(2,)])
    assert db.run("SELECT * FROM daily") == before
    assert db.run("SELECT sum(v) FROM readings") == [(4,)]


def test_no_row_is_lost_or_doubled_beside_writers_and_a_dying_master(tmp_path):
    """Each row has the value 1, and is written, moved and replaced while it is old enough to expire.

    Only the long form kills nodes.
    """
    with Cluster(tmp_path, size=effort.choose(short=1, long=3)) as cluster:
        master = cluster.master()
        survivor = next((one for one in cluster.nodes if one is not master), master)
        db, is_done = Owner(survivor, "doc"), threading.Event()
        db.run(
            "SET GLOBAL PERSISTENT cluster.retention.interval = '1s'",
            "CREATE TABLE readings (id INTEGER PRIMARY KEY, ts TIMESTAMPTZ, host TEXT, v DOUBLE PRECISION) "
            "CLUSTERED INTO 2 SHARDS",
            f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}",
            set_period("readings", "30 days"),
        )
        wait_until_green(survivor)

        def write():
            writer, key = Owner(survivor, "doc"), 0
            while not is_done.is_set():
                key += 1
                writer.run(f"INSERT INTO readings VALUES ({key}, '2020-01-01', 'a', 1)")
                moved = "now()" if key % 7 == 0 else "'2020-01-02'"
                writer.run(f"UPDATE readings SET ts = {moved} WHERE id = {max(1, key - 3)}")
                is_done.wait(0.02)
            writer.connection.close()
            return key

        def wait_for_rounds(count):
            rounds = "SELECT count(*) FROM sys.jobs_log WHERE stmt LIKE 'DELETE /* retention */%' AND error IS NULL"
            first = db.run(rounds)[0][0]
            assert any(db.run(rounds)[0][0] >= first + count or writing.done() for _ in polls(90, interval_s=0.2))

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            try:
                for _ in range(effort.choose(short=0, long=6)):
                    wait_for_rounds(2)
                    busy = "SELECT count(*) FROM sys.materialized_views WHERE refreshing_since IS NOT NULL"
                    any(db.run(busy) == [(1,)] for _ in polls(5, interval_s=0.01))
                    others = [one for one in cluster.nodes if one is not survivor]
                    victim = master if master in others else others[0]
                    victim.kill()
                    wait_for(survivor, "SELECT count(*) FROM sys.nodes", [[2]])
                    victim.start()
                    cluster.wait_ready()
                    wait_until_green(survivor)
                    master = cluster.master()
                wait_for_rounds(3)
            finally:
                is_done.set()
            written = writing.result()
        assert db.run("REFRESH TABLE readings", "SELECT sum(n) FROM hourly") == [(written,)]
        db.wait("SELECT count(*) FROM readings WHERE ts < '2021-01-01'", [(0,)])
        assert db.run("SELECT sum(n) FROM hourly") == [(written,)]
        db.connection.close()


@pytest.mark.long
def test_the_rollups_of_the_release_without_boundaries_keep_their_history(tmp_path):
    cluster = Cluster(tmp_path / "data", size=1)
    (node,) = cluster.nodes
    node.prefix = checked_out(BEFORE_BOUNDARIES, tmp_path / "old")
    totals = "SELECT (SELECT sum(total) FROM hourly), (SELECT sum(total) FROM daily)"
    with cluster:
        db = Owner(node, "doc")
        db.run("SET GLOBAL PERSISTENT cluster.retention.interval = '1s'")
        db.create_table("saved")
        db.run("INSERT INTO saved VALUES ('2020-01-01', 'a', 1), ('2020-06-01', 'a', 2), ('2021-01-01', 'a', 4)")
        db.create_table(partition="date_trunc('month', ts)")
        db.run(
            "INSERT INTO readings (ts, host, v) SELECT * FROM saved",
            f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}",
            f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS "
            "SELECT date_trunc('day', hour) AS day, sum(total) AS total FROM hourly GROUP BY 1",
        )
        db.expire()
        db.insert(("2020-02-01", "a", 8))
        ((days,),) = db.run("SELECT (now()::bigint - '2020-03-01'::timestamptz::bigint) / 86400000")
        db.run(set_period("hourly", f"{days} days", "hour"))
        db.wait(totals, [(6, 15)])
        db.connection.close()
        node.stop()
        node.prefix = ()
        node.start()
        cluster.wait_ready()
        wait_until_green(node)

        db = Owner(node, "doc")
        assert db.run(totals) == [(6, 15)]
        db.run('ALTER TABLE hourly RESET ("retention.period")', "REFRESH MATERIALIZED VIEW hourly")
        assert db.run(totals) == [(14, 15)]
        db.expire()
        assert db.run(totals) == [(14, 15)]
        db.run("ALTER CLUSTER SWAP TABLE saved TO readings")
        assert db.run(totals) == [(14, 15)]
        db.connection.close()


@pytest.mark.long
def test_a_backfill_passes_a_rollup_whose_retention_began_in_the_release_without_boundaries(tmp_path):
    cluster = Cluster(tmp_path / "data", size=1)
    (node,) = cluster.nodes
    node.prefix = checked_out(BEFORE_BOUNDARIES, tmp_path / "old")
    total = "SELECT sum(total) FROM daily"
    with cluster:
        db = Owner(node, "doc")
        db.run("SET GLOBAL PERSISTENT cluster.retention.interval = '1s'")
        db.fill(partition="date_trunc('month', ts)")
        db.run(
            f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} AS "
            "SELECT date_trunc('day', hour) AS day, sum(total) AS total FROM hourly GROUP BY 1",
            set_period("hourly", "30 days", "hour"),
        )
        db.wait("SELECT count(*) FROM hourly", [(1,)])
        db.connection.close()
        node.stop()
        node.prefix = ()
        node.start()
        cluster.wait_ready()
        wait_until_green(node)

        db = Owner(node, "doc")
        db.create_table("ticks")
        db.run(set_period("ticks", "1 day"))
        for _ in range(2):  # A whole round of retention lies between these.
            db.run("INSERT INTO ticks (ts) VALUES (0)")
            db.wait("SELECT count(*) FROM ticks", [(0,)])
        assert db.run(total) == [(15,)]
        db.insert(("2020-01-01", "a", 16), ("2018-01-01", "a", 32))
        assert db.run(total) == [(63,)]
        db.create_table("saved")
        db.run("INSERT INTO saved VALUES ('2020-01-02', 'b', 4), ('2200-01-01', 'a', 8)", "REFRESH TABLE saved")
        assert db.run("ALTER CLUSTER SWAP TABLE saved TO readings", total) == [(63,)]
        db.expire()
        assert db.run(total) == db.run("REFRESH MATERIALIZED VIEW daily", total) == [(63,)]
        db.connection.close()


@pytest.mark.long
def test_single_rows_wait_for_the_end_of_an_upgrade_and_partitions_do_not(tmp_path):
    cluster = Cluster(tmp_path / "data")
    new, other, old = cluster.nodes
    old.prefix = checked_out(BEFORE_BOUNDARIES, tmp_path / "old")
    try:
        for node in new, other:
            node.start()
        assert any(new.is_ready() and other.is_ready() for _ in polls(120, interval_s=0.2))
        wait_for(new, "SELECT count(*) FROM sys.cluster WHERE master_node IS NOT NULL", [[1]])
        old.start()
        cluster.wait_ready()
        new.sql("SET GLOBAL cluster.retention.interval = '1s'")
        parted, plain = Owner(new, "parted"), Owner(new, "plain")
        parted.fill(partition="date_trunc('day', ts)")
        assert old.sql("SELECT sum(total) FROM parted.hourly")["rows"] == [[15]]
        plain.create_table()
        plain.insert(("2020-01-01", "a", 1))
        plain.run(f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}", set_period("readings", "30 days"))
        assert any("all nodes are upgraded" in cluster.master().log.read_text() for _ in polls(60, interval_s=0.5))
        assert plain.run("SELECT count(*) FROM readings") == [(1,)]
        with pytest.raises(psycopg.Error, match="upgrade"):
            parted.run("DELETE FROM hourly")
        old.stop()
        old.prefix = ()
        old.start()
        cluster.wait_ready()
        wait_until_green(new)
        plain.wait("SELECT count(*) FROM readings", [(0,)])
        assert old.sql("SELECT sum(total) FROM plain.hourly")["rows"] == [[1]]
        for db in parted, plain:
            db.connection.close()
    finally:
        cluster.stop()
