"""Moves schemas with their rows between PostgreSQL and cratepy, with the real pg_dump, pg_restore and psql."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import psycopg
import pytest

from harness.postgres import postgres_server
from tests import effort

pytestmark = pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")

DUMPS = Path(__file__).parent / "dumps"
ROUND_TRIPS = [("--format=plain", "--format=custom"), ("--format=custom", "--inserts"), ("--inserts", "--format=plain")]
#: What does not come back from cratepy, as a pattern in PostgreSQL's dump, with its replacement and its warning.
LOSSES = [
    (r"COMMENT ON SCHEMA .*", "", "COMMENT does nothing"),
    (r"\nWITH \(fillfactor='90'\)", "", "fillfactor has no effect"),
    (r"( FOREIGN KEY .*);", r"\1 NOT VALID;", "REFERENCES shop.customers is not enforced"),
]


def run(*command, given=b"", options=""):
    done = subprocess.run(
        command, input=given, capture_output=True, env=os.environ | {"PGOPTIONS": options}, check=False
    )
    assert done.returncode == 0, done.stderr.decode()
    return done


def dump(dsn, schema, *flags):
    return run("pg_dump", "--no-owner", "-n", schema, *flags, dsn).stdout


def restore(dsn, dumped, *, options=""):
    """Restore a script or an archive, stopping at the first error, and return the server's messages."""
    if dumped.startswith(b"PGDMP"):
        return run("pg_restore", "--no-owner", "--exit-on-error", "-v", "-d", dsn, given=dumped, options=options).stderr
    return run("psql", "-X", "-v", "ON_ERROR_STOP=1", dsn, given=dumped, options=options).stderr


def statements_of(text):
    """Return the lines of a dump that are statements or rows, in an order that does not depend on that of the rows."""
    return sorted(
        line for line in text.splitlines() if line and not line.startswith(("--", "\\restrict", "\\unrestrict"))
    )


def reprint(dsn, dumped):
    """Return PostgreSQL's dump of the schema ``shop`` after it has restored ``dumped``."""
    run("psql", "-X", "-c", "DROP SCHEMA IF EXISTS shop CASCADE", dsn)
    restore(dsn, dumped)
    return dump(dsn, "shop").decode()


@pytest.fixture(scope="module")
def postgres():
    with postgres_server() as server:
        yield server.dsn


@pytest.mark.parametrize(("there", "back"), ROUND_TRIPS if effort.is_long else ROUND_TRIPS[:1])
def test_schema_comes_back_from_cratepy_without_a_loss_that_was_not_announced(postgres, cluster, connect, there, back):
    # PostgreSQL itself prints some expressions differently once it has read its own dump.
    reprint(postgres, (DUMPS / "shop.sql").read_bytes())
    expected = reprint(postgres, dump(postgres, "shop"))
    session = connect()
    session.execute("DROP SCHEMA IF EXISTS shop CASCADE")
    messages = restore(cluster.nodes[0].dsn, dump(postgres, "shop", there), options="-c unenforced=notice").decode()
    for pattern, replacement, warning in LOSSES:
        expected, count = re.subn(pattern, replacement, expected)
        assert count == 1
        assert re.search(rf"WARNING: .*{re.escape(warning)}", messages)
    assert statements_of(reprint(postgres, dump(cluster.node(1).dsn, "shop", back))) == statements_of(expected)

    with pytest.raises(psycopg.errors.UniqueViolation):
        session.execute("INSERT INTO shop.customers (id, name) VALUES (1, 'Again')")
    with pytest.raises(psycopg.errors.CheckViolation):
        session.execute("INSERT INTO shop.customers (name, email) VALUES ('Bo', 'nowhere')")
    added = session.execute("INSERT INTO shop.orders (line, price) VALUES (1, 2) RETURNING id, ticket, total, amount")
    assert added.fetchone() == (14, 110, 4, 1.5)
    session.execute("DROP SCHEMA shop CASCADE")


def describe(session):
    """Return the definitions and the rows of the tables of ``own.sql``, and the answers of everything else in it."""
    tables = ("events", "keyed", "numbered", "a_stored", "b_stored")
    session.execute(f"REFRESH TABLE {', '.join(tables)}")
    queries = [
        *(f"SELECT * FROM {relation}" for relation in (*tables, "a_outer")),
        "SELECT id FROM events WHERE match(note, 'fox') AND match(body['title'], 'red') AND match(words, 'ab')",
        "SELECT total(id::int), twice(2) FROM events",
        "SELECT table_name, number_of_shards FROM information_schema.tables WHERE table_schema = 'own'",
    ]
    found = [sorted(map(repr, session.execute(query))) for query in queries]
    definitions = [session.execute(f"SHOW CREATE TABLE {table}").fetchone()[0] for table in tables[:3]]
    # Expressions come back in parentheses.
    return found, [sorted(re.sub(r"[(),]", "", text).splitlines()) for text in definitions]


