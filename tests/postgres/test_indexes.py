"""Tests the statements about indexes, and compares what the catalogs and the tools show with PostgreSQL."""

import re

import pytest

from tests.postgres.test_dumps import dump, restore, run

TABLE = """
CREATE TABLE ix.t (gone int, id int PRIMARY KEY, a int, b bigint, email text, "Nick" varchar(20), tags text[])
"""
INDEXES = """
CREATE INDEX ON ix.t (a)
CREATE INDEX ON ix.t (a)
CREATE INDEX CONCURRENTLY IF NOT EXISTS ordered ON ONLY ix.t USING BTREE (a DESC, b NULLS FIRST, id DESC NULLS LAST)
CREATE INDEX ON ix.t (LOWER(email), (a + id), (a - id))
CREATE INDEX "A name" ON ix.t ("Nick" varchar_pattern_ops DESC, email COLLATE "C")
CREATE INDEX ON ix.t (a) INCLUDE (b) WITH (fillfactor = 70) TABLESPACE pg_default WHERE t.email IS NULL
CREATE INDEX ON ix.t USING gin (tags)
CREATE INDEX hashed ON ix.t USING hash (b)
CREATE INDEX one ON ix.t (b)
CREATE INDEX two ON ix.t (b)
DROP INDEX ix.one, ix.two CASCADE
ALTER INDEX ix.hashed RENAME TO renamed
COMMENT ON INDEX ix.renamed IS 'It''s a hash'
CREATE TABLE ix.copied (LIKE ix.t INCLUDING ALL)
CREATE TABLE ix.bare (LIKE ix.t)
ALTER TABLE ix.copied RENAME COLUMN email TO mail
ALTER TABLE ix.copied DROP COLUMN tags
ALTER TABLE ix.copied RENAME COLUMN b TO c
CREATE MATERIALIZED VIEW ix.m AS SELECT a FROM ix.t
CREATE INDEX ON ix.m (a)
"""
DEFINITIONS = "SELECT tablename, indexname, indexdef FROM pg_indexes WHERE schemaname = 'ix' ORDER BY 2"
CATALOGS = """
SELECT relname, amname, reloptions, relnatts, indnkeyatts, indisunique, array_to_string(indkey, ' '),
    array_to_string(indoption, ' '), pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid),
    pg_get_indexdef(c.oid, relnatts, true), obj_description(c.oid, 'pg_class'), indexrelid::regclass::text
FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_am m ON m.oid = relam
WHERE indrelid = 'ix.t'::regclass ORDER BY 1
"""


@pytest.fixture
def session(connect):
    opened = connect(dbname="ix")
    opened.execute("CREATE SCHEMA ix")
    opened.execute(f"{TABLE} CLUSTERED INTO 1 SHARDS")
    yield opened
    opened.execute("DROP SCHEMA ix CASCADE")


def list_names(session):
    return [name for _, name, _ in session.execute(DEFINITIONS) if not name.endswith("_pkey")]


def is_used(session, name, rows):
    """Return True if the plan of a query names the index, after checking that the query finds one row."""
    assert len(session.execute(f"SELECT * FROM {rows}").fetchall()) == 1
    return re.search(rf"\b{name}\b", str(session.execute(f"EXPLAIN SELECT * FROM {rows}").fetchall())) is not None


