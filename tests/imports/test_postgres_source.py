"""Tests what ``cratepy import-postgres`` leaves behind, and whether an application works afterwards."""

import re
import signal
from pathlib import Path

import psycopg
import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.client import NodeClient
from harness.pgbouncer import find_pgbouncer, pgbouncer
from tests.imports.reports import ANSWERS, HARMLESS, INSERTS, read_lists
from tests.named_limits import limits

STORE = """
CREATE SCHEMA tools; CREATE EXTENSION "uuid-ossp" SCHEMA tools; CREATE EXTENSION pgcrypto;
CREATE TABLE store.items (
    id uuid PRIMARY KEY DEFAULT tools.uuid_generate_v4(), batch uuid NOT NULL DEFAULT tools.uuid_generate_v1mc(),
    token uuid NOT NULL DEFAULT public.gen_random_uuid(), n int UNIQUE,
    price money DEFAULT 0 CHECK (price >= 0::money),
    total int GENERATED ALWAYS AS (n * 5) STORED,
    words tsvector GENERATED ALWAYS AS (to_tsvector('simple', n::text)) STORED, notes jsonb,
    terms tsvector GENERATED ALWAYS AS (jsonb_to_tsvector('simple', notes, '"all"')) STORED
);
CREATE INDEX by_n ON store.items (n DESC) WHERE n > 0;
CREATE UNIQUE INDEX by_token ON store.items (token);
CREATE INDEX by_words ON store.items USING gin (to_tsvector('simple', n::text));
CREATE INDEX by_notes ON store.items USING gin (notes);
INSERT INTO store.items (n, price) VALUES (1, 9), (2, 1000.50);
CREATE VIEW store.guarded WITH (security_barrier) AS SELECT n FROM store.items WHERE n > 1
"""


@pytest.fixture
def store(connect, postgres_database):
    """Create the schema ``store`` in PostgreSQL, and yield a session in cratepy."""
    postgres_database.execute("CREATE SCHEMA store")
    session = connect(options="-c compatibility=postgres")
    yield session
    session.execute("DROP SCHEMA IF EXISTS store CASCADE")


@pytest.mark.skipif(find_pgbouncer() is None, reason="PgBouncer is not installed")
@pytest.mark.usefixtures("store")
def test_the_next_client_of_a_pool_finds_its_connection_unchanged(cluster, postgres_database):
    postgres_database.execute("CREATE TABLE store.orders AS SELECT 1 AS id")
    state = "SELECT name, setting FROM pg_settings UNION SELECT name, statement FROM pg_prepared_statements ORDER BY 1"
    with pgbouncer(postgres_database.info.port, ["postgres"], mode="transaction", pool_size=1) as port:
        url = f"postgresql://postgres@127.0.0.1:{port}/{postgres_database.info.dbname}"
        with psycopg.connect(url, autocommit=True, prepare_threshold=None, application_name="store") as application:
            before = application.execute(state).fetchall()
            for options in (["--dry-run"], []):
                assert main(["import-postgres", url, f"--url=127.0.0.1:{cluster.nodes[0].http_port}", *options]) == 0
                assert application.execute(state).fetchall() == before
                application.execute("INSERT INTO store.orders VALUES (2)")


def test_the_application_works_and_omissions_are_ordered_by_consequence(
    store, postgres_database, import_postgres, capsys
):
    postgres_database.execute(STORE)
    for setting in ("timezone = 'Asia/Tokyo'", "search_path = store"):
        postgres_database.execute(f"ALTER DATABASE {postgres_database.info.dbname} SET {setting}")
    if has_invokers := postgres_database.info.server_version >= 150_000:
        postgres_database.execute("CREATE VIEW store.mine WITH (security_invoker = on) AS SELECT n FROM store.items")
    assert import_postgres() == 0
    lists = read_lists(capsys.readouterr().out)
    assert list(lists) == [INSERTS, ANSWERS, HARMLESS]
    assert lists[INSERTS] == {"expression of store.items.terms"}
    assert lists[ANSWERS] > {
        "time zone Asia/Tokyo",
        "search path store",
        "tools.uuid_generate_v1mc() in the default of store.items.batch",
    }
    assert ("view store.mine" in lists[ANSWERS]) == has_invokers
    assert lists[HARMLESS] == {"index store.by_notes on store.items"}
    assert store.execute(
        "SELECT indexdef FROM pg_indexes WHERE indexname LIKE 'by%' AND schemaname = 'store' ORDER BY 1"
    ).fetchall() == [
        ("CREATE INDEX by_n ON store.items USING btree (n DESC) WHERE (n > 0)",),
        ("CREATE INDEX by_words ON store.items USING gin (to_tsvector('simple'::regconfig, (n)::text))",),
        ("CREATE UNIQUE INDEX by_token ON store.items USING btree (token)",),
    ]
    assert store.execute("SELECT n FROM store.items WHERE words @@ '2'").fetchall() == [(2,)]
    assert not any("unique" in line for line in lists[ANSWERS])
    constraints = "SELECT conname FROM pg_constraint WHERE conrelid = 'store.items'::regclass AND contype = 'u'"
    assert store.execute(constraints).fetchall() == [("items_n_key",)]
    with pytest.raises(psycopg.errors.UniqueViolation):
        store.execute("INSERT INTO store.items (n) VALUES (1)")
    views = store.execute("SELECT relname, reloptions FROM pg_class WHERE relname IN ('mine', 'guarded')").fetchall()
    assert views == [("guarded", ["security_barrier=true"])]
    assert store.execute("INSERT INTO store.items (n) VALUES (5) RETURNING total, price").fetchall() == [(25, 0)]
    assert store.execute("SELECT max(price) FROM store.items").fetchall() == [(1000.5,)]
    with pytest.raises(psycopg.errors.CheckViolation):
        store.execute("INSERT INTO store.items (price) VALUES (-1)")


