"""Tests rollups whose keys and aggregates are objects, and the warnings for views that lose rows to retention.

The expected rows are those of the same query over ``archive``, a table with the same rows and no retention.
"""

from __future__ import annotations

import itertools
import json
import random
import shutil
import subprocess
import urllib.request
from collections import Counter

import psycopg
import pytest

from harness.postgres import postgres_server
from harness.processes import Cluster, checked_out
from tests import effort
from tests.processes.views.test_rollup_history import LATE_ROWS, ONE_SHARD, Owner, node, set_period  # noqa: F401 (a fixture)
from tests.processes.views.test_rollups import NEVER
from tests.processes.waiting import wait_until_green

#: The release in which a view with an object as a key was not incremental.
BEFORE_OBJECTS = "006f5d27"
HOURLY = "SELECT date_trunc('hour', ts) AS hour, o, count(*) AS n, sum(v) AS total FROM {} GROUP BY 1, 2"
DAILY = "SELECT date_trunc('day', {}) AS day, o, sum({})::bigint AS total FROM {} GROUP BY 1, 2"
LATEST = "SELECT date_trunc('day', ts) AS day, last(o, v) AS latest FROM {} GROUP BY 1"
KEEPS_CONFLICTS = 'WITH ("mapping.keep_conflicts" = true)'
LOSS = "the rows that retention has removed from"
#: The values that each key may have. Later steps draw from more of them, which adds and widens keys.
VALUES = {
    "job": ["api", None, 'a "b", \\ é', ""],
    "size": [1, None, 2, 1.0, 1.5, -0.0, 0],
    "inner": [{"a": 1, "b": "x"}, {"b": "x", "a": 1}, {}, None, {"a": 1.0, "b": "x"}, {"c": [1, None]}],
    "list": [[1, 2], [2, 1], [], [1.0, 2], [0.5]],
}
CONFLICTS = {**VALUES, "job": ["api", 5, None, {"x": 1}], "size": [1, "many", 1.0, [1], 1.5]}
STRICT = 'OBJECT(STRICT) AS (job TEXT, size DOUBLE PRECISION, "inner" OBJECT(IGNORED), list ARRAY(REAL))'
KINDS = {
    "dynamic": ("OBJECT(DYNAMIC)", "", VALUES),
    "conflicts": ("OBJECT(DYNAMIC)", KEEPS_CONFLICTS, CONFLICTS),
    "array": ("ARRAY(OBJECT(DYNAMIC))", "", VALUES),
    "strict": (STRICT, "", VALUES),
    "ignored": ("OBJECT(IGNORED)", "", CONFLICTS),
    "jsonb": ("JSONB", "", {"job": CONFLICTS["job"], "inner": VALUES["inner"][:4]}),
}
_SCHEMAS = itertools.count()


def normalize(value):
    """Return a value that is equal, and hashable, exactly for the values that PostgreSQL's jsonb counts as equal."""
    if isinstance(value, dict):
        return frozenset((key, normalize(part)) for key, part in value.items())
    return tuple(map(normalize, value)) if isinstance(value, list | tuple) else value


class Objects(Owner):
    """A connection that writes the same rows to ``readings`` and to ``archive``."""

    def create_tables(self, kind="OBJECT(DYNAMIC)", options="", shards=1):
        self.numbers = itertools.count(1)
        for name in "readings", "archive":
            self.run(f"CREATE TABLE {name} (ts TIMESTAMPTZ, o {kind}, v INT) CLUSTERED INTO {shards} SHARDS {options}")

    def create_view(self, name, query):
        self.run(f"CREATE MATERIALIZED VIEW {name} {ONE_SHARD} WITH ({NEVER}) AS {query}")
        assert self.notices[-1].endswith("is incremental")

    def add(self, *rows):
        arguments = [[ts, value, next(self.numbers)] for ts, value in rows]
        for name in "readings", "archive":
            for row in arguments:
                self.node.sql(f"INSERT INTO {self.schema}.{name} VALUES (?, ?, ?)", row)
        self.run("REFRESH TABLE readings, archive")

    def count(self, query):
        return Counter(map(normalize, self.run(query)))

    def check(self, view, query):
        assert self.count(f"SELECT * FROM {view}") == self.count(query.format("archive")) != Counter()