def test_catalogs_psql_and_dumps_show_what_postgres_shows(session, cluster, shared_postgres, postgres_database):
    def describe(dsn):
        commands = (r"\di ix.*", r"\d ix.t_lower_expr_expr1_idx", r"\d ix.t_a_b_idx", r"\d ix.t")
        text = run("psql", "-XA", *(f"-c{one}" for one in commands), dsn, options=options[dsn]).stdout.decode()
        return text.replace("|postgres|", "|crate|")

    ours, theirs = cluster.nodes[0].dsn, f"{shared_postgres.dsn} dbname={postgres_database.info.dbname}"
    options = {ours: "-c compatibility=postgres", theirs: ""}
    postgres_database.execute(f"CREATE SCHEMA ix; SET search_path = ix; {TABLE}")
    for statement in INDEXES.strip().splitlines():
        session.execute(statement)
        postgres_database.execute(statement)
    expected = [postgres_database.execute(query).fetchall() for query in (DEFINITIONS, CATALOGS)]
    assert [session.execute(query).fetchall() for query in (DEFINITIONS, CATALOGS)] == expected
    assert describe(ours) == describe(theirs)
    assert b"It's a hash" in run("psql", "-X", "-c", r"\di+ ix.*", ours).stdout
    dumped = dump(ours, "ix", "--clean")
    for dsn, restored in ((ours, session), (theirs, postgres_database)):
        restore(dsn, dumped)
        assert [restored.execute(query).fetchall() for query in (DEFINITIONS, CATALOGS)] == expected


def test_the_queries_of_drivers_get_the_vectors_that_they_expect(session):
    session.execute("CREATE INDEX i ON t (a DESC, b)")
    source = "FROM pg_index d WHERE indexrelid = 'i'::regclass"
    for condition in ("d.indisprimary = 'f'", "NOT d.indisprimary"):
        vectors = session.execute(f"SELECT DISTINCT indkey, indoption {source} AND {condition}").fetchall()
        assert vectors == [("3 4", "3 0")]
    keys = f"SELECT (information_schema._pg_expandarray(indkey)).n AS n, indoption AS I_INDOPTION {source}"
    directions = session.execute(f"SELECT k.I_INDOPTION[n - 1] & 1::smallint FROM ({keys}) k ORDER BY n").fetchall()
    assert directions == [(1,), (0,)]