def test_the_uuid_functions_of_extensions_work_in_the_applications_own_sql(store):
    store.execute(
        "CREATE TABLE store.t (n int, a uuid DEFAULT uuid_generate_v4(), b uuid DEFAULT public.gen_random_uuid())"
    )
    rows = store.execute("INSERT INTO store.t (n) VALUES (1), (2) RETURNING a, b").fetchall()
    assert [value.version for value in {*rows[0], *rows[1]}] == [4] * 4


@pytest.mark.usefixtures("store")
def test_a_dry_run_names_the_tables_that_will_fail(postgres_database, import_postgres, capsys):
    for table in ("ids (_id int)", '"Order Details" (id int)', "keyed (id jsonb PRIMARY KEY)", "good (id int)"):
        postgres_database.execute(f"CREATE TABLE store.{table}")
    assert import_postgres("--dry-run") == 0
    assert read_lists(capsys.readouterr().out) == {
        "To copy": {"table store.good"},
        "Will fail": {"table store.ids", "table store.Order Details", "table store.keyed"},
    }


@pytest.mark.usefixtures("store")
def test_a_terminated_import_leaves_no_password_on_the_disk(cluster, postgres_database, import_postgres, monkeypatch):
    postgres_database.execute("CREATE TABLE store.orders AS SELECT 1 AS id")
    run = NodeClient.sql

    def has_password():
        return any(b"hush" in file.read_bytes() for file in cluster.directory.rglob("state-*"))

    def terminate_at_insert(client, text):
        if text.startswith("INSERT"):
            assert has_password()
            signal.getsignal(signal.SIGTERM)(signal.SIGTERM, None)
        return run(client, text)

    monkeypatch.setattr(NodeClient, "sql", terminate_at_insert)
    assert import_postgres() == 130
    assert not has_password()


def test_the_manuals_remedy_for_infinite_times_works(store, postgres_database, import_postgres):
    postgres_database.execute("CREATE TABLE store.t AS SELECT unnest('{infinity,2020-01-01}'::timestamptz[]) valid_to")
    assert import_postgres() == 0
    (remedy,) = re.findall(r"`ALTER TABLE (t .*?)`", (Path(__file__).parents[2] / "docs/start/moving.md").read_text())
    store.execute(f"ALTER TABLE store.{remedy}")
    assert store.execute("SELECT count(*) FROM store.t WHERE valid_to > now()").fetchall() == [(1,)]


def test_an_old_server_is_told_the_required_version(import_postgres, monkeypatch, capsys):
    monkeypatch.setattr(limits, "POSTGRES_VERSION_MIN", 99)
    assert import_postgres("--dry-run") == 1
    assert "needs PostgreSQL 99 or later" in capsys.readouterr().err


def test_sequences_go_on_after_rows_that_arrived_before_their_table_was_copied(
    postgres_database, import_postgres, connect, monkeypatch
):
    postgres_database.execute("""
        CREATE SCHEMA late; CREATE SEQUENCE late.shared;
        CREATE TABLE late.t (id serial, a int DEFAULT nextval('late.shared'), b int DEFAULT nextval('late.shared'))
    """)
    request, insert = NodeClient.request, "INSERT INTO late.t DEFAULT VALUES RETURNING id, a + b"

    def write_first(client, path, body=None, **options):
        if b"CREATE FOREIGN TABLE" in body:
            postgres_database.execute(insert)
        return request(client, path, body, **options)

    monkeypatch.setattr(NodeClient, "request", write_first)
    assert import_postgres() == 0
    assert connect().execute(insert).fetchall() == postgres_database.execute(insert).fetchall()


def test_a_reader_is_told_of_a_forbidden_table_and_of_an_existing_one_without_its_key(
    postgres_database, cluster, connect, capsys
):
    postgres_database.execute("""
        CREATE SCHEMA partly; CREATE TABLE partly.a (n int); CREATE TABLE partly.b (id int PRIMARY KEY);
        CREATE USER reader; GRANT USAGE ON SCHEMA partly TO reader; GRANT SELECT ON partly.b TO reader
    """)
    connect().execute("CREATE TABLE partly.b (id int)")
    source = f"postgresql://reader:hush@127.0.0.1:{postgres_database.info.port}/{postgres_database.info.dbname}"
    status = main(["import-postgres", source, f"--url=127.0.0.1:{cluster.nodes[0].http_port}"])
    postgres_database.execute("DROP OWNED BY reader; DROP USER reader")
    lists = read_lists(capsys.readouterr().out)
    assert (status, lists["Failed"], lists[INSERTS]) == (1, {"table partly.a"}, {"primary key of partly.b"})
