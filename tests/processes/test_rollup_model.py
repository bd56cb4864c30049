"""Compares materialized views with PostgreSQL after each step of a seeded, random history.

PostgreSQL gets the same writes, and moves the rows that retention removes to a second table. After each step:

- an incremental view equals its query over both tables;
- what a view has stored equals PostgreSQL's materialized view, which is refreshed at the same moments;
- a random query on the base table has PostgreSQL's answer, with and without the use of views.

``pytest --long`` runs more seeds and longer histories. A failure prints the statements that led to it.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random

import psycopg
import pytest

from harness.processes import Cluster, Node
from tests import effort
from tests.fuzz.servers import postgres_dsn
from tests.processes.waiting import wait_for

TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
#: The ages of the rows in days, and retention periods that are far from all of them.
RECENT_DAYS, OLD_DAYS, PERIODS = (1, 2), (40, 41, 365, 366), (20, 200)
DEVICES = ("'a'", "'b'", "'c'", "NULL")
COLUMNS = "id, ts, device, kind, v"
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
}
IN_POSTGRES = {
    "first(id, ts)": "(array_agg(id ORDER BY ts) FILTER (WHERE ts IS NOT NULL))[1]",
    "last(id, ts)": "(array_agg(id ORDER BY ts DESC) FILTER (WHERE ts IS NOT NULL))[1]",
    "min_by(kind, id)": "(array_agg(kind ORDER BY id))[1]",
    "max_by(kind, id)": "(array_agg(kind ORDER BY id DESC))[1]",
}
QUARTER = "date_bin('15 minutes'::interval, ts, '2000-01-01 00:00:00+00'::timestamptz)"
#: Each view comes after those that it reads.
INCREMENTAL = {
    "hourly": (
        "SELECT date_trunc('hour', ts) AS bucket, device, "
        f"{', '.join(f'{call} AS {name}' for name, call in AGGREGATES.items())} FROM readings GROUP BY 1, 2"
    ),
    "daily": "SELECT date_trunc('day', bucket) AS bucket, sum(n) AS n, min(low) AS low FROM hourly GROUP BY 1",
    "busy": (
        f"SELECT {QUARTER} AS bucket, kind, count(*) AS n, max(v) - min(v) AS width FROM readings WHERE v > 0 "
        "GROUP BY 1, 2 HAVING count(*) > 1"
    ),
}
#: These aggregates cannot be merged, so only a table without retention gets the view.
UNMERGEABLE = {
    "variety": (
        "SELECT date_trunc('day', ts) AS bucket, count(DISTINCT device) AS devices, "
        "percentile_cont(0.5) WITHIN GROUP (ORDER BY v) AS median FROM readings GROUP BY 1"
    )
}
RANKED = "SELECT id, rank() OVER (PARTITION BY device ORDER BY id) AS place FROM readings"


def to_postgres(query: str) -> str:
    for ours, theirs in IN_POSTGRES.items():
        query = query.replace(ours, theirs)
    return query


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

    def __init__(self, stack: contextlib.ExitStack, nodes: Sequence[Node], postgres: str, seed: int) -> None:
        self.chance, self.schema, self.is_partitioned = Random(seed), f"model_{len(nodes)}_{seed}", seed % 2 == 0
        self.node, self.ids, self.rollup_uses = nodes[0], itertools.count(1), 0
        self.incremental = INCREMENTAL if self.is_partitioned else INCREMENTAL | UNMERGEABLE
        self.theirs, *self.sessions = (
            stack.enter_context(psycopg.connect(dsn, autocommit=True, prepare_threshold=None))
            for dsn in (postgres, *(node.dsn for node in nodes))
        )
        self.ours = self.sessions[0]
        for connection in (self.theirs, *self.sessions):
            connection.execute(f"SET search_path = {self.schema}; SET TIME ZONE 'UTC'")
        self.run_on_both(f"CREATE SCHEMA {self.schema}")
        stack.callback(self.run_on_both, f"DROP SCHEMA {self.schema} CASCADE")

    def run(self, statement: str) -> None:
        print(f"{statement};")
        self.ours.execute(statement)

    def run_on_both(self, statement: str) -> None:
        self.run(statement)
        self.theirs.execute(statement)

    def create(self) -> None:
        columns = "id BIGINT, ts TIMESTAMPTZ, device TEXT, kind INTEGER, v DOUBLE PRECISION"
        self.theirs.execute(f"CREATE TABLE readings ({columns}); CREATE TABLE expired (LIKE readings)")
        self.theirs.execute("CREATE VIEW ever AS TABLE readings UNION ALL TABLE expired")
        if self.is_partitioned:
            layout = f"({columns}, part AS date_trunc('day', ts)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)"
        else:
            layout = f"({columns}, PRIMARY KEY (id)) CLUSTERED INTO 3 SHARDS"
        self.run(f"CREATE TABLE readings {layout}")
        self.insert(RECENT_DAYS + OLD_DAYS, 100)
        for name, query in (*self.incremental.items(), ("ranked", RANKED)):
            shards = f"CLUSTERED INTO {self.chance.randint(1, 2)} SHARDS"
            self.run(f"""CREATE MATERIALIZED VIEW {name} {shards} WITH ("refresh.every" = 'never') AS {query}""")
            complete = query if name == "ranked" else to_postgres(query).replace("FROM readings", "FROM ever")
            self.theirs.execute(f"CREATE VIEW {name} AS {complete}")
            self.theirs.execute(f"CREATE MATERIALIZED VIEW stored_{name} AS TABLE {name}")
        listed = "SELECT table_name FROM sys.materialized_views WHERE table_schema = current_schema AND is_incremental"
        assert read(self.ours, listed) == [(name,) for name in sorted(self.incremental)]

    def draw_time(self, days: Sequence[int], *, milliseconds: int = 0) -> str:
        """Return a time literal around the start of one of the days or its first hours, often on a bucket's edge."""
        minutes = self.chance.choice((0, 15, 60, 1439, self.chance.randrange(180)))
        time = TODAY + timedelta(days=-self.chance.choice(days), minutes=minutes, milliseconds=milliseconds)
        return f"'{time.isoformat()}'::timestamptz"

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
            time = "NULL" if chance.random() < 0.02 else self.draw_time(days, milliseconds=key - 1)
            value = "NULL" if chance.random() < 0.1 else chance.randint(-40, 400) / 4
            rows.append(f"({key}, {time}, {chance.choice(DEVICES)}, {chance.randrange(3)}, {value})")
        self.run_on_both(f"INSERT INTO readings ({COLUMNS}) VALUES {', '.join(rows)}")

    def insert_late(self) -> None:
        self.insert(OLD_DAYS)

    def update(self) -> None:
        changes = ["v = v + 1.5", "v = NULL", "v = -v", f"device = {self.chance.choice(DEVICES)}"]
        if not self.is_partitioned:
            changes += ["ts = ts + '1 hour'::interval", "ts = ts - '24 hours'::interval", "ts = NULL"]
        self.run_on_both(f"UPDATE readings SET {self.chance.choice(changes)} WHERE {self.draw_filter()}")

    def delete(self) -> None:
        self.run_on_both(f"DELETE FROM readings WHERE {self.draw_filter()}")

    def drop_day(self) -> None:
        day = f"date_trunc('day', {self.draw_time(RECENT_DAYS + OLD_DAYS)})"
        by_time = f"DELETE FROM readings WHERE date_trunc('day', ts) = {day}"
        self.run(f"DELETE FROM readings WHERE part = {day}" if self.is_partitioned else by_time)
        self.theirs.execute(by_time)

    def truncate(self) -> None:
        self.run_on_both("TRUNCATE readings")
        self.check()
        self.insert(RECENT_DAYS + OLD_DAYS, 60)

    def merge_segments(self) -> None:
        self.run("OPTIMIZE TABLE readings WITH (max_num_segments = 1)")

    def resize(self) -> None:
        name = self.chance.choice(("readings", "hourly"))
        self.run(f"ALTER TABLE {name} SET (number_of_shards = {self.chance.randint(1, 3)})")

    def expire(self) -> None:
        """Let retention drop the old partitions. It refreshes views when it likes, so all are refreshed afterwards."""
        if not self.is_partitioned:
            return
        days = self.chance.choice(PERIODS)
        is_old = f"ts < now() - '{days} days'::interval"
        self.run(f"""ALTER TABLE readings SET ("retention.column" = 'ts', "retention.period" = '{days} days')""")
        wait_for(
            self.node,
            f"SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = '{self.schema}' AND "
            f"table_name = 'readings' AND values['part']::bigint::timestamptz < now() - '{days} days'::interval",
            [[0]],
        )
        self.run('ALTER TABLE readings RESET ("retention.period")')
        self.theirs.execute(f"INSERT INTO expired SELECT * FROM readings WHERE {is_old}")
        self.theirs.execute(f"DELETE FROM readings WHERE {is_old}")
        self.refresh(*self.incremental)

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

    def check(self) -> None:
        self.ours.execute("REFRESH TABLE readings")
        for name in self.incremental:
            self.compare(f"SELECT * FROM {name}", f"TABLE {name}")
        with self.setting("materialized_view_reads", "stored"):
            name = self.chance.choice((*self.incremental, "ranked"))
            self.compare(f"SELECT * FROM {name}", f"TABLE stored_{name}")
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
    Model.expire: 1,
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


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("model"), size=1) as running:
        yield running


@pytest.mark.parametrize(
    ("servers", "seed"),
    effort.choose(short=[("cluster", 0), ("single", 1)], long=list(itertools.product(("cluster", "single"), range(8)))),
)
def test_views_and_queries_have_the_answers_of_postgres(request, postgres, servers, seed):
    with contextlib.ExitStack() as stack:
        model = Model(stack, request.getfixturevalue(servers).nodes, postgres, seed)
        model.run("SET GLOBAL cluster.retention.interval = '1s'")
        stack.callback(model.run, "RESET GLOBAL cluster.retention.interval")
        model.create()
        steps = model.chance.sample([*STEPS], len(STEPS))
        steps += model.chance.choices([*STEPS], [*STEPS.values()], k=effort.choose(short=0, long=150))
        for step in steps:
            model.ours = model.chance.choice(model.sessions)
            step(model)
            model.check()
        assert model.rollup_uses, "no query was answered from a view"
