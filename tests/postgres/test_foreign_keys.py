"""Without transactions, foreign keys are recorded as PostgreSQL records them, and are marked as not enforced."""

import re
import shutil

import pytest
from psycopg import errors

from cratepy.sql.analyze.ddl.foreign_keys import TABLE_FOREIGN_KEYS_MAX
from tests.postgres.test_dumps import dump, restore, run

CHANGES = (
    "CREATE TABLE a (id int PRIMARY KEY, up int REFERENCES a, x int, y int, UNIQUE (x, y))",
    'CREATE TABLE b (id int CONSTRAINT own REFERENCES a ON DELETE SET NULL ON UPDATE RESTRICT, p int, "Q" int,'
    ' FOREIGN KEY (p, "Q") REFERENCES a (y, x) MATCH FULL DEFERRABLE INITIALLY DEFERRED)',
    "INSERT INTO b DEFAULT VALUES",
    "ALTER TABLE b ADD r int REFERENCES a (id) ON DELETE CASCADE, ADD s int UNIQUE REFERENCES a",
    "ALTER TABLE b ADD FOREIGN KEY (r) REFERENCES b (s) DEFERRABLE",
    "CREATE TABLE c (LIKE b)",
    "CREATE TABLE d AS SELECT * FROM b",
    "ALTER TABLE b RENAME CONSTRAINT own TO other",
    "ALTER TABLE a RENAME CONSTRAINT a_pkey TO first_key",
    'ALTER TABLE a RENAME TO "A"',
    'ALTER TABLE "A" RENAME id TO number',
    'ALTER TABLE b RENAME "Q" TO q',
    "ALTER TABLE b ALTER id TYPE bigint",
    'ALTER TABLE "A" ALTER number TYPE bigint',
    "ALTER TABLE b DROP CONSTRAINT b_r_fkey",
    "ALTER TABLE b DROP s CASCADE",
    "ALTER TABLE b ADD s int",
    "ALTER TABLE b DROP q",
    "ALTER TABLE b ADD q int",
    'DROP TABLE "A" CASCADE',
    'CREATE TABLE "A" (number int PRIMARY KEY)',
)
KEYS = "FROM pg_constraint WHERE contype = 'f' AND connamespace = 'linked'::regnamespace"
DESCRIPTIONS = (
    "SELECT conname, conrelid::regclass, conkey, confrelid::regclass, confkey, conindid::regclass, confupdtype,"
    " confdeltype, confmatchtype, condeferrable, condeferred,"
    f" replace(pg_get_constraintdef(oid), ' NOT ENFORCED', '') {KEYS}",
    *(
        f"SELECT constraint_name, {columns} FROM information_schema.{table}"
        f" WHERE constraint_name IN (SELECT conname {KEYS})"
        for table, columns in {
            "table_constraints": "table_name, constraint_type, is_deferrable, initially_deferred",
            "key_column_usage": "table_name, column_name, ordinal_position, position_in_unique_constraint",
            "constraint_column_usage": "table_name, column_name",
            "referential_constraints": "unique_constraint_name, match_option, update_rule, delete_rule",
        }.items()
    ),
)


@pytest.fixture
def session(connect):
    session = connect(options="-c search_path=linked -c compatibility=postgres -c unenforced=notice")
    session.execute("SET catalog_spelling = postgres")
    yield session
    session.execute("DROP SCHEMA IF EXISTS linked CASCADE; DROP USER IF EXISTS linker")


def describe(session):
    return [sorted(session.execute(query, prepare=False)) for query in DESCRIPTIONS]


def test_the_catalogs_follow_each_change_as_in_postgresql(session, postgres_database):
    postgres_database.execute("CREATE SCHEMA linked; SET search_path = linked")
    for change in CHANGES:
        session.execute(change)
        postgres_database.execute(change)
        assert describe(session) == describe(postgres_database), change


def test_a_key_that_says_not_enforced_needs_no_setting_and_is_shown_so(session):
    session.execute("SET unenforced = error; CREATE TABLE a (id int PRIMARY KEY, up int REFERENCES a NOT ENFORCED)")
    (shown,) = session.execute("SHOW CREATE TABLE a").fetchone()
    session.execute(f"DROP TABLE a; {shown}; INSERT INTO a VALUES (1, 2)")
    found = session.execute(f"SELECT conenforced, convalidated, pg_get_constraintdef(oid) {KEYS}").fetchall()
    assert found == [(False, False, "FOREIGN KEY (up) REFERENCES a(id) NOT ENFORCED")]
    query = "SELECT enforced FROM information_schema.table_constraints WHERE constraint_name = 'a_up_fkey'"
    assert session.execute(query).fetchall() == [("NO",)]