@pytest.fixture
def db(node):  # noqa: F811
    client = Objects(node, f"objects_{next(_SCHEMAS)}")
    yield client
    client.run(f"DROP SCHEMA IF EXISTS {client.schema} CASCADE")
    client.connection.close()


def draw_object(rng, values, step):
    if rng.random() < 0.1:
        return None
    keys = rng.sample(list(values)[: step + 2], rng.choice([0, 1, 1, 2, 2]))
    return {key: rng.choice(values[key][: 2 * step + 2]) for key in keys}


def run_history(db, kind, seed, *, steps, shards=1):
    """Write, refresh and expire drawn objects, and compare the views and the queries that they answer."""
    rng, (column_type, options, values) = random.Random(seed), KINDS[kind]
    db.create_tables(column_type, options, shards)
    views = {"hourly": HOURLY, "daily": DAILY.format("ts", "v", "{}"), "latest": LATEST}
    for step in range(steps):
        times = rng.choices(["2020-01-01 00:10", "2020-01-01 01:10", "2200-01-01"], k=14)
        objects = [draw_object(rng, values, step) for _ in times]
        if kind == "array":
            objects = [rng.choice([[one], [one], [one, {}], [], None]) for one in objects]
        db.add(*zip(times, objects, strict=True))
        if step == 0:
            db.create_view("hourly", HOURLY.format("readings"))
            db.create_view("daily", DAILY.format("hour", "total", "hourly"))
            db.create_view("latest", LATEST.format("readings"))
        for action in "SELECT 1", "REFRESH MATERIALIZED VIEW hourly":
            db.run(action)
            for name, query in views.items():
                db.check(name, query)
        rows = db.run("SELECT date_trunc('hour', ts), o FROM archive")
        assert {normalize(row[:2]): row[2] for row in db.run("SELECT * FROM hourly")} == Counter(map(normalize, rows))
        query = DAILY.format("ts", "v", "readings")
        assert db.uses_rollup(query)
        assert db.count(query) == Counter(map(normalize, db.run_on_raw_rows(query)))
        if kind in ("dynamic", "conflicts", "array", "strict"):
            keys = "SELECT o['job'], o['size'], sum({}) FROM {} GROUP BY 1, 2"
            assert db.count(keys.format("total", "daily")) == db.count(keys.format("v", "archive"))
        if step % 2:
            db.expire()
    for name, query in views.items():
        db.check(name, query)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=2))
@pytest.mark.parametrize("kind", effort.choose(short=["conflicts"], long=list(KINDS)))
def test_the_groups_are_those_of_the_plain_query(db, kind, seed):
    run_history(db, kind, seed, steps=effort.choose(short=3, long=5))


@pytest.mark.long
def test_the_groups_are_those_of_jsonb_in_postgres(db):
    run_history(db, "ignored", 7, steps=4)
    rows = [(ts, None if one is None else json.dumps(one), v) for ts, one, v in db.run("SELECT * FROM archive")]
    with postgres_server() as server, psycopg.connect(server.dsn, options="-c TimeZone=UTC") as postgres:
        postgres.execute("CREATE TABLE archive (ts TIMESTAMPTZ, o JSONB, v INT)")
        postgres.cursor().executemany("INSERT INTO archive VALUES (%s, %s, %s)", rows)
        expected = postgres.execute(HOURLY.format("archive").encode()).fetchall()
    assert db.count("SELECT * FROM hourly") == Counter(map(normalize, expected))


def test_a_view_of_an_object_at_the_limit_on_columns_can_get_an_aggregate(db):
    db.create_tables(options=KEEPS_CONFLICTS)
    db.add(("2020-01-01", {f"k{number}": "x" for number in range(1010)}))
    db.create_view("hourly", HOURLY.format("readings"))
    db.run("ALTER MATERIALIZED VIEW hourly ADD COLUMN lowest AS min(v)")
    assert db.run("SELECT o['k0'], o['k1009'], lowest FROM hourly") == [("x", "x", 1)]


