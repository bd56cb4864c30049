"""Tests that a time without an offset in a definition means the zone of the session that makes it, as in PostgreSQL."""

import psycopg
import pytest

from tests.postgres.test_dumps import dump, restore
from tests.postgres.test_unique_definitions import attempt

DEFINITIONS = """
CREATE TABLE t (id int PRIMARY KEY, n int, m int, day date, note text, at timestamptz CHECK (at >= '2024-12-31'), \
since timestamptz DEFAULT 'Jan 5 2020', times timestamptz[] DEFAULT '{2025-07-01}', \
is_late boolean GENERATED ALWAYS AS (at >= '2025-01-01') STORED)
ALTER TABLE t ADD CHECK (at NOT IN ('2025-01-01', '2025-02-01') OR day = '2025-01-01' OR note = '2025-01-01')
ALTER TABLE t ADD COLUMN until timestamptz DEFAULT timestamptz '2030-07-01 12:00'
CREATE UNIQUE INDEX ON t (n) WHERE at >= '2025-01-01 00:00'
CREATE UNIQUE INDEX ON t (m, (at BETWEEN '2025-01-01' AND '2025-01-02'))
CREATE VIEW late AS SELECT id, '2025-01-01' AS label FROM t WHERE at >= '2025-01-01'
"""
#: Moments around the limits above, in each of the zones.
MOMENTS = [f"{day} {hour:02}:00Z" for day in ("2024-12-30", "2024-12-31", "2025-01-01") for hour in (0, 5, 15, 20)]
READS = ("SELECT id, since, times, is_late, until FROM t ORDER BY id", "SELECT * FROM late ORDER BY id")


@pytest.fixture
def session(connect):
    opened = connect(dbname="zoned", options="-c compatibility=postgres")
    opened.execute("CREATE SCHEMA zoned")
    yield opened
    opened.execute("DROP SCHEMA zoned CASCADE")


def write_and_read(session):
    """Offer each moment twice to each unique index, from another zone, and return the outcomes and the rows."""
    session.execute("SET timezone = 'Asia/Kolkata'")
    rows = [(moment, column) for moment in MOMENTS for column in "nnmm"]
    outcomes = [
        attempt(session, f"INSERT INTO t (id, at, {column}) VALUES ({row}, '{moment}', {row // 8})") is None
        for row, (moment, column) in enumerate(rows)
    ]
    return outcomes, [session.execute(query).fetchall() for query in READS]


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/New_York", "UTC"])
def test_definitions_and_their_dumps_keep_the_zone_that_made_them(session, cluster, postgres_database, zone):
    postgres_database.execute("CREATE SCHEMA zoned; SET search_path = zoned")
    for database in (session, postgres_database):
        database.execute(f"SET timezone = '{zone}'")
        for statement in DEFINITIONS.strip().splitlines():
            database.execute(statement)
    dumped = dump(cluster.nodes[0].dsn, "zoned", "--clean")
    expected = write_and_read(postgres_database)
    assert write_and_read(session) == expected
    restore(cluster.nodes[0].dsn, dumped, options="-c TimeZone=Europe/Berlin")
    assert write_and_read(session) == expected


@pytest.mark.parametrize("start", ["'2025-01-01'", "DATE '2025-01-01'", "'2025-01-01 00:00'::timestamp"])
def test_an_upsert_finds_a_partial_index_by_the_time_as_it_was_written(session, start):
    session.execute("SET timezone = 'Asia/Tokyo'; CREATE TABLE t (n int, at timestamptz)")
    session.execute(f"CREATE UNIQUE INDEX ON t (n) WHERE at >= {start}")
    upsert = "INSERT INTO t VALUES (7, '2025-01-01 01:00+09') ON CONFLICT (n) WHERE at >= {} DO NOTHING"
    assert [session.execute(upsert.format(start)).rowcount for _ in range(2)] == [1, 0]
    session.execute("SET timezone = 'UTC'")
    assert session.execute(upsert.format("'2024-12-31 15:00'")).rowcount == 0
    with pytest.raises(psycopg.errors.InvalidColumnReference):
        session.execute(upsert.format("'2025-01-01 00:00+00'"))
    assert session.execute(upsert.format(start)).rowcount == 0


def test_a_definition_without_an_offset_keeps_utc_when_it_is_used_shown_or_restored(session, cluster):
    session.execute("SET compatibility = cratedb; SET timezone = 'UTC'")
    session.execute("CREATE TABLE t (n int, at timestamptz CHECK (at >= '2024-01-01'))")
    session.execute("CREATE UNIQUE INDEX ON t (n) WHERE at >= '2025-01-01'")
    assert "'2024-01-01'" in session.execute("SHOW CREATE TABLE t").fetchone()[0]
    restore(cluster.nodes[0].dsn, dump(cluster.nodes[0].dsn, "zoned", "--clean"), options="-c TimeZone=Asia/Tokyo")
    session.execute("SET timezone = 'Asia/Tokyo'")
    session.execute(session.execute("SHOW CREATE TABLE t").fetchone()[0].replace('"t"', '"copy"'))
    for table in ("t", "copy"):
        assert attempt(session, f"INSERT INTO {table} VALUES (1, '2024-01-01 08:00')") == "23514"
    upsert = "INSERT INTO t VALUES (7, '2025-01-01 {}') ON CONFLICT (n) WHERE at >= '2025-01-01' DO NOTHING"
    counts = [session.execute(upsert.format(time)).rowcount for time in ("08:00", "08:00", "09:00", "09:00")]
    assert counts == [1, 1, 1, 0]


def test_an_index_that_depends_on_the_zone_in_another_way_stays_in_utc_and_warns(session):
    session.execute("SET timezone = 'Asia/Tokyo'; CREATE TABLE t (n int, at timestamptz) CLUSTERED INTO 1 SHARDS")
    session.execute("CREATE UNIQUE INDEX ON t (n) WHERE date_trunc('day', at) = '2025-01-01'")
    assert ["computed in UTC" in told for told in session.told] == [True]
    session.execute("INSERT INTO t VALUES (7, '2025-01-01 00:00Z')")
    with pytest.raises(psycopg.errors.UniqueViolation):
        session.execute("INSERT INTO t VALUES (7, '2025-01-01 23:00Z')")
