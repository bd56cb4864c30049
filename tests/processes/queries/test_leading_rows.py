"""Tests queries for the newest rows, of one series or of each: they give DuckDB's answers, and read few rows."""

from __future__ import annotations

import random
import re
import threading
from collections.abc import Iterator

import duckdb
import psycopg
import pytest

from harness.answers import difference
from harness.processes import Cluster
from tests import effort
from tests.processes.jobs import figure
from tests.processes.waiting import wait_until_green

TABLE = """CREATE TABLE points (id bigint, part int, host text, device int, ts bigint, far bigint, x double precision,
    day date) /*CLUSTERED INTO 2 SHARDS PARTITIONED BY (part)
    WITH (number_of_replicas = 1)*/"""
#: ``ts`` follows the order of writing, with ties and late rows. The values of ``far`` tie as floats.
ROWS = """INSERT INTO points SELECT n, n / 9000, nullif('the host ' || n * 7 % {hosts}, 'the host 3'),
    nullif(n % 11, 4), CASE WHEN n % {nulls} > 0 THEN n - n % 5 - CASE WHEN n % 97 = 0 THEN 3000 ELSE 0 END END,
    4611686018427387904 + n, CASE WHEN n % 1009 = 0 THEN 'NaN'::float8 ELSE nullif(n * 31 % 701, 5) - 350 END,
    ('2024-0' || (1 + n / 4000 % 9) || '-11')::date
    FROM generate_series({first}::bigint, {last}::bigint) g(n)"""
FILTERS = (
    "true",
    "true",
    "host = 'the host {small}'",
    "host IN ('the host 1', 'the host {small}', 'nobody')",
    "device = {small} AND ts < {time}",
    "ts >= {time} AND x > 0",
    "host = 'the host {small}' AND id % 2 = 0",
)
QUERIES = (
    "SELECT id, host FROM points WHERE {where} ORDER BY {key} {order}, id LIMIT {count} OFFSET {offset}",
    "SELECT {extreme}(x) FROM points WHERE {where}",
    "SELECT {extreme}({key}), min(far), max(ts) FROM points WHERE {where}",
    "SELECT ts, count(*), sum(id) FROM points WHERE {where} GROUP BY 1 ORDER BY 1 {order} LIMIT {count}",
    "SELECT {extreme}(ts), {extreme}_by(ts, ts) FROM points WHERE {where}",
    "SELECT {groups}, {extreme}(far), {extreme}_by(id, far) FROM points WHERE {where} GROUP BY {groups}",
    "SELECT {groups}, {extreme}(ts) FROM points WHERE {where} GROUP BY {groups}",
    "SELECT DISTINCT ON ({groups}) id FROM points WHERE {where} ORDER BY {groups}, {key} {order}, id",
    "SELECT id FROM (SELECT id, rank() OVER (PARTITION BY {groups} ORDER BY {key} {order}) AS r FROM points "
    "WHERE {where}) t WHERE r = 1",
)


def random_query(chance: random.Random, rows: int) -> str:
    return chance.choice(QUERIES).format(
        where=chance.choice(FILTERS).format(small=chance.randrange(12), time=chance.randrange(rows)),
        key=chance.choice(("ts", "ts", "far", "x", "day")),
        order=f"{chance.choice(('ASC', 'DESC', 'DESC'))} NULLS {chance.choice(('FIRST', 'LAST'))}",
        count=chance.choice((1, 1, 3, 60)),
        offset=chance.choice((0, 0, 2)),
        extreme=chance.choice(("min", "max", "max")),
        groups=chance.choice(("host", "device", "host, device")),
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("leading"), size=2) as running:
        yield running