def test_queries_by_the_keys_of_an_object_use_the_rollup_also_after_it_has_gained_one(db):
    db.create_tables(options='WITH ("mapping.keep_conflicts" = true, "mapping.total_fields.limit" = 7)')
    db.add(("2020-01-01", {"job": "a", "k": {"n": 1}}), ("2020-01-01", {"k": {"n": 1}, "job": "a"}))
    db.create_view("hourly", HOURLY.format("readings"))
    db.add(("2200-01-01", {"job": "b", "new": "x"}), ("2200-01-01", {"job": "b", "beyond": "y"}))
    for query, is_answered in (
        ("SELECT o['new'], o['k']['n'], sum(v) FROM readings WHERE o['job'] <> 'c' GROUP BY 1, 2", True),
        ("SELECT o::text, sum(v) FROM readings GROUP BY 1", False),
    ):
        assert db.uses_rollup(query) == is_answered
        assert db.run(query) == db.run_on_raw_rows(query)
    assert db.node.sql(f"REFRESH MATERIALIZED VIEW {db.schema}.hourly")["rowcount"] == 2
    assert db.run("SELECT total FROM hourly WHERE o['beyond'] = 'y'") == [(4,)]


def test_expired_objects_keep_the_keys_that_the_table_drops_or_renames(db):
    db.create_tables()
    db.add(*((ts, {"a": "x", "b": b}) for ts in ("2020-01-01", "2200-01-01") for b in ("p", "q")))
    user = f"{db.schema}_reader"
    db.run(f"CREATE USER {user} WITH (password = 'pw')", f"GRANT DQL ON SCHEMA {db.schema} TO {user}")
    db.create_view("hourly", HOURLY.format("readings"))
    db.expire()
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        db.run("ALTER TABLE readings DROP COLUMN o['b']")
    db.run(f"ALTER MATERIALIZED VIEW hourly OWNER TO {user}")
    db.run("ALTER TABLE readings DROP COLUMN o['b']", "ALTER TABLE readings RENAME o['a'] TO o['c']")
    db.run("INSERT INTO readings VALUES ('2200-01-01', {b = 7}, 9)", "REFRESH TABLE readings")
    for action in "SELECT 1", "REFRESH MATERIALIZED VIEW hourly":
        assert db.run(action, "SELECT total, o, o['b'] FROM hourly") == [
            (1, {"a": "x", "b": "p"}, None),
            (2, {"a": "x", "b": "q"}, None),
            (7, {"c": "x"}, None),
            (9, {"b": 7}, 7),
        ]


def test_the_owner_imports_and_deletes_the_history_of_objects(db):
    db.create_tables()
    db.add(("2020-01-01", {"a": "x", "n": 1}))
    db.create_view("hourly", HOURLY.format("readings").replace("count(*) AS n", "count(DISTINCT v) AS n"))
    db.expire()
    db.add(("2020-01-01", {"n": 1, "a": "x"}))
    db.run("REFRESH MATERIALIZED VIEW hourly", "SET materialized_view_reads = stored")
    assert db.run("SELECT n, total FROM hourly") == [(1, 3)]
    assert LATE_ROWS in db.notices[-1]
    db.run(
        "INSERT INTO hourly (hour, o, total) VALUES ('2020-01-01', {n = 1, a = 'x'}, 10)",
        """INSERT INTO hourly (hour, o, total) VALUES ('2020-01-01', '{"n": 1.5, "z": true}', 20)""",
        "INSERT INTO hourly (hour, o, total) SELECT '2020-01-01', {n = 2.5}, 30",
        "ALTER MATERIALIZED VIEW hourly ADD COLUMN latest AS last(o, v)",
        "INSERT INTO hourly (hour, o, total, latest) VALUES ('2019-01-01', NULL, 40, {n = 'one'})",
    )
    with pytest.raises(psycopg.DataError):
        db.run("INSERT INTO hourly (hour, o) VALUES ('2020-01-01', 'no object')")
    with pytest.raises(psycopg.errors.UndefinedFunction):
        db.run("SELECT _from_json_text('no object')")
    assert db.run("SELECT total, o, latest FROM hourly") == [
        (13, {"a": "x", "n": 1}, None),
        (20, {"n": 1.5, "z": True}, None),
        (30, {"n": 2.5}, None),
        (40, None, {"n": "one"}),
    ]
    # The late row is still in the table, and stays.
    assert db.run("DELETE FROM hourly WHERE o['a'] = 'x'", "SELECT sum(total) FROM hourly") == [(92,)]


