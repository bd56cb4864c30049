"""Compares materialized views with PostgreSQL after each step of a seeded, random history.

PostgreSQL gets the same writes, and keeps every row that no user has deleted. It only notes which of them retention has
removed here. A history draws how its table is partitioned, the time zones of its buckets, and whether it has a
subscriber. After each step:

- an incremental view equals its query over all those rows, also on the subscriber;
- what a view has stored equals PostgreSQL's materialized view, which is refreshed at the same moments;
- a random query on the base table has PostgreSQL's answer, with and without the use of views.

``pytest --long`` runs more seeds and longer histories, and ``ROLLUP_SEEDS=0-199`` chooses its seeds. A failure prints
the statements that led to it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random

import psycopg
import pytest

from harness.processes import Cluster, Node, polls
from tests import effort
from tests.fuzz.servers import postgres_dsn
from tests.processes.waiting import wait_for

TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
#: The ages of the rows in days, and the ages at whose noon a retention period ends. No row has a time near noon.
RECENT_DAYS, OLD_DAYS, CUTOFF_DAYS = (1, 2), (40, 41, 42, 365, 366), (20, 40, 41, 200, 365)
ZONES = ("UTC", "America/New_York", "Asia/Kolkata", "Europe/Berlin")
#: The expressions that partition a table, each with the most days by which it makes retention wait.
PARTITIONS = {
    None: 0,
    "date_trunc('day', ts)": 1,
    "date_trunc('month', ts)": 31,
    "date_trunc('day', 'America/New_York', ts)": 2,
    "time_bucket('1 month', ts)": 31,
    "time_bucket('1 day', ts, 'Europe/Berlin')": 2,
    "date_format('%Y-%m', ts)": 0,
    "kind": 0,
}
DEVICES = ("'a'", "'b'", "'c'", "NULL")
COLUMNS = "id, ts, device, kind, v, w"
#: The column ``w`` is added by a write, so its type is inferred.
DECLARED = "id BIGINT, ts TIMESTAMPTZ, device TEXT, kind INTEGER, v DOUBLE PRECISION"
WAIT = "WITH (wait_for_completion = true)"
#: The aggregates of the hourly view by column, and PostgreSQL's spelling of those that it lacks.
AGGREGATES = {
    "n": "count(*)",
    "known": "count(v)",
    "total": "sum(v)",
    "kinds": "sum(kind)",
    "mean": "avg(v)",
    "low": "min(v)",
    "high": "max(v)",
    "deviation": "stddev_samp(v)",
    "spread": "var_pop(v)",
    "opening": "first(id, ts)",
    "closing": "last(id, ts)",
    "oldest": "min_by(kind, id)",
    "newest": "max_by(kind, id)",
    "load": "sum(w)",
    "usual": "avg(w)",
    "peak": "max(w)",
}
IN_POSTGRES = {
    "first(id, ts)": "(array_agg(id ORDER BY ts) FILTER (WHERE ts IS NOT NULL))[1]",
    "last(id, ts)": "(array_agg(id ORDER BY ts DESC) FILTER (WHERE ts IS NOT NULL))[1]",
    "min_by(kind, id)": "(array_agg(kind ORDER BY id))[1]",
    "max_by(kind, id)": "(array_agg(kind ORDER BY id DESC))[1]",
}
QUARTER = "date_bin('15 minutes'::interval, ts, '2000-01-01 00:00:00+00'::timestamptz)"
HOURLY = "SELECT date_trunc('hour', ts) AS bucket, device, {} FROM readings GROUP BY 1, 2"
DAILY = "SELECT {} AS bucket, sum(n) AS n, min(low) AS low, sum(load) AS load FROM hourly GROUP BY 1"
BUSY = (
    f"SELECT {QUARTER} AS bucket, kind, count(*) AS n, max(v) - min(v) AS width FROM readings WHERE v > 0 "
    "GROUP BY 1, 2 HAVING count(*) > 1"
)
#: Two of these aggregates cannot be merged. They are known as long as no bucket changes after it has begun to expire.
VARIETY = (
    "SELECT {} AS bucket, count(*) AS n, count(DISTINCT device) AS devices, "
    "percentile_cont(0.5) WITHIN GROUP (ORDER BY v) AS median FROM readings GROUP BY 1"
)
#: The aggregates that a history may add to the hourly view. None follows from what that stores.
ADDED = ("min(kind)", "count(device)", "avg(id)")
ORACLE = f"""
    CREATE TABLE ever ({DECLARED}, w DOUBLE PRECISION, expired_at BIGINT);
    CREATE VIEW readings AS SELECT {COLUMNS} FROM ever WHERE expired_at IS NULL;
    CREATE SEQUENCE moments;
    CREATE TABLE changes (ts TIMESTAMPTZ, changed_at BIGINT DEFAULT nextval('moments'));
    CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO changes VALUES (OLD.ts), (NEW.ts); RETURN NULL; END';
    CREATE TRIGGER log AFTER INSERT OR DELETE OR UPDATE OF {COLUMNS} ON ever FOR EACH ROW EXECUTE FUNCTION log_change();