@pytest.mark.parametrize("seed", [effort.seed(1)])
def test_random_queries_agree_with_duckdb_as_rows_change(cluster: Cluster, seed: int) -> None:
    chance, duck, rows = random.Random(seed), duckdb.connect(), 0
    duck.execute("SET integer_division = true")
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:

        def change(statement: str) -> None:
            duck.execute(statement)
            session.execute(re.sub(r"/\*|\*/", "", statement))
            session.execute("REFRESH TABLE points")

        change(TABLE)
        for _ in range(5):
            for count in chance.choices((1, 40, 700, 5_000), k=3):
                hosts, nulls = chance.choice((5, 12, 300)), chance.choice((50, 10**9))
                change(ROWS.format(first=rows + 1, last=rows + count, hosts=hosts, nulls=nulls))
                rows += count
                if rows % 3:
                    session.execute("OPTIMIZE TABLE points WITH (only_expunge_deletes = true, flush = false)")
            change(f"DELETE FROM points WHERE id > {rows - 200} AND host = 'the host {chance.randrange(5)}'")
            change(f"UPDATE points SET ts = ts + 500, x = -x WHERE id % 400 = {chance.randrange(400)} AND x < 400")
            wait_until_green(cluster.nodes[0])
            if chance.random() < 0.4:
                session.execute("OPTIMIZE TABLE points WITH (max_num_segments = 2)")
            for sql in (random_query(chance, rows) for _ in range(effort.choose(short=10, long=20))):
                wanted = duck.execute(sql).fetchall()
                for closed in ("", "short_fragments", "replica_reads, few_rows"):
                    session.execute(f"SET closed_access_paths = '{closed}'")
                    problem = difference(session.execute(sql).fetchall(), wanted, is_ordered="LIMIT" in sql)
                    assert not problem, f"{sql} without {closed!r}: {problem}"
        session.execute("DROP TABLE points")


@pytest.fixture(scope="module")
def history(cluster: Cluster) -> Iterator[psycopg.Connection]:
    """Yield a session beside 60,000 rows of 20 hosts in six partitions. Host 0 falls silent in the second."""
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:
        session.execute(
            "CREATE TABLE history (part int, ts int, tags object AS (host text), x int) CLUSTERED INTO 2 SHARDS "
            "PARTITIONED BY (part) WITH (number_of_replicas = 0)"
        )
        session.execute(
            "INSERT INTO history SELECT n / 10000, n, {host = 'host ' || n % 20}, -n"
            " FROM generate_series(0, 59999) g(n) WHERE n % 20 > 0 OR n < 15000"
        )
        session.execute("REFRESH TABLE history")
        yield session


@pytest.mark.parametrize(
    ("sql", "first_row"),
    [
        ("SELECT x FROM history WHERE tags['host'] = 'host 7' ORDER BY ts DESC LIMIT 1", (-59_987,)),
        ("SELECT max(ts) FROM history WHERE tags['host'] = 'host 0'", (14_980,)),
        ("SELECT max(ts), max_by(x, ts) FROM history GROUP BY tags['host'] ORDER BY 1", (14_980, -14_980)),
    ],
)
def test_only_leading_rows_are_read(history: psycopg.Connection, sql: str, first_row: tuple[int, ...]) -> None:
    read = []
    for closed in ("short_fragments", "short_fragments, leading_rows"):
        history.execute(f"SET closed_access_paths = '{closed}'")
        assert history.execute(sql).fetchone() == first_row
        read.append(figure(history, sql, "read"))
    assert read[0] < 200 < 700 < read[1]


def test_a_value_that_fails_in_an_old_row_still_fails_the_statement(history: psycopg.Connection) -> None:
    history.execute("SET closed_access_paths = ''")
    with pytest.raises(psycopg.Error, match="by zero"):
        history.execute("SELECT max_by(1 / x, ts) FROM history")


def test_the_newest_row_never_gets_older_while_rows_are_replaced_and_merged(cluster: Cluster) -> None:
    writer, reader = cluster.nodes
    writer.sql("CREATE TABLE latest (id int PRIMARY KEY, host text, ts int) CLUSTERED INTO 1 SHARDS")
    writer.sql("INSERT INTO latest SELECT n, 'host ' || n % 3, 0 FROM generate_series(0, 299) g(n)")
    writer.sql("REFRESH TABLE latest")

    def write() -> None:
        for ts in range(1, 41):
            writer.sql(f"UPDATE latest SET ts = {ts} WHERE id IN (0, 1, 2, {ts * 7})")
            writer.sql("OPTIMIZE TABLE latest WITH (max_num_segments = 2)" if ts % 9 == 0 else "REFRESH TABLE latest")

    thread, seen = threading.Thread(target=write), 0
    thread.start()
    with psycopg.connect(reader.dsn, autocommit=True) as session:
        session.execute("SET closed_access_paths = 'replica_reads'")
        while thread.is_alive():
            ((newest,),) = session.execute("SELECT ts FROM latest WHERE host = 'host 1' ORDER BY ts DESC LIMIT 1")
            of_hosts = [ts for (ts,) in session.execute("SELECT max(ts) FROM latest GROUP BY host")]
            assert len(of_hosts) == 3
            assert seen <= newest <= min(of_hosts)
            seen = min(of_hosts)
    thread.join()
    assert reader.sql("SELECT max(ts) FROM latest WHERE host = 'host 2'")["rows"] == [[40]]