def test_a_statement_that_cannot_be_carried_out_gives_a_notice(session, connect):
    def check(asked, *statements):
        for statement in statements:
            asked.told.clear()
            asked.execute(statement)
            assert re.search("does nothing|skipping", str(asked.told)), statement

    session.execute("CREATE INDEX i ON t (a); CREATE VIEW v AS SELECT a FROM t; ALTER TABLE t ADD j jsonb")
    before = session.execute(DEFINITIONS).fetchall()
    keys = ("", "nothing", "_id", "t", "*", "(t.*)", "random()", "sum(a)", "(SELECT 1)", "a + $1", "unnest(tags)", "1")
    check(session, *(f"CREATE INDEX ON t ({key})" for key in (*keys, "rank() OVER ()", ", ".join("a" * 33))))
    check(session, *(f"CREATE INDEX {name} ON t (b)" for name in ("i", "t", "v", "t_pkey", "x" * 40_000)))
    check(session, *(f"CREATE INDEX ON {name} (a)" for name in ("v", "nowhere", "sys.nodes", "a.b.c.d")))
    check(session, *(f"CREATE INDEX ON t USING {how}" for how in ("gin (j)", "gin (email gin_trgm_ops)", "hnsw (a)")))
    check(session, *(f"DROP INDEX {name}" for name in ("ignored", "x, y", "t", "t_pkey", "a.b.c", "i ON t", "")))
    check(session, *(f"ALTER INDEX {rest}" for rest in ("i RENAME TO t", "x RENAME TO y", "i SET (fillfactor = 9)")))
    check(session, *(f"REINDEX {rest}" for rest in ("(VERBOSE) TABLE t", "INDEX i", "INDEX x", "SCHEMA ix", "(a =")))
    changes = ("CREATE INDEX ON t (b)", "DROP INDEX i", "ALTER INDEX i RENAME TO k", "COMMENT ON INDEX i IS 'x'")
    check(connect(dbname="ix", options="-c default_transaction_read_only=on"), *changes)
    session.execute("CREATE USER indexer PASSWORD 'pw'")
    stranger = connect(dbname="ix", user="indexer", password="pw")
    check(stranger, *changes)
    assert stranger.told == ['index "i" does not exist, skipping']
    assert not list_names(stranger)
    session.execute("GRANT DQL ON SCHEMA ix TO indexer")
    check(stranger, *changes)
    session.execute('DROP USER indexer; ALTER TABLE t SET ("blocks.read_only" = true)')
    check(session, *changes)
    session.execute('ALTER TABLE t RESET ("blocks.read_only")')
    assert session.execute(DEFINITIONS).fetchall() == before


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_indexes_follow_their_columns(session, compatibility):
    session.execute(f"SET compatibility = {compatibility}; ALTER TABLE t ADD o OBJECT AS (k text, n int)")
    session.execute("INSERT INTO t VALUES (0, 1, -2, 3, 'E', 'N', ['x'], {k = 'K', n = 4, w = 5}); REFRESH TABLE t")
    keys = ("a, gone", "abs(a)", "lower(o['k'])", "o['n']", 'lower(("Nick")::text)', "abs(o['w'])")
    for number, key in enumerate(keys):
        session.execute(f"CREATE INDEX i{number} ON t ({key})")
    for statement, name, condition in (
        ("ALTER TABLE t DROP COLUMN gone", "i4", "lower(\"Nick\") = 'n'"),
        ('ALTER TABLE t ALTER "Nick" TYPE varchar(30)', "i4", "lower(\"Nick\"::text) = 'n'"),
        ("ALTER TABLE t RENAME a TO c", "i1", "abs(c) = 2"),
        ("ALTER TABLE t ALTER c TYPE bigint", "i1", "abs(c) = 2"),
        ("ALTER TABLE t RENAME o['k'] TO o['l']", "i2", "lower(o['l']) = 'k'"),
        ("ALTER TABLE t RENAME o TO p", "i3", "p['n'] = 4"),
        ("ALTER TABLE t DROP COLUMN p['n']", "i2", "lower(p['l']) = 'k'"),
        ("UPDATE t SET p['w'] = 5.5; REFRESH TABLE t; REINDEX TABLE t", "i5", "abs(p['w']) = 5.5"),
    ):
        session.execute(statement)
        assert is_used(session, name, f"t WHERE {condition}"), statement
    session.execute("ALTER TABLE t ALTER c TYPE boolean USING c > 0")
    assert 'The index "i1" is dropped' in str(session.told)
    assert list_names(session) == ["i2", "i4", "i5"]


def test_indexes_follow_their_table(session):
    wait = "WITH (wait_for_completion = true)"
    session.execute("ALTER TABLE t DROP COLUMN gone; CREATE INDEX by_a ON t (a)")
    session.execute("CREATE REPOSITORY indexed TYPE fs WITH (location = 'indexed')")
    for statement, name, table in (
        ("TRUNCATE t; INSERT INTO t (id, a) VALUES (1, 2)", "by_a", "t"),
        ("CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u SELECT * FROM t", "u_a_idx", "u"),
        ("ALTER CLUSTER SWAP TABLE t TO u", "by_a", "u"),
        (f"CREATE SNAPSHOT indexed.s TABLE u {wait}; ALTER TABLE u RENAME TO v", "by_a", "v"),
        (f"RESTORE SNAPSHOT indexed.s TABLE u {wait}", "u_a_idx1", "u"),
        ("CREATE MATERIALIZED VIEW m AS SELECT a FROM t; CREATE INDEX ON m (a)", "m_a_idx", "m"),
        ("REFRESH MATERIALIZED VIEW m", "m_a_idx", "m"),
        ("CREATE TEMP TABLE w AS SELECT a FROM t; CREATE INDEX by_a ON w (a)", "by_a", "w"),
        ("DROP INDEX by_a", "by_a", "v"),
    ):
        session.execute(f"{statement}; REFRESH TABLE {table}")
        assert is_used(session, name, f"{table} WHERE a = 2"), statement
    assert not is_used(session, "by_a", "w WHERE a = 2")
    session.execute("DROP REPOSITORY indexed")