"""
RANKED = "SELECT id, rank() OVER (PARTITION BY device ORDER BY id) AS place FROM readings"


def to_postgres(query: str) -> str:
    for ours, theirs in IN_POSTGRES.items():
        query = query.replace(ours, theirs)
    return query.replace("time_bucket('1 day', ", "date_trunc('day', ")


def local_day(column: str, zone: str) -> str:
    return f"time_bucket('1 day', {column}, '{zone}')"


def read(connection: psycopg.Connection, query: str) -> list[tuple]:
    """Return the rows of a query in a fixed order, with all numbers and times as floats."""

    def convert(value: object) -> object:
        if isinstance(value, datetime):
            return value.isoformat()
        return float(value) if isinstance(value, int | Decimal) else value

    rows = [tuple(map(convert, row)) for row in connection.execute(query)]
    return sorted(rows, key=lambda row: [(one is None, round(one, 6) if type(one) is float else one) for one in row])


class Model:
    """One table with its views, in a schema of that name on our nodes and on PostgreSQL."""

    def __init__(
        self, stack: contextlib.ExitStack, nodes: Sequence[Node], postgres: str, seed: int, standby: Node | None
    ) -> None:
        self.chance, self.schema = Random(seed), f"model_{len(nodes)}_{seed}"
        self.node, self.ids, self.rollup_uses = nodes[0], itertools.count(1), 0
        self.partition, self.is_widened = list(PARTITIONS)[seed // 2 % len(PARTITIONS)], False
        #: The latest time before which rows may have expired, and the same for the buckets of the hourly view.
        self.cutoff = self.hourly_cutoff = TODAY - timedelta(days=1000)
        self.hides_old_hours = False
        #: The aggregates that were added to the hourly view, as PostgreSQL computes them, by column.
        self.added: dict[str, str] = {}
        self.days = {
            f"variety_{n}": local_day("ts", zone) for n, zone in enumerate(self.chance.sample(ZONES, seed % 3))
        }
        #: Each view comes after those that it reads.
        self.incremental = {
            "hourly": HOURLY.format(", ".join(f"{call} AS {name}" for name, call in AGGREGATES.items())),
            "daily": DAILY.format(local_day("bucket", self.chance.choice(ZONES))),
            "busy": BUSY,
            **{name: VARIETY.format(day) for name, day in self.days.items()},
        }

        def connect(dsn: str) -> psycopg.Connection:
            connection = stack.enter_context(psycopg.connect(dsn, autocommit=True, prepare_threshold=None))
            connection.execute(f"SET search_path = {self.schema}; SET TIME ZONE 'UTC'")
            return connection

        self.theirs, *self.sessions = map(connect, (postgres, *(node.dsn for node in nodes)))
        self.ours, self.subscriber = self.sessions[0], None if standby is None else connect(standby.dsn)
        self.run_on_both(f"CREATE SCHEMA {self.schema}")
        stack.callback(self.run_on_both, f"DROP SCHEMA {self.schema} CASCADE")
        self.run(f"CREATE REPOSITORY {self.schema} TYPE fs WITH (location = '{self.schema}')")
        stack.callback(self.run, f"DROP REPOSITORY {self.schema}")
        self.stack = stack

    def run(self, statement: str) -> None:
        print(f"{statement};")
        self.ours.execute(statement)

    def run_on_both(self, statement: str) -> None:
        self.run(statement)
        self.theirs.execute(statement)

    def create(self) -> None:
        self.theirs.execute(ORACLE)
        self.create_table("readings")
        self.run(
            "CREATE TABLE ticks (ts TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS "
            """WITH (number_of_replicas = 0, "retention.column" = 'ts', "retention.period" = '1 day')"""
        )
        self.insert(RECENT_DAYS + OLD_DAYS, 100)
        for name, query in (*self.incremental.items(), ("ranked", RANKED)):
            shards = f"CLUSTERED INTO {self.chance.randint(1, 2)} SHARDS"
            self.run(f"""CREATE MATERIALIZED VIEW {name} {shards} WITH ("refresh.every" = 'never') AS {query}""")
            complete = query if name == "ranked" else to_postgres(query).replace("FROM readings", "FROM ever")
            self.theirs.execute(f"CREATE VIEW {name} AS {complete}")
            self.theirs.execute(f"CREATE MATERIALIZED VIEW stored_{name} AS TABLE {name}")
        listed = "SELECT table_name FROM sys.materialized_views WHERE table_schema = current_schema AND is_incremental"
        assert read(self.ours, listed) == [(name,) for name in sorted(self.incremental)]
        if self.subscriber is not None:
            self.subscribe(self.subscriber)

    def create_table(self, name: str) -> None:
        """Create an empty table with the current partitioning, and with the current inferred type of ``w``."""
        if self.partition is None:
            layout = f"({DECLARED}, PRIMARY KEY (id)) CLUSTERED INTO 3 SHARDS"
        else:
            layout = f"({DECLARED}, part AS {self.partition}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)"
        self.run(f"CREATE TABLE {name} {layout} WITH (column_policy = 'dynamic')")
        for w in (1, 0.5)[: 1 + self.is_widened]:
            self.run(f"INSERT INTO {name} (id, w) VALUES ({-int(2 * w)}, {w})")
        self.run(f"TRUNCATE {name}")

    def subscribe(self, subscriber: psycopg.Connection) -> None:
        name, address = self.schema, f"crate://127.0.0.1:{self.node.psql_port}?user=crate"
        self.run(f"CREATE PUBLICATION {name} FOR TABLE readings")
        self.stack.callback(self.run, f"DROP PUBLICATION {name}")
        subscriber.execute(f"CREATE SUBSCRIPTION {name} CONNECTION '{address}' PUBLICATION {name}")
        self.stack.callback(subscriber.execute, f"DROP SUBSCRIPTION {name}; DROP TABLE readings CASCADE")
        for view, query in self.incremental.items():
            subscriber.execute(f"CREATE MATERIALIZED VIEW {view} CLUSTERED INTO 1 SHARDS AS {query}")

    def draw_time(self, days: Sequence[int], *, milliseconds: int = 0) -> str:
        """Return a time literal around the start of one of the days in some zone, often on a bucket's edge."""
        near_midnight = self.chance.randrange(360), self.chance.randrange(1080, 1140)
        minutes = self.chance.choice((0, 15, 60, 1439, *near_midnight))
        moment = TODAY + timedelta(days=-self.chance.choice(days), minutes=minutes, milliseconds=milliseconds)
        return f"'{moment.isoformat()}'::timestamptz"

    def draw_filter(self) -> str:
        start = self.draw_time(RECENT_DAYS + OLD_DAYS)
        return self.chance.choice(
            (
                f"id % 7 = {self.chance.randrange(7)}",
                f"id = {self.chance.randint(1, 100)}",
                f"device = 'a' AND kind = {self.chance.randrange(3)}",
                f"ts >= {start} AND ts < {start} + '90 minutes'::interval",
            )
        )

    # --- steps -------------------------------------------------------------------------------------------------------

    def insert(self, days: Sequence[int] = RECENT_DAYS, count: int = 0) -> None:
        """Insert rows. No two have the same time, so that the first and the last of a group are defined."""
        chance, rows = self.chance, []
        for key in itertools.islice(self.ids, count or chance.choice((1, 5, 40))):
            moment = "NULL" if chance.random() < 0.02 else self.draw_time(days, milliseconds=key - 1)
            value = "NULL" if chance.random() < 0.1 else chance.randint(-40, 400) / 4
            load = chance.randrange(20) / 2 if self.is_widened else chance.randrange(10)
            rows.append(f"({key}, {moment}, {chance.choice(DEVICES)}, {chance.randrange(3)}, {value}, {load})")
        self.run_on_both(f"INSERT INTO readings ({COLUMNS}) VALUES {', '.join(rows)}")

    def insert_late(self) -> None:
        self.insert(OLD_DAYS)

    def update(self) -> None:
        changes = ["v = v + 1.5", "v = NULL", "v = -v", f"device = {self.chance.choice(DEVICES)}"]
        if self.partition is None:
            changes += [
                "ts = date_trunc('day', ts) + (id - 1) * '1 millisecond'::interval",
                "ts = ts - '24 hours'::interval",
                "ts = NULL",
            ]
        self.run_on_both(f"UPDATE readings SET {self.chance.choice(changes)} WHERE {self.draw_filter()}")

    def delete(self) -> None:
        self.run_on_both(f"DELETE FROM readings WHERE {self.draw_filter()}")

    def drop_day(self) -> None:
        day = f"date_trunc('day', {self.draw_time(RECENT_DAYS + OLD_DAYS)})"
        by_time = f"DELETE FROM readings WHERE date_trunc('day', ts) = {day}"
        self.run(f"DELETE FROM readings WHERE part = {day}" if self.partition == "date_trunc('day', ts)" else by_time)
        self.theirs.execute(by_time)

    def truncate(self) -> None:
        self.run("TRUNCATE readings")
        self.theirs.execute("DELETE FROM readings")
        self.check()
        self.insert(RECENT_DAYS + OLD_DAYS, 60)

    def merge_segments(self) -> None:
        self.run("OPTIMIZE TABLE readings WITH (max_num_segments = 1)")

    def resize(self) -> None:
        name = self.chance.choice(("readings", "hourly"))
        self.run(f"ALTER TABLE {name} SET (number_of_shards = {self.chance.randint(1, 3)})")

    def widen(self) -> None:
        self.is_widened = True
        self.run_on_both(f"INSERT INTO readings (id, ts, w) VALUES ({next(self.ids)}, NULL, 0.5)")

    def add_column(self) -> None:
        """Give the table a column with a name that the views use."""
        self.run(f"ALTER TABLE readings ADD COLUMN IF NOT EXISTS {self.chance.choice(('bucket', 'n', 'low'))} INTEGER")

    def add_aggregate(self) -> None:
        """Add an aggregate to the hourly view. It is unknown in the groups with rows that have expired by now."""
        if len(self.added) == len(ADDED):
            return
        name, call = f"added_{len(self.added)}", ADDED[len(self.added)]
        self.run(f"ALTER MATERIALIZED VIEW hourly ADD COLUMN {name} AS {call}")
        ((now,),) = self.theirs.execute("SELECT nextval('moments')")
        self.added[name] = f"CASE WHEN bool_or(expired_at < {now}) THEN NULL ELSE {call} END"
        calls = ", ".join(f"{call} AS {name}" for name, call in (AGGREGATES | self.added).items())
        query = to_postgres(HOURLY.format(calls)).replace("FROM readings", "FROM ever")
        self.theirs.execute(f"CREATE OR REPLACE VIEW hourly AS {query}; DROP MATERIALIZED VIEW stored_hourly")
        self.theirs.execute("CREATE MATERIALIZED VIEW stored_hourly AS TABLE hourly")

    # --- retention ---------------------------------------------------------------------------------------------------

    def draw_cutoff(self) -> datetime:
        return TODAY - timedelta(days=self.chance.choice(CUTOFF_DAYS), hours=-12)

    def set_period(self, name: str, column: str, cutoff: datetime) -> None:
        hours = (datetime.now(UTC) - cutoff) // timedelta(hours=1)
        self.run(f"""ALTER TABLE {name} SET ("retention.column" = '{column}', "retention.period" = '{hours} hours')""")

    def wait_for_retention(self) -> None:
        """Wait until a whole round of retention has run, which has happened once two of them have emptied a table."""
        for _ in range(2):
            self.ours.execute("INSERT INTO ticks VALUES (0); REFRESH TABLE ticks")
            wait_for(self.node, f"SELECT count(*) FROM {self.schema}.ticks", [[0]])

    def finish_expiry(self, cutoff: datetime) -> None:
        """Let retention remove the rows before a time, turn it off, and note in PostgreSQL which rows have gone."""
        self.cutoff = max(self.cutoff, cutoff)
        self.set_period("readings", "ts", cutoff)
        overdue = cutoff - timedelta(days=PARTITIONS[self.partition] + 2 * bool(self.days))
        wait_for(self.node, f"SELECT count(*) FROM {self.schema}.readings WHERE ts < '{overdue.isoformat()}'", [[0]])
        self.wait_for_retention()
        self.run('ALTER TABLE readings RESET ("retention.period")')
        left = [key for (key,) in self.ours.execute("SELECT id FROM readings")]
        gone = (
            "UPDATE ever SET expired_at = nextval('moments') WHERE expired_at IS NULL AND id <> ALL (%s) RETURNING ts"
        )
        assert all(ts < self.cutoff + timedelta(hours=2) for (ts,) in self.theirs.execute(gone, [left]))
        self.refresh(*self.incremental, "ranked")

    def expire(self) -> None:
        self.run("REFRESH TABLE readings")
        self.finish_expiry(self.draw_cutoff())

    def shorten_hourly(self) -> None:
        """Give the hourly view a retention period, which must not change the daily view above it."""
        cutoff = max(self.draw_cutoff(), self.hourly_cutoff)
        self.hourly_cutoff, self.hides_old_hours = cutoff, True
        self.set_period("hourly", "bucket", cutoff)
        self.wait_for_retention()

    def lengthen_hourly(self) -> None:
        self.run('ALTER TABLE hourly RESET ("retention.period")')
        self.hides_old_hours = False
        self.wait_for_retention()
        self.refresh("hourly", "daily")

    def swap(self) -> None:
        """Replace the table with a copy or a backup from before some of its rows expired."""
        if self.subscriber is not None:
            return
        partition, snapshot = self.partition, f"{self.schema}.s{next(self.ids)}"
        if is_restored := self.chance.random() < 0.5:
            self.run(f"CREATE SNAPSHOT {snapshot} TABLE readings {WAIT}")
        else:
            self.partition = self.chance.choice(list(PARTITIONS))
            self.create_table("readings_copy")
            self.run(f"INSERT INTO readings_copy ({COLUMNS}) SELECT {COLUMNS} FROM readings")
            self.partition, partition = partition, self.partition
        self.expire()
        if is_restored:
            renaming = "table_rename_pattern = '(.+)', table_rename_replacement = '$1_copy'"
            self.run(f"RESTORE SNAPSHOT {snapshot} TABLE readings WITH (wait_for_completion = true, {renaming})")
        self.run("ALTER CLUSTER SWAP TABLE readings_copy TO readings WITH (drop_source = true)")
        self.partition = partition
        self.run("REFRESH TABLE readings")
        self.check_views()
        self.finish_expiry(self.cutoff)

    def restore(self) -> None:
        """Go back to a snapshot that was made while retention was at work."""
        if self.subscriber is not None:
            return
        cutoff, snapshot = self.draw_cutoff(), f"{self.schema}.s{next(self.ids)}"
        names = ", ".join(("readings", *self.incremental, "ranked"))
        self.set_period("readings", "ts", cutoff)
        time.sleep(self.chance.uniform(0, 1.5))
        self.run(f"CREATE SNAPSHOT {snapshot} TABLE {names} {WAIT}")
        self.run("DROP TABLE readings CASCADE")
        self.run(f"RESTORE SNAPSHOT {snapshot} TABLE {names} {WAIT}")
        self.finish_expiry(cutoff)

    def refresh(self, *names: str) -> None:
        """Refresh the named views, or a random one together with the view that it reads."""
        chosen = self.chance.choice((*self.incremental, "ranked"))
        for name in names or (("hourly", chosen) if chosen == "daily" else (chosen,)):
            self.run(f"REFRESH MATERIALIZED VIEW {name}")
            self.theirs.execute(f"REFRESH MATERIALIZED VIEW stored_{name}")

    # --- checks ------------------------------------------------------------------------------------------------------

    def compare(self, query: str, expected_query: str) -> None:
        found, expected = read(self.ours, query), read(self.theirs, expected_query)
        assert found == [pytest.approx(row, abs=1e-7) for row in expected], query

    @contextlib.contextmanager
    def setting(self, name: str, value: str):
        self.ours.execute(f"SET {name} = '{value}'")
        yield
        self.ours.execute(f"RESET {name}")

    def draw_query(self) -> str:
        """Return an aggregation of the base table, which most often can be derived from a view."""
        chance = self.chance
        buckets = [f"date_trunc('{unit}', ts)" for unit in ("minute", "hour", "hour", "day", "day", "month")]
        keys = [key for key in (chance.choice((*buckets, QUARTER)), "device") if chance.random() < 0.7]
        calls = chance.sample((*AGGREGATES.values(), "count(DISTINCT kind)"), 3)
        conditions = (
            f"ts {chance.choice(('>', '>='))} {self.draw_time(OLD_DAYS, milliseconds=chance.choice((0, 30)))}",
            f"ts {chance.choice(('<', '<='))} {self.draw_time(RECENT_DAYS, milliseconds=chance.choice((0, 30)))}",
            chance.choice(("device <> 'b'", "device IS NULL", "device IN ('a', 'c')", "v > 0")),
        )
        where = " AND ".join(one for one in conditions if chance.random() < 0.4) or "true"
        groups = f" GROUP BY {', '.join(keys)}" if keys else ""
        return f"SELECT {', '.join((*keys, *calls))} FROM readings WHERE {where}{groups}"

    def select(self, name: str, *, is_local: bool = True) -> str:
        """Return the query, with a place for the relation, for the rows and columns of a view that are determined."""
        if name == "hourly" and is_local:
            # Retention may have removed the expired hours before this time. The others are back once it is turned off.
            start = (self.hourly_cutoff + timedelta(hours=2)).isoformat()
            lost = self.list_buckets("SELECT date_trunc('hour', ts) FROM ever WHERE expired_at IS NOT NULL")
            is_back = "false" if self.hides_old_hours else f"bucket NOT IN ({lost})"
            return f"SELECT * FROM {{}} WHERE bucket IS NULL OR bucket > '{start}' OR {is_back}"
        if name == "hourly":
            return f"SELECT bucket, device, {', '.join(AGGREGATES)} FROM {{}}"
        if name not in self.days:
            return "SELECT * FROM {}"
        day = to_postgres(self.days[name])
        changed = self.list_buckets(
            f"SELECT day FROM (SELECT {day} AS day, min(expired_at) AS began FROM ever GROUP BY 1) AS days "
            f"WHERE EXISTS (SELECT FROM changes WHERE {day} = day AND changed_at > began)"
        )
        known = (f"CASE WHEN bucket IN ({changed}) THEN NULL ELSE {one} END" for one in ("devices", "median"))
        return f"SELECT bucket, n, {', '.join(known)} FROM {{}}"

    def list_buckets(self, query: str) -> str:
        buckets = {TODAY + timedelta(days=9), *(bucket for (bucket,) in self.theirs.execute(query))}
        return ", ".join(f"'{bucket.isoformat()}'::timestamptz" for bucket in sorted(buckets))

    def check_views(self) -> None:
        for name in self.incremental:
            query = self.select(name).format(name)
            self.compare(query, query)
        if self.hides_old_hours:
            start = (self.hourly_cutoff - timedelta(hours=1)).isoformat()
            assert read(self.ours, f"SELECT count(*) FROM hourly WHERE bucket < '{start}'") == [(0,)]

    def check_subscriber(self, subscriber: psycopg.Connection) -> None:
        rows = f"SELECT {COLUMNS} FROM readings"
        expected = read(self.theirs, rows)
        for _ in polls(60, interval_s=0.1):
            subscriber.execute("REFRESH TABLE readings")
            if read(subscriber, rows) == expected:
                break
        for query in (rows, *(self.select(name, is_local=False).format(name) for name in self.incremental)):
            assert read(subscriber, query) == [pytest.approx(row, abs=1e-7) for row in read(self.theirs, query)], query

    def check(self) -> None:
        self.ours.execute("REFRESH TABLE readings")
        self.check_views()
        if self.subscriber is not None:
            self.check_subscriber(self.subscriber)
        with self.setting("materialized_view_reads", "stored"):
            # Retention refreshes the hourly view and the one above whenever it likes, as long as that has a period.
            name = self.chance.choice((*self.incremental, "ranked")[2 * self.hides_old_hours :])
            query = self.select(name)
            self.compare(query.format(name), query.format(f"stored_{name}"))
        query = self.draw_query()
        self.compare(query, to_postgres(query))
        self.rollup_uses += "Rollup[" in str(self.ours.execute(f"EXPLAIN {query}").fetchall())
        with self.setting("closed_access_paths", "rollups"):
            self.compare(query, to_postgres(query))


