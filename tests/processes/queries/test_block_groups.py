"""Tests aggregations by time buckets and tags: they give DuckDB's answers while the rows and the table change."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator

import duckdb
import psycopg
import pytest

from harness.answers import difference
from harness.processes import Cluster

TABLE = """CREATE TABLE points (id bigint, host text, device int, is_up boolean, ts timestamp, n int,
    x double precision, y double precision) /*CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 0)*/"""
#: The times begin before 1970 and are not quite in order. All sums are exact, whatever the order of their terms.
ROWS = """INSERT INTO points SELECT n, nullif('the host ' || n * 7 % {hosts}, 'the host 3'), nullif(n % 11, {null}),
    n % 3 = 0, CASE WHEN n % {nulls} > 0 THEN /*CAST*/epoch_ms(n * 9000 - n % 7 * 50000 - 7000000 /*AS timestamp*/) END,
    CASE WHEN n % {hosts} > 0 THEN n % 100 - 50 END, CASE WHEN n % {nulls} = 1 THEN 'NaN'::float8 ELSE n % 9 END,
    nullif(n % 31, 5) * 0.25::float8 - 3 FROM generate_series({first}::bigint, {last}::bigint) g(n)"""
KEYS = (
    "host",
    "device",
    "is_up",
    "date_trunc('minute', ts)::timestamp",
    "date_trunc('hour', ts)",
    "date_trunc('week', ts)::timestamp",
    "date_trunc('month', ts)::timestamp",
)
AGGREGATES = ("count(*)", "count(n)", "sum(n)", "avg(n)", "avg(y)", "sum(y)", "min(y)", "max(y)", "max(x)", "min(ts)")
FILTERS = ("true", "true", "id > {id}", "id <= {id} AND host = 'the host 1'", "id % 2 = 0", "id < 0")


@pytest.fixture(scope="module")
def session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[psycopg.Connection]:
    with (
        Cluster(tmp_path_factory.mktemp("groups"), size=1) as cluster,
        psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection,
    ):
        yield connection


@pytest.mark.long
def test_repeated_queries_agree_with_duckdb_as_rows_change(session: psycopg.Connection) -> None:
    chance, duck, rows = random.Random(0), duckdb.connect(), 0

    def change(statement: str) -> None:
        duck.execute(statement)
        session.execute(re.sub(r"/\*|\*/|epoch_ms", "", statement))
        session.execute("REFRESH TABLE points")

    # The same queries are asked after each change, so a cached group that is outdated would show.
    shapes = [(chance.sample(KEYS, chance.choice((1, 2, 3))), chance.sample(AGGREGATES, 3)) for _ in range(14)]
    change(TABLE)
    session.execute("SET closed_access_paths = 'short_fragments'")
    for nulls in (10**9, 10**9, 50):
        for count in (3, 3_000):
            hosts, null = chance.choice((5, 300)), chance.choice((4, -1))
            change(ROWS.format(first=rows + 2, last=rows + count + 1, hosts=hosts, nulls=nulls, null=null))
            rows += count
        change(f"DELETE FROM points WHERE device = {chance.randrange(11)} AND id % 3 = 1")
        change(f"UPDATE points SET y = y + 1 WHERE id % 400 = {chance.randrange(400)}")
        for keys, aggregates in shapes:
            for where in ("true", chance.choice(FILTERS).format(id=chance.randrange(rows))):
                sql = f"SELECT {', '.join(keys + aggregates)} FROM points WHERE {where} GROUP BY {', '.join(keys)}"
                problem = difference(session.execute(sql).fetchall(), duck.execute(sql).fetchall(), is_ordered=False)
                assert not problem, f"{sql}: {problem}"


def test_cached_groups_belong_to_their_columns_and_their_buckets(session: psycopg.Connection) -> None:
    session.execute("SET closed_access_paths = 'short_fragments'")
    session.execute("CREATE TABLE pairs (ts timestamp, a int, b int) CLUSTERED INTO 1 SHARDS")
    session.execute("INSERT INTO pairs SELECT n * 1000, 1, 10 FROM generate_series(0, 99) g(n)")
    session.execute("REFRESH TABLE pairs")

    def sums(column: str, origin: int) -> list[int]:
        sql = f"SELECT sum({column}) FROM pairs GROUP BY date_bin('1 minute'::interval, ts, {origin}) ORDER BY 1"
        return [total for (total,) in session.execute(sql)]

    assert (sums("a", 0), sums("b", 0), sums("a", 10_000)) == ([40, 60], [400, 600], [10, 30, 60])
    session.execute("ALTER TABLE pairs DROP COLUMN a")
    session.execute("ALTER TABLE pairs RENAME COLUMN b TO a")
    assert sums("a", 0) == [400, 600]