def fill_history(db):
    db.run(f"CREATE SCHEMA {db.schema}")
    db.create_tables(options=KEEPS_CONFLICTS)
    objects = [{"a": 1, "b": "\t\\'\"é"}, {"b": "\t\\'\"é", "a": 1}, {"a": 1.5}, {"a": None}, {}, None]
    db.add(*(("2020-01-01", one) for one in objects), ("2200-01-01", {"a": 1}))
    db.create_view("hourly", HOURLY.format("readings"))
    db.expire()


def test_expired_objects_survive_a_snapshot(db):
    fill_history(db)
    snapshot, wait = f"store.{db.schema}", "WITH (wait_for_completion = true)"
    db.run(f"CREATE SNAPSHOT {snapshot} TABLE readings, hourly {wait}", "DROP TABLE readings CASCADE")
    db.run(f"RESTORE SNAPSHOT {snapshot} TABLE readings, hourly {wait}")
    db.add(("2020-01-01", {"a": 1.5}))
    db.check("hourly", HOURLY)


@pytest.mark.long
@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="needs pg_dump: apt-get install postgresql-client")
def test_expired_objects_survive_a_dump(db):
    fill_history(db)
    script = subprocess.check_output(["pg_dump", "--clean", "-n", db.schema, db.node.dsn], text=True)
    subprocess.run(["psql", "-q", "-v", "ON_ERROR_STOP=1", db.node.dsn], input=script, text=True, check=True)
    db.add(("2020-01-01", {"a": 1.5}))
    db.check("hourly", HOURLY)


def find_losses(client):
    return "".join(text for (text,) in client.run("SELECT description FROM sys.checks WHERE id = 120 AND NOT passed"))


def list_warnings(client, statement):
    client.notices.clear()
    client.run(statement)
    return [text for text in client.notices if LOSS in text]


def test_a_view_that_loses_rows_to_retention_gets_a_warning_and_a_check(db):
    db.create_tables()
    create = f"CREATE MATERIALIZED VIEW {{}} {ONE_SHARD} AS SELECT v, count(*) AS n FROM {{}} GROUP BY 1".format
    db.run("CREATE VIEW plain AS SELECT * FROM readings")
    db.create_view("hourly", "SELECT date_trunc('hour', ts) AS hour, v FROM readings GROUP BY 1, 2")
    assert not list_warnings(db, create("early", "plain"))
    assert not find_losses(db)
    (warning,) = list_warnings(db, set_period("readings", "30 days"))
    assert f"'{db.schema}.early' loses, at each refresh, {LOSS} '{db.schema}.readings' after 30 days" in warning
    assert "not incremental: it reads a table through a view" in warning
    assert warning in find_losses(db)
    assert not list_warnings(db, "ALTER TABLE readings SET (refresh_interval = 500)")
    assert len(list_warnings(db, create("late", "early").replace("count(*)", "sum(n)"))) == 1
    assert not list_warnings(db, create("above", "hourly"))  # The rollup keeps what its table loses.
    (warning,) = list_warnings(db, set_period("hourly", "1 year", "hour"))
    assert f"above' loses, at each refresh, {LOSS} '{db.schema}.hourly'" in warning
    db.run('ALTER TABLE readings RESET ("retention.period")', "DROP MATERIALIZED VIEW above")
    assert not find_losses(db)