#: The steps, each with its weight in a long history. A short history has each of them once.
STEPS = {
    Model.insert: 6,
    Model.insert_late: 4,
    Model.update: 5,
    Model.delete: 4,
    Model.refresh: 8,
    Model.drop_day: 1,
    Model.expire: 2,
    Model.shorten_hourly: 0.7,
    Model.lengthen_hourly: 0.5,
    Model.swap: 0.7,
    Model.restore: 0.7,
    Model.widen: 0.4,
    Model.add_column: 0.5,
    Model.add_aggregate: 0.5,
    Model.merge_segments: 1,
    Model.resize: 0.5,
    Model.truncate: 0.3,
}


@pytest.fixture(scope="module")
def postgres():
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs PostgreSQL: apt-get install postgresql")
        yield dsn


def start_cluster(tmp_path_factory, size: int) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("model")
    cluster = Cluster(directory, size=size, settings=(f"path.repo={directory / 'repositories'}",))
    for node in cluster.nodes:
        node.patcher = ("tests.processes.views.patient_node",)
    with cluster:
        cluster.nodes[0].sql("SET GLOBAL cluster.retention.interval = '200ms'")
        yield cluster


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    yield from start_cluster(tmp_path_factory, 1)


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory):
    yield from start_cluster(tmp_path_factory, 3)


@pytest.fixture(scope="module")
def standby(tmp_path_factory):
    yield from start_cluster(tmp_path_factory, 1)


def list_seeds() -> Sequence[int]:
    first, _, last = os.environ.get("ROLLUP_SEEDS", f"{effort.seed(0)}-{effort.seed(15)}").partition("-")
    return effort.choose(short=(1,), long=range(int(first), int(last or first) + 1))


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", list_seeds())
def test_views_and_queries_have_the_answers_of_postgres(request, postgres, seed):
    nodes = request.getfixturevalue("one_node" if seed % 2 else "three_nodes").nodes
    subscriber = request.getfixturevalue("standby").nodes[0] if seed % 5 in (1, 3) else None
    with contextlib.ExitStack() as stack:
        model = Model(stack, nodes, postgres, seed, subscriber)
        model.create()
        model.check()
        steps = model.chance.sample([*STEPS], len(STEPS))
        steps += model.chance.choices([*STEPS], [*STEPS.values()], k=effort.choose(short=0, long=150))
        for step in steps:
            model.ours = model.chance.choice(model.sessions)
            step(model)
            model.check()
        assert model.rollup_uses, "no query was answered from a view"