def test_a_wrong_or_repeated_key_does_not_fail_its_statement(session):
    session.execute("CREATE TABLE a (id int PRIMARY KEY, up int REFERENCES a)")
    for wrong in ("(up) REFERENCES later", "(up) REFERENCES a (no)", "(no) REFERENCES a", "(id, up) REFERENCES a"):
        session.execute(f"ALTER TABLE a ADD FOREIGN KEY {wrong}")
        assert session.told[-1].startswith("The foreign key is not recorded")
    session.execute("ALTER TABLE a ADD FOREIGN KEY (up) REFERENCES a")
    session.execute("ALTER TABLE a ADD CONSTRAINT a_up_fkey FOREIGN KEY (up) REFERENCES a ON DELETE CASCADE")
    assert session.execute(f"SELECT conname, confdeltype {KEYS}").fetchall() == [("a_up_fkey", "c")]
    many = " ".join(f"CONSTRAINT k{number} REFERENCES a" for number in range(TABLE_FOREIGN_KEYS_MAX + 1))
    session.execute(f"CREATE TABLE b (id int {many})")
    assert session.told[-1].endswith(f"at most {TABLE_FOREIGN_KEYS_MAX} foreign keys")


def test_a_key_reveals_nothing_about_a_hidden_table(session, connect):
    session.execute("CREATE TABLE hidden (id int PRIMARY KEY); CREATE TABLE b (id int REFERENCES hidden)")
    session.execute("CREATE USER linker PASSWORD 'p'; GRANT DQL, DDL ON TABLE b TO linker")
    (oid,) = session.execute(f"SELECT oid {KEYS}").fetchone()
    other = connect(user="linker", password="p", dbname="linked")
    assert not any(describe(other))
    assert other.execute(f"SELECT pg_get_constraintdef({oid})").fetchone() == (None,)
    assert "hidden" not in other.execute("SHOW CREATE TABLE b").fetchone()[0]
    other.execute("ALTER TABLE b ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES hidden NOT ENFORCED")
    assert other.told == ["The foreign key is not recorded: there is no table hidden"]


def test_the_first_refusal_names_the_statement_that_prepares_the_user(session, connect):
    session.execute("CREATE USER linker PASSWORD 'p'; GRANT ALL ON SCHEMA linked TO linker")
    create = "CREATE TABLE linked.a (id int PRIMARY KEY, up int REFERENCES linked.a)"
    with pytest.raises(errors.FeatureNotSupported) as refusal:
        connect(user="linker", password="p").execute(create)
    session.execute(re.search(r"ALTER USER linker .*", str(refusal.value))[0])
    prepared = connect(user="linker", password="p", dbname="crate")
    prepared.execute(create)
    assert prepared.execute("SELECT current_schema, 'ab' ~ 'b'").fetchone() == ("public", True)


@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")
def test_keys_survive_a_dump_and_an_import_with_rows_that_violate_them(
    session, cluster, shared_postgres, postgres_database, import_postgres
):
    session.execute("; ".join((*CHANGES[:2], "INSERT INTO b VALUES (1, 2, 3)")))
    dsn, before = cluster.nodes[0].dsn, describe(session)
    assert b'"a_up_fkey" FOREIGN KEY (up)' in run("psql", "-X", "-c", r"\d linked.a", dsn).stdout
    dumped = dump(dsn, "linked")
    session.execute("DROP SCHEMA linked CASCADE")
    restore(dsn, dumped)
    assert describe(session) == before
    session.execute("DROP SCHEMA linked CASCADE")
    restore(f"{shared_postgres.dsn} dbname={postgres_database.info.dbname}", dumped)
    assert import_postgres() == 0
    # PostgreSQL 15 can only take the keys as NOT VALID, and so they come back.
    definitions, *others = describe(session)
    assert definitions == [(*row[:-1], f"{row[-1]} NOT VALID") for row in before[0]]
    assert others == before[1:]


def test_tables_that_are_restored_under_other_names_refer_to_each_other(session):
    session.execute("CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int REFERENCES a)")
    session.execute("CREATE REPOSITORY links TYPE fs WITH (location = 'links')")
    session.execute("CREATE SNAPSHOT links.s TABLE a, b WITH (wait_for_completion = true)")
    session.execute(
        "RESTORE SNAPSHOT links.s ALL WITH (wait_for_completion = true, table_rename_replacement = 'new_$1')"
    )
    session.execute("DROP REPOSITORY links")
    found = session.execute(f"SELECT conrelid::regclass, confrelid::regclass {KEYS}")
    assert sorted(found) == [("b", "a"), ("new_b", "new_a")]
