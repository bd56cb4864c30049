"""Tests CREATE DATABASE and DROP DATABASE as test runners use them, beside the tables of a real application."""

import shutil
import subprocess
from functools import partial

import psycopg
import pytest
from psycopg import errors

ALL_TABLES = "SELECT schemaname, tablename FROM pg_tables WHERE tablename LIKE '%orders'"
DATABASES = "SELECT datname FROM pg_database ORDER BY 1"


def fetch(connection, query):
    return connection.execute(query).fetchall()


@pytest.fixture
def connect(connect):
    return partial(connect, password="secret")


@pytest.fixture(scope="module")
def application(cluster):
    with psycopg.connect(cluster.node(0).dsn, autocommit=True) as superuser:
        superuser.execute("CREATE USER tester WITH (password = 'secret', profile = 'postgres')")
        superuser.execute("CREATE USER stranger WITH (password = 'secret')")
        superuser.execute("GRANT ALL ON SCHEMA public, live, test_shop TO tester")
        for schema in ("public", "live"):
            superuser.execute(f"CREATE TABLE {schema}.real_orders (id serial PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
            superuser.execute(f"INSERT INTO {schema}.real_orders DEFAULT VALUES")
        yield superuser
        superuser.execute("DROP TABLE public.real_orders, live.real_orders; DROP USER tester; DROP USER stranger")


@pytest.fixture
def runner(application, connect):
    """Yield the session in which a test runner has created ``test_shop``. The real tables have to stay as they are."""
    session = connect(user="tester", dbname="postgres")
    session.execute('CREATE DATABASE "test_shop"')
    yield session
    application.execute("DROP DATABASE IF EXISTS test_shop")
    for schema in ("public", "live"):
        assert fetch(session, f"SELECT * FROM {schema}.real_orders") == [(1,)]


def test_a_database_is_kept_between_runs_and_comes_back_empty(runner, connect):
    tests = connect(node=1, user="tester", dbname="test_shop")
    tests.execute("CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE orders (id serial PRIMARY KEY, mood mood)")
    tests.execute("CREATE TABLE lines (id int REFERENCES orders); CREATE VIEW recent AS SELECT * FROM orders")
    with tests.transaction(force_rollback=True):
        tests.execute("INSERT INTO orders DEFAULT VALUES")
    tests.execute("INSERT INTO orders DEFAULT VALUES")
    assert fetch(runner, DATABASES) == [("crate",), ("test_shop",)]
    with pytest.raises(errors.DuplicateDatabase):
        runner.execute("CREATE DATABASE test_shop")
    assert fetch(connect(node=2, user="tester", dbname="test_shop"), "SELECT count(*) FROM orders") == [(1,)]

    runner.execute('DROP DATABASE "test_shop" WITH (FORCE)')
    assert fetch(runner, DATABASES) == [("crate",)]
    assert fetch(runner, "SELECT 1 FROM pg_namespace WHERE nspname = 'test_shop'") == []
    with pytest.raises(errors.InvalidCatalogName):
        tests.execute("CREATE TABLE late (id int)")
    with pytest.raises(errors.InvalidCatalogName):
        runner.execute("DROP DATABASE test_shop")
    runner.execute("CREATE DATABASE test_shop")
    assert fetch(connect(user="tester", dbname="test_shop"), ALL_TABLES) == []


@pytest.mark.parametrize("user", ["tester", "crate"])
def test_a_session_in_a_database_reaches_no_other_schema(runner, connect, user):
    tests = connect(user=user, dbname="test_shop", options="-c search_path=public,live")
    tests.execute("CREATE TABLE orders (id int) CLUSTERED INTO 1 SHARDS")
    tests.execute("CREATE TEMP TABLE notes (id int); INSERT INTO notes VALUES (1); DROP TABLE notes")
    assert fetch(connect(user=user, options="-c search_path=live"), "SELECT count(*) FROM live.real_orders")
    for reset in ("SELECT 1", "SET \"Database\" = ''", "DISCARD ALL"):
        tests.execute(reset)
        assert fetch(tests, ALL_TABLES) == [("test_shop", "orders")]
    assert fetch(tests, "SELECT to_regclass('public.real_orders'), current_schema") == [(None, "test_shop")]
    in_database = "SELECT table_name FROM information_schema.tables WHERE table_catalog = current_database()"
    assert fetch(tests, f"{in_database} AND table_name LIKE '%orders'") == [("orders",)]
    assert fetch(tests, "SELECT current_database(), count(*) FROM test_shop.test_shop.orders") == [("test_shop", 0)]
    for statement in (
        "SELECT count(*) FROM live.real_orders",
        "TRUNCATE real_orders",
        "TRUNCATE public.real_orders",
        "INSERT INTO live.real_orders VALUES (2)",
        "DROP TABLE public.real_orders",
        "DROP SCHEMA public CASCADE",
        "CREATE TABLE public.more (id int)",
        "CREATE VIEW leak AS SELECT * FROM public.real_orders",
        "SELECT setval('public.real_orders_id_seq', 1)",
        "DO $$ BEGIN DELETE FROM public.real_orders; END $$",
    ):
        with pytest.raises((errors.UndefinedTable, errors.InvalidSchemaName)):
            tests.execute(statement)
    tests.execute("DROP TABLE IF EXISTS public.real_orders; DROP SCHEMA IF EXISTS live CASCADE")
    with pytest.raises(psycopg.Error, match="beyond the database 'test_shop'"):
        tests.execute("CREATE SCHEMA more")
    tests.execute("DROP SCHEMA test_shop CASCADE; CREATE SCHEMA test_shop; CREATE SCHEMA IF NOT EXISTS test_shop")
    assert fetch(tests, ALL_TABLES) == []
    with pytest.raises(errors.ObjectInUse):
        tests.execute("DROP DATABASE test_shop")


def test_a_schema_is_neither_taken_over_nor_dropped(runner, application, connect):
    for name in ("live", "public", "doc", "sys"):
        with pytest.raises(psycopg.Error, match=r"a schema has that name|read-only schema"):
            application.execute(f"CREATE DATABASE {name}")
    for name in ("live", "public", "crate", "postgres"):
        with pytest.raises(errors.InvalidCatalogName, match="Only those that CREATE DATABASE has made"):
            application.execute(f"DROP DATABASE {name}")
        application.execute(f"DROP DATABASE IF EXISTS {name}")
    with pytest.raises(errors.DuplicateDatabase):
        application.execute("CREATE DATABASE postgres")
    by_schema = connect(user="tester", dbname="live")
    assert fetch(by_schema, "SELECT count(*) FROM real_orders JOIN public.real_orders AS other USING (id)") == [(1,)]


@pytest.mark.parametrize(
    ("create", "drop"),
    [
        ("CREATE TABLE live.user_of (id int REFERENCES test_shop.orders)", "TABLE"),
        ("CREATE TABLE live.user_of (id bigint DEFAULT nextval('test_shop.numbers'))", "TABLE"),
        ("CREATE TABLE live.user_of (mood test_shop.mood)", "TABLE"),
        ("CREATE MATERIALIZED VIEW live.user_of AS SELECT id FROM test_shop.orders", "MATERIALIZED VIEW"),
    ],
)
def test_a_drop_changes_nothing_in_other_schemas(runner, create, drop):
    runner.execute("CREATE TABLE test_shop.orders (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    runner.execute("CREATE SEQUENCE test_shop.numbers; CREATE TYPE test_shop.mood AS ENUM ('ok')")
    runner.execute(create)
    with pytest.raises(errors.DependentObjectsStillExist):
        runner.execute("DROP DATABASE test_shop")
    runner.execute(f"DROP {drop} live.user_of")
    runner.execute("DROP DATABASE test_shop")


def test_a_view_may_name_its_database(runner, connect):
    tests = connect(user="tester", dbname="test_shop")
    tests.execute("CREATE TABLE orders (id int) CLUSTERED INTO 1 SHARDS; INSERT INTO orders VALUES (1)")
    tests.execute("CREATE VIEW recent AS SELECT test_shop.test_shop.orders.id FROM test_shop.test_shop.orders")
    tests.execute("CREATE MATERIALIZED VIEW kept AS SELECT id FROM test_shop.test_shop.orders")
    tests.execute("CREATE VIEW listed AS SELECT 1 AS id FROM test_shop.information_schema.tables LIMIT 1")
    for session in (tests, runner):
        for view in ("recent", "kept", "listed"):
            assert fetch(session, f"SELECT id FROM test_shop.{view}") == [(1,)]
        session.execute("SELECT * FROM pg_depend")  # pg_dump reads it, which analyzes all views.
    with pytest.raises(psycopg.Error, match="Unexpected catalog name"):
        runner.execute("SELECT * FROM test_shop.public.real_orders")


@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")
def test_a_dump_of_a_database_restores_into_it_without_errors(runner, connect):
    tests = connect(user="tester", dbname="test_shop")
    tests.execute("CREATE TABLE orders (id int) CLUSTERED INTO 1 SHARDS; INSERT INTO orders VALUES (1)")
    call = partial(subprocess.run, check=True, stdout=subprocess.PIPE, timeout=120)
    dsn = f"postgresql://tester:secret@127.0.0.1:{tests.info.port}/test_shop"
    dump = call(["pg_dump", dsn]).stdout
    runner.execute("DROP DATABASE test_shop")
    runner.execute("CREATE DATABASE test_shop")
    call(["psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", dsn], input=dump)
    assert fetch(runner, "SELECT id FROM test_shop.orders") == [(1,)]


def test_the_catalogs_know_the_database_of_a_session(runner, connect):
    own = "SELECT d.datname FROM pg_stat_activity a JOIN pg_database d ON d.oid = datid AND d.datname = a.datname"
    for session, name in ((runner, "crate"), (connect(user="tester", dbname="test_shop"), "test_shop")):
        assert fetch(session, f"{own} WHERE pid = pg_backend_pid()") == [(name,)]
        may_create = "SELECT datname FROM pg_database WHERE has_database_privilege({}, 'CREATE')"
        for column in ("oid", "datname"):
            assert fetch(session, may_create.format(column)) == [("test_shop",)]


def test_privileges_hold(runner, connect):
    runner.execute("CREATE TABLE test_shop.orders (id int) CLUSTERED INTO 1 SHARDS")
    with pytest.raises(psycopg.Error, match="GRANT ALL ON SCHEMA other TO tester"):
        runner.execute("CREATE DATABASE other")
    may_create = "has_database_privilege(oid, 'create'), has_database_privilege(datname, 'connect')"
    assert fetch(runner, f"SELECT {may_create} FROM pg_database ORDER BY datname") == [(False, True), (True, True)]
    stranger = connect(user="stranger", dbname="postgres")
    assert fetch(stranger, DATABASES) == [("crate",)]
    with pytest.raises(psycopg.Error, match="Missing 'DDL' privilege"):
        stranger.execute("DROP DATABASE test_shop")
    stranger.execute("DROP DATABASE IF EXISTS test_shop")
    with pytest.raises(errors.InvalidSchemaName):
        connect(user="stranger", dbname="test_shop").execute("SELECT * FROM orders")
    assert fetch(runner, "SELECT count(*) FROM test_shop.orders") == [(0,)]


def test_options_are_obeyed_or_refused_by_name(runner):
    for statement in ("CREATE DATABASE test_shop", "DROP DATABASE test_shop"):
        with pytest.raises(errors.ActiveSqlTransaction), runner.transaction():
            runner.execute(statement)
    for options in (
        "ENCODING = 'unicode'",
        "WITH OWNER tester TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' CONNECTION LIMIT -1 TABLESPACE DEFAULT",
    ):
        runner.execute("DROP DATABASE test_shop")
        runner.execute(f"CREATE DATABASE test_shop {options}")
    for option, value in {"TEMPLATE": "live", "ENCODING": "'LATIN1'", "LOCALE": "'de_DE'", "OWNER": "stranger"}.items():
        with pytest.raises(errors.FeatureNotSupported, match=f"CREATE DATABASE with {option}"):
            runner.execute(f"CREATE DATABASE test_shop {option} {value}")