def test_the_warning_and_the_check_name_only_what_the_user_may_see(db):
    db.create_tables()
    db.run(f"CREATE MATERIALIZED VIEW totals {ONE_SHARD} AS SELECT sum(v) AS total FROM readings")
    clients = []
    for name in "readings", "totals":
        user = f"{db.schema}_user{len(clients)}"
        db.run(f"CREATE USER {user} WITH (password = 'pw')", f"GRANT DQL, DDL ON TABLE {name} TO {user}")
        db.run(f"GRANT DQL ON TABLE sys.checks TO {user}")
        clients.append(Owner(db.node, db.schema, user))
    of_table, of_view = clients
    with of_table.connection, of_view.connection:
        (warning,) = list_warnings(of_table, set_period("readings", "30 days"))
        assert "totals" not in warning
        assert not find_losses(of_table)
        assert "totals" in find_losses(of_view)
        assert "readings" not in find_losses(of_view)


def test_the_tags_of_agents_are_keys_and_their_default_retention_warns(db):
    db.run("SET GLOBAL ingest.retention_period = '30 days'")
    try:
        lines = b"cpu,host=a,rack=1 idle=1i\ncpu,rack=1,host=a idle=2i\ncpu,host=b idle=4i"
        with urllib.request.urlopen(f"{db.node.url}/write?db={db.schema}", lines, timeout=60) as reply:
            assert reply.status == 204
    finally:
        db.run("RESET GLOBAL ingest.retention_period")
    db.create_view("yearly", "SELECT date_trunc('year', time) AS y, tags, sum(idle) AS idle FROM cpu GROUP BY 1, 2")
    assert db.run("SELECT tags['host'], idle FROM yearly") == [("a", 2), ("b", 4)]
    assert list_warnings(db, f"CREATE MATERIALIZED VIEW hosts {ONE_SHARD} AS SELECT tags FROM cpu GROUP BY 1")


@pytest.mark.long
def test_three_nodes_keep_expired_objects_through_an_upgrade_and_a_restart(tmp_path):
    cluster = Cluster(tmp_path / "data")
    new, other, old = cluster.nodes
    old.prefix = checked_out(BEFORE_OBJECTS, tmp_path / "old")
    try:
        for member in cluster.nodes:
            member.start()
        cluster.wait_ready()
        earlier = Objects(new, "earlier")
        earlier.create_tables()
        earlier.add(("2020-01-01", {"a": 1}))
        query = HOURLY.format("earlier.readings")
        old.sql(f"CREATE MATERIALIZED VIEW earlier.by_old {ONE_SHARD} AS {query}")
        earlier.run(f"CREATE MATERIALIZED VIEW by_new {ONE_SHARD} AS {query}")
        assert "a node of the cluster has a version" in earlier.notices[-1]
        earlier.run("CREATE TABLE hooks (ts TIMESTAMPTZ, o OBJECT(IGNORED))", "INSERT INTO hooks VALUES (0, {a = 1.5})")
        sums = "SELECT date_trunc('hour', ts) AS hour, sum(o['a'] + 1) AS total FROM hooks GROUP BY 1"
        earlier.run(f"CREATE MATERIALIZED VIEW sums {ONE_SHARD} AS {sums}")
        assert "computes as earlier versions did" in earlier.notices[-1]
        for member in old, new:
            member.sql("REFRESH MATERIALIZED VIEW earlier.sums")
            assert member.sql("SELECT total FROM earlier.sums")["rows"] == [[2]]
        old.stop()
        old.prefix = ()
        old.start()
        cluster.wait_ready()
        wait_until_green(new)
        new.sql("SET GLOBAL cluster.retention.interval = '200ms'")
        earlier.run("REFRESH MATERIALIZED VIEW by_old")
        earlier.expire()
        earlier.run(set_period("readings", "30 days"))
        assert find_losses(earlier).count("create the view again") == 2
        earlier.create_view("hourly", query)
        earlier.run("INSERT INTO hourly SELECT * FROM by_old")
        earlier.check("hourly", HOURLY)
        db = Objects(other, "later")
        run_history(db, "conflicts", 1, steps=4, shards=3)
        expected = db.count("SELECT * FROM hourly")
        for client in earlier, db:
            client.connection.close()
        cluster.stop()
        for member in cluster.nodes:
            member.start()
        cluster.wait_ready()
        wait_until_green(new)
        db = Objects(old, "later")
        with db.connection:
            assert db.count("SELECT * FROM hourly") == expected
    finally:
        cluster.stop()