@pytest.mark.parametrize("form", ["--format=custom", "--inserts"] if effort.is_long else ["--format=custom"])
def test_dump_of_own_features_restores_them_with_every_acknowledged_row(cluster, connect, form):
    session = connect(dbname="own")
    session.execute("DROP SCHEMA IF EXISTS own CASCADE")
    session.execute((DUMPS / "own.sql").read_text())
    cluster.node(2).sql("INSERT INTO own.events (id, ts, body) VALUES (3, '2024-02-06', {})")  # It is not refreshed.
    dumped = dump(cluster.node(1).dsn, "own", form)
    session.execute("REFRESH TABLE events; REFRESH MATERIALIZED VIEW b_stored; REFRESH MATERIALIZED VIEW a_stored")
    before = describe(session)
    session.execute("DROP SCHEMA own CASCADE")
    restore(cluster.node(1).dsn, dumped)
    session = connect(1, dbname="own")
    assert describe(session) == before

    # Inferred types still widen, the check still has CrateDB's meaning, and sequences go on.
    added = (
        "INSERT INTO events (id, ts, body, extra) VALUES (4, '2024-01-01', {n = 1.5}, 2.5) RETURNING body['n'], extra"
    )
    assert session.execute(added).fetchone() == (1.5, 2.5)
    with pytest.raises(psycopg.errors.CheckViolation):
        session.execute("INSERT INTO events (id, ts, body, code) VALUES (5, '2024-01-01', {}, 'abc')")
    assert min(session.execute("INSERT INTO numbered (pair) VALUES (NULL) RETURNING id, n").fetchone()) > 1
    session.execute("DROP SCHEMA own CASCADE")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "flags",
    [
        ("-t", "chosen.t"),
        ("-t", "chosen.t", "--format=custom"),
        ("-n", "chosen", "-T", "chosen.other"),
        ("-n", "chosen", "--exclude-table-data", "chosen.other"),
    ],
)
def test_dump_with_table_patterns_restores_exactly(cluster, connect, flags):
    session = connect(dbname="chosen")
    session.execute("DROP SCHEMA IF EXISTS chosen CASCADE")
    session.execute("""
        CREATE TABLE t (ts TIMESTAMPTZ(6)) CLUSTERED INTO 1 SHARDS; CREATE TABLE other (n INT) CLUSTERED INTO 1 SHARDS;
        INSERT INTO t VALUES ('2024-01-05 01:02:03.456789')
    """)
    dumped = run("pg_dump", "--no-owner", *flags, cluster.nodes[0].dsn).stdout
    session.execute("DROP SCHEMA chosen CASCADE")
    restore(cluster.nodes[0].dsn, dumped)
    session.execute("REFRESH TABLE t")
    assert [ts.microsecond for (ts,) in session.execute("SELECT ts FROM t")] == [456789]
    session.execute("DROP SCHEMA chosen CASCADE")


@pytest.mark.long
def test_postgresql_restores_the_rows_of_types_that_it_lacks(postgres, cluster, connect):
    session = connect(dbname="lacking")
    session.execute("""
        CREATE TABLE t (o OBJECT, b BYTE, a IP, p GEO_POINT, v FLOAT_VECTOR(1), g ARRAY(ARRAY(INT)), ts TIMESTAMPTZ,
        month TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('month', ts)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (month);
        INSERT INTO t (o, b, a, p, v, g, ts) VALUES ({"*/" = 1}, -5, '::1', [1, 2], [0.5], [[1], []], '2024-01-05')
    """)
    restore(postgres, dump(cluster.nodes[0].dsn, "lacking"))
    row = run(
        "psql", "-XAtc", "SELECT o, b, a, p, v, g, month::date FROM lacking.t", postgres, options="-c timezone=UTC"
    )
    assert row.stdout == b'{"*/":1}|-5|::1|(1,2)|{0.5}|[[1],[]]|2024-01-01\n'

    session.execute("ALTER TABLE t PARTITION (month = '2024-01-01') CLOSE")
    with pytest.raises(AssertionError, match="has a closed partition"):
        dump(cluster.nodes[0].dsn, "lacking")
    session.execute("DROP SCHEMA lacking CASCADE")


def test_stored_dump_of_an_earlier_version_is_restored_with_its_hints(cluster, connect):
    restore(cluster.nodes[0].dsn, (DUMPS / "stored_1.sql").read_bytes())
    session = connect(dbname="kept")
    session.execute("INSERT INTO events (ts, name, body, extra) VALUES ('2024-02-01', 'ac', {n = 1.5}, 2.5)")
    with pytest.raises(psycopg.errors.CheckViolation):
        session.execute("INSERT INTO events (ts, name) VALUES ('2024-02-01', 'abc')")
    session.execute("REFRESH TABLE events")
    answers = {
        "SELECT id, extract(month FROM month), body['n'], extra FROM events ORDER BY id": [
            (1, 1, 1, 7),
            (34, 2, 1.5, 2.5),
        ],
        "SELECT body['a*/b'], pg_typeof(tiny), amount FROM events WHERE match(note, 'fox')": [("x", "byte", 0.25)],
        "SELECT bool_or(is_whole), total(1) FROM matching": [(False, 2)],
        "SELECT n FROM daily": [(1,), (1,)],
        "SELECT count(*) FROM information_schema.table_partitions WHERE table_schema = 'kept'": [(2,)],
    }
    assert {query: session.execute(query).fetchall() for query in answers} == answers
    session.execute("DROP SCHEMA kept CASCADE")
